//! Snapshot of the resources that exist before an import, reduced to the fields that the import compares.

use std::collections::BTreeMap;

use driftless_model::meta::MetadataField;
use driftless_model::meta::MetadataMut;
use driftless_model::meta::RawMetadata;
use driftless_model::meta::ResourceField;
use driftless_model::meta::ResourceMut;
use serde_json::{Value, json};

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::manifest::three_way::LAST_APPLIED;

/// Field manager name under which a Hiera import writes. A later import removes only fields that this manager owns.
pub(super) const HIERA_MANAGER: &str = "driftless-hiera";

/// Existing resources of one kind by name, stored as JSON strings because 100,000 parsed sites would take a gigabyte.
#[derive(Default)]
pub(super) struct ExistingResources(BTreeMap<Box<str>, Box<str>>);

/// A resource as it exists on the server before the import.
pub(super) struct LiveResource {
    /// The user-written fields: name, namespace, labels, annotations, spec and a machine's status.
    pub(super) resource: Value,
    /// The `managedFields` set (`fieldsV1`) owned by the last Hiera import, or null if there is none.
    pub(super) hiera_fields: Value,
}

impl ExistingResources {
    pub(super) async fn list(session: &CliSession, resource: CliResourceType) -> Result<Self, CliError> {
        let mut known = Self::default();
        let path = resource.path(Some(&session.namespace), None);
        let take = |item: Value| {
            let name = RawMetadata::of(&item).name().unwrap_or_default().into();
            let LiveResource { resource, hiera_fields: of_hiera } = LiveResource::of(item);
            known.0.insert(name, Value::Array(vec![resource, of_hiera]).to_string().into());
            None
        };
        session.list_with(&path, false, take).await?;
        Ok(known)
    }

    pub(super) fn get(&self, name: &str) -> Option<LiveResource> {
        let (resource, of_hiera) =
            serde_json::from_str(self.0.get(name)?).expect("the entry was serialised as JSON by `list`");
        Some(LiveResource { resource, hiera_fields: of_hiera })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(|name| &**name)
    }
}

impl LiveResource {
    pub(super) fn of(mut item: Value) -> Self {
        let mut metadata = MetadataMut::of(&mut item);
        // An import never removes values that `apply` set, so the last-applied annotation is irrelevant here.
        metadata.remove_annotation(LAST_APPLIED);
        let mut managers = metadata.remove(MetadataField::ManagedFields).unwrap_or_default();
        let mut managers = managers.as_array_mut().into_iter().flatten();
        let of_hiera =
            managers.find(|entry| entry["manager"] == HIERA_MANAGER).map(|entry| entry["fieldsV1"].take());
        let mut resource = json!({});
        for field in
            [MetadataField::Name, MetadataField::Namespace, MetadataField::Labels, MetadataField::Annotations]
        {
            MetadataMut::of(&mut resource).set(field, metadata.remove(field));
        }
        ResourceMut::new(&mut resource).set(ResourceField::Spec, ResourceMut::new(&mut item).spec().take());
        // Only a machine's status is written by clients and can be imported. Nodes compute the status of other kinds.
        let status = ResourceMut::new(&mut item).status().take();
        if status.get("ready").is_some() {
            ResourceMut::new(&mut resource).set(ResourceField::Status, status);
        }
        Self { resource, hiera_fields: of_hiera.unwrap_or_default() }
    }
}

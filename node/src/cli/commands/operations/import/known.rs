//! Snapshot of the resources that exist before an import, reduced to the fields that the import compares.

use std::collections::BTreeMap;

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
            let name = item["metadata"]["name"].as_str().unwrap_or_default().into();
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
        let mut metadata = item["metadata"].take();
        // An import never removes values that `apply` set, so the last-applied annotation is irrelevant here.
        if let Some(annotations) = metadata["annotations"].as_object_mut() {
            annotations.remove(LAST_APPLIED);
        }
        let mut managers = metadata["managedFields"].as_array_mut().into_iter().flatten();
        let of_hiera =
            managers.find(|entry| entry["manager"] == HIERA_MANAGER).map(|entry| entry["fieldsV1"].take());
        let mut resource = json!({"metadata": {}});
        for field in ["name", "namespace", "labels", "annotations"] {
            resource["metadata"][field] = metadata[field].take();
        }
        resource["spec"] = item["spec"].take();
        // Only a machine's status is written by clients and can be imported. Nodes compute the status of other kinds.
        if item["status"].get("ready").is_some() {
            resource["status"] = item["status"].take();
        }
        Self { resource, hiera_fields: of_hiera.unwrap_or_default() }
    }
}

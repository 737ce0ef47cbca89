//! The parts that all resources share, as in Kubernetes' `meta/v1`.
//!
//! [`ObjectMeta`] is a decoded copy, for code that only reads. Code that passes a resource on, or writes it back, keeps
//! it as JSON, because decoding would add defaults and hide values of the wrong type from validation. Such code reads
//! it through [`RawResource`] and edits it through [`ResourceMut`] and [`MetadataMut`].

mod delete_options;
mod edit;
mod fields;
mod raw;
mod status;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::UnknownFields;

pub use delete_options::{DeleteOptions, DeletePreconditions};
pub(crate) use edit::as_object;
pub use edit::{MetadataMut, ResourceMut};
pub use fields::{LAST_APPLIED_ANNOTATION, MetadataField, ResourceField};
pub use raw::{RawMetadata, RawResource};
pub use status::{ApiStatus, ApiStatusCause, ApiStatusDetails, ApiStatusOutcome};

/// A resource of any kind. With the default parameters, it reads only the type and the metadata.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[serde(bound(deserialize = "Spec: Deserialize<'de> + Default, Status: Deserialize<'de> + Default"))]
pub struct Resource<Spec = serde::de::IgnoredAny, Status = serde::de::IgnoredAny> {
    /// The API group and version, such as `driftless.dev/v1`.
    pub api_version: String,
    /// The name of the kind, such as `Profile`.
    pub kind: String,
    /// The name, the labels and the fields that the server maintains.
    pub metadata: ObjectMeta,
    /// The desired state, which clients write.
    pub spec: Spec,
    /// The observed state, which nodes report or compute; `None` if there is none yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<Status>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The metadata of a resource.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectMeta {
    /// The name, unique within kind and namespace.
    pub name: String,
    /// The namespace; empty for fleet-wide kinds.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// The labels that selectors match.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Notes for users and controllers, which selectors ignore.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// The controllers that must release the resource before its deletion completes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub finalizers: Vec<String>,
    /// The identity of this incarnation of the name, which changes when it is deleted and created again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// The opaque version for preconditions and watches, valid only at the node that returned it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_version: Option<String>,
    /// The number of changes of the spec.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// The time of creation, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub creation_timestamp: Option<String>,
    /// The time at which a deletion was requested that finalizers still block, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_timestamp: Option<String>,
    /// Further fields, such as `managedFields` and `ownerReferences`.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl ObjectMeta {
    /// Reads the metadata of a resource of any kind, without decoding its spec or status.
    pub fn of(resource: &serde_json::Value) -> Self {
        crate::decode(RawMetadata::of(resource).json())
    }
}

/// One page of the resources of a kind.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, bound(deserialize = "Item: Deserialize<'de>"))]
pub struct ResourceList<Item> {
    /// The version of the list, and the token for its next page.
    pub metadata: ListMeta,
    /// The resources, by namespace and name.
    pub items: Vec<Item>,
    /// Further fields, such as `kind` and `apiVersion`.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl<Item> Default for ResourceList<Item> {
    fn default() -> Self {
        Self { metadata: ListMeta::default(), items: Vec::new(), unknown: UnknownFields::new() }
    }
}

/// The metadata of a list.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListMeta {
    /// The version from which a watch continues this list.
    pub resource_version: String,
    /// The token that requests the next page; empty on the last one.
    #[serde(rename = "continue", skip_serializing_if = "String::is_empty")]
    pub continue_token: String,
    /// The number of resources on later pages; `None` on the last page, and if the server has not counted them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_item_count: Option<usize>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl ListMeta {
    /// Returns the metadata of a complete list at a version.
    pub fn at_version(resource_version: String) -> Self {
        Self { resource_version, ..Self::default() }
    }
}

/// One aspect of a resource's observed state, such as `Synced` or `Applied`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Condition {
    /// The name of the aspect.
    pub r#type: String,
    /// Whether the condition is met.
    pub status: ConditionStatus,
    /// The cause as one word in camel case, for programs.
    pub reason: String,
    /// The cause as a sentence, for users.
    pub message: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl Condition {
    /// Returns whether the condition is known to be met.
    pub fn is_true(&self) -> bool {
        self.status == ConditionStatus::True
    }

    /// Finds the condition of a type in a status's list.
    pub fn find<'a>(conditions: &'a [Self], r#type: &str) -> Option<&'a Self> {
        conditions.iter().find(|condition| condition.r#type == r#type)
    }
}

open_enum! {
    /// Whether a condition is met.
    pub enum ConditionStatus {
        /// The condition is met.
        True,
        /// The condition is not met.
        False,
        /// The node cannot tell.
        Unknown,
    }
}

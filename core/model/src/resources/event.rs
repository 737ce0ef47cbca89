//! The Kubernetes kind `Event`, which nodes derive from their resources for `kubectl describe` and `get events`.

use serde::{Deserialize, Serialize};

use crate::UnknownFields;
use crate::meta::ObjectMeta;

/// A change of a resource, or a problem with it, as an `Event` of the core API group.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KubernetesEvent {
    /// Always `v1`.
    pub api_version: String,
    /// Always `Event`.
    pub kind: String,
    /// The event's own name, which starts with that of the resource.
    pub metadata: ObjectMeta,
    /// The resource that the event is about.
    pub involved_object: InvolvedObjectReference,
    /// The severity.
    pub r#type: KubernetesEventType,
    /// The cause as one word in camel case, such as `Conflict`.
    pub reason: String,
    /// The cause as a sentence.
    pub message: String,
    /// The number of occurrences, which is always 1.
    pub count: u64,
    /// The time of the first occurrence, in RFC 3339.
    pub first_timestamp: String,
    /// The time of the last occurrence, in RFC 3339.
    pub last_timestamp: String,
    /// The reporter, in the fields that older clients read.
    pub source: KubernetesEventSource,
    /// The reporting program.
    pub reporting_component: String,
    /// The name of the serving node.
    pub reporting_instance: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The resource that an event is about.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct InvolvedObjectReference {
    /// Its API group and version.
    pub api_version: String,
    /// The name of its kind.
    pub kind: String,
    /// Its namespace; empty for fleet-wide kinds.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its `metadata.uid`, by which `kubectl describe` selects events.
    pub uid: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The reporter of an event.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KubernetesEventSource {
    /// The reporting program.
    pub component: String,
    /// The name of the serving node.
    pub host: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The severity of an event.
    pub enum KubernetesEventType {
        /// The event needs no attention.
        Normal,
        /// The event reports a problem.
        Warning,
    }
}

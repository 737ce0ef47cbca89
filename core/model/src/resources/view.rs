//! A read-only view of a resource, for loops over all sites.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// The parts of a resource that a reader needs.
///
/// Unlike [`Resource`](crate::meta::Resource), it skips all other fields instead of copying them.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[serde(bound(deserialize = "Spec: Deserialize<'de> + Default, Status: Deserialize<'de> + Default"))]
pub struct ResourceView<Spec = IgnoredAny, Status = IgnoredAny> {
    /// The name, the labels and the time of creation.
    pub metadata: MetadataView,
    /// The desired state.
    pub spec: Spec,
    /// The observed state; the default if there is none.
    pub status: Status,
}

/// The metadata of a [`ResourceView`].
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MetadataView {
    /// The name, unique within kind and namespace.
    pub name: Option<String>,
    /// The namespace; `None` for fleet-wide kinds.
    pub namespace: Option<String>,
    /// The labels that selectors match.
    pub labels: Option<BTreeMap<String, String>>,
    /// The time of creation, in RFC 3339.
    pub creation_timestamp: Option<String>,
}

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

/// The type and the name of a resource or list, borrowed from its JSON, so that decoding allocates nothing.
#[derive(Debug, Clone, Copy, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResourceHeader<'a> {
    /// The API group and version, such as `driftless.dev/v1`.
    pub api_version: &'a str,
    /// The name of the kind, such as `Site` or `SiteList`.
    pub kind: &'a str,
    /// The namespace and the name.
    #[serde(borrow)]
    pub metadata: NamespacedNameView<'a>,
}

/// The metadata of a [`ResourceHeader`].
#[derive(Debug, Clone, Copy, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct NamespacedNameView<'a> {
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: &'a str,
    /// The name; empty for a list.
    pub name: &'a str,
}

/// The key of one entry in the `apps` of a profile or an override.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct AppEntryView {
    /// The name of the app in the catalog.
    pub app: String,
}

//! `GET /v1/why`, `/v1/why-not` and `/v1/values`: where a site's values come from.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::conflicts::AttributedConflict;
use super::provenance::{AttributedWrite, decode_flattened};
use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// A request to explain one value of a site.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
pub struct WhyRequest {
    /// The name of the site.
    pub site: String,
    /// The namespace of the site; `None` for the node's default.
    pub namespace: Option<String>,
    /// The path in the site's values, such as `pos.replicas`.
    pub path: String,
    /// A past point: a time, a duration before now, or an event. `None` for the present.
    pub at: Option<String>,
}

impl ApiRequest for WhyRequest {
    type Response = WhyResponse;

    fn path(&self) -> RequestPath {
        let path = site_path("/v1/why", &self.site, self.namespace.as_deref());
        path.with("path", &self.path).with_some("at", self.at.as_deref())
    }
}

/// The explanation of a value, with the state on which it is based.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WhyResponse {
    /// The name of the site.
    pub site: String,
    /// The namespace of the site.
    pub namespace: String,
    /// The name of the responding node.
    pub node: String,
    /// The requested time, or else the time up to which the node is known to be current, in RFC 3339.
    pub as_of: Option<String>,
    /// The hash of the site's resolved configuration.
    pub config_hash: String,
    /// The profiles that apply to the site at a revision other than their newest.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pinned: Vec<OutdatedProfileRevision>,
    /// The value and its sources.
    #[serde(flatten, deserialize_with = "decode_flattened")]
    pub explanation: ValueExplanation,
}

/// A profile that a pin or a rollout keeps at an older revision for a site.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OutdatedProfileRevision {
    /// The name of the profile.
    pub name: String,
    /// The abbreviated revision that the site gets.
    pub revision: String,
    /// The abbreviated newest revision.
    pub newest: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A resolved value, and the profiles and overrides that write its path.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ValueExplanation {
    /// The path in the site's values.
    pub path: String,
    /// The resolved value; null if it is not set.
    pub value: Value,
    /// Whether the path has a value, as opposed to having been removed.
    pub is_set: bool,
    /// The contribution that decides the value.
    pub source: ValueContribution,
    /// The contributions of lower precedence.
    pub shadowed: Vec<ValueContribution>,
    /// The contributions that are ignored because a profile enforces the path.
    pub denied: Vec<ValueContribution>,
    /// Whether profiles of the same priority write different values, so that their names decided.
    pub ambiguous: bool,
    /// The paths of the values below this one, if it is a map.
    pub leaves: Vec<String>,
    /// The variables to which the value refers, by name; `None` for one that has no value.
    pub variables: BTreeMap<String, Option<ExplainedVariable>>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// What one profile or override writes at a path.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ValueContribution {
    /// The layer of precedence.
    pub layer: ContributionLayer,
    /// `Profile` or `Override`.
    pub kind: String,
    /// The name of the profile or override.
    pub name: String,
    /// Its priority within the layer.
    pub priority: u16,
    /// Its abbreviated revision.
    pub revision: String,
    /// The JSON pointer at which it contains the value.
    pub pointer: String,
    /// The value that it writes.
    pub value: Value,
    /// The provenance of that value, if the node knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writer: Option<AttributedWrite>,
    /// The unacknowledged conflicts at, above or below the pointer; `None` if the node lacks the document's state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<Vec<AttributedConflict>>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The layer of a [`ValueContribution`], from the lowest precedence to the highest.
    pub enum ContributionLayer {
        /// A profile whose selector matches the site.
        Profile,
        /// An override whose selector matches the site.
        SelectorOverride,
        /// An override that names the site.
        SiteOverride,
        /// The override that was written at the site.
        LocalOverride,
        /// A profile that enforces the path.
        Enforced,
    }
}

/// The value of a variable at a site.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ExplainedVariable {
    /// The value that is substituted.
    pub value: Value,
    /// A description of where the value is set, for users.
    pub source: String,
    /// The provenance of the value; `None` if no event wrote it, as with the site's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writer: Option<AttributedWrite>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A request to explain whether a profile applies to a site.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
pub struct WhyNotRequest {
    /// The name of the site.
    pub site: String,
    /// The namespace of the site and the profile; `None` for the node's default.
    pub namespace: Option<String>,
    /// The name of the profile.
    pub profile: String,
    /// A past point: a time, a duration before now, or an event. `None` for the present.
    pub at: Option<String>,
}

impl ApiRequest for WhyNotRequest {
    type Response = WhyNotResponse;

    fn path(&self) -> RequestPath {
        let path = site_path("/v1/why-not", &self.site, self.namespace.as_deref());
        path.with("profile", &self.profile).with_some("at", self.at.as_deref())
    }
}

/// Whether a profile applies to a site, and if not, why.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WhyNotResponse {
    /// The name of the site.
    pub site: String,
    /// The name of the profile.
    pub profile: String,
    /// Whether the profile applies.
    pub matches: bool,
    /// The cause, for programs.
    pub reason: WhyNotReason,
    /// The cause for users; for a selector, the term that failed.
    pub message: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The reason why a profile does or does not apply to a site.
    pub enum WhyNotReason {
        /// The profile applies.
        Matches,
        /// The site's namespace has no such profile.
        Unknown,
        /// The profile is not published.
        Lifecycle,
        /// A term of the profile's selector does not match the site.
        Selector,
        /// The profile is not valid.
        Invalid,
    }
}

/// A request for one page of a site's values, each with its explanation.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
pub struct ExplainedValuesRequest {
    /// The name of the site.
    pub site: String,
    /// The namespace of the site; `None` for the node's default.
    pub namespace: Option<String>,
    /// A case-insensitive substring that paths must contain.
    #[serde(default)]
    pub search: String,
    /// The number of matching values to skip.
    #[serde(default)]
    pub offset: usize,
}

impl ApiRequest for ExplainedValuesRequest {
    type Response = ExplainedValuesResponse;

    fn path(&self) -> RequestPath {
        let path = site_path("/v1/values", &self.site, self.namespace.as_deref());
        path.with_some("search", Some(&self.search)).with("offset", &self.offset.to_string())
    }
}

/// One page of a site's values.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ExplainedValuesResponse {
    /// The hash of the site's resolved configuration.
    pub config_hash: String,
    /// The `status.active` of the site's last report, unchanged; null if there is none.
    pub active: Value,
    /// The apps of the resolved configuration.
    pub apps: Value,
    /// The number of matching values on all pages.
    pub total: usize,
    /// The values of this page. A list is one value.
    pub items: Vec<ExplainedLeaf>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// One value of an [`ExplainedValuesResponse`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ExplainedLeaf {
    /// The path as its keys, outermost first.
    pub keys: Vec<String>,
    /// The value and its sources.
    #[serde(flatten, deserialize_with = "decode_flattened")]
    pub explanation: ValueExplanation,
}

fn site_path(route: &str, site: &str, namespace: Option<&str>) -> RequestPath {
    RequestPath::new(route).with("site", site).with_parameter(namespace.map(|name| ("namespace", name)))
}

//! `POST /v1/resolve`: the desired configuration of a site, now, with planned resources, or at a past time.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::UnknownFields;
use crate::meta::Condition;
use crate::request::{ApiRequest, Method, RequestPath};

/// `POST /v1/resolve`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteResolutionRequest {
    /// The name of the site.
    pub site: String,
    /// The namespace of the site; the node's own if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Planned resources, which replace the stored ones of the same names. At most 256.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<Value>,
    /// A past point, given as a time, a duration before now or an event id; now if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
}

impl ApiRequest for SiteResolutionRequest {
    type Response = SiteResolution;

    const METHOD: Method = Method::Post;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/resolve")
    }

    fn body(&self) -> Option<Value> {
        Some(crate::encode(self))
    }
}

/// The desired configuration of a site, and its sources. A failure to resolve shows in `conditions`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SiteResolution {
    /// The name of the site.
    pub site: String,
    /// The hash that identifies the configuration, in hex.
    pub config_hash: String,
    /// The merged values.
    pub values: Value,
    /// The selected release of each app, by app name.
    pub apps: Value,
    /// The Kubernetes objects for the site's cluster.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub objects: Map<String, Value>,
    /// The profiles that apply to the site.
    pub profiles: Vec<ResolvedProfileRevision>,
    /// The names of the overrides that apply to the site.
    pub overrides: Vec<String>,
    /// The value and source of each variable, by name.
    pub variables: Value,
    /// The problems that resolution found.
    pub conditions: Vec<Condition>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A profile that contributes to the configuration of a site.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResolvedProfileRevision {
    /// The name of the profile.
    pub name: String,
    /// The priority; the higher one wins where profiles overlap.
    pub priority: u16,
    /// The abbreviated hash of the spec that applies.
    pub revision: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

//! `GET /v1/config`: the configuration that an edge has applied.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::UnknownFields;

/// The resolved configuration of a site, as an edge applies it and serves it to applications.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ActiveConfig {
    /// The name of the site.
    pub site: String,
    /// The namespace of the site in the fleet.
    pub namespace: String,
    /// The hash of the configuration's content, which is also the ETag of the response.
    pub config_hash: String,
    /// The users' values, merged from all layers.
    pub values: Value,
    /// The release that each app runs, by app name.
    pub apps: BTreeMap<String, ActiveApp>,
    /// The profiles that select the site, lowest priority first.
    pub profiles: Vec<ActiveProfile>,
    /// Patches and standalone objects for the site's Kubernetes cluster, by object key.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub objects: Map<String, Value>,
    /// The time of activation, in RFC 3339; `None` while the configuration is only desired.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_at: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The release of an app that a configuration selects.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ActiveApp {
    /// The version of the release.
    pub version: String,
    /// The `spec.digest` of the release, which identifies its content even if a version is pushed again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The channel that selected the version; `None` if a layer names the version itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A profile that contributed to a configuration.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ActiveProfile {
    /// The name of the profile.
    pub name: String,
    /// The abbreviated hash of the revision that the site uses.
    pub revision: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

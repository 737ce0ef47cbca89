//! `/v1/revoke`, `/v1/decommission` and `/v1/authority`: the operations that the fleet's authority signs.
//!
//! These operations cannot be undone, so a node rejects a request with a field that it does not know.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::request::{ApiRequest, Method, RequestPath};

/// `POST /v1/revoke`: revokes the keys that exactly one of `hub`, `site` and `key` selects.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RevokeKeysRequest {
    /// The hub whose keys to revoke.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hub: Option<String>,
    /// The site whose nodes' keys to revoke.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The namespace of the site; `None` for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// One node of the site; `None` for all of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The key to revoke, in hex.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Whether to invalidate even the events of the keys that the hub has already stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "nothingStands")]
    pub invalidate_all_events: bool,
    /// Whether to succeed even if no unrevoked key matches.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub if_any: bool,
    /// Whether to return a signing request for an offline authority instead of revoking.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prepare: bool,
    /// The reason, for the history.
    #[serde(default)]
    pub reason: String,
}

impl ApiRequest for RevokeKeysRequest {
    type Response = RevokeKeysResponse;

    const METHOD: Method = Method::Post;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/revoke")
    }

    fn body(&self) -> Option<Value> {
        Some(crate::encode(self))
    }
}

/// The result of a [`RevokeKeysRequest`], which has exactly one of its fields.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RevokeKeysResponse {
    /// The revoked keys; `None` with `prepare`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revoked: Option<Vec<RevokedKeySummary>>,
    /// With `prepare`, the signing request, which clients pass on unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<Value>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The revocation of one key.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RevokedKeySummary {
    /// The holder of the key: the name of a hub, or `NAMESPACE/SITE.NODE`.
    pub node: String,
    /// The name of the `Revocation` resource.
    pub revocation: Option<String>,
    /// The number of the key's events that stay valid.
    #[serde(rename = "eventsThatStand")]
    pub valid_events: u64,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// `POST /v1/decommission`: permanently deletes the data of sites, all or none, and revokes their nodes' keys.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DecommissionRequest {
    /// The names of the sites.
    pub sites: Vec<String>,
    /// The namespace of the sites; `None` for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Whether to proceed even if a site's nodes were seen recently.
    #[serde(default)]
    pub online: bool,
    /// The reason, for the history.
    #[serde(default)]
    pub reason: String,
    /// Whether to only validate the request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

impl ApiRequest for DecommissionRequest {
    type Response = DecommissionResponse;

    const METHOD: Method = Method::Post;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/decommission")
    }

    fn body(&self) -> Option<Value> {
        Some(crate::encode(self))
    }
}

/// The result of a [`DecommissionRequest`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DecommissionResponse {
    /// The sites, in the order of the request.
    pub decommissioned: Vec<DecommissionedSite>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A site that was decommissioned, or that would be.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DecommissionedSite {
    /// The site, as `NAMESPACE/NAME`.
    pub site: String,
    /// The number of dropped events; `None` in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events: Option<u64>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The response to `POST /v1/authority`, which imports events that the authority signed offline.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SignedEventsImport {
    /// The number of events that were new to the hub.
    #[serde(rename = "taken")]
    pub imported: u64,
    /// The number of events that the hub had already stored.
    #[serde(rename = "known")]
    pub duplicates: u64,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

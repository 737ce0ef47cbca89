//! `/v1/content`: the blobs of releases, and how much of each release a node stores.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// `GET /v1/content/{namespace}`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ReleaseContentRequest {
    /// The namespace of the releases.
    pub namespace: String,
    /// The only release to return, with its blobs; `None` for all releases without their blobs.
    pub release: Option<String>,
}

impl ApiRequest for ReleaseContentRequest {
    type Response = ReleaseContentList;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/content").segment(&self.namespace).with_some("release", self.release.as_deref())
    }
}

/// The releases of a namespace that have content.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseContentList {
    /// The releases.
    pub items: Vec<StoredReleaseContent>,
    /// The namespace's use of its quota; `None` at an edge, and for a single release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<ContentQuotaUsage>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The content of one release, and how much of it a node stores.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoredReleaseContent {
    /// The name of the `Release` resource.
    pub name: String,
    /// The app of the release.
    pub app: String,
    /// The version of the app.
    pub version: String,
    /// The state of the download, such as `Complete` or `Prefetching`.
    pub state: String,
    /// The reason why the download is blocked; empty otherwise.
    pub message: String,
    /// The share of `bytes` that the node stores, from 0 to 100.
    pub percent: u64,
    /// The size of the blobs that are known so far, in bytes.
    pub bytes: u64,
    /// The part of that size that the node stores, in bytes.
    #[serde(rename = "heldBytes")]
    pub stored_bytes: u64,
    /// The reason why the node stores the release, such as `Runs` or `Spare`.
    pub need: String,
    /// `Replicated`, `UnderReplicated` or `Lost`.
    pub replication: String,
    /// The hubs that store all of the content.
    pub hubs: Vec<String>,
    /// The platforms for which the fleet stores the release's images; empty for all.
    pub platforms: Vec<String>,
    /// The OCI descriptors of the blobs that the release references directly.
    pub artifacts: Vec<Value>,
    /// The OCI descriptors of all known blobs, with `isHeld` and `heldBytes`; only for a single release.
    pub blobs: Option<Vec<Value>>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A namespace's use of its content quota at one hub. All sizes are in bytes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContentQuotaUsage {
    /// The effective quota.
    pub quota_bytes: u64,
    /// The limit of the namespace's `ContentQuota`; `None` if it has the default share.
    pub assigned_bytes: Option<u64>,
    /// The sum of the following five fields.
    pub used_bytes: u64,
    /// The size of the blobs that manifests pushed to the registry refer to.
    pub image_bytes: u64,
    /// The size of the other blobs of releases that are pinned or in use.
    pub pinned_bytes: u64,
    /// The size of the blobs of spare releases, which newer content evicts.
    pub spare_bytes: u64,
    /// The size of the blobs that neither a release nor a manifest refers to.
    pub unreferenced_bytes: u64,
    /// The size of unfinished uploads and fetches.
    pub incoming_bytes: u64,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The body of `POST /v1/content/{namespace}`, which also retains the blobs that the hub has for another day.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct BlobOffer {
    /// The digests of the blobs that the client can push, such as `sha256:2cf2…`.
    pub digests: Vec<String>,
}

/// The response to a [`BlobOffer`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BlobOfferResponse {
    /// The digests of the offered blobs that the client still has to push.
    pub missing: Vec<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The response to `POST /v1/content/{namespace}/{digest}`, which is sent once the blob is durable.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PushedBlob {
    /// The digest of the blob.
    pub digest: String,
    /// The size of the blob, in bytes.
    pub size: u64,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

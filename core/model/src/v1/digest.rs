//! `/v1/digest`: the digests of a node's scopes, which are equal at nodes that have accepted the same events.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// `GET /v1/digest`.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct DigestRequest {
    /// The prefix that scope names must have, such as `sites/acme/`.
    pub prefix: String,
    /// The scopes whose log to read back from the store, to compute their set hashes.
    #[serde(rename = "held")]
    pub read_back: DigestReadBack,
}

impl ApiRequest for DigestRequest {
    type Response = DigestResponse;

    fn path(&self) -> RequestPath {
        let read_back = match self.read_back {
            DigestReadBack::Never => None,
            DigestReadBack::Changed => Some("known"),
            DigestReadBack::All => Some("read"),
        };
        RequestPath::new("/v1/digest").with_some("prefix", Some(&self.prefix)).with_some("held", read_back)
    }
}

/// The scopes whose log a node reads back for a [`DigestRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
pub enum DigestReadBack {
    /// None, so the response has no set hashes.
    #[default]
    #[serde(rename = "no")]
    Never,
    /// Those that changed since they were last scrubbed; the others have a cached set hash.
    #[serde(rename = "known")]
    Changed,
    /// Every scope.
    #[serde(rename = "read")]
    All,
}

/// The digests of the scopes that the caller may read.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DigestResponse {
    /// The name of the node.
    pub node: String,
    /// One digest over the names and digests of all listed scopes, in hex.
    pub digest: String,
    /// The digest of each scope, in hex; `None` only in a malformed response.
    pub scopes: Option<BTreeMap<String, String>>,
    /// The names of the node's capabilities, which determine the scopes that it replicates.
    pub capabilities: Vec<String>,
    /// For each scope, its digest when it was read back, a space, and the hash of the events that were read.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "held")]
    pub set_hashes: Option<BTreeMap<String, String>>,
    /// The number of accepted events that could not be read back, for each scope that lacks any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<BTreeMap<String, u64>>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

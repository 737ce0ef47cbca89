//! `ContentQuota`: the size of the content that a namespace may store on each hub.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::RawResource;

/// The spec of a `ContentQuota`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContentQuotaSpec {
    /// The size limit with its unit, such as `500MB` or `20GiB`.
    pub limit: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl ContentQuotaSpec {
    /// Reads the spec of a `ContentQuota`, without decoding the rest.
    pub fn of(resource: &Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }
}

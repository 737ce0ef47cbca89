//! `GET /v1/blame`: the author, time and reason of each value of a resource.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::provenance::{AttributedWrite, decode_flattened};
use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// A request for the provenance of a resource's values.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct BlameRequest {
    /// The kind, singular or plural.
    pub kind: String,
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: String,
    /// The name of the resource.
    pub name: String,
    /// A past point: a time, a duration before now, or an event. `None` for the present.
    pub at: Option<String>,
}

impl ApiRequest for BlameRequest {
    type Response = BlameResponse;

    fn path(&self) -> RequestPath {
        let path = RequestPath::new("/v1/blame").document(&self.kind, &self.namespace, &self.name);
        path.with_some("at", self.at.as_deref())
    }
}

/// A resource, and the provenance of its values.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BlameResponse {
    /// The name of the kind, such as `Profile`.
    pub kind: String,
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: String,
    /// The name of the resource.
    pub name: String,
    /// The resource, into which the paths of `values` point.
    pub resource: Value,
    /// The requested time, or else the time up to which the node is known to be current, in RFC 3339.
    pub as_of: Option<String>,
    /// The event that created the resource.
    pub created: Option<AttributedWrite>,
    /// The winning value of each register, by path.
    pub values: Vec<BlamedValue>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The winning value of one register. A list is a single register.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BlamedValue {
    /// The JSON pointer.
    pub path: String,
    /// The number of concurrent values that lost to this one.
    pub concurrent: usize,
    /// The value and its provenance.
    #[serde(flatten, deserialize_with = "decode_flattened")]
    pub write: AttributedWrite,
}

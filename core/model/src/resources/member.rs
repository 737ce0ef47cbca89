//! `Member`: the enrolment of a site's node, named `SITE.NODE`, which a hub writes when the node joins.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::RawResource;

/// The spec of a `Member`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MemberSpec {
    /// The node's public key, in hex.
    pub key: String,
    /// The role of the node, which is `edge`.
    pub role: String,
    /// The name of the node within its site.
    pub node: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl MemberSpec {
    /// Reads the spec of a `Member`, without decoding the rest.
    pub fn of(resource: &Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }
}

/// The part of the spec that `Member` and `Hub` share.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EnrolledKeySpec {
    /// The node's public key, in hex.
    pub key: String,
}

impl EnrolledKeySpec {
    /// Reads the key of a `Member` or `Hub`, without decoding the rest.
    pub fn of(resource: &Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }
}

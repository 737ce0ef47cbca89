//! `Hub`: the enrolment of a hub, which only the fleet's authority writes.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::RawResource;

/// The spec of a `Hub`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HubSpec {
    /// The hub's public key, in hex.
    pub key: String,
    /// The region that the hub serves.
    pub region: String,
    /// Whether the key may issue certificates.
    pub issuer: bool,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl HubSpec {
    /// Reads the spec of a `Hub`, without decoding the rest.
    pub fn of(resource: &Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }
}

//! `Revocation`: the revocation of a node's key, which only the fleet's authority writes.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::RawResource;

/// The annotation that names the holder of the key: the name of a hub, or `NAMESPACE/SITE.NODE`.
pub const NODE_ANNOTATION: &str = "driftless.dev/node";

/// The spec of a `Revocation`, without the list of events that stay valid.
///
/// That list can name thousands of scopes, and only the replica evaluates it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RevocationSpec {
    /// The revoked key, in hex.
    pub key: String,
    /// Whether the certificates and tokens that the key signed stay valid, as after a key rotation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "issuedStands")]
    pub issued_credentials_valid: bool,
    /// The position of this resource, if the list of valid events is split over several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<RevocationPartSpec>,
}

impl RevocationSpec {
    /// Reads the spec of a `Revocation`, without decoding the rest.
    pub fn of(resource: &Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }
}

/// One of the resources over which a large revocation is split.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RevocationPartSpec {
    /// The hash of the whole list of valid events.
    pub list: String,
    /// The number of this part, starting at 1.
    pub number: u32,
    /// The number of parts.
    pub of: u32,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

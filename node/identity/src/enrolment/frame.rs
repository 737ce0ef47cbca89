//! Wire format of enrolment requests and replies: a 4-byte big-endian length followed by JSON.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::hub_side::{JoinGrant, JoinRefused, JoinRequest};
use super::rekey::RetireRequest;
use super::renewal::{RenewalGrant, RenewalRequest};

/// Maximum length of an enrolment frame in bytes, excluding the length prefix. A reply with three certificate chains,
/// the root and hub addresses takes 8 KiB.
pub const JOIN_FRAME_BYTES_MAX: usize = 64 * 1_024;
/// Size of a frame's length field, in bytes.
const LENGTH_BYTES: usize = 4;

/// A request that a node sends to a hub over the enrolment protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum EnrolmentRequest {
    /// Enrol the node in the fleet.
    Join(JoinRequest),
    /// Renew the node's certificates.
    Renew(RenewalRequest),
    /// Revoke the node's previous key after a key rotation.
    Retire(RetireRequest),
}

/// A hub's reply to an enrolment request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum JoinReply {
    /// The node has been enrolled.
    Granted(Box<JoinGrant>),
    /// The node's certificates have been renewed.
    Renewed(Box<RenewalGrant>),
    /// The node's previous key has been revoked.
    Retired,
    /// The hub refused the request, for this reason.
    Refused(JoinRefused),
}

/// Optional fields of a join or renewal reply. Older hubs omit them and older nodes ignore them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct GrantExtras {
    /// An edge's API-only certificate and its issuer's, in PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_pem: Option<String>,
    /// A warning to show to the operator who is enrolling the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl GrantExtras {
    /// Encodes `reply` as a frame, with these optional fields merged into its grant.
    pub fn to_frame(&self, reply: &JoinReply) -> Vec<u8> {
        let mut reply = json!(reply);
        let grant = reply.as_object_mut().and_then(|reply| reply.values_mut().next()?.as_object_mut());
        if let (Some(grant), Value::Object(extras)) = (grant, json!(self)) {
            grant.extend(extras);
        }
        to_frame(&reply)
    }

    /// Extracts the optional fields from a complete reply frame.
    pub fn from_frame(frame: &[u8]) -> Result<Self, JoinFrameError> {
        let reply: Value = from_frame(frame)?;
        let Some(grant) = reply.get("granted").or(reply.get("renewed")) else { return Ok(Self::default()) };
        Self::deserialize(grant).map_err(|error| JoinFrameError::Content(error.to_string()))
    }
}

/// Error from decoding an enrolment frame. The stream is unusable afterwards, and no state has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinFrameError {
    /// The frame is truncated or has trailing bytes.
    #[error("frame has {found} bytes, expected {expected}")]
    Length {
        /// Length declared in the frame's prefix, in bytes.
        expected: usize,
        /// Length that was received.
        found: usize,
    },
    /// The frame is longer than allowed.
    #[error("frame of {0} bytes, at most {JOIN_FRAME_BYTES_MAX} are allowed")]
    TooLong(usize),
    /// The payload is not valid JSON for the expected message type.
    #[error("cannot be decoded, perhaps because it is from another release: {0}")]
    Content(String),
}

impl EnrolmentRequest {
    /// Encodes the request as a frame.
    pub fn to_frame(&self) -> Vec<u8> {
        to_frame(self)
    }

    /// Decodes a request from a whole frame. Callers read at most `JOIN_FRAME_BYTES_MAX + 4` bytes of a
    /// stream.
    pub fn from_frame(frame: &[u8]) -> Result<Self, JoinFrameError> {
        from_frame(frame)
    }
}

impl JoinReply {
    /// Encodes the reply as a frame.
    pub fn to_frame(&self) -> Vec<u8> {
        to_frame(self)
    }

    /// Decodes a reply from a whole frame. Callers read at most `JOIN_FRAME_BYTES_MAX + 4` bytes of a stream.
    pub fn from_frame(frame: &[u8]) -> Result<Self, JoinFrameError> {
        from_frame(frame)
    }
}

fn to_frame<T: Serialize>(message: &T) -> Vec<u8> {
    let body = serde_json::to_vec(message).expect("strings and numbers always serialise to JSON");
    assert!(body.len() <= JOIN_FRAME_BYTES_MAX, "every part of a message of ours is bounded");
    let length = u32::try_from(body.len()).expect("JOIN_FRAME_BYTES_MAX fits into 32 bits");
    [&length.to_be_bytes()[..], &body].concat()
}

fn from_frame<T: DeserializeOwned>(frame: &[u8]) -> Result<T, JoinFrameError> {
    let short = JoinFrameError::Length { expected: LENGTH_BYTES, found: frame.len() };
    let (length, body) = frame.split_first_chunk::<LENGTH_BYTES>().ok_or(short)?;
    let expected = u32::from_be_bytes(*length) as usize;
    if expected > JOIN_FRAME_BYTES_MAX {
        return Err(JoinFrameError::TooLong(expected));
    }
    if body.len() != expected {
        return Err(JoinFrameError::Length { expected, found: body.len() });
    }
    serde_json::from_slice(body).map_err(|error| JoinFrameError::Content(error.to_string()))
}

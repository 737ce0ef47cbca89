//! A hub's persistent record of a join token that it issued.

use driftless_core::ids::Author;
use serde::{Deserialize, Serialize};

use super::{JOIN_USES_MAX, TokenId, TokenSpec};
use crate::key::hex_text;

/// Length of the public key prefix, in bytes, by which a token record recognises a node's retry.
const KEY_PREFIX_BYTES: usize = 8;

/// The state of one join token: its spec, revocation flag and uses. The issuing hub stores it under the token's id.
///
/// It takes at most 13 KiB, after a thousand uses, and so fits in one store record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRecord {
    head: TokenRecordHeader,
    /// Public key prefixes of the nodes that have used the token, in join order.
    used_by: Vec<[u8; KEY_PREFIX_BYTES]>,
}

/// Error for bytes that are not a valid encoded token record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("damaged token record")]
pub struct TokenRecordError;

impl TokenRecord {
    pub(super) fn new(id: TokenId, spec: TokenSpec, minted: u64) -> Self {
        Self { head: TokenRecordHeader { id, spec, minted, revoked: false }, used_by: Vec::new() }
    }

    /// Returns the id of the token.
    pub fn id(&self) -> TokenId {
        self.head.id
    }

    /// Returns what the token permits.
    pub fn spec(&self) -> &TokenSpec {
        &self.head.spec
    }

    /// Returns the time of minting, in Unix seconds.
    pub fn minted(&self) -> u64 {
        self.head.minted
    }

    /// Returns whether the token was revoked.
    pub fn is_revoked(&self) -> bool {
        self.head.revoked
    }

    /// Returns the number of nodes that may still join with the token.
    pub fn uses_left(&self) -> u32 {
        // `used_by` never outgrows `uses`: see `record_use` and `from_bytes`.
        self.head.spec.uses - self.used_by.len() as u32
    }

    /// Returns whether the node with this key has already used the token, in which case a retry consumes no use.
    pub fn was_used_by(&self, key: &Author) -> bool {
        self.used_by.contains(&key_prefix(key))
    }

    /// Revokes the token for nodes that have not joined yet.
    pub fn revoke(&mut self) {
        self.head.revoked = true;
    }

    /// Counts a use for a node, unless it joined before. Returns false if no use is left.
    pub(crate) fn record_use(&mut self, key: &Author) -> bool {
        if self.was_used_by(key) {
            return true;
        }
        if self.uses_left() == 0 {
            return false;
        }
        self.used_by.push(key_prefix(key));
        true
    }

    /// Encodes the record for storage: the length of the JSON header (4 bytes, big-endian), the header, and the key
    /// prefixes of the nodes that used the token.
    pub fn to_bytes(&self) -> Vec<u8> {
        let head = serde_json::to_vec(&self.head).expect("strings and numbers always serialise to JSON");
        let length = u32::try_from(head.len()).expect("a token's body is bounded by BODY_BYTES_MAX");
        [&length.to_be_bytes()[..], &head, self.used_by.as_flattened()].concat()
    }

    /// Decodes the bytes that [`TokenRecord::to_bytes`] returned.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, TokenRecordError> {
        let (length, rest) = bytes.split_first_chunk::<4>().ok_or(TokenRecordError)?;
        let (head, users) =
            rest.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or(TokenRecordError)?;
        let head: TokenRecordHeader = serde_json::from_slice(head).map_err(|_| TokenRecordError)?;
        let (used_by, rest) = users.as_chunks::<KEY_PREFIX_BYTES>();
        let fits = used_by.len() <= head.spec.uses as usize && head.spec.uses <= JOIN_USES_MAX;
        if rest.is_empty() && fits {
            Ok(Self { head, used_by: used_by.to_vec() })
        } else {
            Err(TokenRecordError)
        }
    }
}

fn key_prefix(key: &Author) -> [u8; KEY_PREFIX_BYTES] {
    *key.0.first_chunk().expect("a key has 32 bytes")
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct TokenRecordHeader {
    #[serde(with = "hex_text")]
    id: TokenId,
    spec: TokenSpec,
    minted: u64,
    revoked: bool,
}

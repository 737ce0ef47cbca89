//! Identifiers: fixed-size byte strings that print as lower-case hex.
//!
//! Each identifier has its own type, so code cannot mistake a node key for an event id. The short form for display is
//! the first twelve hex characters.

use std::fmt;
use std::str::FromStr;

use ed25519_dalek::{Signature, VerifyingKey};
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::ids::*;

/// A string is not the hex form of an identifier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected} hex characters, found {found:?}")]
pub struct ParseIdError {
    expected: usize,
    found: String,
}

macro_rules! id_type {
    ($(#[$meta:meta])* $name:ident, $bytes:literal) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
        pub struct $name(pub [u8; $bytes]);

        impl $name {
            /// Length in bytes.
            pub const BYTES: usize = $bytes;

            /// Returns the first twelve hex characters, for display.
            pub fn short(&self) -> String {
                hex(&self.0[..6])
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self.short())
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                let mut bytes = [0; $bytes];
                if unhex(text, &mut bytes) { Ok(Self(bytes)) } else { Err(ParseIdError {
                        expected: $bytes * 2,
                        found: text.chars().take(80).collect(),
                    }) }
            }
        }
    };
}

id_type! {
    /// Identifies a fleet by the Ed25519 public key of its authority, which is the root of trust.
    FleetId, 32
}
id_type! {
    /// An author of events: the Ed25519 public key of a node, or of the authority.
    Author, 32
}
id_type! {
    /// Identifies one run of an author. It contains random bits that are drawn at every start.
    ///
    /// Cloned and restored disks therefore act as ordinary concurrent writers. The epoch of a site's node also contains
    /// its start time: see [`WriterEpoch::of_site`].
    WriterEpoch, 16
}
id_type! {
    /// Identifies an event: BLAKE3 over its header and the BLAKE3 of its operations.
    EventId, 32
}
id_type! {
    /// A hash that summarises a set of events: the version vector of one scope, or of many scopes.
    Digest, 32
}

impl Author {
    /// Returns whether this author signed `message` with `signature`. Costs about 30 µs.
    pub fn signed(&self, message: &[u8], signature: &[u8; 64]) -> bool {
        let key = VerifyingKey::from_bytes(&self.0);
        key.is_ok_and(|key| key.verify_strict(message, &Signature::from_bytes(signature)).is_ok())
    }
}

impl WriterEpoch {
    /// The reserved value under which version vectors and checkpoints list an author's epoch fence. It is not a real
    /// epoch.
    pub const CLOSING: Self = Self([0; 16]);
    /// The 16-bit prefix of a site's writer epoch, which marks it as fenceable.
    ///
    /// Hub epochs never start with a 1 bit. A few random epochs of old releases may have this prefix by chance.
    const SITE_PREFIX: u64 = 0xb007 << 48;
    /// Latest start time that a writer epoch can encode, in milliseconds since 1970.
    pub(crate) const STARTED_MS_MAX: u64 = (1 << 48) - 1;

    /// Creates a writer epoch for operator-written documents. It cannot be fenced, so its events are retained.
    pub fn of_hub(random: [u8; 16]) -> Self {
        let [first, rest @ ..] = random;
        let mut bytes = [first & 0x7f; 16];
        bytes[1..].copy_from_slice(&rest);
        Self(bytes)
    }

    /// Derives a hub writer epoch for a single event from `content`, a hash of that event.
    pub(crate) fn of_event(content: &EventId) -> Self {
        let hash = blake3::derive_key("driftless boot of one event v1", &content.0);
        Self::of_hub(std::array::from_fn(|at| hash[at]))
    }

    /// Creates a writer epoch that may write only the documents that a site writes about itself.
    ///
    /// It contains its start time in milliseconds since 1970, so that its author can fence it later: see
    /// [`crate::event::record::boot_retirement`].
    pub fn of_site(started_ms: u64, random: [u8; 8]) -> Self {
        let started = Self::SITE_PREFIX | started_ms.min(Self::STARTED_MS_MAX);
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&started.to_be_bytes());
        bytes[8..].copy_from_slice(&random);
        Self(bytes)
    }

    /// Returns the start time of a site's (fenceable) writer epoch, and `None` for any other epoch.
    pub fn started_ms(&self) -> Option<u64> {
        let [first @ .., _, _, _, _, _, _, _, _] = self.0;
        let started = u64::from_be_bytes(first);
        (started & !Self::STARTED_MS_MAX == Self::SITE_PREFIX).then_some(started & Self::STARTED_MS_MAX)
    }

    /// Returns this writer epoch with its start time raised to at least `started_ms`. Hub epochs are unchanged.
    pub(crate) fn starting_no_earlier_than(self, started_ms: u64) -> Self {
        let [_, _, _, _, _, _, _, _, random @ ..] = self.0;
        match self.started_ms() {
            Some(own) if own < started_ms => Self::of_site(started_ms, random),
            _ => self,
        }
    }
}

impl From<FleetId> for Author {
    /// Returns the authority: the author whose key names the fleet.
    fn from(fleet: FleetId) -> Self {
        Self(fleet.0)
    }
}

/// Returns `bytes` in lower-case hex.
pub fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut text = String::with_capacity(bytes.len() * 2);
    let halves = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0x0f]);
    text.extend(halves.map(|half| char::from(DIGITS[usize::from(half)])));
    text
}

/// Decodes hex into `out`. Returns false, leaving `out` unspecified, if the string is invalid or has the wrong length.
fn unhex(text: &str, out: &mut [u8]) -> bool {
    let digits = text.as_bytes();
    if digits.len() != out.len() * 2 {
        return false;
    }
    for (byte, pair) in out.iter_mut().zip(digits.chunks_exact(2)) {
        let (Some(high), Some(low)) = ((pair[0] as char).to_digit(16), (pair[1] as char).to_digit(16)) else {
            return false;
        };
        *byte = (high * 16 + low) as u8;
    }
    true
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn ids_print_and_parse_back() {
        let id = EventId([0xab; 32]);
        assert_eq!(id.to_string().parse::<EventId>().unwrap(), id);
        assert_eq!(id.short(), "abababababab");
        assert!("xy".parse::<WriterEpoch>().is_err());
        assert!("zz".repeat(16).parse::<WriterEpoch>().is_err());
    }

    #[test]
    fn only_site_epochs_encode_a_start_time() {
        let boot = WriterEpoch::of_site(1_700_000_000_000, [7; 8]);
        assert_eq!(boot.started_ms(), Some(1_700_000_000_000));
        assert_eq!(boot.starting_no_earlier_than(5), boot);
        assert_eq!(
            boot.starting_no_earlier_than(1_800_000_000_000),
            WriterEpoch::of_site(1_800_000_000_000, [7; 8])
        );
        assert!(boot < WriterEpoch::of_site(1_700_000_000_001, [0; 8]));
        assert_eq!(WriterEpoch::of_hub([0xff; 16]).started_ms(), None);
        assert_eq!(
            WriterEpoch::of_hub([0xff; 16]).starting_no_earlier_than(5),
            WriterEpoch::of_hub([0xff; 16])
        );
    }
}

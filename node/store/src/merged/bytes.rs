//! Binary data, stored as Base64.

use std::ops::{Deref, DerefMut};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Binary data of up to 190 KB, which changes as a whole.
///
/// It serializes as a Base64 string, which takes a third of the space of a `Vec<u8>`'s list of numbers. It also reads
/// such a list.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bytes(pub Vec<u8>);

impl Deref for Bytes {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl DerefMut for Bytes {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }
}

impl From<Vec<u8>> for Bytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected Base64 or a list of bytes")]
        enum Stored {
            Base64(String),
            Numbers(Vec<u8>),
        }

        match Stored::deserialize(deserializer)? {
            Stored::Base64(text) => STANDARD.decode(text).map(Self).map_err(D::Error::custom),
            Stored::Numbers(bytes) => Ok(Self(bytes)),
        }
    }
}

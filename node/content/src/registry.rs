//! Repositories, as the OCI distribution specification has them: tags, manifests and blobs under a name.
//!
//! A repository is a map from [`Key`]s to [`Link`]s, and a link leads to a file of the blob store. There are two sources:
//!
//! | module | repositories of |
//! | --- | --- |
//! | [`Repositories`] | what clients pushed. Hubs keep them in a journal, and [copy](copying) them to each other |
//! | [`Released`] | the images that releases name |

pub mod copying;
mod journal;
mod manifest;
mod released;
mod repositories;
pub mod tags;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Digest;

pub use manifest::{Child, Outline};
pub use released::{Released, folder_of, names_of};
pub use repositories::{Change, Name, Repositories};

/// A digest as a client names it: SHA-256 or SHA-512, in lower-case hex.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct AnyDigest(String);

/// What a repository has a link for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Key {
    /// A tag. Its link is that of its manifest, without children.
    Tag(String),
    /// A manifest or an index.
    Manifest(AnyDigest),
    /// A layer or a configuration.
    Blob(AnyDigest),
}

/// A file of the blob store, as a repository shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Link {
    /// The digest that clients know.
    pub digest: AnyDigest,
    /// The digest under which the store has the file.
    pub stored: Digest,
    /// The media type of a manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    /// The manifest that this one refers to, as a signature does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<AnyDigest>,
    /// The files that a manifest names. The store keeps them for as long as the manifest has its link.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub children: Vec<Digest>,
}

/// A repository that clients can read.
pub trait Repository: Send + Sync {
    /// Returns the link of a key.
    fn link(&self, key: &Key) -> Option<Link>;
    /// Returns the tags in the order of their bytes.
    fn tags(&self) -> Vec<String>;
    /// Returns the manifests that refer to a subject.
    fn referrers(&self, subject: &AnyDigest) -> Vec<Link>;
}

impl Link {
    /// Returns the link to a blob.
    pub fn to_blob(digest: AnyDigest, stored: Digest) -> Self {
        Self { digest, stored, media_type: None, subject: None, children: vec![] }
    }

    /// Returns the link that a tag of this manifest has.
    pub fn of_tag(&self) -> Self {
        Self { media_type: self.media_type.clone(), ..Self::to_blob(self.digest.clone(), self.stored) }
    }
}

impl AnyDigest {
    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the digest if it is one of SHA-256.
    pub fn sha256(&self) -> Option<Digest> {
        self.0.parse().ok()
    }
}

impl FromStr for AnyDigest {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            Some((algorithm, hex))
                if [("sha256", 64), ("sha512", 128)].contains(&(algorithm, hex.len()))
                    && hex.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')) =>
            {
                Ok(Self(text.to_owned()))
            }
            _ => Err("a digest is sha256: or sha512:, and its hex digits in lower case".to_owned()),
        }
    }
}

impl TryFrom<String> for AnyDigest {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Digest> for AnyDigest {
    fn from(digest: Digest) -> Self {
        Self(digest.to_string())
    }
}

impl From<AnyDigest> for String {
    fn from(digest: AnyDigest) -> Self {
        digest.0
    }
}

impl fmt::Display for AnyDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

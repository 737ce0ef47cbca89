//! OCI distribution repositories: tags, manifests and blobs under a name.
//!
//! A repository maps each [`RepositoryKey`] to a [`RepositoryLink`], which points to a file in the blob store.
//! Repositories have two sources:
//!
//! | type | content |
//! | --- | --- |
//! | [`Repositories`] | what clients have pushed; hubs persist it in a journal and [replicate](copying) it to each other |
//! | [`ReleaseRepositories`] | the images that releases reference |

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

pub use manifest::{ChildDescriptor, RegistryManifest};
pub use released::{ReleaseRepositories, folder_of, names_of};
pub use repositories::{Repositories, RepositoryChange, RepositoryName};

#[doc(hidden)]
pub use crate::compat::registry::*;

/// A digest in any algorithm that registry clients may use: SHA-256 or SHA-512, in lower-case hex.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct AnyDigest(String);

/// Key of an entry in a repository: a tag, or the digest of a manifest or blob.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RepositoryKey {
    /// A tag. Its link is a copy of its manifest's, without `children`.
    Tag(String),
    /// A manifest or an index.
    Manifest(AnyDigest),
    /// A layer or a configuration.
    Blob(AnyDigest),
}

/// An entry in a repository, which points to a file in the blob store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryLink {
    /// The digest by which clients address the content.
    pub digest: AnyDigest,
    /// The SHA-256 digest under which the blob store has the content.
    pub stored: Digest,
    /// The media type of a manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    /// The manifest's OCI `subject`, such as the image that a signature belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<AnyDigest>,
    /// The blobs that a manifest references. They are retained as long as the manifest is in the repository.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub children: Vec<Digest>,
}

/// A repository that clients can read.
pub trait Repository: Send + Sync {
    /// Looks up a tag, manifest or blob.
    fn link(&self, key: &RepositoryKey) -> Option<RepositoryLink>;
    /// Returns all tags in byte order.
    fn tags(&self) -> Vec<String>;
    /// Returns the manifests that refer to a subject.
    fn referrers(&self, subject: &AnyDigest) -> Vec<RepositoryLink>;
}

impl RepositoryLink {
    /// Creates the link for a plain blob, which has no media type or children.
    pub fn to_blob(digest: AnyDigest, stored: Digest) -> Self {
        Self { digest, stored, media_type: None, subject: None, children: vec![] }
    }

    /// Creates the link for a tag that points to this manifest.
    pub fn of_tag(&self) -> Self {
        Self { media_type: self.media_type.clone(), ..Self::to_blob(self.digest.clone(), self.stored) }
    }
}

impl AnyDigest {
    /// Returns the digest as `algorithm:hex`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the digest if its algorithm is SHA-256.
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

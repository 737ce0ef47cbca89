//! The registry's view of a manifest: the blobs that it references, and its entry in the referrers API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{AnyDigest, RepositoryKey, RepositoryLink};
use crate::oci::document::{ManifestDescriptor, ManifestDocument};
use crate::oci::is_foreign;

/// The parts of a manifest or an index that concern a registry.
#[derive(Debug, Clone, Deserialize)]
#[serde(from = "ManifestDocument<BTreeMap<String, String>>")]
pub struct RegistryManifest {
    /// The manifest's own `mediaType` field.
    pub media_type: Option<String>,
    /// The manifest's OCI `subject`, such as the image that it signs.
    pub subject: Option<ChildDescriptor>,
    artifact_type: Option<String>,
    annotations: Option<BTreeMap<String, String>>,
    manifests: Option<Vec<ChildDescriptor>>,
    config: Option<ChildDescriptor>,
    layers: Option<Vec<ChildDescriptor>>,
}

/// A descriptor in a manifest.
#[derive(Debug, Clone, Deserialize)]
#[serde(from = "ManifestDescriptor")]
pub struct ChildDescriptor {
    /// Media type of the referenced blob.
    pub media_type: String,
    /// Digest of the referenced blob.
    pub digest: AnyDigest,
}

impl RegistryManifest {
    /// Parses an OCI manifest or index, or returns why the bytes are invalid.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        ManifestDocument::parse(bytes).map(Self::from)
    }

    /// Lists the manifests and blobs that this manifest references, each with its repository key. Foreign layers are
    /// excluded.
    pub fn children(&self) -> impl Iterator<Item = (RepositoryKey, &ChildDescriptor)> {
        let manifests = self
            .manifests
            .iter()
            .flatten()
            .map(|child| (RepositoryKey::Manifest(child.digest.clone()), child));
        let layers = self.layers.iter().flatten().filter(|layer| !is_foreign(&layer.media_type));
        manifests.chain(
            self.config.iter().chain(layers).map(|child| (RepositoryKey::Blob(child.digest.clone()), child)),
        )
    }

    /// Returns the manifest's `artifactType`, falling back to the media type of its config.
    pub fn artifact_type(&self) -> Option<&str> {
        let own = self.artifact_type.as_deref().filter(|own| !own.is_empty());
        own.or(self.config.as_ref().map(|config| &*config.media_type))
    }

    /// Returns the manifest's descriptor for a response of the OCI referrers API.
    pub fn as_referrer(&self, link: &RepositoryLink, size: usize) -> Value {
        json!(ReferrerDescriptor {
            media_type: link.media_type.as_deref(),
            digest: &link.digest,
            size,
            artifact_type: self.artifact_type(),
            annotations: self.annotations.as_ref(),
        })
    }
}

/// An entry in the index that the referrers API returns.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ReferrerDescriptor<'a> {
    media_type: Option<&'a str>,
    digest: &'a AnyDigest,
    size: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    artifact_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    annotations: Option<&'a BTreeMap<String, String>>,
}

impl From<ManifestDocument<BTreeMap<String, String>>> for RegistryManifest {
    fn from(document: ManifestDocument<BTreeMap<String, String>>) -> Self {
        let children = |list: Vec<ManifestDescriptor>| list.into_iter().map(ChildDescriptor::from).collect();
        Self {
            media_type: document.media_type,
            subject: document.subject.map(ChildDescriptor::from),
            artifact_type: document.artifact_type,
            annotations: document.annotations,
            manifests: document.manifests.map(children),
            config: document.config.map(ChildDescriptor::from),
            layers: document.layers.map(children),
        }
    }
}

impl From<ManifestDescriptor> for ChildDescriptor {
    fn from(ManifestDescriptor { media_type, digest, .. }: ManifestDescriptor) -> Self {
        Self { media_type, digest }
    }
}

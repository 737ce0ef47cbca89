//! Parses the fields of a manifest that the registry needs.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::{AnyDigest, RepositoryKey, RepositoryLink};
use crate::oci::is_foreign;

/// The parts of a manifest or an index that concern a registry.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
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
#[serde(rename_all = "camelCase")]
pub struct ChildDescriptor {
    /// Media type of the referenced blob.
    #[serde(default)]
    pub media_type: String,
    /// Digest of the referenced blob.
    pub digest: AnyDigest,
}

impl RegistryManifest {
    /// Parses an OCI manifest or index, or returns why the bytes are invalid.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let outline: Self = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if outline.manifests.is_none() && outline.config.is_none() {
            return Err("it has neither manifests nor a config".to_owned());
        }
        Ok(outline)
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
        let mut entry = json!({"mediaType": link.media_type, "digest": link.digest, "size": size});
        if let Some(artifact_type) = self.artifact_type() {
            entry["artifactType"] = json!(artifact_type);
        }
        if let Some(annotations) = &self.annotations {
            entry["annotations"] = json!(annotations);
        }
        entry
    }
}

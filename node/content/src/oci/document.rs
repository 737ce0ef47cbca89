//! The parser of OCI image manifests and indexes, from which releases and the registry each take what they need.
//!
//! Anyone who may push can write a manifest. The types therefore avoid `#[serde(flatten)]`, which would buffer unknown
//! fields at many times their size.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::registry::AnyDigest;

/// A manifest or an index as it is serialised. A reader that needs no annotations skips them with `IgnoredAny`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ManifestDocument<Annotations> {
    pub(crate) media_type: Option<String>,
    pub(crate) artifact_type: Option<String>,
    pub(crate) subject: Option<ManifestDescriptor>,
    pub(crate) annotations: Option<Annotations>,
    pub(crate) manifests: Option<Vec<ManifestDescriptor>>,
    pub(crate) config: Option<ManifestDescriptor>,
    pub(crate) layers: Option<Vec<ManifestDescriptor>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ManifestDescriptor {
    #[serde(default)]
    pub(crate) media_type: String,
    pub(crate) digest: AnyDigest,
    pub(super) size: Option<u64>,
    pub(super) platform: Option<DescriptorPlatform>,
    pub(super) annotations: Option<DescriptorAnnotations>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct DescriptorPlatform {
    pub(super) os: String,
    pub(super) architecture: String,
}

#[derive(Deserialize)]
pub(super) struct DescriptorAnnotations {
    /// BuildKit ties an attestation to one image of an index by this annotation.
    #[serde(rename = "vnd.docker.reference.digest")]
    pub(super) attests: Option<String>,
}

impl<Annotations: DeserializeOwned> ManifestDocument<Annotations> {
    /// Parses a manifest or an index, or returns why the bytes are neither.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let document: Self = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if document.manifests.is_none() && document.config.is_none() {
            return Err("it has neither manifests nor a config".to_owned());
        }
        Ok(document)
    }
}

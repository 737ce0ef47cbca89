//! Parses indexes and manifests of the OCI image specification 1.1, and their Docker equivalents.

pub(crate) mod document;
mod reference;

use std::collections::BTreeSet;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use self::document::{DescriptorPlatform, ManifestDescriptor, ManifestDocument};
use crate::{Digest, DigestError};

pub use reference::{DEFAULT_REGISTRY, Reference, ReferenceError, is_repository, is_tag};

#[doc(hidden)]
pub use crate::compat::oci::*;

/// Media type of an OCI index.
pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";
/// Media type of an OCI manifest.
pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// Media types of manifests and indexes, which reference other blobs.
pub const MANIFESTS: [&str; 4] = [
    INDEX,
    MANIFEST,
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];
/// Maximum size of a manifest, in bytes. The OCI distribution specification recommends that registries accept this
/// size.
pub const MANIFEST_BYTES_MAX: u64 = 4 << 20;
/// Maximum total size of one release's manifests, in bytes. A chart with 50 images for 8 platforms needs about 2 MB.
pub(crate) const RELEASE_MANIFEST_BYTES_MAX: u64 = 32 << 20;
/// Maximum length of a media type, in bytes (RFC 6838, section 4.2).
const MEDIA_TYPE_BYTES_MAX: usize = 255;

/// An OCI content descriptor: a reference to a blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    /// Media type of the blob.
    #[serde(default)]
    pub media_type: String,
    /// SHA-256 digest of the blob.
    pub digest: Digest,
    /// Size of the blob in bytes; `None` if unknown, as in Helm repository indexes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
}

/// A set of platforms, each as `OS/ARCHITECTURE`. The empty set means all platforms. Architecture variants are not
/// distinguished.
pub type Platforms = BTreeSet<String>;

/// The blobs of an OCI image index or manifest in a release, where every digest is SHA-256.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(try_from = "ManifestDocument<IgnoredAny>")]
pub struct OciManifest {
    manifests: Option<Vec<OciIndexEntry>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

#[derive(Debug, Clone)]
struct OciIndexEntry {
    descriptor: Descriptor,
    platform: Option<DescriptorPlatform>,
    /// If this entry is an attestation, the digest of the image in the same index to which it applies.
    attests: Option<String>,
}

impl Descriptor {
    /// Returns whether the blob is a manifest or index, which references other blobs.
    pub fn is_manifest(&self) -> bool {
        MANIFESTS.contains(&&*self.media_type)
    }

    fn of(child: &ManifestDescriptor) -> Result<Self, DigestError> {
        Ok(Self {
            media_type: child.media_type.clone(),
            digest: child.digest.as_str().parse()?,
            size: child.size,
        })
    }

    /// Returns whether only its publisher may distribute the blob, as with old base layers of Windows.
    fn is_foreign(&self) -> bool {
        is_foreign(&self.media_type)
    }
}

/// Returns whether only the publisher may distribute blobs of this media type.
pub(crate) fn is_foreign(media_type: &str) -> bool {
    media_type.contains(".foreign.") || media_type.contains(".nondistributable.")
}

/// Returns whether a tag is one under which cosign stores the signatures or attestations of an image.
pub(crate) fn is_signature_tag(tag: &str) -> bool {
    tag.strip_prefix("sha256-").is_some_and(|rest| rest.len() >= 64)
}

impl OciManifest {
    /// Parses an OCI index or manifest, or returns why the bytes are invalid.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let manifest = Self::try_from(ManifestDocument::parse(bytes)?).map_err(|error| error.to_string())?;
        if manifest.children(&Platforms::new()).any(|child| child.media_type.len() > MEDIA_TYPE_BYTES_MAX) {
            return Err(format!("a media type has more than {MEDIA_TYPE_BYTES_MAX} bytes"));
        }
        Ok(manifest)
    }

    /// Returns the blobs that this manifest references for `platforms`. Platform-independent entries are always
    /// included.
    pub fn children(&self, platforms: &Platforms) -> impl Iterator<Item = &Descriptor> {
        let entries = || self.manifests.iter().flatten();
        let is_wanted = |entry: &&OciIndexEntry| {
            platforms.is_empty() || entry.platform().is_none_or(|platform| platforms.contains(&platform))
        };
        let unwanted: BTreeSet<String> =
            entries().filter(|entry| !is_wanted(entry)).map(|entry| entry.descriptor.digest.into()).collect();
        let attests_unwanted =
            move |entry: &&OciIndexEntry| entry.attests.as_ref().is_some_and(|of| unwanted.contains(of));
        let chosen: Vec<&OciIndexEntry> =
            entries().filter(is_wanted).filter(|entry| !attests_unwanted(entry)).collect();
        let layers = self.layers.iter().flatten().filter(|layer| !layer.is_foreign());
        chosen.into_iter().map(|entry| &entry.descriptor).chain(&self.config).chain(layers)
    }

    /// Returns the platforms of an index.
    pub fn platforms(&self) -> Platforms {
        self.manifests.iter().flatten().filter_map(OciIndexEntry::platform).collect()
    }
}

impl TryFrom<ManifestDocument<IgnoredAny>> for OciManifest {
    type Error = DigestError;

    fn try_from(document: ManifestDocument<IgnoredAny>) -> Result<Self, DigestError> {
        let entries = |list: Vec<_>| list.into_iter().map(OciIndexEntry::of).collect::<Result<_, _>>();
        let blobs = |list: Vec<_>| list.iter().map(Descriptor::of).collect::<Result<_, _>>();
        Ok(Self {
            manifests: document.manifests.map(entries).transpose()?,
            config: document.config.as_ref().map(Descriptor::of).transpose()?,
            layers: document.layers.map(blobs).transpose()?,
        })
    }
}

impl OciIndexEntry {
    fn of(entry: ManifestDescriptor) -> Result<Self, DigestError> {
        let descriptor = Descriptor::of(&entry)?;
        let attests = entry.annotations.and_then(|annotations| annotations.attests);
        Ok(Self { descriptor, platform: entry.platform, attests })
    }

    fn platform(&self) -> Option<String> {
        let DescriptorPlatform { os, architecture } = self.platform.as_ref()?;
        (!["", "unknown"].contains(&&**architecture)).then(|| format!("{os}/{architecture}"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn platform_filter_keeps_its_images_attestations_and_shared_entries() {
        let digest = |name: &str| Digest::of(name.as_bytes());
        let entry = |name: &str, architecture: &str, attests: &str| {
            json!({"mediaType": MANIFEST, "digest": digest(name), "size": 1,
                "platform": {"os": "linux", "architecture": architecture, "variant": name},
                "annotations": {"vnd.docker.reference.digest": digest(attests)}})
        };
        let index = json!({"manifests": [
            entry("amd", "amd64", ""), entry("v6", "arm", ""), entry("v7", "arm", ""),
            entry("of amd", "unknown", "amd"), entry("of v7", "unknown", "v7"),
            {"mediaType": MANIFEST, "digest": digest("signature"), "size": 1, "annotations": null},
        ]});
        let index = OciManifest::parse(index.to_string().as_bytes()).unwrap();
        let children = |platforms: &[&str]| -> Vec<Digest> {
            let platforms = platforms.iter().map(ToString::to_string).collect();
            index.children(&platforms).map(|child| child.digest).collect()
        };
        assert_eq!(children(&[]).len(), 6);
        assert_eq!(children(&["linux/amd64"]), ["amd", "of amd", "signature"].map(digest));
        assert_eq!(children(&["linux/arm"]), ["v6", "v7", "of v7", "signature"].map(digest));
        assert_eq!(children(&["windows/amd64"]), [digest("signature")]);
    }

    #[test]
    fn foreign_layers_are_skipped_and_other_json_is_rejected() {
        let [config, layer] = [b"c", b"l"].map(|bytes| Digest::of(bytes));
        let foreign = "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip";
        let manifest =
            json!({"config": {"digest": config}, "layers": [{"mediaType": foreign, "digest": layer}]});
        let manifest = OciManifest::parse(manifest.to_string().as_bytes()).unwrap();
        assert_eq!(
            manifest.children(&Platforms::new()).map(|child| child.digest).collect::<Vec<_>>(),
            [config]
        );
        for other in ["{}", "[]", "", r#"{"config": {"digest": "sha512:00"}}"#] {
            assert!(OciManifest::parse(other.as_bytes()).is_err(), "{other}");
        }
    }
}

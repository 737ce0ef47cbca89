//! The content-related fields of a `Release` resource.

use std::collections::BTreeMap;

use driftless_core::name::is_label;
use driftless_format::time::parse_rfc3339;
use driftless_model::meta::ObjectMeta;
use driftless_model::resources::release::{ReleaseArtifact, ReleaseResourceSpec, ReleaseResourceStatus};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::oci::{Descriptor, Platforms};
use crate::{BlobId, Digest};

#[doc(hidden)]
pub use crate::compat::release::*;

/// Field of a release's status in which each hub reports whether it stores all of the release's content.
pub const HELD_BY: &str = "heldBy";
/// Annotation that, when `true`, exempts a release's content from eviction on hubs and sites.
pub const PINNED: &str = "driftless.dev/pinned";

/// Media type of a packed Helm chart.
pub const CHART: &str = "application/vnd.cncf.helm.chart.content.v1.tar+gzip";
/// Media type of a file of Kubernetes manifests, in YAML or JSON.
pub const MANIFESTS: &str = "application/yaml";

/// One version of an app.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AppVersion {
    /// The app's namespace.
    pub namespace: String,
    /// The app.
    pub app: String,
    /// The version.
    pub version: String,
}

/// The fields of a `Release` resource that determine its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseContent {
    /// Name of the `Release` resource.
    pub name: String,
    /// Namespace, app and version of the release.
    #[serde(flatten)]
    pub version: AppVersion,
    /// Creation time, in Unix milliseconds.
    pub created_ms: u64,
    /// The blobs that the release references directly.
    pub artifacts: Vec<Artifact>,
    /// Platforms for which the fleet stores the release's images; empty means all.
    pub platforms: Platforms,
    /// Whether an operator has pinned it.
    pub is_pinned: bool,
    /// For each hub, whether it stores all of the release's content. Empty if the content was never uploaded to the
    /// fleet.
    pub held_by: BTreeMap<String, bool>,
}

/// A blob that a release references directly: an image, chart, manifest file or signature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Artifact {
    /// The blob.
    #[serde(flatten)]
    pub descriptor: Descriptor,
    /// The image reference, or the URL of a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The name of a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The image that a signature belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Digest>,
}

impl ReleaseContent {
    /// Parses a `Release` resource, or returns `None` if it is invalid. Without `spec.artifacts`, `spec.digest` is the
    /// only artifact.
    pub fn read(resource: &Value) -> Option<Self> {
        let (metadata, spec) = (ObjectMeta::of(resource), ReleaseResourceSpec::of(resource));
        if !is_label(&metadata.namespace)
            || [&metadata.name, &spec.app, &spec.version].iter().any(|text| text.is_empty())
        {
            return None;
        }
        let mut artifacts: Vec<_> = spec.artifacts.into_iter().map(Artifact::parse).collect::<Option<_>>()?;
        if artifacts.is_empty() {
            let digest = spec.digest.parse().ok()?;
            artifacts.push(Descriptor { media_type: String::new(), digest, size: None }.into());
        }
        Some(Self {
            name: metadata.name,
            version: AppVersion { namespace: metadata.namespace, app: spec.app, version: spec.version },
            created_ms: metadata.creation_timestamp.as_deref().and_then(parse_rfc3339).unwrap_or_default(),
            artifacts,
            platforms: spec.platforms.into_iter().collect(),
            is_pinned: metadata.annotations.get(PINNED).is_some_and(|value| value == "true"),
            held_by: ReleaseResourceStatus::of(resource).held_by,
        })
    }

    /// Returns whether any hub has ever reported on the release's content. Nodes fetch only such releases.
    pub fn has_content(resource: &Value) -> bool {
        resource["status"][HELD_BY].is_object()
    }

    /// Returns a digest of the release's artifacts, their image references and its platforms.
    ///
    /// This identifies the content. Name and version do not, because a release can be deleted and recreated, and nor
    /// does `spec.digest`, which covers only one artifact.
    pub fn content_digest(&self) -> Digest {
        let artifacts = self.artifacts.iter().map(|Artifact { descriptor, url, subject, .. }| {
            // The URL of a chart may change in an existing release.
            (
                descriptor.digest,
                &descriptor.media_type,
                url.as_ref().filter(|_| descriptor.is_manifest()),
                subject,
            )
        });
        let identity = (artifacts.collect::<Vec<_>>(), &self.platforms);
        Digest::of(&serde_json::to_vec(&identity).expect("strings and lists are valid JSON"))
    }

    /// Returns whether another release has the same version and the same content.
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.version == other.version && self.content_digest() == other.content_digest()
    }

    /// Returns the id of the blob with this digest in the release's namespace.
    pub fn blob(&self, digest: Digest) -> Option<BlobId> {
        BlobId::new(&self.version.namespace, digest)
    }

    /// Returns the hubs that store all of the release's content.
    pub fn holders(&self) -> impl Iterator<Item = &str> {
        self.held_by.iter().filter(|(_, holds)| **holds).map(|(hub, _)| &**hub)
    }

    /// Returns the reference and digest of each image in the release, excluding signatures.
    pub fn images(&self) -> impl Iterator<Item = (&str, Digest)> {
        let images =
            self.artifacts.iter().filter(|found| found.descriptor.is_manifest() && found.subject.is_none());
        images.filter_map(|image| Some((image.url.as_deref()?, image.descriptor.digest)))
    }
}

impl Artifact {
    /// Validates an entry of a release's `spec.artifacts`. Returns `None` if one of its digests is invalid.
    fn parse(entry: ReleaseArtifact) -> Option<Self> {
        let ReleaseArtifact { media_type, digest, size, url, name, subject, .. } = entry;
        let descriptor = Descriptor { media_type, digest: digest.parse().ok()?, size };
        Some(Self { descriptor, url, name, subject: subject.map(|digest| digest.parse()).transpose().ok()? })
    }
}

impl From<&Artifact> for ReleaseArtifact {
    fn from(artifact: &Artifact) -> Self {
        let Artifact { descriptor: Descriptor { media_type, digest, size }, url, name, subject } =
            artifact.clone();
        Self {
            media_type,
            digest: digest.into(),
            size,
            url,
            name,
            subject: subject.map(String::from),
            ..Self::default()
        }
    }
}

impl From<Descriptor> for Artifact {
    fn from(descriptor: Descriptor) -> Self {
        Self { descriptor, url: None, name: None, subject: None }
    }
}

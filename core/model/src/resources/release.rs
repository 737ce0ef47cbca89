//! The kind `Release`: one immutable version of an app, named `APP.VERSION`, and the hubs that store its content.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::{Condition, RawResource, Resource};

/// A `Release` with its spec and status.
pub type ReleaseResource = Resource<ReleaseResourceSpec, ReleaseResourceStatus>;

/// The identity and the artifacts of a release.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseResourceSpec {
    /// The name of the app.
    pub app: String,
    /// The version that channels and layers refer to.
    pub version: String,
    /// The identity of the content, as `sha256:` and 64 hexadecimal digits.
    pub digest: String,
    /// The images, charts, files and signatures.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<ReleaseArtifact>,
    /// The platforms of its images that the fleet stores, such as `linux/arm64`; all if empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub platforms: Vec<String>,
    /// Whether the release must not be run any more.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub yanked: bool,
    /// Whether the release should not be chosen any more.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deprecated: bool,
    /// The time of publication, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
    /// The version of the program in a Helm chart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_version: Option<String>,
    /// The range of Kubernetes versions that a Helm chart supports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kube_version: Option<String>,
    /// The type of a Helm chart: `application`, or `library`, which cannot be installed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r#type: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl ReleaseResourceSpec {
    /// Reads the spec of a `Release`, without decoding the rest.
    pub fn of(resource: &Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }
}

/// An OCI descriptor of one blob that a release references directly.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseArtifact {
    /// The OCI media type.
    pub media_type: String,
    /// The digest of the blob, as `sha256:` and 64 hexadecimal digits.
    pub digest: String,
    /// The size in bytes; `None` if it is unknown, as in Helm's indexes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The reference of an image, or the URL of a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The name of a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The digest of the image that a signature or an attestation belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The replication of a release's content. A partial status also serves as a JSON merge patch.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseResourceStatus {
    /// Whether each hub stores all of the content, by hub name. A hub writes only its own entry.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub held_by: BTreeMap<String, bool>,
    /// The condition `Replicated`, which the serving node computes. It is never stored.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl ReleaseResourceStatus {
    /// Reads the status of a `Release`, without decoding the rest.
    pub fn of(resource: &Value) -> Self {
        crate::decode(RawResource::new(resource).status())
    }
}

/// The fields of a [`ReleaseResourceSpec`] by which a release is looked up, borrowed from the stored JSON.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseIdentityView<'a> {
    /// The name of the app.
    pub app: &'a str,
    /// The version that channels and layers refer to.
    #[serde(borrow)]
    pub version: Option<&'a str>,
    /// The identity of the content.
    #[serde(borrow)]
    pub digest: Option<&'a str>,
    /// Whether the release must not be run any more.
    pub yanked: bool,
}

impl<'a> ReleaseIdentityView<'a> {
    /// Reads the identity of a `Release`, without decoding its artifacts.
    pub fn of(resource: &'a Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{decode, encode};

    #[test]
    fn every_field_of_the_schema_is_typed_and_the_view_agrees() {
        let json = json!({
            "app": "pos", "version": "2.4.1", "digest": "sha256:aa",
            "artifacts": [{"mediaType": "text/plain", "digest": "sha256:bb", "size": 0, "url": "oci://pos",
                "name": "pos.sig", "subject": "sha256:aa"}],
            "platforms": ["linux/arm64"], "yanked": true, "deprecated": true, "created": "2027-01-01T00:00:00Z",
            "appVersion": "2.4", "kubeVersion": ">=1.30", "type": "application",
        });
        let spec: ReleaseResourceSpec = decode(&json);
        assert!(spec.unknown.is_empty() && spec.artifacts[0].unknown.is_empty());
        assert_eq!(encode(&spec), json);
        let view: ReleaseIdentityView<'_> = decode(&json);
        assert_eq!((view.app, view.version, view.digest), ("pos", Some("2.4.1"), Some("sha256:aa")));
        assert!(view.yanked);
    }
}

//! The fields of cosign's files that the signature check reads.
//!
//! Anyone who may push can write these files. Parsing skips all other fields without storing them, and each list
//! element has a required field, so the parsed form is never much larger than the file.

use serde::Deserialize;

use crate::Digest;

/// A manifest whose layers are signatures, or an index of such manifests.
#[derive(Deserialize)]
pub(super) struct SignatureManifest {
    pub(super) manifests: Option<Vec<SignatureLayer>>,
    pub(super) layers: Option<Vec<SignatureLayer>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SignatureLayer {
    #[serde(default)]
    pub(super) media_type: String,
    pub(super) digest: Digest,
    pub(super) annotations: Option<LayerAnnotations>,
}

#[derive(Deserialize)]
pub(super) struct LayerAnnotations {
    /// The signature of the layer's bytes, in base64.
    #[serde(rename = "dev.cosignproject.cosign/signature")]
    pub(super) signature: Option<String>,
}

/// The signed message in the "simple signing" format.
#[derive(Deserialize)]
pub(super) struct SimplePayload {
    pub(super) critical: Critical,
}

#[derive(Deserialize)]
pub(super) struct Critical {
    pub(super) image: SignedImage,
}

#[derive(Deserialize)]
pub(super) struct SignedImage {
    #[serde(rename = "docker-manifest-digest")]
    pub(super) digest: Digest,
}

/// A Sigstore bundle.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SigstoreBundle {
    pub(super) dsse_envelope: Envelope,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Envelope {
    /// An [`InTotoStatement`], in base64.
    pub(super) payload: String,
    pub(super) payload_type: String,
    pub(super) signatures: Vec<EnvelopeSignature>,
}

#[derive(Deserialize)]
pub(super) struct EnvelopeSignature {
    pub(super) sig: String,
}

/// An in-toto statement.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct InTotoStatement {
    pub(super) subject: Vec<StatementSubject>,
    pub(super) predicate_type: String,
}

#[derive(Deserialize)]
pub(super) struct StatementSubject {
    pub(super) digest: DigestSet,
}

#[derive(Deserialize)]
pub(super) struct DigestSet {
    /// The digest in hex.
    pub(super) sha256: Option<String>,
}

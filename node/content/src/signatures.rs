//! Verifies key-based cosign signatures. It needs only a release's blobs, so it works offline.
//!
//! | format | signed message | location of the signature |
//! | --- | --- | --- |
//! | tag `sha256-….sig` | a JSON layer with the image's digest | an annotation of that layer |
//! | Sigstore bundle | an in-toto statement with the image's digest | the bundle's DSSE envelope |
//!
//! Certificates and transparency logs are not used. Attestations, such as scan results, do not count as signatures.
//!
//! Verification keeps one file in memory at a time, parses only the fields that it needs, and stops at the first valid
//! signature.

mod formats;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use serde::de::DeserializeOwned;
use serde_json::Value;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

use crate::Digest;
use crate::blobs::{BlobError, BlobStore};
use crate::oci::{MANIFEST_BYTES_MAX, Reference, is_signature_tag};
use crate::release::{Artifact, ReleaseContent};
use driftless_model::resources::app::AppResourceSpec;
use formats::{InTotoStatement, SignatureLayer, SignatureManifest, SigstoreBundle, SimplePayload};

#[doc(hidden)]
pub use crate::compat::signatures::*;

const SIMPLE: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
/// Prefix of the media type of a Sigstore bundle, which is followed by a version.
const BUNDLE: &str = "application/vnd.dev.sigstore.bundle";
const STATEMENT: &str = "application/vnd.in-toto+json";
/// The in-toto predicate type that marks a statement as a cosign signature.
const PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
/// Maximum number of files read to verify one image.
const FILES_MAX: usize = 256;
/// Maximum number of bytes read to verify one image. A signature takes a few kB, and an accompanying attestation a few
/// MB.
const READ_BYTES_MAX: u64 = 64 << 20;

/// Supported signature algorithms. All can be tried with any key, because each rejects keys of other types.
const ALGORITHMS: [&dyn VerificationAlgorithm; 4] = [
    &signature::ECDSA_P256_SHA256_ASN1,
    &signature::ECDSA_P384_SHA256_ASN1,
    &signature::ECDSA_P384_SHA384_ASN1,
    &signature::RSA_PKCS1_2048_8192_SHA256,
];

/// The public keys trusted to sign an app's images, by name. An unparseable key is `None` and verifies nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustedSigningKeys(BTreeMap<String, Option<Vec<u8>>>);

/// Result of verifying a release's signatures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SignatureVerdict {
    /// One of the keys has signed each image.
    Signed,
    /// Undecided, because a blob that may contain a signature has not been downloaded yet.
    Open,
    /// An image has no valid signature. The message names the image and the keys.
    Refused(String),
}

/// Search for a valid signature of one image among the locally stored blobs.
struct SignatureSearch<'a> {
    keys: &'a TrustedSigningKeys,
    release: &'a ReleaseContent,
    blobs: &'a BlobStore,
    now_ms: u64,
    image: Digest,
    progress: SearchProgress,
}

#[derive(Default)]
struct SearchProgress {
    is_signed: bool,
    /// Whether any signature for the image was found, valid or not.
    has_signature: bool,
    lacks_blob: bool,
    files: usize,
    read_bytes: u64,
}

impl TrustedSigningKeys {
    /// Reads the keys from an `App`'s `spec.signedBy`. Returns `None` if the app does not require signatures.
    pub fn of(app: &Value) -> Option<Self> {
        let named = AppResourceSpec::of(app).signed_by;
        (!named.is_empty()).then(|| Self(named.into_iter().map(|(name, pem)| (name, key_in(&pem))).collect()))
    }

    /// Verifies the signatures of all of a release's images and OCI charts. A release with none of these is rejected.
    pub fn check(
        &self,
        release: &ReleaseContent,
        blobs: &BlobStore,
        now_ms: u64,
    ) -> Result<SignatureVerdict, BlobError> {
        let mut verdict =
            SignatureVerdict::Refused(format!("it has no image that {} could have signed", self.names()));
        for image in release.artifacts.iter().filter(|artifact| needs_signature(artifact)) {
            let digest = image.descriptor.digest;
            let progress = SearchProgress::default();
            let mut search = SignatureSearch { keys: self, release, blobs, now_ms, image: digest, progress };
            for artifact in release.artifacts.iter().filter(|found| found.subject == Some(digest)) {
                search.manifest(artifact.descriptor.digest)?;
            }
            let found = search.progress;
            if found.is_signed {
                verdict = if verdict == SignatureVerdict::Open { verdict } else { SignatureVerdict::Signed };
            } else if found.lacks_blob {
                verdict = SignatureVerdict::Open;
            } else {
                let name = image.url.clone().unwrap_or_else(|| digest.to_string());
                let why = format!("{name} {}, and needs a signature by {}", found.outcome(), self.names());
                return Ok(SignatureVerdict::Refused(why));
            }
        }
        Ok(verdict)
    }

    fn signed(&self, message: &[u8], signature: &[u8]) -> bool {
        self.0.values().flatten().any(|key| {
            ALGORITHMS
                .iter()
                .any(|algorithm| UnparsedPublicKey::new(*algorithm, key).verify(message, signature).is_ok())
        })
    }

    fn names(&self) -> String {
        let name = |(name, key): (&String, &Option<_>)| {
            format!("{name:?}{}", if key.is_some() { "" } else { " (which is not an ECDSA or RSA key)" })
        };
        format!("the key {}", self.0.iter().map(name).collect::<Vec<_>>().join(" or "))
    }
}

impl SignatureSearch<'_> {
    /// Searches a manifest for signatures, descending into indexes, which hold bundles in registries without the
    /// referrers API.
    fn manifest(&mut self, digest: Digest) -> Result<(), BlobError> {
        let Some(manifest) = self.read_json::<SignatureManifest>(digest)? else { return Ok(()) };
        for child in manifest.manifests.into_iter().flatten() {
            self.manifest(child.digest)?;
        }
        for layer in manifest.layers.into_iter().flatten() {
            if layer.media_type == SIMPLE {
                self.simple(layer)?;
            } else if layer.media_type.starts_with(BUNDLE)
                && let Some(bundle) = self.read_json(layer.digest)?
            {
                self.bundle(bundle);
            }
        }
        Ok(())
    }

    fn simple(&mut self, layer: SignatureLayer) -> Result<(), BlobError> {
        let Some(message) = self.read(layer.digest)? else { return Ok(()) };
        let payload = serde_json::from_slice::<SimplePayload>(&message);
        if payload.is_ok_and(|payload| payload.critical.image.digest == self.image) {
            let signature = layer.annotations.and_then(|annotations| annotations.signature);
            self.verify(&message, &signature.unwrap_or_default());
        }
        Ok(())
    }

    fn bundle(&mut self, SigstoreBundle { dsse_envelope: envelope }: SigstoreBundle) {
        let Ok(payload) = STANDARD.decode(&envelope.payload) else { return };
        let Ok(statement) = serde_json::from_slice::<InTotoStatement>(&payload) else { return };
        let image = Some(self.image.hex());
        let names_image = statement.subject.iter().any(|subject| subject.digest.sha256 == image);
        if names_image && envelope.payload_type == STATEMENT && statement.predicate_type == PREDICATE {
            let head = format!("DSSEv1 {} {STATEMENT} {} ", STATEMENT.len(), payload.len());
            // Sigstore allows one signature in a bundle.
            let signature = envelope.signatures.first().map_or("", |first| &first.sig);
            self.verify(&[head.as_bytes(), &payload].concat(), signature);
        }
    }

    /// Verifies a signature, given in base64, of a message that names the image.
    fn verify(&mut self, message: &[u8], signature: &str) {
        self.progress.has_signature = true;
        self.progress.is_signed |=
            STANDARD.decode(signature).is_ok_and(|signature| self.keys.signed(message, &signature));
    }

    /// Parses a blob as JSON. Returns `None` if it has a different structure, and so contains no signature.
    fn read_json<T: DeserializeOwned>(&mut self, digest: Digest) -> Result<Option<T>, BlobError> {
        Ok(self.read(digest)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    /// Returns the bytes of a blob, or `None` if it is missing or larger than a manifest, or the search is over.
    fn read(&mut self, digest: Digest) -> Result<Option<Vec<u8>>, BlobError> {
        let progress = &mut self.progress;
        let is_over = progress.is_signed || progress.is_exhausted();
        let Some(id) = self.release.blob(digest).filter(|_| !is_over) else { return Ok(None) };
        progress.files += 1;
        let size = self.blobs.size(&id).unwrap_or_default();
        if size > MANIFEST_BYTES_MAX {
            return Ok(None);
        }
        progress.read_bytes += size;
        if progress.is_exhausted() {
            return Ok(None);
        }
        match self.blobs.read_manifest(&id, self.now_ms) {
            Err(BlobError::Wrong(_)) => Ok(None),
            Err(BlobError::Missing) => {
                progress.lacks_blob = true;
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}

impl SearchProgress {
    fn is_exhausted(&self) -> bool {
        self.files > FILES_MAX || self.read_bytes > READ_BYTES_MAX
    }

    /// Describes an image for which the search found no valid signature.
    fn outcome(&self) -> String {
        if self.is_exhausted() {
            format!(
                "has more than {FILES_MAX} files or {} MiB of signatures and attestations",
                READ_BYTES_MAX >> 20
            )
        } else if self.has_signature {
            "has only other signatures".to_owned()
        } else {
            "is unsigned".to_owned()
        }
    }
}

/// Returns whether an artifact is an image and must therefore be signed.
///
/// The registry serves every artifact under its tag, so one that claims to be a signature but has a non-cosign tag also
/// counts as an image.
fn needs_signature(artifact: &Artifact) -> bool {
    let tag = artifact.url.as_ref().and_then(|url| url.parse::<Reference>().ok()?.tag);
    artifact.descriptor.is_manifest()
        && (artifact.subject.is_none() || tag.is_some_and(|tag| !is_signature_tag(&tag)))
}

/// Extracts the raw ECDSA or RSA public key from a PEM `SubjectPublicKeyInfo`.
fn key_in(pem: &str) -> Option<Vec<u8>> {
    let encoded: String = pem.split("-----").nth(2)?.split_whitespace().collect();
    let der = STANDARD.decode(encoded).ok()?;
    let (_, key) = SubjectPublicKeyInfo::from_der(&der).ok()?;
    matches!(key.parsed().ok()?, PublicKey::EC(_) | PublicKey::RSA(_))
        .then(|| key.subject_public_key.data.to_vec())
}

//! Checks the signatures that cosign makes with a key. It needs only the blobs of a release, so it works offline.
//!
//! | form | what is signed | where the signature stands |
//! | --- | --- | --- |
//! | a tag `sha256-….sig` | a layer of JSON with the image's digest | in an annotation of that layer |
//! | a bundle | an in-toto statement with the image's digest | in the bundle's DSSE envelope |
//!
//! Certificates and transparency logs play no part. Attestations, such as the result of a scan, are no signatures.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::Value;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

use crate::Digest;
use crate::blobs::{BlobError, Blobs};
use crate::release::Release;

const SIMPLE: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
const SIMPLE_ANNOTATION: &str = "dev.cosignproject.cosign/signature";
/// The start of the media type of a bundle. Its version follows.
const BUNDLE: &str = "application/vnd.dev.sigstore.bundle";
const STATEMENT: &str = "application/vnd.in-toto+json";
/// The predicate by which a statement is a signature.
const PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
/// Most signatures that count for one image, and most files read for them.
const SIGNATURES_MAX: usize = 256;

/// Each of these refuses a key of another kind.
const ALGORITHMS: [&dyn VerificationAlgorithm; 4] = [
    &signature::ECDSA_P256_SHA256_ASN1,
    &signature::ECDSA_P384_SHA256_ASN1,
    &signature::ECDSA_P384_SHA384_ASN1,
    &signature::RSA_PKCS1_2048_8192_SHA256,
];

/// The public keys of an app, by name. A key that cannot be read is `None`, and has signed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keys(BTreeMap<String, Option<Vec<u8>>>);

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// One of the keys has signed each image.
    Signed,
    /// The node lacks a blob that may have a signature.
    Open,
    /// The text names the image and the keys.
    Refused(String),
}

/// The signatures of one image, as far as the node holds them.
struct Search<'a> {
    release: &'a Release,
    blobs: &'a Blobs,
    now_ms: u64,
    image: Digest,
    /// Signed messages that name the image, each with its signature.
    found: Vec<(Vec<u8>, Vec<u8>)>,
    reads: usize,
    lacks_blob: bool,
}

impl Keys {
    /// Reads `spec.signedBy` of an `App`. Returns `None` if the app asks for no signatures.
    pub fn of(app: &Value) -> Option<Self> {
        let named = app["spec"]["signedBy"].as_object().filter(|named| !named.is_empty())?;
        Some(Self(named.iter().map(|(name, pem)| (name.clone(), pem.as_str().and_then(key_in))).collect()))
    }

    /// Checks all images of a release, and its charts from registries. A release without any is refused.
    pub fn check(&self, release: &Release, blobs: &Blobs, now_ms: u64) -> Result<Verdict, BlobError> {
        let mut verdict =
            Verdict::Refused(format!("it has no image that {} could have signed", self.names()));
        let images = release
            .artifacts
            .iter()
            .filter(|found| found.descriptor.is_manifest() && found.subject.is_none());
        for image in images {
            let digest = image.descriptor.digest;
            let mut search =
                Search { release, blobs, now_ms, image: digest, found: vec![], reads: 0, lacks_blob: false };
            for artifact in release.artifacts.iter().filter(|found| found.subject == Some(digest)) {
                search.manifest(artifact.descriptor.digest)?;
            }
            if search
                .found
                .iter()
                .take(SIGNATURES_MAX)
                .any(|(message, signature)| self.signed(message, signature))
            {
                verdict = if verdict == Verdict::Open { verdict } else { Verdict::Signed };
            } else if search.lacks_blob {
                verdict = Verdict::Open;
            } else {
                let name = image.url.clone().unwrap_or_else(|| digest.to_string());
                let has = if search.found.is_empty() { "is unsigned" } else { "has only other signatures" };
                return Ok(Verdict::Refused(format!(
                    "{name} {has}, and needs a signature by {}",
                    self.names()
                )));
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
            format!("{name:?}{}", if key.is_some() { "" } else { " (which is no key of ECDSA or RSA)" })
        };
        format!("the key {}", self.0.iter().map(name).collect::<Vec<_>>().join(" or "))
    }
}

impl Search<'_> {
    /// Looks through a manifest. A registry without a list of referrers keeps bundles in an index.
    fn manifest(&mut self, digest: Digest) -> Result<(), BlobError> {
        let manifest = json(&self.read(digest)?);
        for digest in items(&manifest["manifests"]).filter_map(digest_of) {
            self.manifest(digest)?;
        }
        for layer in items(&manifest["layers"]) {
            match (layer["mediaType"].as_str(), digest_of(layer)) {
                (Some(SIMPLE), Some(digest)) => {
                    let message = self.read(digest)?;
                    if json(&message)["critical"]["image"]["docker-manifest-digest"] == self.image.to_string()
                    {
                        self.found.push((message, decoded(&layer["annotations"][SIMPLE_ANNOTATION])));
                    }
                }
                (Some(media_type), Some(digest)) if media_type.starts_with(BUNDLE) => {
                    let bundle = json(&self.read(digest)?);
                    self.envelope(&bundle["dsseEnvelope"]);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn envelope(&mut self, envelope: &Value) {
        let payload = decoded(&envelope["payload"]);
        let statement = json(&payload);
        let names_image =
            items(&statement["subject"]).any(|subject| subject["digest"]["sha256"] == self.image.hex());
        if names_image && envelope["payloadType"] == STATEMENT && statement["predicateType"] == PREDICATE {
            let head = format!("DSSEv1 {} {STATEMENT} {} ", STATEMENT.len(), payload.len());
            // Sigstore allows one signature in a bundle.
            self.found
                .push(([head.as_bytes(), &payload].concat(), decoded(&envelope["signatures"][0]["sig"])));
        }
    }

    /// Returns the bytes of a small blob, and none of a large or missing one.
    fn read(&mut self, digest: Digest) -> Result<Vec<u8>, BlobError> {
        self.reads += 1;
        let Some(id) = self.release.blob(digest).filter(|_| self.reads <= SIGNATURES_MAX) else {
            return Ok(vec![]);
        };
        match self.blobs.read_manifest(&id, self.now_ms) {
            Err(BlobError::Wrong(_)) => Ok(vec![]),
            Err(BlobError::Missing) => {
                self.lacks_blob = true;
                Ok(vec![])
            }
            read => read,
        }
    }
}

/// Returns the bare key in a PEM text.
fn key_in(pem: &str) -> Option<Vec<u8>> {
    let encoded: String = pem.split("-----").nth(2)?.split_whitespace().collect();
    let der = STANDARD.decode(encoded).ok()?;
    let (_, key) = SubjectPublicKeyInfo::from_der(&der).ok()?;
    matches!(key.parsed().ok()?, PublicKey::EC(_) | PublicKey::RSA(_))
        .then(|| key.subject_public_key.data.to_vec())
}

fn json(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn digest_of(descriptor: &Value) -> Option<Digest> {
    descriptor["digest"].as_str()?.parse().ok()
}

fn decoded(text: &Value) -> Vec<u8> {
    text.as_str().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default()
}

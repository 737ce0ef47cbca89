//! Ed25519 keys: generation, signing, verification and PKCS#8 encoding.
//!
//! A private key is only ever written to its key file. To prevent leaks, [`SecretKey`] implements neither serde nor
//! `Display`, and its `Debug` output shows the public key.

use std::fmt;

use driftless_core::ids::{Author, FleetId};
use ed25519_dalek::{Signer as _, SigningKey, VerifyingKey};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use super::certificate::pem;

/// Bytes of an Ed25519 signature.
pub const SIGNATURE_BYTES: usize = 64;

/// Bytes before the 32 bytes of the seed in a PKCS#8 (version 1) private key (RFC 8410).
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// Error for input that is not an Ed25519 private key in PKCS#8 PEM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not an Ed25519 private key in PKCS#8 PEM")]
pub struct ParseKeyError;

/// Error for a signature that does not verify against the given key and message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("signature does not verify")]
pub struct BadSignature;

/// An Ed25519 secret key: of a node, an operator or the authority.
#[derive(Clone)]
pub struct SecretKey(SigningKey);

impl SecretKey {
    /// Generates a key from the operating system's random number generator.
    pub fn generate() -> Result<Self, getrandom::Error> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed)?;
        Ok(Self::from_seed(seed))
    }

    /// Returns the key with this seed.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(SigningKey::from_bytes(&seed))
    }

    /// Returns the key in the form with which the replica signs events.
    pub fn signing_key(&self) -> &SigningKey {
        &self.0
    }

    /// Returns the public key, which identifies the author of events.
    pub fn public(&self) -> Author {
        Author(self.0.verifying_key().to_bytes())
    }

    /// Returns the public key as a fleet id. Meaningful only for the fleet authority's key.
    pub fn fleet(&self) -> FleetId {
        FleetId(self.public().0)
    }

    /// Signs `message`. Ed25519 is deterministic, so equal messages give equal signatures.
    pub fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES] {
        self.0.sign(message).to_bytes()
    }

    /// Encodes the key in PKCS#8 (version 1) DER.
    pub fn to_pkcs8_der(&self) -> PrivateKeyDer<'static> {
        let der = [PKCS8_PREFIX.as_slice(), self.0.as_bytes()].concat();
        PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(der))
    }

    /// Encodes the key in PKCS#8 PEM, the format of key files.
    pub fn to_pem(&self) -> String {
        pem::encode("PRIVATE KEY", self.to_pkcs8_der().secret_der())
    }

    /// Reads a key from PKCS#8 (version 1) PEM. OpenSSL writes this format too.
    pub fn from_pem(text: &str) -> Result<Self, ParseKeyError> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes()).map_err(|_| ParseKeyError)?;
        let seed = der.secret_pkcs8_der().strip_prefix(&PKCS8_PREFIX).ok_or(ParseKeyError)?;
        Ok(Self::from_seed(seed.try_into().map_err(|_| ParseKeyError)?))
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey(of {})", self.public().short())
    }
}

/// Checks a signature of `key` over `message`. Refuses weak keys and malleable signatures.
pub fn verify(key: &[u8; 32], message: &[u8], signature: &[u8]) -> Result<(), BadSignature> {
    let key = VerifyingKey::from_bytes(key).map_err(|_| BadSignature)?;
    let signature = ed25519_dalek::Signature::from_slice(signature).map_err(|_| BadSignature)?;
    key.verify_strict(message, &signature).map_err(|_| BadSignature)
}

/// Returns whether these bytes are a valid public key for checking signatures.
pub fn is_public_key(key: &[u8; 32]) -> bool {
    VerifyingKey::from_bytes(key).is_ok_and(|key| !key.is_weak())
}

/// Adapter that passes an Ed25519 public key to rcgen.
#[derive(Clone, Copy)]
pub(crate) struct CertifiedPublicKey(pub(crate) [u8; 32]);

impl rcgen::PublicKeyData for CertifiedPublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

/// Adapter that lets rcgen sign certificates with a [`SecretKey`].
pub(crate) struct CertificateSigner<'a> {
    key: &'a SecretKey,
    public: [u8; 32],
}

impl<'a> CertificateSigner<'a> {
    pub(crate) fn new(key: &'a SecretKey) -> Self {
        Self { key, public: key.public().0 }
    }
}

impl rcgen::PublicKeyData for CertificateSigner<'_> {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

impl rcgen::SigningKey for CertificateSigner<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(self.key.sign(message).to_vec())
    }
}

/// Serde adapter that encodes identifiers as hex strings, for human-readable JSON.
pub(crate) mod hex_text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(crate) fn serialize<T: Display, S: Serializer>(id: &T, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub(crate) fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn key_round_trips_through_pem() {
        let key = SecretKey::from_seed([7; 32]);
        let pem = key.to_pem();
        assert!(pem.starts_with("-----BEGIN PRIVATE KEY-----\n"));
        assert_eq!(SecretKey::from_pem(&pem).unwrap().public(), key.public());
        assert!(
            rustls::crypto::ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(
                key.to_pkcs8_der().secret_der().to_vec()
            ))
            .is_ok()
        );
    }

    #[test]
    fn invalid_pem_is_rejected() {
        let key = SecretKey::from_seed([7; 32]).to_pem();
        let p256 = rcgen::KeyPair::generate().unwrap().serialize_pem();
        for text in ["", "hello", &key[..60], &key.replace("PRIVATE", "PUBLIC"), &p256] {
            assert_eq!(SecretKey::from_pem(text).unwrap_err(), ParseKeyError, "{text}");
        }
    }

    #[test]
    fn signatures_bind_key_and_message() {
        let ours = SecretKey::from_seed([1; 32]);
        let theirs = SecretKey::from_seed([2; 32]);
        let signature = ours.sign(b"store-17");
        assert_eq!(verify(&ours.public().0, b"store-17", &signature), Ok(()));
        assert_eq!(verify(&ours.public().0, b"store-18", &signature), Err(BadSignature));
        assert_eq!(verify(&theirs.public().0, b"store-17", &signature), Err(BadSignature));
        assert_eq!(verify(&ours.public().0, b"store-17", &signature[1..]), Err(BadSignature));
        assert!(!is_public_key(&[0; 32]), "a key of small order signs anything");
    }

    #[test]
    fn debug_hides_the_secret() {
        let key = SecretKey::from_seed([7; 32]);
        assert_eq!(format!("{key:?}"), format!("SecretKey(of {})", key.public().short()));
    }
}

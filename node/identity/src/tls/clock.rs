//! The clock against which a node checks certificate validity.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::unix_time;

/// A node's clock together with the time of its site's last contact with a hub, in Unix seconds. Clones share the
/// latter.
///
/// A disconnected site cannot renew certificates, so those that were valid at the last hub contact continue to be
/// accepted.
#[derive(Debug, Clone)]
pub struct TlsClock {
    now: fn() -> u64,
    /// Time of the last contact with a hub; 0 on a hub, or if there has been none.
    last_hub_contact: Arc<AtomicU64>,
}

impl Default for TlsClock {
    /// Uses the system clock.
    fn default() -> Self {
        Self::new(|| UnixTime::now().as_secs())
    }
}

impl TlsClock {
    /// Creates a clock with the time source `now` and no recorded hub contact.
    pub fn new(now: fn() -> u64) -> Self {
        Self { now, last_hub_contact: Arc::default() }
    }

    /// Returns the time of the site's last contact with a hub, if any.
    pub fn hub_heard(&self) -> Option<u64> {
        Some(self.last_hub_contact.load(Ordering::Relaxed)).filter(|at| *at > 0)
    }

    /// Records the time of the last contact with a hub, for all TLS configurations that share this clock.
    pub fn set_hub_heard(&self, at: u64) {
        self.last_hub_contact.store(at, Ordering::Relaxed);
    }

    /// Returns a rustls time provider that never reports a time before `earliest`, the start of validity of the
    /// caller's own certificate.
    ///
    /// A machine without a battery-backed clock boots in 1970, and would otherwise reject every certificate as not yet
    /// valid.
    pub(super) fn not_before(&self, earliest: u64) -> Arc<dyn TimeProvider> {
        Arc::new(NotBefore { now: self.now, earliest })
    }

    /// Runs `check` at `now` and, if that fails, at the time of the last hub contact. Returns the first error if both
    /// fail.
    pub(super) fn check_now_or_at_last_contact<T>(
        &self,
        now: UnixTime,
        check: impl Fn(UnixTime) -> Result<T, rustls::Error>,
    ) -> Result<T, rustls::Error> {
        check(now).or_else(|error| self.hub_heard().and_then(|then| check(unix_time(then)).ok()).ok_or(error))
    }
}

#[derive(Debug)]
struct NotBefore {
    now: fn() -> u64,
    earliest: u64,
}

impl TimeProvider for NotBefore {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_time((self.now)().max(self.earliest)))
    }
}

/// Client certificate verifier that accepts certificates valid either now or at the last hub contact.
#[derive(Debug)]
pub(super) struct OfflineClientVerifier {
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    pub(super) clock: TlsClock,
}

impl ClientCertVerifier for OfflineClientVerifier {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.clock.check_now_or_at_last_contact(now, |time| {
            self.verifier.verify_client_cert(leaf, intermediates, time)
        })
    }

    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

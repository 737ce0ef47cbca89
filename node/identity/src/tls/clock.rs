//! The times by which a node judges certificates.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::unix_time;

/// A node's time, and the time at which its site last heard a hub, in Unix seconds. Clones share the latter.
///
/// A site without a hub can renew nothing. So a credential that was good when the site last heard a hub stays good.
#[derive(Debug, Clone)]
pub struct TlsClock {
    now: fn() -> u64,
    /// 0 at a hub.
    hub_heard: Arc<AtomicU64>,
}

impl Default for TlsClock {
    /// Reads the machine's clock.
    fn default() -> Self {
        Self::new(|| UnixTime::now().as_secs())
    }
}

impl TlsClock {
    /// Makes a clock that has heard no hub.
    pub fn new(now: fn() -> u64) -> Self {
        Self { now, hub_heard: Arc::default() }
    }

    /// Returns the time at which the site last heard a hub.
    pub fn hub_heard(&self) -> Option<u64> {
        Some(self.hub_heard.load(Ordering::Relaxed)).filter(|at| *at > 0)
    }

    /// Sets that time, for all configurations with this clock.
    pub fn set_hub_heard(&self, at: u64) {
        self.hub_heard.store(at, Ordering::Relaxed);
    }

    /// Returns the clock for rustls. It is never earlier than a certificate that its user holds.
    ///
    /// A machine without a battery starts in 1970. Until its clock is set, it would find every certificate not yet valid.
    pub(super) fn not_before(&self, earliest: u64) -> Arc<dyn TimeProvider> {
        Arc::new(NotBefore { now: self.now, earliest })
    }

    /// Runs a check at the present time. If that fails, the check may pass at the time when a hub was heard.
    pub(super) fn now_or_then<T>(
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

/// Verifies clients now, or as of the time when a hub was heard.
#[derive(Debug)]
pub(super) struct ClientsNowOrThen {
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    pub(super) clock: TlsClock,
}

impl ClientCertVerifier for ClientsNowOrThen {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.clock.now_or_then(now, |time| self.verifier.verify_client_cert(leaf, intermediates, time))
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

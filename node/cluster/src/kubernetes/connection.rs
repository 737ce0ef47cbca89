//! Connects to an API server using `kube`, which handles kubeconfigs, service accounts and credential plugins.
//!
//! The default `kube` client rejects X.509 version 1 certificates, which `openssl x509 -req` produces and kubectl
//! accepts, so this module assembles a client from the same components. It uses no proxy, because a site's cluster is
//! local.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use kube::client::ConfigExt as _;
use kube::config::{AuthInfo, KubeConfigOptions, Kubeconfig};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tower::{BoxError, ServiceBuilder};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// An HTTP client with the credentials that were current when it was created.
#[derive(Clone)]
pub(super) struct KubeConnection {
    pub(super) client: kube::Client,
    pub(super) server: String,
    /// Expiry time of the client certificate, if there is one.
    not_after: Option<jiff::Timestamp>,
}

impl KubeConnection {
    /// Loads a kubeconfig's current context, or else the pod's service account, without contacting the server.
    pub(super) async fn open(kubeconfig: Option<&Path>) -> Result<Self, String> {
        let config = match kubeconfig {
            None => kube::Config::incluster().map_err(|error| {
                format!(
                    "not running in a pod with a service account ({}); name a kubeconfig as the last \
                     argument",
                    cause(&error)
                )
            })?,
            Some(path) => {
                let why = |error| format!("{} cannot be used: {}", path.display(), cause(&error));
                let file = Kubeconfig::read_from(path).map_err(why)?;
                kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default())
                    .await
                    .map_err(why)?
            }
        };
        let server = config.cluster_url.to_string();
        Self::of(config)
            .map_err(|error| format!("the credentials for {server} cannot be used: {}", cause(&*error)))
    }

    /// Builds the error message for a 401 response, for which the server gives no reason.
    pub(super) fn unauthorized(&self) -> String {
        let now_ms = i64::try_from(driftless_fleet::clock::now_ms()).unwrap_or(i64::MAX);
        match self.not_after.filter(|end| end.as_millisecond() < now_ms) {
            Some(end) => {
                format!("the client certificate for {} expired at {end}; renew the kubeconfig", self.server)
            }
            None => format!("{} refuses the credentials", self.server),
        }
    }

    fn of(mut config: kube::Config) -> Result<Self, BoxError> {
        let certified = take_certificate(&mut config.auth_info)?;
        let not_after = certified.as_ref().and_then(|certified| {
            let (_, certificate) = x509_parser::parse_x509_certificate(certified.cert.first()?).ok()?;
            jiff::Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()
        });
        let mut tls = config.rustls_client_config()?;
        if let Some(certified) = certified {
            tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        }
        let mut https = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
        if let Some(name) = config.tls_server_name.clone() {
            https = https.with_server_name_resolver(FixedServerNameResolver::new(name.try_into()?));
        }
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let pool = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .option_layer(config.auth_layer()?)
            .layer(config.extra_headers_layer()?)
            .map_err(BoxError::from)
            .service(pool.build(https.enable_http1().wrap_connector(tcp)));
        Ok(Self { client: kube::Client::new(service, ""), server: config.cluster_url.to_string(), not_after })
    }
}

/// Returns the message of an error's root cause, which is the operating system or TLS error.
pub(super) fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// Removes the client certificate and key from a kubeconfig user entry, and returns them parsed.
fn take_certificate(user: &mut AuthInfo) -> Result<Option<CertifiedKey>, BoxError> {
    let read = |data: Option<&str>, path: Option<String>| -> Result<Option<Vec<u8>>, BoxError> {
        Ok(match (data, path) {
            (Some(data), _) => Some(STANDARD.decode(data.split_whitespace().collect::<String>())?),
            (None, Some(path)) => Some(std::fs::read(&path).map_err(|error| format!("{path}: {error}"))?),
            (None, None) => None,
        })
    };
    let chain = read(user.client_certificate_data.take().as_deref(), user.client_certificate.take())?;
    let key = read(
        user.client_key_data.take().as_ref().map(secrecy::ExposeSecret::expose_secret),
        user.client_key.take(),
    )?;
    let (chain, key) = match (chain, key) {
        (None, None) => return Ok(None),
        (Some(chain), Some(key)) => (CertificateDer::pem_slice_iter(&chain).collect::<Result<_, _>>()?, key),
        _ => return Err("a client certificate and its key must be given together".into()),
    };
    let key = rustls::crypto::ring::sign::any_supported_type(&PrivateKeyDer::from_pem_slice(&key)?)?;
    Ok(Some(CertifiedKey::new(chain, key)))
}

/// Formats an error and its root cause, using only their first lines, because a parse error's further lines would quote
/// credentials.
fn cause(error: &dyn Error) -> String {
    let [outer, inner] =
        [error.to_string(), root_cause(error)].map(|text| text.lines().next().unwrap_or_default().to_owned());
    if outer.contains(&inner) { outer } else { format!("{outer}: {inner}") }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// An X.509 version 1 certificate without extensions. The test makes no connection, so any key will do.
    const OLD: &str = "\
-----BEGIN CERTIFICATE-----
MIHSMIGFAhQ+whPDE83LQK78Dyr45u7kAq3nJjAFBgMrZXAwDDEKMAgGA1UEAwwB
YTAeFw0yNjEyMjUyMzA4MDJaFw0yNjEyMjYyMzA4MDJaMAwxCjAIBgNVBAMMAWEw
KjAFBgMrZXADIQAk14/ikq1sQcjWfENCTNf+bfwfcvBN1YQ6mUriZjwF3DAFBgMr
ZXADQQDzUWp0zVoz7Ln5KGxXixf7/DE2+nz1Xm/fQvR04LKU6obIXl+sWIQEvJwm
tYDfzEA6m59pDSGdC4kMvAbM0wMM
-----END CERTIFICATE-----
";

    #[tokio::test]
    async fn x509_v1_certificate_is_accepted_and_expiry_is_parsed() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("key"), rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
        let kubeconfig = format!(
            "{{current-context: c, contexts: [{{name: c, context: {{cluster: k, user: u}}}}],
              clusters: [{{name: k, cluster: {{server: 'https://127.0.0.1:1', certificate-authority-data: {0}}}}}],
              users: [{{name: u, user: {{client-certificate-data: {0}, client-key: key}}}}]}}",
            STANDARD.encode(OLD)
        );
        std::fs::write(dir.path().join("kubeconfig"), kubeconfig).unwrap();
        let connection = KubeConnection::open(Some(&dir.path().join("kubeconfig"))).await.unwrap();
        assert!(connection.not_after.unwrap().to_string().starts_with("2026-12-26"));
    }
}

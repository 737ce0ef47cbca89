//! An HTTP client that sends the cases' requests to a hub or a Kubernetes API server.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use driftless::identity::{ClientPem, https_client_config, read_kubeconfig};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The client's user agent, which servers also use as its field manager name.
const USER_AGENT: &str = "judge/1.0";
/// Timeout for a response or an expected watch event. It only delays failing tests.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// An API server, hub or Kubernetes, with the credentials from one kubeconfig.
#[derive(Clone)]
pub(super) struct ConformanceServer {
    address: SocketAddr,
    tls: TlsConnector,
    token: Option<String>,
}

/// A raw HTTP request of a conformance case.
pub(super) struct ConformanceRequest {
    pub(super) method: String,
    pub(super) path: String,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: Option<String>,
}

/// A raw HTTP response to a conformance request.
pub(super) struct ConformanceResponse {
    pub(super) code: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Vec<u8>,
}

impl ConformanceResponse {
    /// Returns the body as JSON, or null.
    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// The streaming response of an open watch.
pub(super) struct OpenWatch {
    pub(super) code: StatusCode,
    body: Incoming,
    read: Vec<u8>,
}

/// Result of waiting for the next event of a watch.
pub(super) enum WatchPoll {
    Event(Value),
    Quiet,
    End,
}

impl ConformanceServer {
    /// Reads the address and credentials from a kubeconfig. The server must be given by IP address.
    pub(super) fn of(kubeconfig: &Path) -> Self {
        let config = read_kubeconfig(kubeconfig, None).unwrap();
        let client = match (&config.client_cert_pem, &config.client_key_pem) {
            (Some(certificates), Some(key)) => Some(ClientPem { certificates, key }),
            _ => None,
        };
        let tls = https_client_config(&config.ca_pem, client).unwrap();
        let address = config.server.trim_start_matches("https://").trim_end_matches('/');
        Self {
            address: address.parse().unwrap(),
            tls: TlsConnector::from(Arc::new(tls)),
            token: config.token,
        }
    }

    /// Sends a request on a new connection, and returns the complete response.
    pub(super) async fn send(&self, outgoing: &ConformanceRequest) -> ConformanceResponse {
        let whole = async {
            let response = self.open(outgoing).await;
            let (head, body) = response.into_parts();
            let body = body
                .collect()
                .await
                .unwrap_or_else(|error| panic!("{} {}: {error}", outgoing.method, outgoing.path));
            ConformanceResponse { code: head.status, headers: head.headers, body: body.to_bytes().to_vec() }
        };
        let late = |_| panic!("no answer to {} {}", outgoing.method, outgoing.path);
        timeout(RESPONSE_TIMEOUT, whole).await.unwrap_or_else(late)
    }

    /// Opens a watch.
    pub(super) async fn watch(&self, outgoing: &ConformanceRequest) -> OpenWatch {
        let response = timeout(RESPONSE_TIMEOUT, self.open(outgoing)).await.expect("a watch begins");
        OpenWatch { code: response.status(), body: response.into_body(), read: vec![] }
    }

    async fn open(&self, outgoing: &ConformanceRequest) -> Response<Incoming> {
        let stream = TcpStream::connect(self.address).await.unwrap();
        let name = ServerName::from(self.address.ip());
        let stream = TokioIo::new(self.tls.connect(name, stream).await.unwrap());
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
        // The connection closes when the response ends or is dropped.
        tokio::spawn(connection);
        let mut request = Request::builder()
            .method(outgoing.method.as_str())
            .uri(&outgoing.path)
            .header("host", self.address.to_string())
            .header("user-agent", USER_AGENT);
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        for (name, value) in &outgoing.headers {
            request = request.header(name, value);
        }
        let body = Full::new(Bytes::from(outgoing.body.clone().unwrap_or_default()));
        let sent = sender.send_request(request.body(body).unwrap()).await;
        sent.unwrap_or_else(|error| panic!("{} {}: {error}", outgoing.method, outgoing.path))
    }
}

impl OpenWatch {
    /// Waits up to `quiet` for the next line of the watch.
    pub(super) async fn next(&mut self, quiet: Duration) -> WatchPoll {
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.read.drain(..=end).collect();
                return WatchPoll::Event(serde_json::from_slice(&line).unwrap_or_default());
            }
            match timeout(quiet, self.body.frame()).await {
                Err(_) => return WatchPoll::Quiet,
                Ok(Some(Ok(frame))) => self.read.extend(frame.into_data().unwrap_or_default()),
                Ok(_) => return self.last(),
            }
        }
    }

    /// Parses any final bytes without a newline, which are the error response of a server that rejected the watch.
    fn last(&mut self) -> WatchPoll {
        let rest = std::mem::take(&mut self.read);
        match serde_json::from_slice(&rest) {
            Ok(value) => WatchPoll::Event(value),
            Err(_) => WatchPoll::End,
        }
    }
}

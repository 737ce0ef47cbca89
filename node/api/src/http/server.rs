//! TLS server: accepts connections, authenticates client certificates, and serves HTTP/1.1.
//!
//! Connections of unauthenticated clients, which have presented no certificate or token of the fleet, are limited in
//! total and per address, and have short timeouts for the handshake and the request headers. A connection that exceeds
//! a limit is closed without affecting others. `server/places.rs` limits connections, `server/exchange.rs` serves one
//! request, and `server/credential.rs` aborts transfers after a revocation.

mod credential;
mod exchange;
mod places;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;

use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls_pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use self::credential::{RequestCredential, ResponseMonitor};
use self::places::ConnectionSlots;
use driftless_control::error::StatusError;
use driftless_control::threads::polled_when_woken;

pub use self::credential::CredentialHolder;
pub(crate) use self::places::ConnectionHandle;
pub use self::places::RESERVED_FILES;

#[doc(hidden)]
pub use crate::compat::http_server::*;

/// Maximum number of connections, reduced if the open-file limit is low. At the limit, a new connection evicts the
/// oldest unauthenticated one, or is closed if there is none.
pub const CONNECTIONS_MAX: usize = 4_096;
/// Maximum number of unauthenticated connections. At the limit, a new connection evicts the oldest.
pub const UNAUTHENTICATED_MAX: usize = 1_024;
/// Maximum number of unauthenticated connections from one address. Further ones are closed immediately.
pub const UNAUTHENTICATED_PER_ADDRESS_MAX: usize = 256;
/// Maximum duration of a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for reading request headers, which is also the idle timeout of a connection.
///
/// It exceeds the idle timeouts of common clients (nginx 60 s, Go 90 s, Caddy 120 s), so that the client closes first.
/// Otherwise its next request could race with the close and get no response.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for reading request headers on an unauthenticated connection, which is also its idle timeout.
pub const UNAUTHENTICATED_HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Grace period for in-flight requests when the node stops.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a request's headers, in bytes.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Pause after a failed accept. Without it, the loop would spin when file descriptors run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Identifies a client by its verified certificate chain. `None` leaves the connection anonymous.
pub type Identify = Arc<dyn Fn(&[CertificateDer<'static>]) -> Option<CredentialHolder> + Send + Sync>;

/// Certificate chain that the client presented, leaf first. It is attached to each request of the connection.
#[derive(Clone)]
pub(crate) struct PresentedChain(pub(crate) Arc<[CertificateDer<'static>]>);

/// Cancellation signal for watches and long polls, which ends them when the node stops or the caller's credential is
/// revoked. Requests that reach the router without the server have no such signal, and are never cancelled.
#[derive(Clone)]
pub struct RequestStop {
    /// Turns true when the node stops.
    node: watch::Receiver<bool>,
    credential: RequestCredential,
}

impl RequestStop {
    /// Returns when the node stops. Without a server, it never returns.
    pub(crate) async fn stopped(stop: &mut Option<Self>) {
        match stop {
            Some(stop) => stopped(&mut stop.node).await,
            None => std::future::pending().await,
        }
    }

    /// Records the credential of a request that authenticated with a bearer token.
    pub(crate) fn set_holder(&self, holder: CredentialHolder) {
        self.credential.set(holder);
    }

    /// Returns the holder of the request's credential.
    pub(crate) fn holder(&self) -> Option<CredentialHolder> {
        self.credential.holder()
    }

    /// Fails with 401 if the caller's credential was revoked or expired after the request began.
    pub(crate) fn check(stop: Option<&Self>) -> Result<(), StatusError> {
        match stop {
            Some(stop) if stop.credential.has_lapsed() => Err(StatusError::refused_meanwhile()),
            _ => Ok(()),
        }
    }
}

/// HTTPS server for the API.
#[derive(Clone)]
pub struct ApiServer {
    /// Current TLS configuration; client certificates are optional in it.
    pub tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    /// Identifies the holder of a certificate.
    pub identify: Identify,
    /// Router that handles requests.
    pub router: Router,
}

impl ApiServer {
    /// Serves until `stop` turns true or its sender is gone. Then waits for running requests for up to
    /// [`DRAIN_TIMEOUT`].
    pub async fn run(self, listener: TcpListener, mut stop: watch::Receiver<bool>) {
        let places = ConnectionSlots::of_process();
        let mut connections = JoinSet::new();
        let mut is_failing = false;
        loop {
            while connections.try_join_next().is_some() {}
            let accepted = tokio::select! {
                () = stopped(&mut stop) => break,
                accepted = listener.accept() => accepted,
            };
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(%error, "cannot accept connections; retrying");
                    }
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            is_failing = false;
            let Some((place, newcomer)) = places.admit(peer).await else { continue };
            let served = self.clone().connection(stream, newcomer.clone(), stop.clone());
            connections.spawn(async move {
                tokio::select! {
                    () = served => {}
                    () = polled_when_woken(newcomer.evicted()) => {}
                }
                // Release the slot only after the connection is closed.
                drop(place);
            });
        }
        drop(listener);
        let drained = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            connections.shutdown().await;
        }
    }

    async fn connection(
        self,
        stream: TcpStream,
        newcomer: ConnectionHandle,
        mut stop: watch::Receiver<bool>,
    ) {
        // Disable Nagle's algorithm: watch events are small and must be sent at once.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "connection lost before the handshake");
            return;
        }
        let tls = Arc::clone(&self.tls.borrow());
        let handshake = TlsAcceptor::from(tls).accept(stream);
        let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return tracing::debug!(%error, "TLS handshake failed"),
            Err(_) => return tracing::debug!("TLS handshake timed out"),
        };
        let presented = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let presented: Arc<[_]> =
            presented.iter().map(|certificate| certificate.clone().into_owned()).collect();
        let holder = (!presented.is_empty()).then(|| (self.identify)(&presented)).flatten();
        let holder = holder.filter(|holder| holder().is_some());
        match &holder {
            Some(_) => newcomer.mark_authenticated(),
            None => newcomer.record_activity(),
        }
        let router = self.router;
        let monitor = ResponseMonitor::default();
        let (node, responses) = (stop.clone(), monitor.clone());
        let service = hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
            let credential = RequestCredential::default();
            match holder.as_ref().and_then(|holder| Some((holder()?, holder))) {
                Some((caller, holder)) => {
                    credential.set(Arc::clone(holder));
                    request.extensions_mut().insert(caller);
                }
                None => drop(request.extensions_mut().insert(newcomer.clone())),
            }
            request
                .extensions_mut()
                .insert(RequestStop { node: node.clone(), credential: credential.clone() });
            request.extensions_mut().insert(PresentedChain(Arc::clone(&presented)));
            let answer = exchange::serve_request(router.clone(), request, credential.clone());
            let (newcomer, responses) = (newcomer.clone(), responses.clone());
            async move {
                newcomer.record_activity();
                let response = answer.await;
                newcomer.record_activity();
                Ok::<_, Infallible>(responses.monitor(response, credential))
            }
        });
        let connection = http1().serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection);
        let served = tokio::select! {
            served = connection.as_mut() => served,
            () = polled_when_woken(monitor.lapsed()) => {
                return tracing::debug!("connection closed: its credential is no longer valid");
            }
            () = polled_when_woken(stopped(&mut stop)) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = served {
            tracing::debug!(%error, "connection ended");
        }
    }
}

/// Returns the settings of a connection.
fn http1() -> hyper::server::conn::http1::Builder {
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    builder
}

/// Returns when the node stops.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    // If the sender was dropped, the node is gone and the server stops too.
    let _ = stop.wait_for(|stop| *stop).await;
}

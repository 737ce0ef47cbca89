//! The TLS server loop: it accepts connections, identifies callers, and serves HTTP/1.1.
//!
//! A stranger is a client that has not presented a certificate or token of the fleet. Strangers' connections
//! are limited, in total and per address. So are the times for a handshake and for a request's head. A
//! connection that exceeds a limit ends without affecting others. `server/places.rs` limits the connections,
//! `server/exchange.rs` answers one request, and `server/credential.rs` ends transfers after a revocation.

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
use self::places::Places;
use super::status_error::StatusError;

pub use self::credential::Holder;
pub(crate) use self::places::Newcomer;
pub use self::places::RESERVED_FILES;

/// Maximum number of connections, or fewer if the system limits open files. The node closes further ones at
/// once.
pub const CONNECTIONS_MAX: usize = 4_096;
/// Maximum number of connections of strangers. For a further one, the node closes the oldest.
pub const STRANGERS_MAX: usize = 1_024;
/// Maximum number of strangers' connections from one address. The node closes further ones at once.
pub const STRANGERS_PER_ADDRESS_MAX: usize = 256;
/// Maximum duration of a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for a request's head, which also ends idle connections.
///
/// A client has to end an idle connection first. Otherwise its next request may meet the end of the
/// connection, and get no answer. nginx keeps idle connections for 60 s, Go for 90 s, and Caddy for 120 s.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(180);
/// Maximum wait for the head of a stranger's request, which also ends a stranger's idle connection.
pub const STRANGER_HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that running requests get when the node stops.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a request's head, in bytes.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Pause after a failed accept. Without it, the loop would spin when file descriptors run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Identifies a client by its verified certificate chain. `None` leaves the connection anonymous.
pub type Identify = Arc<dyn Fn(&[CertificateDer<'static>]) -> Option<Holder> + Send + Sync>;

/// Certificates that the client presented: the leaf, then its issuer's. Each request of the connection
/// carries them.
#[derive(Clone)]
pub(crate) struct Presented(pub(crate) Arc<[CertificateDer<'static>]>);

/// Signal for requests that wait for changes. It ends their wait when the node stops, or when the caller's
/// credential is revoked. Requests that reach the router without the server have no signal, and wait on.
#[derive(Clone)]
pub struct Stop {
    /// Turns true when the node stops.
    node: watch::Receiver<bool>,
    credential: RequestCredential,
}

impl Stop {
    /// Returns when the node stops. Without a server, it never returns.
    pub(crate) async fn stopped(stop: &mut Option<Self>) {
        match stop {
            Some(stop) => stopped(&mut stop.node).await,
            None => std::future::pending().await,
        }
    }

    /// Records the caller of a request without a certificate.
    pub(crate) fn asked_by(&self, holder: Holder) {
        self.credential.set(holder);
    }

    /// Returns the holder of the request's credential.
    pub(super) fn holder(&self) -> Option<Holder> {
        self.credential.holder()
    }

    /// Refuses a caller whose credential was revoked after the request began.
    pub(crate) fn check(stop: Option<&Self>) -> Result<(), StatusError> {
        match stop {
            Some(stop) if stop.credential.has_lapsed() => Err(StatusError::refused_meanwhile()),
            _ => Ok(()),
        }
    }
}

/// Parts of the server.
#[derive(Clone)]
pub struct Server {
    /// Current TLS configuration; client certificates are optional in it.
    pub tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    /// Identifies the holder of a certificate.
    pub identify: Identify,
    /// Router that answers requests.
    pub router: Router,
}

impl Server {
    /// Serves until `stop` turns true or its sender is gone. Then waits for running requests for up to
    /// [`DRAIN_TIMEOUT`].
    pub async fn run(self, listener: TcpListener, mut stop: watch::Receiver<bool>) {
        let places = Places::of_process();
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
                        tracing::warn!(%error, "connections cannot be accepted; trying again");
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
                    () = newcomer.has_to_leave() => {}
                }
                // The place becomes free once the connection is closed.
                drop(place);
            });
        }
        drop(listener);
        let drained = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            connections.shutdown().await;
        }
    }

    async fn connection(self, stream: TcpStream, newcomer: Newcomer, mut stop: watch::Receiver<bool>) {
        // Watch events are small, and must not wait for further ones.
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
            Some(_) => newcomer.is_known(),
            None => newcomer.is_heard(),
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
            request.extensions_mut().insert(Stop { node: node.clone(), credential: credential.clone() });
            request.extensions_mut().insert(Presented(Arc::clone(&presented)));
            let answer = exchange::answer(router.clone(), request, credential.clone());
            let (newcomer, responses) = (newcomer.clone(), responses.clone());
            async move {
                newcomer.is_heard();
                let response = answer.await;
                newcomer.is_heard();
                Ok::<_, Infallible>(responses.monitor(response, credential))
            }
        });
        let connection = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection);
        let served = tokio::select! {
            served = connection.as_mut() => served,
            () = monitor.lapsed() => return tracing::debug!("connection closed: its credential is no longer valid"),
            () = stopped(&mut stop) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = served {
            tracing::debug!(%error, "connection ended");
        }
    }
}

/// Returns when the node stops.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    // If the sender is gone, its owner has ended, and the server stops too.
    let _ = stop.wait_for(|stop| *stop).await;
}

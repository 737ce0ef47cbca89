//! Synchronisation over QUIC: a store serves others of its fleet, and connects to them.
//!
//! The TLS certificate is self-signed and proves nothing. The handshake on the stream authenticates both sides, and is
//! bound to the connection by exported keying material (channel binding). So a non-member can neither join nor
//! eavesdrop.
//!
//! Each connection has a reader thread and a writer thread, and all connections share one network thread.

mod link;
mod pending;

use std::io::{Read, Write};
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use driftless_core::ids::Author;
use driftless_sync::quic::{
    ConnectionSide, PING_EVERY, client_config, endpoint_config, server_config, transport,
};
use quinn::{
    Connection, ConnectionError, Endpoint, EndpointConfig, Incoming, RecvStream, SendStream, TokioRuntime,
    VarInt,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};

pub use self::link::{Link, LinkState};
use self::pending::{Eviction, PendingConnections};
use super::stream::SyncUntil;
use crate::member::identity::random;
use crate::{Error, Store};

/// The application protocol of these connections.
const PROTOCOL: &[u8] = b"driftless-store/1";
/// The name in every certificate.
const NAME: &str = "driftless-store";
/// Maximum number of authenticated connections of a server. It refuses further ones.
const CONNECTIONS_MAX: usize = 256;
/// Timeout for establishing a connection, and for its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The code with which a store closes the connection of one that is not a member of its fleet.
const NOT_A_MEMBER: VarInt = VarInt::from_u32(1);
/// Maximum time to wait for the network thread to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Idle timeout of a connection, which spans three pings.
const IDLE_TIMEOUT_MS: u32 = 15_000;

impl Store {
    /// Serves other stores of the fleet at a UDP address, until the server is dropped. Port 0 picks a free port.
    pub fn serve(&self, address: impl ToSocketAddrs) -> Result<Server, Error> {
        // With keys that outlive the process, a restarted server resets its old connections, and links reconnect at once.
        let config = endpoint_config(&self.identity()?.key.0, random()?);
        let network = Arc::new(QuicRuntime::start(address, config, Some(accepting_config()?))?);
        let address = network.endpoint.local_addr().map_err(failed)?;
        let conversations = ConnectionThreads { store: self.clone(), threads: vec![] };
        let serving = Arc::new(StoreServerState {
            network: network.clone(),
            slots: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            connections: Mutex::new(Some(conversations)),
        });
        network.handle().spawn(accept(
            network.endpoint.clone(),
            serving.slots.clone(),
            Arc::downgrade(&serving),
        ));
        Ok(Server { address, serving })
    }
}

/// Accepts connections until the endpoint closes.
async fn accept(endpoint: Endpoint, slots: Arc<Semaphore>, serving: Weak<StoreServerState>) {
    let mut pending = PendingConnections::default();
    while let Some(incoming) = endpoint.accept().await {
        if slots.available_permits() == 0 {
            incoming.refuse();
        } else if !incoming.remote_address_validated() && pending.needs_validation() {
            // A failed retry drops the attempt, which refuses it.
            let _ = incoming.retry();
        } else {
            let eviction = pending.add(incoming.remote_address());
            tokio::spawn(admit(incoming, eviction, serving.clone()));
        }
    }
}

/// Supervises a connection until its client has authenticated, and closes it on eviction or after [`HANDSHAKE_TIMEOUT`].
async fn admit(incoming: Incoming, mut eviction: Eviction, serving: Weak<StoreServerState>) {
    let connection = tokio::select! {
        connected = timeout(HANDSHAKE_TIMEOUT, incoming) => match connected {
            Ok(Ok(connection)) => connection,
            _ => return,
        },
        _ = &mut eviction => return,
    };
    let authenticated = async {
        let (writer, reader) = connection.accept_bi().await.ok()?;
        let (on_authenticated, authenticated) = oneshot::channel();
        serving.upgrade()?.spawn_sync(connection.clone(), (reader, writer), on_authenticated);
        authenticated.await.ok()
    };
    let reason: &[u8] = tokio::select! {
        biased;
        // After a failed handshake, the connection has been closed already.
        _ = authenticated => return,
        _ = eviction => b"too many unauthenticated connections",
        () = sleep(HANDSHAKE_TIMEOUT) => b"no handshake in time",
    };
    connection.close(VarInt::from_u32(0), reason);
}

/// A store that serves others: see [`Store::serve`]. Dropping it ends all its connections, and waits for that.
pub struct Server {
    address: SocketAddr,
    serving: Arc<StoreServerState>,
}

impl Server {
    /// Returns the address at which others connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.serving.network.close();
        let conversations = self.serving.connections().take();
        for thread in conversations.into_iter().flat_map(|conversations| conversations.threads) {
            // A panic on that thread has been printed, and its connection ends in any case.
            let _ = thread.join();
        }
    }
}

/// State shared by a server and its connections.
struct StoreServerState {
    network: Arc<QuicRuntime>,
    /// One permit for each authenticated connection.
    slots: Arc<Semaphore>,
    /// `None` once the server ends, so that nothing of it keeps the store open.
    connections: Mutex<Option<ConnectionThreads>>,
}

/// The store that a server offers, and a thread for each connection.
struct ConnectionThreads {
    store: Store,
    threads: Vec<JoinHandle<()>>,
}

impl StoreServerState {
    fn connections(&self) -> MutexGuard<'_, Option<ConnectionThreads>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Syncs with a client on a new thread, which takes a connection slot once the client has authenticated.
    fn spawn_sync(
        &self,
        connection: Connection,
        streams: (RecvStream, SendStream),
        on_authenticated: oneshot::Sender<()>,
    ) {
        let mut conversations = self.connections();
        let Some(ConnectionThreads { store, threads }) = &mut *conversations else { return };
        threads.retain(|thread| !thread.is_finished());
        let store = store.clone();
        let network = self.network.clone();
        let slots = self.slots.clone();
        threads.push(thread::spawn(move || {
            let mut slot = None;
            let take_slot = |_| {
                slot = slots.try_acquire().ok();
                if slot.is_none() || on_authenticated.send(()).is_err() {
                    connection.close(VarInt::from_u32(0), b"the store has too many connections");
                }
            };
            if let Err(error) = sync_connection(&store, &connection, &network, streams, take_slot) {
                tracing::info!(%error, peer = %connection.remote_address(), "an exchange ended");
            }
            drop(slot);
        }));
    }
}

/// A QUIC endpoint with the runtime thread that drives it. Each connection keeps it alive, so that all of them can shut
/// down in order.
struct QuicRuntime {
    endpoint: Endpoint,
    /// `None` only while the network is being dropped.
    runtime: Option<Runtime>,
    handle: Handle,
}

impl QuicRuntime {
    fn start(
        address: impl ToSocketAddrs,
        config: EndpointConfig,
        server: Option<quinn::ServerConfig>,
    ) -> Result<Self, Error> {
        let socket = UdpSocket::bind(address).map_err(failed)?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(failed)?;
        let handle = runtime.handle().clone();
        let made = {
            let _within = handle.enter();
            Endpoint::new(config, server, socket, Arc::new(TokioRuntime))
        };
        let mut endpoint = made.map_err(failed)?;
        endpoint.set_default_client_config(dialling_config()?);
        Ok(Self { endpoint, runtime: Some(runtime), handle })
    }

    fn handle(&self) -> &Handle {
        &self.handle
    }

    fn close(&self) {
        self.endpoint.close(VarInt::from_u32(0), b"the store has ended the connection");
    }
}

impl Drop for QuicRuntime {
    fn drop(&mut self) {
        // The address is free only once the runtime has ended. Tokio panics if async code waits for that directly.
        let Some(runtime) = self.runtime.take() else { return };
        thread::scope(|scope| drop(scope.spawn(|| runtime.shutdown_timeout(SHUTDOWN_TIMEOUT))));
    }
}

async fn dial(
    endpoint: &Endpoint,
    address: SocketAddr,
) -> Result<(Connection, (RecvStream, SendStream)), Error> {
    let connecting = endpoint.connect(address, NAME).map_err(failed)?;
    let connection = connecting.await.map_err(failed)?;
    let (writer, reader) = connection.open_bi().await.map_err(failed)?;
    Ok((connection, (reader, writer)))
}

/// Authenticates the other store and keeps both in sync over a QUIC stream, until either side ends the session.
fn sync_connection(
    store: &Store,
    connection: &Connection,
    network: &QuicRuntime,
    (reader, writer): (RecvStream, SendStream),
    on_authenticated: impl FnOnce(Author),
) -> Result<(), Error> {
    let mut binding = [0; 32];
    connection
        .export_keying_material(&mut binding, PROTOCOL, &[])
        .map_err(|_| Error::Exchange("cannot export TLS keying material for channel binding".to_owned()))?;
    let runtime = network.handle();
    let reader = BlockingStream { stream: reader, runtime: runtime.clone() };
    let writer = BlockingStream { stream: writer, runtime: runtime.clone() };
    let silent = connection.clone();
    let waiting = runtime.spawn(async move {
        sleep(HANDSHAKE_TIMEOUT).await;
        silent.close(VarInt::from_u32(0), b"no handshake in time");
    });
    let outcome = store.exchange_over(reader, writer, SyncUntil::Ended, &binding, |peer| {
        waiting.abort();
        on_authenticated(peer);
    });
    waiting.abort();
    let is_refused = matches!(
        connection.close_reason(),
        Some(ConnectionError::ApplicationClosed(close)) if close.error_code == NOT_A_MEMBER
    );
    let code = if matches!(outcome, Err(Error::Stranger(_))) { NOT_A_MEMBER } else { VarInt::from_u32(0) };
    connection.close(code, b"the exchange is over");
    if is_refused {
        return Err(Error::Stranger(
            "the other store says that this one was removed, or is not of its fleet".to_owned(),
        ));
    }
    outcome
}

/// Adapts a QUIC stream to blocking `Read` or `Write`.
struct BlockingStream<S> {
    stream: S,
    runtime: Handle,
}

impl Read for BlockingStream<RecvStream> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.runtime.block_on(self.stream.read(buffer));
        Ok(read.map_err(std::io::Error::other)?.unwrap_or(0))
    }
}

impl Write for BlockingStream<SendStream> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.runtime.block_on(self.stream.write(bytes)).map_err(std::io::Error::other)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn accepting_config() -> Result<quinn::ServerConfig, Error> {
    let made = rcgen::generate_simple_self_signed(vec![NAME.to_owned()]).map_err(failed)?;
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).map_err(failed)?;
    let mut tls = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(failed)?
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.into()], key)
        .map_err(failed)?;
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    server_config(tls).map_err(failed)
}

fn dialling_config() -> Result<quinn::ClientConfig, Error> {
    let mut tls = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(failed)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    let mut transport = transport(ConnectionSide::Dialled, PING_EVERY);
    transport.max_idle_timeout(Some(VarInt::from_u32(IDLE_TIMEOUT_MS).into()));
    let mut config = client_config(tls).map_err(failed)?;
    config.transport_config(Arc::new(transport));
    Ok(config)
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::Exchange(error.to_string())
}

/// Accepts any server certificate, because the handshake on the stream authenticates the server.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not offered".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests;

//! Breaks down a hub's memory per idle connection into TLS, QUIC and Driftless itself. TLS alone and QUIC with TLS are
//! each measured in a separate process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use driftless::identity::{
    ALPN_SYNC, NodeIdentity, QUIC_SERVER_NAME, quic_client_config, quic_server_config,
};
use driftless_sync::quic;
use rustls::pki_types::CertificateDer;
use rustls::quic::{ClientConnection, KeyChange, ServerConnection, Version};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::task::JoinSet;

use super::edge::EdgeEndpoint;
use crate::rig::common::{ANY, print_reply};
use crate::rig::fleet::{JsonLinesChild, site};
use crate::rig::process::resident;
use crate::rig::protocol::ChildReady;

/// Bytes that each side sends to open a stream at both ends, about the size of a sync handshake.
const HANDSHAKE_BYTES: [u8; 64] = [0x5a; 64];
/// Typical size of QUIC transport parameters.
const PARAMETERS_BYTES: usize = 64;
/// Maximum number of message flights in a TLS handshake.
const FLIGHTS_MAX: usize = 16;

/// Heap and stack bytes for the server side of one connection, by protocol layer.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConnectionMemory {
    pub(super) tls: f64,
    /// QUIC, including its TLS state.
    pub(super) quic: f64,
}

/// Measures TLS and QUIC memory per connection, using the identities of a stopped hub and its edges.
pub(super) async fn measure(
    members: &[EdgeEndpoint],
    hub_dir: &Path,
    edges_dir: &Path,
    cooldown: Duration,
) -> anyhow::Result<ConnectionMemory> {
    let count = members.len() as f64;
    // The child expects both identities below one directory.
    let pair = tempfile::tempdir()?;
    std::os::unix::fs::symlink(hub_dir, pair.path().join("hub"))?;
    std::os::unix::fs::symlink(edges_dir.join(site(0)), pair.path().join("edge"))?;
    let mut tls = JsonLinesChild::start(&["tls", &members.len().to_string()], pair.path())?;
    let tls_bytes = tls.reply::<f64>().await? / count;
    tls.stop().await?;

    let mut bare = JsonLinesChild::start(&["quic"], hub_dir)?;
    let address: SocketAddr = bare.reply::<ChildReady>().await?.quic;
    let before = resident(bare.pid()?)?.anonymous as f64;
    let mut connecting = JoinSet::new();
    for member in members {
        let member = member.clone();
        connecting.spawn(async move {
            let connection = member.connect(address).await?;
            let (mut send, mut receive) = connection.open_bi().await?;
            send.write_all(&HANDSHAKE_BYTES).await?;
            receive.read_exact(&mut [0; HANDSHAKE_BYTES.len()]).await?;
            anyhow::Ok((connection, send, receive))
        });
    }
    let mut open = vec![];
    while let Some(connected) = connecting.join_next().await {
        open.push(connected??);
    }
    tokio::time::sleep(cooldown).await;
    let after = resident(bare.pid()?)?.anonymous as f64;
    drop(open);
    bare.stop().await?;
    Ok(ConnectionMemory { tls: tls_bytes, quic: (after - before) / count })
}

/// Runs the child process that accepts QUIC connections and keeps them open and idle.
pub(crate) async fn accept(dir: &Path) -> anyhow::Result<()> {
    let identity = NodeIdentity::load(dir)?;
    let config = quic::compact_server_config(quic_server_config(&identity)?, ALPN_SYNC)?;
    let endpoint = quinn::Endpoint::server(config, ANY)?;
    print_reply(json!(ChildReady { quic: endpoint.local_addr()? })).await?;
    let mut connections = JoinSet::new();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    loop {
        tokio::select! {
            Some(incoming) = endpoint.accept() => {
                connections.spawn(async move {
                    let connection = incoming.await?;
                    let (mut send, mut receive) = connection.accept_bi().await?;
                    receive.read_exact(&mut [0; HANDSHAKE_BYTES.len()]).await?;
                    send.write_all(&HANDSHAKE_BYTES).await?;
                    // The read returns when the peer is gone.
                    let _ = receive.read(&mut [0]).await;
                    anyhow::Ok(())
                });
            }
            line = lines.next_line() => if line?.is_none() { return Ok(()) },
        }
    }
}

/// Runs the child process that completes `count` TLS handshakes without a transport, and reports the memory of their
/// server sides.
pub(crate) fn handshakes(count: usize, dir: &Path) -> anyhow::Result<Value> {
    let load = |name: &str| -> anyhow::Result<NodeIdentity> {
        let path: PathBuf = dir.join(name);
        NodeIdentity::load(&path).with_context(|| format!("the identity in {}", path.display()))
    };
    let server = Arc::new(quic_server_config(&load("hub")?)?);
    let client = Arc::new(quic_client_config(&load("edge")?, ALPN_SYNC)?);
    // Exclude the first handshake, which fills shared caches.
    let mut kept = vec![handshake(&client, &server)?];
    kept.reserve(count);
    let before = resident(std::process::id())?.anonymous;
    for _ in 0..count {
        kept.push(handshake(&client, &server)?);
    }
    let bytes = resident(std::process::id())?.anonymous - before;
    ensure!(kept.len() == count + 1, "all connections must stay alive until their memory is measured");
    Ok(bytes.into())
}

/// State that a hub retains after a handshake: the peer's certificates and the packet keys.
type ServerHandshakeState = (Option<Vec<CertificateDer<'static>>>, Option<KeyChange>);

fn handshake(
    client: &Arc<rustls::ClientConfig>,
    server: &Arc<rustls::ServerConfig>,
) -> anyhow::Result<ServerHandshakeState> {
    let parameters = || vec![0x5a; PARAMETERS_BYTES];
    let name = rustls::pki_types::ServerName::try_from(QUIC_SERVER_NAME)?;
    let mut client = ClientConnection::new(Arc::clone(client), Version::V1, name, parameters())?;
    let mut server = ServerConnection::new(Arc::clone(server), Version::V1, parameters())?;
    let mut keys = None;
    for _ in 0..FLIGHTS_MAX {
        // Data under one key must precede data under the next key.
        let mut flight = vec![];
        client.write_hs(&mut flight);
        server.read_hs(&flight)?;
        flight.clear();
        keys = server.write_hs(&mut flight).or(keys);
        client.read_hs(&flight)?;
        if !server.is_handshaking() && !client.is_handshaking() {
            return Ok((server.peer_certificates().map(<[_]>::to_vec), keys));
        }
    }
    anyhow::bail!("a handshake that does not end")
}

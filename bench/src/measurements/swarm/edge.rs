//! Lightweight in-process edges for scale tests, with real keys, certificates, QUIC endpoints and engines, and an
//! in-memory replica.
//!
//! They lack the API, applier, writer thread and disk of `driftless edge`; with those, a thousand edges would measure
//! the machine's disk and scheduler instead of the hub. Each edge enrols with a token and has its own UDP socket, so
//! the hub sees a thousand distinct peers.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use driftless::daemon::join;
use driftless::daemon::node::DaemonNode;
use driftless::daemon::options::SCRUB_WITHIN;
use driftless::identity::{
    ALPN_SYNC, JoinToken, JoiningNode, NodeIdentity, NodeRole, PeerIdentity, Principal, QUIC_SERVER_NAME,
    quic_client_config,
};
use driftless_core::event::record::group::CheckedSignatures;
use driftless_core::ids::WriterEpoch;
use driftless_core::name::Scope;
use driftless_core::owner::Commit as _;
use driftless_core::replica::{Replica, ReplicaConfig};
use driftless_core::store::{MemoryStore, Store};
use driftless_core::testing::random::Random;
use driftless_fleet::clock::now_ms;
use driftless_sync::proto::{EngineConfig, Interest, PeerInfo, PeerKind, PeerState};
use driftless_sync::quic::{self, ConnectionSide, OUTGOING_FRAMES_MAX};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::arrivals::Arrivals;
use super::reports::SiteReporter;
use crate::rig::fleet::site;

/// Timeout for a QUIC handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Initial reconnect back-off, which doubles up to `BACKOFF_MAX` as in a real node.
pub(super) const BACKOFF: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(20);
/// Maximum number of connection attempts before an edge gives up.
const ATTEMPTS_MAX: u32 = 12;

/// An enrolled edge's identity and QUIC endpoint, without a replica.
#[derive(Clone)]
pub(super) struct EdgeEndpoint {
    identity: Arc<NodeIdentity>,
    endpoint: quinn::Endpoint,
    config: quinn::ClientConfig,
}

/// A lightweight edge: its endpoint, sync engine and in-memory replica.
pub(super) struct SwarmEdge {
    pub(super) member: EdgeEndpoint,
    node: DaemonNode,
    reporter: SiteReporter,
    /// The last target at which this edge recorded its arrival.
    noted: u64,
}

/// How quickly an edge consumes incoming frames, to simulate slow and stuck peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConsumerSpeed {
    /// Processes every delivery immediately.
    Prompt,
    /// Sleeps this long after each delivery.
    Slow(Duration),
    /// Stops reading as soon as it is in sync.
    Stuck,
}

impl EdgeEndpoint {
    /// Enrols in the hub's fleet with a join token, storing keys and certificates under `dir`.
    pub(super) async fn join(
        number: usize,
        token: &str,
        hub: SocketAddr,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let dir = dir.join(site(number));
        let token = JoinToken::parse(token)?;
        let node = JoiningNode::begin(&dir)?;
        let identity = join(node, &token, &[hub.to_string()], "n1", Some(&site(number)), &[]).await?;
        let endpoint = quinn::Endpoint::client(SocketAddr::from((own_address(number)?, 0)))?;
        let config = quic::client_config(quic_client_config(&identity, ALPN_SYNC)?)?;
        Ok(Self { identity: Arc::new(identity), endpoint, config })
    }

    /// Connects to the hub, with retries as in a real node.
    pub(super) async fn connect(&self, hub: SocketAddr) -> anyhow::Result<quinn::Connection> {
        let mut last = None;
        let mut random = Random::new(self.endpoint.local_addr()?.port().into());
        for attempt in 0..ATTEMPTS_MAX {
            let connecting = self.endpoint.connect_with(self.config.clone(), hub, QUIC_SERVER_NAME)?;
            match timeout(HANDSHAKE_TIMEOUT, connecting).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => last = Some(error.to_string()),
                Err(_) => last = Some("no answer".to_owned()),
            }
            let pause = (BACKOFF * (1 << attempt.min(7))).min(BACKOFF_MAX);
            sleep(pause.mul_f64(0.5 + random.below(500) as f64 / 1e3)).await;
        }
        anyhow::bail!("{} could not connect: {last:?}", self.identity.display_name())
    }

    /// Returns the engine's configuration: the edge's identity, and the scopes that `driftless edge` requests.
    fn engine(&self) -> anyhow::Result<EngineConfig> {
        let NodeRole::Edge { namespace, site, node, .. } = self.identity.role.clone() else {
            anyhow::bail!("expected the identity of an edge")
        };
        let scopes =
            BTreeSet::from([Scope::fleet(), Scope::profiles(&namespace), Scope::site(&namespace, &site)]);
        let local = PeerInfo {
            key: self.identity.author(),
            kind: PeerKind::Site { namespace, site, node },
            dialled: false,
        };
        Ok(EngineConfig::new(local, Interest::Scopes(scopes)))
    }

    /// Returns the connected hub's identity, from its TLS certificates.
    fn hub(&self, connection: &quinn::Connection) -> anyhow::Result<PeerInfo> {
        let chain = connection.peer_identity().context("a hub presents certificates")?;
        let chain = chain.downcast::<Vec<rustls::pki_types::CertificateDer<'static>>>();
        let chain = chain.map_err(|_| anyhow::anyhow!("certificates of rustls"))?;
        let peer = PeerIdentity::from_connection_certs(&self.identity.fleet, &chain)?;
        let Principal::Hub { name } = peer.principal else { anyhow::bail!("the dialled peer is not a hub") };
        Ok(PeerInfo { key: peer.key, kind: PeerKind::Hub { name, region: String::new() }, dialled: true })
    }
}

impl SwarmEdge {
    /// Creates an edge with an empty replica.
    pub(super) fn new(member: EdgeEndpoint) -> anyhow::Result<Self> {
        let identity = &member.identity;
        let NodeRole::Edge { namespace, site, .. } = &identity.role else {
            anyhow::bail!("expected the identity of an edge")
        };
        let reporter = SiteReporter::new(namespace, site)?;
        let boot = WriterEpoch::of_site(now_ms(), Default::default());
        let key = identity.key.signing_key().clone();
        let config = ReplicaConfig { fleet: identity.fleet, key, boot };
        let replica = Replica::open(Box::new(MemoryStore::new()) as Box<dyn Store>, config)?;
        let node = DaemonNode::new(replica, member.engine()?, SCRUB_WITHIN, None);
        Ok(Self { member, node, reporter, noted: 0 })
    }

    /// Shares a cache of verified signatures with other edges, so that each signature is verified only once.
    pub(super) fn share_checked(&mut self, checked: CheckedSignatures) {
        self.node.replica.share_checked(checked);
    }

    /// Runs a sync session with the hub until the connection ends. Records in `arrivals` when the edge is first in
    /// sync, and when it reaches each target.
    pub(super) async fn session(
        &mut self,
        connection: &quinn::Connection,
        speed: ConsumerSpeed,
        dialled: Instant,
        in_sync: &mut bool,
        arrivals: &Arrivals,
    ) -> anyhow::Result<()> {
        let peer = self.member.hub(connection)?;
        let (link, outgoing) = mpsc::channel(OUTGOING_FRAMES_MAX);
        let node = &mut self.node;
        let noted = &mut self.noted;
        let reporter = &mut self.reporter;
        let mut failure = None;
        let session = node.connected(peer, link);
        node.commit()?;
        let deliver = |frames: Vec<Vec<u8>>| {
            let going = node.frames(session, frames) && node.commit().is_ok();
            if !*in_sync && is_in_sync(node) && arrivals.suffices(profile_events(node)) {
                *in_sync = true;
                arrivals.in_sync(dialled);
            }
            arrivals.note(noted, profile_events(node));
            if going && *in_sync {
                failure = report(reporter, node).err();
            }
            let going = going && failure.is_none();
            let pause = match speed {
                ConsumerSpeed::Prompt => None,
                ConsumerSpeed::Slow(pause) => Some(pause),
                ConsumerSpeed::Stuck => (*in_sync).then_some(Duration::MAX),
            };
            async move {
                if let Some(pause) = pause {
                    sleep(pause).await;
                }
                going
            }
        };
        let ended = quic::run(connection, ConnectionSide::Dialled, outgoing, deliver).await;
        let silent_ms = u64::try_from(ended.silent.as_millis())?;
        self.node.closed(session, ended.reason, silent_ms);
        self.node.commit()?;
        failure.map_or(Ok(()), Err)
    }
}

fn report(reporter: &mut SiteReporter, node: &mut DaemonNode) -> anyhow::Result<()> {
    if reporter.report(&mut node.replica)? {
        node.commit()?;
    }
    Ok(())
}

/// Returns a distinct loopback address for each edge, because a hub limits handshakes per source address.
fn own_address(number: usize) -> anyhow::Result<Ipv4Addr> {
    Ok(Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + u32::try_from(number)?))
}

/// Returns whether both sides have compared all scopes, and this side has nothing left to send.
fn is_in_sync(node: &DaemonNode) -> bool {
    node.engine.peers().iter().any(|peer| peer.state == PeerState::InSync)
}

/// Returns the number of profile events that the edge stores.
fn profile_events(node: &DaemonNode) -> u64 {
    node.replica.vector(&Scope::profiles("default")).events()
}

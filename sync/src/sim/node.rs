//! A simulated node: the real replica and the real engine on a disk in memory.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::event::ChainId;
use driftless_core::event::version_vector::VersionVector;
use driftless_core::ids::{Author, EventId, WriterEpoch};
use driftless_core::name::{Document, Scope};
use driftless_core::replica::{DurabilityBarrier, OpenError, Replica, ReplicaConfig};
use driftless_core::store::{FailureRates, FaultyStore};

use super::report::HubCost;
use super::work::SimRelease;
use crate::proto::{EngineConfig, EngineLimits, Interest, Output, PeerInfo, PeerKind, SyncEngine};

/// Index of a node in the world.
pub(crate) type NodeId = usize;

/// The version vectors of a disk, by scope.
pub(crate) type DiskVectors = BTreeMap<Scope, VersionVector>;

/// A machine with its disk. It may be running or stopped.
pub(crate) struct SimNode {
    pub(crate) kind: PeerKind,
    /// Fleet and key of the node. A copy has those of its original.
    pub(crate) identity: ReplicaConfig,
    author: Author,
    pub(crate) uplinks: Vec<SimUplink>,
    pub(crate) running: Option<RunningSimNode>,
    /// The data that survives while the node is stopped.
    pub(crate) disk: FaultyStore,
    /// An older state of the disk, with its version vectors.
    pub(crate) image: Option<(DiskVectors, FaultyStore)>,
    /// The version vectors of the disk while the node is stopped.
    pub(crate) at_rest: DiskVectors,
    /// Number of times that the node has lost durable data, for example because its disk was rolled back.
    pub(crate) data_losses: u32,
    pub(crate) skew_ms: i64,
    pub(crate) release: SimRelease,
    /// The machine is switched off, and no supervisor starts it.
    pub(crate) is_off: bool,
    /// Whether another machine has run with this one's key and writer epoch.
    pub(crate) is_forked: bool,
    /// The node has no links until this time.
    pub(crate) offline_until: u64,
    /// Accumulated costs from before the node's last start.
    past: HubCost,
    /// The scopes that the node wants at its start.
    pub(crate) first_interest: Interest,
    /// Counter that grows with every start and crash, so that steps scheduled before a restart are ignored.
    pub(crate) run: u64,
}

/// An outgoing connection that the node keeps open, with its dial targets and backoff state.
#[derive(Clone)]
pub(crate) struct SimUplink {
    pub(crate) targets: Vec<NodeId>,
    pub(crate) next: usize,
    pub(crate) attempts: u32,
    pub(crate) connection: Option<u64>,
    /// Whether the node dials its first target first after every lost connection.
    pub(crate) home_first: bool,
}

/// In-memory state of a running node, which a crash destroys.
pub(crate) struct RunningSimNode {
    pub(crate) replica: Replica<FaultyStore>,
    pub(crate) engine: SyncEngine,
    pub(crate) wake_at: Option<u64>,
    pub(crate) commit_due: bool,
    /// Writes that are not acknowledged yet.
    pub(crate) written: Vec<StagedSimWrite>,
    /// Committed writes that await their fsync, each with its scope, its chain and that chain's last sequence number.
    pub(crate) unsynced_writes: DurabilityBarrier<((Scope, ChainId, u64), StagedSimWrite)>,
    pub(crate) outputs: DurabilityBarrier<Output>,
    /// The version vectors as of the last fsync. They apply only while the replica has commits that await one.
    pub(crate) synced: DiskVectors,
    pub(crate) fsync_due: bool,
    /// Scopes that were on the disk at the start, and that the node has not wanted since.
    pub(crate) left_over: BTreeSet<Scope>,
}

/// A write that is not durable yet.
pub(crate) struct StagedSimWrite {
    pub(crate) document: Document,
    pub(crate) event: EventId,
    /// Number that distinguishes successive values in documents that a site writes about itself.
    pub(crate) number: Option<u64>,
    /// The audience to which the change's propagation latency is measured, if any.
    pub(crate) follow: Option<Audience>,
}

/// Writes in one chain that were acknowledged as durable.
#[derive(Debug, Clone)]
pub(crate) struct Acknowledged {
    pub(crate) node: NodeId,
    /// Time of the last write.
    pub(crate) at_ms: u64,
    pub(crate) document: Document,
    pub(crate) event: EventId,
    pub(crate) seq: u64,
    /// Number of writes.
    pub(crate) writes: u64,
}

impl SimNode {
    pub(crate) fn new(kind: PeerKind, identity: ReplicaConfig, skew_ms: i64) -> Self {
        Self {
            first_interest: interest_of(&kind),
            kind,
            author: Author(identity.key.verifying_key().to_bytes()),
            identity,
            uplinks: vec![],
            running: None,
            disk: FaultyStore::default(),
            image: None,
            at_rest: DiskVectors::new(),
            data_losses: 0,
            skew_ms,
            release: SimRelease::default(),
            is_off: false,
            is_forked: false,
            offline_until: 0,
            past: HubCost::default(),
            run: 0,
        }
    }

    /// Returns the scopes that the node currently replicates.
    pub(crate) fn interest(&self) -> &Interest {
        self.running.as_ref().map_or(&self.first_interest, |running| &running.engine.node.config.interest)
    }

    /// Returns the node's total cost across all restarts.
    pub(crate) fn cost(&self) -> HubCost {
        self.running.as_ref().map_or(self.past, |running| self.past.and(running.cost()))
    }

    pub(crate) fn author(&self) -> Author {
        self.author
    }

    pub(crate) fn info(&self, dialled: bool) -> PeerInfo {
        PeerInfo { key: self.author(), kind: self.kind.clone(), dialled }
    }

    /// Starts the node from its disk. A failure leaves the disk unchanged.
    pub(crate) fn start(&mut self, boot: WriterEpoch, limits: EngineLimits) -> Result<(), OpenError> {
        let config = ReplicaConfig { boot, ..self.identity.clone() };
        let replica = Replica::open(self.disk.image(), config)?;
        self.disk = FaultyStore::default();
        let mut config = EngineConfig::new(self.info(false), self.first_interest.clone());
        config.protocol = self.release.protocol();
        config.limits = limits;
        let mut engine = SyncEngine::new(config);
        if let Interest::Scopes(scopes) = self.first_interest.clone() {
            engine.require_scopes(Box::new(move |_| scopes.clone()));
        }
        self.run += 1;
        let left_over =
            replica.scopes().filter(|scope| !self.first_interest.contains(scope)).cloned().collect();
        self.running = Some(RunningSimNode {
            replica,
            engine,
            wake_at: None,
            commit_due: false,
            written: vec![],
            unsynced_writes: DurabilityBarrier::default(),
            outputs: DurabilityBarrier::default(),
            synced: DiskVectors::new(),
            fsync_due: false,
            left_over,
        });
        Ok(())
    }

    /// Returns the last sequence number of a chain that is on the node's disk.
    pub(crate) fn stored_seq(&self, scope: &Scope, chain: &ChainId) -> u64 {
        let vectors = match &self.running {
            Some(running) if running.replica.is_synced() => return running.replica.vector(scope).seq(chain),
            Some(running) => &running.synced,
            None => &self.at_rest,
        };
        vectors.get(scope).map_or(0, |vector| vector.seq(chain))
    }

    /// Returns the present disk.
    pub(crate) fn store(&self) -> &FaultyStore {
        self.running.as_ref().map_or(&self.disk, |running| running.replica.store())
    }

    pub(crate) fn set_full(&self, is_full: bool) {
        self.store().set_full(is_full);
    }

    pub(crate) fn end_disk_failures(&self) {
        self.store().set_full(false);
        self.store().set_rates(FailureRates::default());
    }

    /// Cuts the power. Some of the oldest unflushed batches may survive.
    pub(crate) fn crash(&mut self) {
        self.past = self.cost();
        if let Some(running) = self.running.take() {
            self.at_rest = running.durable_vectors();
            self.disk = running.replica.store().after_power_loss();
        }
        self.run += 1;
        self.uplinks.iter_mut().for_each(|uplink| uplink.connection = None);
    }
}

impl RunningSimNode {
    /// Returns the durable version vectors.
    pub(crate) fn durable_vectors(&self) -> DiskVectors {
        if !self.replica.is_synced() {
            return self.synced.clone();
        }
        self.replica.scopes().map(|scope| (scope.clone(), self.replica.vector(scope))).collect()
    }

    fn cost(&self) -> HubCost {
        let counters = self.engine.counters();
        let reads = self.replica.store().reads();
        HubCost {
            frames: 0,
            bytes: 0,
            received: counters.events_accepted,
            received_again: counters.events_duplicate,
            log_searches: counters.log_searches,
            log_bytes_read: counters.log_bytes_read,
            store_records_read: reads.records,
            store_bytes_read: reads.bytes,
        }
    }
}

fn interest_of(kind: &PeerKind) -> Interest {
    let PeerKind::Site { namespace, site, .. } = kind else { return Interest::All };
    Interest::Scopes(BTreeSet::from([
        Scope::fleet(),
        Scope::profiles(namespace),
        Scope::site(namespace, site),
        Scope::catalog(namespace, "pos"),
    ]))
}

/// The nodes to which a tracked change must propagate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Audience {
    /// All hubs.
    Hubs,
    /// Every node that is interested in its scope.
    Everybody,
}

//! One sync session with another store: a sync protocol engine with a single session.
//!
//! The engine runs on the writer thread, because it merges into the replica. The transport drives it in rounds: it
//! passes in the frames that arrived, and gets back those to send.

use driftless_core::ids::Author;
use driftless_core::name::Scope;
use driftless_core::replica::{CommitId, Replica};
use driftless_core::store::StoreError;
use driftless_sync::proto::{
    EngineConfig, EngineInput, EngineLimits, Interest, Output, PeerInfo, PeerKind, SessionId, SyncEngine,
};

use crate::Receipt;
use crate::member::identity::member_name;

/// Id of the only session of each engine.
const SESSION: SessionId = SessionId(1);
/// Send window: maximum bytes of events in flight.
const WINDOW_BYTES: usize = 1 << 20;

/// The other store of a sync session.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerStore {
    pub(crate) key: Author,
    /// Whether this store acts as the dialler, which sends its handshake first.
    pub(crate) is_dialled: bool,
    /// Whether the other store is in this process, so that the link needs no flow control.
    pub(crate) is_local: bool,
}

pub(crate) fn kind_of(key: &Author) -> PeerKind {
    PeerKind::Hub { name: member_name(key), region: "store".to_owned() }
}

pub(crate) struct StoreSyncSession {
    engine: SyncEngine,
    pub(crate) peer: Author,
    outputs: Vec<Output>,
    now_ms: u64,
    /// Head of each shared chain when the session began.
    initial: Vec<CommitId>,
    /// Length of the prefix of `initial` that the peer has acknowledged.
    acknowledged: usize,
    /// Whether the peer has reported that its side is in sync, which it does only after comparing scopes.
    has_peer_compared: bool,
}

/// Input of one round of a sync session: what has arrived since the last round.
#[derive(Debug, Default)]
pub(crate) struct SyncRoundInput {
    pub(crate) frames: Vec<Vec<u8>>,
    /// Whether the peer has reported, now or earlier, that all of its initial events are acknowledged.
    pub(crate) is_peer_synced: bool,
    /// Current time on the session's clock.
    pub(crate) now_ms: u64,
}

/// Output of one round of a sync session.
#[derive(Debug, Default)]
pub(crate) struct SyncRoundOutput {
    /// Frames to send, in order.
    pub(crate) frames: Vec<Vec<u8>>,
    /// Whether the peer has acknowledged every event that this store had when the session began.
    pub(crate) is_synced: bool,
    /// Whether this store has refused events of the peer as invalid.
    pub(crate) has_refused: bool,
    /// Time on the session's clock at which to run the next round even if nothing arrives.
    pub(crate) next_ms: Option<u64>,
    /// The close reason, if the session has ended.
    pub(crate) ended: Option<String>,
}

impl StoreSyncSession {
    /// Starts a session for the scopes in `interest`. The peer gets no others, whatever it requests.
    pub(crate) fn begin(
        peer: PeerStore,
        interest: Interest,
        replica: &mut Replica,
    ) -> Result<Self, StoreError> {
        let initial =
            Receipt::of_scopes(replica, replica.scopes().filter(|scope| interest.contains(scope))).0;
        let own = PeerInfo { key: replica.author(), kind: kind_of(&replica.author()), dialled: false };
        let mut config = EngineConfig::new(own, interest);
        // With only two stores there is no other path for events, so disable the gossip delays.
        config.limits = EngineLimits {
            announce_ms: 0,
            fetch_ms: 0,
            presence_ms: 0,
            window_bytes: WINDOW_BYTES,
            ..config.limits
        };
        if peer.is_local {
            config.limits.window_bytes_first = WINDOW_BYTES;
        }
        let (mut engine, mut outputs) = (SyncEngine::new(config), vec![]);
        let info = PeerInfo { key: peer.key, kind: kind_of(&peer.key), dialled: peer.is_dialled };
        engine.handle(0, EngineInput::Connected { session: SESSION, peer: info }, replica, &mut outputs)?;
        Ok(Self {
            engine,
            peer: peer.key,
            outputs,
            now_ms: 0,
            initial,
            acknowledged: 0,
            has_peer_compared: false,
        })
    }

    /// Feeds the received frames to the engine. Returns whether the replica has to commit.
    pub(crate) fn receive(
        &mut self,
        arrived: SyncRoundInput,
        replica: &mut Replica,
    ) -> Result<bool, StoreError> {
        self.now_ms = self.now_ms.max(arrived.now_ms);
        let inputs = arrived.frames.into_iter().map(|bytes| EngineInput::Frame { session: SESSION, bytes });
        for input in inputs.chain([EngineInput::Tick]) {
            self.engine.handle(self.now_ms, input, replica, &mut self.outputs)?;
        }
        self.has_peer_compared |= arrived.is_peer_synced;
        Ok(self.engine.wants_commit())
    }

    /// Notifies the engine of a commit of the replica.
    pub(crate) fn committed(&mut self, changed: Vec<Scope>, replica: &mut Replica) -> Result<(), StoreError> {
        self.engine.handle(self.now_ms, EngineInput::Committed { changed }, replica, &mut self.outputs)
    }

    /// Takes the frames to send, with the session's progress and next timeout.
    pub(crate) fn take_output(&mut self) -> SyncRoundOutput {
        let mut turn = SyncRoundOutput { next_ms: self.engine.next_timeout(), ..SyncRoundOutput::default() };
        for output in self.outputs.drain(..) {
            match output {
                Output::Send { bytes, .. } => turn.frames.push(bytes),
                Output::Close { reason, .. } => turn.ended = Some(reason),
                Output::Condition(_) | Output::Answered { .. } => {}
            }
        }
        self.acknowledged +=
            self.initial[self.acknowledged..].iter().take_while(|it| self.is_acknowledged(it)).count();
        turn.is_synced = self.acknowledged == self.initial.len();
        turn.has_refused = self.engine.counters().events_refused > 0;
        turn
    }

    /// Returns whether the peer has a commit on its disk.
    pub(crate) fn is_acknowledged(&self, commit: &CommitId) -> bool {
        self.engine.is_acknowledged(
            SESSION,
            (&commit.scope, &commit.chain, commit.seq),
            self.has_peer_compared,
        )
    }

    /// Ends the session, and returns the heads that the peer has acknowledged.
    pub(crate) fn end(mut self) -> Vec<CommitId> {
        self.initial.truncate(self.acknowledged);
        let mut heads = std::mem::take(&mut self.initial);
        for (scope, vector) in self.engine.acknowledged().flat_map(|(_, vectors)| vectors) {
            let commits = vector.iter().map(|(chain, head)| CommitId {
                scope: scope.clone(),
                chain,
                seq: head.last_place(),
            });
            heads.extend(commits.filter(|commit| self.is_acknowledged(commit)));
        }
        heads
    }
}

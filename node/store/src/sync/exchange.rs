//! One exchange with another store: the engine of the sync protocol, with one session.
//!
//! The engine runs where the replica is, because it merges into it. The transport passes it the frames that arrived,
//! and gets those to send.

use driftless_core::ids::Author;
use driftless_core::name::Scope;
use driftless_core::replica::{CommitId, Replica};
use driftless_core::store::StoreError;
use driftless_sync::proto::{
    Engine, EngineConfig, Input, Interest, Limits, Output, PeerInfo, PeerKind, SessionId,
};

use crate::Receipt;
use crate::member::identity::member_name;

/// An exchange has one session.
const SESSION: SessionId = SessionId(1);
/// Most bytes of events in flight.
const WINDOW_BYTES: usize = 1 << 20;

/// The other store of an exchange.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) key: Author,
    /// Whether this store is the one that speaks first.
    pub(crate) is_dialled: bool,
    /// Whether the other store is in this process, so that the link needs no flow control.
    pub(crate) is_local: bool,
}

pub(crate) fn kind_of(key: &Author) -> PeerKind {
    PeerKind::Hub { name: member_name(key), region: "store".to_owned() }
}

pub(crate) struct Exchange {
    engine: Engine,
    pub(crate) peer: Author,
    outputs: Vec<Output>,
    now_ms: u64,
    /// The head of each shared chain when the exchange began.
    initial: Vec<CommitId>,
    /// Number of those that the peer has acknowledged, counted from the first.
    acknowledged: usize,
    /// Whether the peer has said that it is settled, which it does only after comparing.
    has_peer_compared: bool,
}

/// What has arrived since the last turn.
#[derive(Debug, Default)]
pub(crate) struct Arrived {
    pub(crate) frames: Vec<Vec<u8>>,
    /// Whether the peer has said, now or earlier, that its side is settled.
    pub(crate) is_peer_settled: bool,
    /// The clock of the exchange.
    pub(crate) now_ms: u64,
}

/// What an exchange wants after a turn.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    /// Frames to send, in order.
    pub(crate) frames: Vec<Vec<u8>>,
    /// Whether the peer has acknowledged everything that this store held when the exchange began.
    pub(crate) is_settled: bool,
    /// Whether this store has refused events of the peer as invalid.
    pub(crate) has_refused: bool,
    /// When to take the next turn even if nothing arrives, by the clock of the exchange.
    pub(crate) next_ms: Option<u64>,
    /// Why the exchange is over, if it is.
    pub(crate) ended: Option<String>,
}

impl Exchange {
    /// Begins an exchange of the scopes in `interest`. The peer gets no others, whatever it asks for.
    pub(crate) fn begin(peer: Peer, interest: Interest, replica: &mut Replica) -> Result<Self, StoreError> {
        let initial =
            Receipt::of_scopes(replica, replica.scopes().filter(|scope| interest.contains(scope))).0;
        let own = PeerInfo { key: replica.author(), kind: kind_of(&replica.author()), dialled: false };
        let mut config = EngineConfig::new(own, interest);
        // Between two stores no event can come another way, so none waits for that.
        config.limits = Limits {
            announce_ms: 0,
            fetch_ms: 0,
            presence_ms: 0,
            window_bytes: WINDOW_BYTES,
            ..config.limits
        };
        if peer.is_local {
            config.limits.window_bytes_first = WINDOW_BYTES;
        }
        let (mut engine, mut outputs) = (Engine::new(config), vec![]);
        let info = PeerInfo { key: peer.key, kind: kind_of(&peer.key), dialled: peer.is_dialled };
        engine.handle(0, Input::Connected { session: SESSION, peer: info }, replica, &mut outputs)?;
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

    /// Takes what has arrived. Returns whether the replica has to commit.
    pub(crate) fn take(&mut self, arrived: Arrived, replica: &mut Replica) -> Result<bool, StoreError> {
        self.now_ms = self.now_ms.max(arrived.now_ms);
        let inputs = arrived.frames.into_iter().map(|bytes| Input::Frame { session: SESSION, bytes });
        for input in inputs.chain([Input::Tick]) {
            self.engine.handle(self.now_ms, input, replica, &mut self.outputs)?;
        }
        self.has_peer_compared |= arrived.is_peer_settled;
        Ok(self.engine.wants_commit())
    }

    /// Takes note of a commit of the replica.
    pub(crate) fn committed(&mut self, changed: Vec<Scope>, replica: &mut Replica) -> Result<(), StoreError> {
        self.engine.handle(self.now_ms, Input::Committed { changed }, replica, &mut self.outputs)
    }

    /// Returns what the exchange wants now.
    pub(crate) fn turn(&mut self) -> Turn {
        let mut turn = Turn { next_ms: self.engine.next_timeout(), ..Turn::default() };
        for output in self.outputs.drain(..) {
            match output {
                Output::Send { bytes, .. } => turn.frames.push(bytes),
                Output::Close { reason, .. } => turn.ended = Some(reason),
                Output::Condition(_) | Output::Answered { .. } => {}
            }
        }
        self.acknowledged +=
            self.initial[self.acknowledged..].iter().take_while(|it| self.is_acknowledged(it)).count();
        turn.is_settled = self.acknowledged == self.initial.len();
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

    /// Ends the exchange, and returns the heads that the peer has acknowledged.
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

//! Sending events: round-robin scheduling of peers, frame assembly, and sharing of reads between peers.
//!
//! The log is the send queue, and a lagging peer is a cursor in it. A window bounds the data in flight to each peer,
//! and a work budget bounds what one call reads for all of them.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::capability::Capability;
use driftless_core::event::ChainId;
use driftless_core::event::pack::Pack;
use driftless_core::event::version_vector::VersionVector;
use driftless_core::event::watermark::Watermark;
use driftless_core::log::{LogEntry, LogRead};
use driftless_core::name::Scope;
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use crate::proto::engine::sessions::SessionTable;
use crate::proto::frame;
use crate::proto::frame::codec::{EVENTS_BYTES_MAX, EventsBody, EventsEncoder, Prefix, SenderBacklog};
use crate::proto::interest::{Class, Interest, SessionId};
use crate::proto::output::Output;
use crate::proto::session::PeerSession;
use crate::proto::session::queue::{RecordHeads, SendCursor};
use crate::proto::status::EngineCounters;
use crate::proto::this_node::ThisNode;

/// Maximum number of scopes whose events one frame carries.
const FRAME_PARTS_MAX: usize = 256;
/// Minimum cost in bytes that a log read is charged against the work budget.
const READ_BYTES_MIN: usize = 256;
/// Minimum number of events in one commit that indicates a burst of writes.
const BURST_EVENTS_MIN: u64 = 4;
/// Shortest time between two pushes in a burst, in milliseconds.
const BURST_INTERVAL_MS: u64 = 50;

/// The round-robin scheduler that sends events to all peers.
pub(crate) struct EventSender {
    /// The log position as of the last commit that was pushed.
    position: u64,
    /// Sessions that may have events to send and an open window.
    ready: BTreeSet<SessionId>,
    /// The session that was served last.
    turn: SessionId,
    /// Sessions paused by their rate limit or by burst batching, ordered by the time at which they resume.
    paced: BTreeSet<(u64, SessionId)>,
    /// Time of the last push, or of the next one if it is already scheduled.
    pushed_ms: Option<u64>,
    /// Highest sequence number per chain that was received from a hub, kept until every hub's cursor has passed it.
    via_hubs: BTreeMap<Scope, BTreeMap<ChainId, u64>>,
    codec: EventsEncoder,
    counters: EngineCounters,
}

/// Tracking of pending work.
impl EventSender {
    pub(crate) fn new() -> Self {
        Self {
            position: 0,
            ready: BTreeSet::new(),
            turn: SessionId(0),
            paced: BTreeSet::new(),
            pushed_ms: None,
            via_hubs: BTreeMap::new(),
            codec: EventsEncoder::default(),
            counters: EngineCounters::default(),
        }
    }

    /// Sets the log position, and returns the previous one.
    pub(crate) fn advance(&mut self, position: u64) -> u64 {
        std::mem::replace(&mut self.position, position)
    }

    /// Records a commit of `events` events. Returns the time to which its push is delayed, if any.
    ///
    /// Each frame costs the peer an fsync, so the commits of a burst are batched and all peers share their frames. A
    /// single write is never delayed, unless it directly follows a burst.
    pub(crate) fn schedule_push(&mut self, events: u64, now_ms: u64) -> Option<u64> {
        let at_ms = match self.pushed_ms {
            Some(planned_ms) if planned_ms > now_ms => planned_ms,
            Some(last_ms) if events >= BURST_EVENTS_MIN => now_ms.max(last_ms + BURST_INTERVAL_MS),
            _ => now_ms,
        };
        self.pushed_ms = Some(at_ms);
        (at_ms > now_ms).then_some(at_ms)
    }

    /// Pauses sending to a session until `until_ms`, unless it is already paused.
    pub(crate) fn pause(&mut self, session: &mut PeerSession, until_ms: u64) {
        if session.flow.paced_until_ms.is_none() {
            session.flow.paced_until_ms = Some(until_ms);
            self.paced.insert((until_ms, session.id));
        }
    }

    /// Marks a session as ready to send.
    pub(crate) fn wake(&mut self, id: SessionId) {
        self.ready.insert(id);
    }

    /// Forgets a session that has ended.
    pub(crate) fn forget(&mut self, session: &PeerSession) {
        self.ready.remove(&session.id);
        session.flow.paced_until_ms.map(|at_ms| self.paced.remove(&(at_ms, session.id)));
    }

    /// Records that an event came from a hub. That hub delivers it to the other hubs, so this node does not push it to
    /// them.
    pub(crate) fn note_via_hub(&mut self, scope: Scope, chain: ChainId, seq: u64) {
        let last = self.via_hubs.entry(scope).or_default().entry(chain).or_default();
        *last = seq.max(*last);
    }

    /// Drops the record of which of a scope's events came from hubs.
    pub(crate) fn leave(&mut self, scope: &Scope) {
        self.via_hubs.remove(scope);
    }

    /// Drops the record of which events came from hubs once no hub's cursor can reach them. `uncommitted` lists the
    /// sessions whose events await a commit.
    pub(crate) fn drop_passed(&mut self, sessions: &SessionTable, uncommitted: &BTreeSet<SessionId>) {
        let is_idle = self.ready.is_empty() && !self.via_hubs.is_empty();
        if !is_idle || uncommitted.iter().any(|id| sessions.hub_ids().contains(id)) {
            return;
        }
        let pending: BTreeSet<&Scope> =
            sessions.hubs().flat_map(|session| session.queue.pending().keys()).collect();
        self.via_hubs.retain(|scope, _| pending.contains(scope));
    }
}

/// Scheduling.
impl EventSender {
    /// Returns whether any session can send immediately.
    pub(crate) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns when the first paused session resumes.
    pub(crate) fn next_timeout(&self) -> Option<u64> {
        self.paced.first().map(|(at_ms, _)| *at_ms)
    }

    /// Marks the sessions whose pause has ended as ready.
    pub(crate) fn resume_paced(&mut self, sessions: &mut SessionTable, now_ms: u64) {
        while let Some((at_ms, id)) = self.paced.first().copied()
            && at_ms <= now_ms
        {
            self.paced.pop_first();
            if let Some(session) = sessions.get_mut(id) {
                session.flow.paced_until_ms = None;
                self.ready.insert(id);
            }
        }
    }

    /// Sends pending events round-robin, until no session can send or `work_bytes_max` of the log have been read.
    pub(crate) fn pump(
        &mut self,
        work_bytes_max: usize,
        sessions: &mut SessionTable,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), StoreError> {
        let mut reads = SendCache::default();
        let mut work = 0;
        while work < work_bytes_max {
            let next = self.ready.range(next_session(self.turn)..).next().or_else(|| self.ready.first());
            let Some(id) = next.copied() else { break };
            self.turn = id;
            let sent = match sessions.get_mut(id) {
                Some(session) => self.send_one(session, node, replica, &mut reads, out)?,
                None => None,
            };
            match sent {
                Some(bytes) => work += bytes,
                None => {
                    self.ready.remove(&id);
                }
            }
        }
        Ok(())
    }

    /// Sends one event frame to a peer. Returns its cost in log bytes, or `None` if nothing is pending, the window is
    /// full or the session is paused.
    fn send_one(
        &mut self,
        session: &mut PeerSession,
        node: &ThisNode,
        replica: &Replica,
        reads: &mut SendCache,
        out: &mut Vec<Output>,
    ) -> Result<Option<usize>, StoreError> {
        let _step = tracing::trace_span!("send").entered();
        let limits = node.limits();
        let is_full = session.queue.in_flight_bytes() >= session.flow.window_bytes(limits)
            || session.queue.in_flight().len() >= limits.window_frames;
        if is_full || session.queue.pending().is_empty() || session.flow.paced_until_ms.is_some() {
            return Ok(None);
        }
        if let Some(at_ms) = session.flow.wait_until_ms(limits, node.now_ms) {
            self.pause(session, at_ms);
            return Ok(None);
        }
        let chunk_bytes = session.flow.chunk_bytes(limits);
        let mut parts = vec![];
        let mut bytes = 0;
        let mut cost = 0;
        while bytes < chunk_bytes && cost < limits.work_bytes_max && parts.len() < FRAME_PARTS_MAX {
            let Some((scope, cursor)) = session.queue.next() else { break };
            let read = reads.read(&scope, cursor.after, chunk_bytes, replica, &mut self.counters)?;
            if bytes + read.bytes > EVENTS_BYTES_MAX / 2 && !parts.is_empty() {
                break;
            }
            cost += read.bytes.max(READ_BYTES_MIN);
            let held =
                session.scopes.known_of(&scope).map(|known| known.acked_or_sent.clone()).unwrap_or_default();
            let via = if session.is_hub() { self.via_hubs.get(&scope) } else { None };
            let chosen = choose(&read.log.entries, &held, via, cursor);
            let is_skipped = |entry: &LogEntry| {
                Watermark::tracks_chain(&entry.chain)
                    && !held.covers(&entry.chain, entry.last_seq)
                    && is_from_hub(entry, via, cursor)
            };
            if via.is_some() && Watermark::tracks_scope(&scope) && read.log.entries.iter().any(is_skipped) {
                session.queue.left_to_others.insert(scope.clone());
            }
            session.queue.advance(&scope, (!read.log.end).then_some(read.log.next));
            if !chosen.is_empty() {
                bytes += chosen.iter().map(|entry| entry.bytes.len()).sum::<usize>();
                let whole = chosen.len() == read.log.entries.len();
                let entries = chosen.into_iter().cloned().collect();
                parts.push(FrameSection { scope, after: cursor.after, entries, whole });
            }
        }
        if !parts.is_empty() {
            let body = reads.body(&parts, &session.flow.sent, &mut self.codec);
            session.flow.compressed(bytes, body.bytes.len());
            self.counters.frames_sent += 1;
            send_parts(session, parts, &body, node, replica, out);
        }
        Ok(Some(cost))
    }
}

/// Counters.
impl EventSender {
    pub(crate) fn counters(&self) -> EngineCounters {
        self.counters
    }

    /// Counts a log search for the position from which to send a scope.
    pub(crate) fn note_search(&mut self) {
        self.counters.log_searches += 1;
    }
}

fn send_parts(
    session: &mut PeerSession,
    parts: Vec<FrameSection>,
    body: &EventsBody,
    node: &ThisNode,
    replica: &Replica,
    out: &mut Vec<Output>,
) {
    let Some(class) = parts.first().map(|part| Class::from(&part.scope)) else { return };
    // While there is more to send, keep this frame as compression context for the next.
    let keep = !session.queue.pending().is_empty();
    session.flow.sent = if keep { body.next.clone() } else { Prefix::default() };
    let mut heads = Vec::with_capacity(parts.len());
    for part in parts {
        let places: RecordHeads = part.entries.iter().map(|entry| (entry.chain, entry.last_seq)).collect();
        for (chain, seq) in places.iter() {
            session.scopes.record_sent(&part.scope, *chain, *seq);
        }
        heads.push((part.scope, places));
    }
    let backlog = match (has_sent_all(session, node, replica), keep) {
        (true, has_more) => SenderBacklog::Complete { has_more },
        (false, true) => SenderBacklog::More,
        (false, false) => SenderBacklog::Drained,
    };
    let bytes = frame::encode_events(session.next_sent, body, backlog);
    session.send_events(bytes, heads, (class, node.now_ms), out);
}

/// Returns whether the peer has been sent all configuration that the two share, and none of it is provisional here.
fn has_sent_all(session: &mut PeerSession, node: &ThisNode, replica: &Replica) -> bool {
    let is_unsent = session.is_comparing() || session.root_differs || session.queue.has_configuration();
    if is_unsent || !session.supports(Capability::CompleteStates) || (session.is_hub() && !node.is_hub()) {
        return false;
    }
    let scopes = &session.scopes;
    let is_sent = |scope: &Scope| {
        let held = scopes.known_of(scope).map(|known| &known.acked_or_sent);
        replica.complete_heads(scope).all(|(chain, seq)| held.is_some_and(|held| held.covers(&chain, seq)))
    };
    let is_provisional = |scope: &Scope| replica.provisional_boundary().has_scope(scope);
    // A scope stays listed while it has provisional events, since those are not among the complete heads.
    session.queue.left_to_others.retain(|scope| is_provisional(scope) || !is_sent(scope));
    let shares_provisional = match session.interest() {
        Some(Interest::Scopes(listed)) => replica.is_catching_up() && listed.iter().any(is_provisional),
        Some(Interest::All) | None => replica.is_catching_up(),
    };
    // A site's node may add scopes during a session, and queues nothing for them until the peer has replied.
    let mut own = node.config.interest.listed().filter(|scope| session.accepts(scope));
    !shares_provisional && session.queue.left_to_others.is_empty() && own.all(is_sent)
}

/// The log entries of one scope in an event frame.
struct FrameSection {
    scope: Scope,
    after: u64,
    entries: Vec<LogEntry>,
    /// Whether no entry of the read was filtered out.
    whole: bool,
}

/// Per-call cache of log reads and encoded frame bodies, so that peers at the same position share the read and the
/// compression.
#[derive(Default)]
struct SendCache {
    /// Log reads by scope, start position and size limit.
    logs: BTreeMap<(Scope, u64, usize), SharedRead>,
    /// Encoded bodies by compression context and content.
    bodies: BTreeMap<(u64, Vec<LogSpan>), EventsBody>,
}

/// A range of a scope's log: the scope, the start position and the number of entries.
type LogSpan = (Scope, u64, usize);

struct SharedRead {
    log: LogRead,
    bytes: usize,
}

impl SendCache {
    fn read(
        &mut self,
        scope: &Scope,
        after: u64,
        bytes_max: usize,
        replica: &Replica,
        counters: &mut EngineCounters,
    ) -> Result<&SharedRead, StoreError> {
        let key = (scope.clone(), after, bytes_max);
        if !self.logs.contains_key(&key) {
            let log = replica.log(scope, after, bytes_max)?;
            let bytes = log.entries.iter().map(|entry| entry.bytes.len()).sum();
            counters.log_bytes_read += bytes as u64;
            self.logs.insert(key.clone(), SharedRead { log, bytes });
        }
        Ok(self.logs.get(&key).expect("inserted above if it was not there"))
    }

    fn body(&mut self, parts: &[FrameSection], prefix: &Prefix, codec: &mut EventsEncoder) -> EventsBody {
        let entries = parts.iter().flat_map(|part| part.entries.iter().map(|entry| (&part.scope, entry)));
        let mut encode = || codec.encode(&Pack::of(entries.clone()), prefix);
        if parts.iter().any(|part| !part.whole) {
            return encode();
        }
        let place = |part: &FrameSection| (part.scope.clone(), part.after, part.entries.len());
        let key = (prefix.serial, parts.iter().map(place).collect());
        self.bodies.entry(key).or_insert_with(encode).clone()
    }
}

/// Chooses the entries that a peer lacks and that no other hub will send it.
fn choose<'a>(
    entries: &'a [LogEntry],
    held: &VersionVector,
    via_hubs: Option<&BTreeMap<ChainId, u64>>,
    cursor: SendCursor,
) -> Vec<&'a LogEntry> {
    let lacks = |entry: &&LogEntry| {
        !held.covers(&entry.chain, entry.last_seq) && !is_from_hub(entry, via_hubs, cursor)
    };
    entries.iter().filter(lacks).collect()
}

/// Returns whether an entry came from another hub, which is expected to deliver it to the peer too.
fn is_from_hub(entry: &LogEntry, via_hubs: Option<&BTreeMap<ChainId, u64>>, cursor: SendCursor) -> bool {
    let last_seq = via_hubs.and_then(|via| via.get(&entry.chain));
    entry.last > cursor.all_until && last_seq.is_some_and(|seq| *seq >= entry.last_seq)
}

fn next_session(id: SessionId) -> SessionId {
    SessionId(id.0.saturating_add(1))
}

//! Sending events: whose turn it is, what goes into a frame, and what several peers can share.
//!
//! The log is the queue. A peer that lags is a cursor in it. A window bounds what is on its way to each peer. Another
//! limit bounds what one call reads for all of them. Peers take turns.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::capability::Capability;
use driftless_core::event::ChainId;
use driftless_core::event::pack::Pack;
use driftless_core::event::version_vector::Vector;
use driftless_core::event::watermark::Watermark;
use driftless_core::log::{Entry, LogRead};
use driftless_core::name::Scope;
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use crate::proto::engine::sessions::Sessions;
use crate::proto::frame;
use crate::proto::frame::codec::{Backlog, Codec, EVENTS_BYTES_MAX, EventsBody, Prefix};
use crate::proto::interest::{Class, Interest, SessionId};
use crate::proto::output::Output;
use crate::proto::session::Session;
use crate::proto::session::queue::{Cursor, Places};
use crate::proto::status::Counters;
use crate::proto::this_node::ThisNode;

/// Most scopes of which one frame carries events.
const FRAME_PARTS_MAX: usize = 256;
/// What a read costs at least, in bytes.
const READ_BYTES_MIN: usize = 256;
/// A commit of so many events shows that many write at once.
const BURST_EVENTS_MIN: u64 = 4;
/// Shortest time between two pushes in a burst, in milliseconds.
const GATHER_MS: u64 = 50;

/// Sends events to all peers in turns.
pub(crate) struct Sender {
    /// The log position of the last commit that was sent on.
    position: u64,
    /// Sessions with something to send and room for it.
    ready: BTreeSet<SessionId>,
    /// The session that had the last turn.
    turn: SessionId,
    /// Sessions that have used up their rate or gather a burst, by the time at which they may go on.
    paced: BTreeSet<(u64, SessionId)>,
    /// The time of the last push, which may be yet to come.
    pushed_ms: Option<u64>,
    /// The last event of each chain that came from a hub, until every hub's cursor has passed it.
    via_hubs: BTreeMap<Scope, BTreeMap<ChainId, u64>>,
    codec: Codec,
    counters: Counters,
}

/// What there is to send.
impl Sender {
    pub(crate) fn new() -> Self {
        Self {
            position: 0,
            ready: BTreeSet::new(),
            turn: SessionId(0),
            paced: BTreeSet::new(),
            pushed_ms: None,
            via_hubs: BTreeMap::new(),
            codec: Codec::default(),
            counters: Counters::default(),
        }
    }

    /// Follows the log to a position. Returns the position before.
    pub(crate) fn advance(&mut self, position: u64) -> u64 {
        std::mem::replace(&mut self.position, position)
    }

    /// Notes a commit of so many events that peers want. Returns the time of its push, if that has to wait.
    ///
    /// Each frame costs a peer a flush. So the commits of a burst travel together, and all peers share their frames. A
    /// single write never waits, unless it follows a burst at once.
    pub(crate) fn gather(&mut self, events: u64, now_ms: u64) -> Option<u64> {
        let at_ms = match self.pushed_ms {
            Some(planned_ms) if planned_ms > now_ms => planned_ms,
            Some(last_ms) if events >= BURST_EVENTS_MIN => now_ms.max(last_ms + GATHER_MS),
            _ => now_ms,
        };
        self.pushed_ms = Some(at_ms);
        (at_ms > now_ms).then_some(at_ms)
    }

    /// Gives a session no turn before a time.
    pub(crate) fn pause(&mut self, session: &mut Session, until_ms: u64) {
        if session.flow.paced_until_ms.is_none() {
            session.flow.paced_until_ms = Some(until_ms);
            self.paced.insert((until_ms, session.id));
        }
    }

    /// Has a session take part in the turns.
    pub(crate) fn wake(&mut self, id: SessionId) {
        self.ready.insert(id);
    }

    /// Forgets a session that has ended.
    pub(crate) fn forget(&mut self, session: &Session) {
        self.ready.remove(&session.id);
        session.flow.paced_until_ms.map(|at_ms| self.paced.remove(&(at_ms, session.id)));
    }

    /// Notes that a hub sent an event. Other hubs get it from there, so this node does not push it to them.
    pub(crate) fn note_via_hub(&mut self, scope: Scope, chain: ChainId, seq: u64) {
        let last = self.via_hubs.entry(scope).or_default().entry(chain).or_default();
        *last = seq.max(*last);
    }

    /// Forgets what came from hubs of a scope.
    pub(crate) fn leave(&mut self, scope: &Scope) {
        self.via_hubs.remove(scope);
    }

    /// Forgets what came from hubs once no cursor of a hub can meet it any more. `uncommitted` lists the sessions whose
    /// events wait for a commit.
    pub(crate) fn drop_passed(&mut self, sessions: &Sessions, uncommitted: &BTreeSet<SessionId>) {
        let is_idle = self.ready.is_empty() && !self.via_hubs.is_empty();
        if !is_idle || uncommitted.iter().any(|id| sessions.hub_ids().contains(id)) {
            return;
        }
        let pending: BTreeSet<&Scope> =
            sessions.hubs().flat_map(|session| session.queue.pending().keys()).collect();
        self.via_hubs.retain(|scope, _| pending.contains(scope));
    }
}

/// Turns.
impl Sender {
    /// Tells whether some session can go on at once.
    pub(crate) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Tells when the first session may go on that has used up its rate.
    pub(crate) fn next_timeout(&self) -> Option<u64> {
        self.paced.first().map(|(at_ms, _)| *at_ms)
    }

    /// Gives those their turn again whose rate allows it.
    pub(crate) fn resume_paced(&mut self, sessions: &mut Sessions, now_ms: u64) {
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

    /// Sends what peers lack, in turns, until nothing can be sent or `work_bytes_max` of the log are read.
    pub(crate) fn pump(
        &mut self,
        work_bytes_max: usize,
        sessions: &mut Sessions,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), StoreError> {
        let mut reads = Reads::default();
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

    /// Sends one frame of events to a peer. Returns the bytes that it cost, or `None` if there is nothing to send or no
    /// room.
    fn send_one(
        &mut self,
        session: &mut Session,
        node: &ThisNode,
        replica: &Replica,
        reads: &mut Reads,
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
            let held = session.scopes.known_of(&scope).map(|known| known.held.clone()).unwrap_or_default();
            let via = if session.is_hub() { self.via_hubs.get(&scope) } else { None };
            let chosen = choose(&read.log.entries, &held, via, cursor);
            let is_skipped = |entry: &Entry| {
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
                parts.push(Part { scope, after: cursor.after, entries, whole });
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

/// Counts.
impl Sender {
    pub(crate) fn counters(&self) -> Counters {
        self.counters
    }

    /// Counts a search of the log for the place from which to send a scope.
    pub(crate) fn note_search(&mut self) {
        self.counters.log_searches += 1;
    }
}

fn send_parts(
    session: &mut Session,
    parts: Vec<Part>,
    body: &EventsBody,
    node: &ThisNode,
    replica: &Replica,
    out: &mut Vec<Output>,
) {
    let Some(class) = parts.first().map(|part| Class::from(&part.scope)) else { return };
    // As long as there is more to send, the next frame builds on this one.
    let keep = !session.queue.pending().is_empty();
    session.flow.sent = if keep { body.next.clone() } else { Prefix::default() };
    let mut heads = Vec::with_capacity(parts.len());
    for part in parts {
        let places: Places = part.entries.iter().map(|entry| (entry.chain, entry.last_seq)).collect();
        for (chain, seq) in places.iter() {
            session.scopes.note_sent(&part.scope, *chain, *seq);
        }
        heads.push((part.scope, places));
    }
    let backlog = match (has_sent_all(session, node, replica), keep) {
        (true, has_more) => Backlog::Complete { has_more },
        (false, true) => Backlog::More,
        (false, false) => Backlog::Drained,
    };
    let bytes = frame::encode_events(session.next_sent, body, backlog);
    session.send_events(bytes, heads, (class, node.now_ms), out);
}

/// Returns whether the peer has been sent all configuration that the two share, and none of it is provisional here.
fn has_sent_all(session: &mut Session, node: &ThisNode, replica: &Replica) -> bool {
    let is_unsent = session.is_comparing() || session.root_differs || session.queue.has_configuration();
    if is_unsent || !session.supports(Capability::CompleteStates) || (session.is_hub() && !node.is_hub()) {
        return false;
    }
    let scopes = &session.scopes;
    let is_sent = |scope: &Scope| {
        let held = scopes.known_of(scope).map(|known| &known.held);
        replica.complete_heads(scope).all(|(chain, seq)| held.is_some_and(|held| held.covers(&chain, seq)))
    };
    let is_provisional = |scope: &Scope| replica.provisional_boundary().has_scope(scope);
    // A scope stays listed while it has provisional events, since those are not among the complete heads.
    session.queue.left_to_others.retain(|scope| is_provisional(scope) || !is_sent(scope));
    let shares_provisional = match session.interest() {
        Some(Interest::Scopes(listed)) => replica.is_catching_up() && listed.iter().any(is_provisional),
        Some(Interest::All) | None => replica.is_catching_up(),
    };
    // A site's node adds scopes during a session, and has queued nothing of them until the peer has answered.
    let mut own = node.config.interest.listed().filter(|scope| session.takes(scope));
    !shares_provisional && session.queue.left_to_others.is_empty() && own.all(is_sent)
}

/// What one frame carries of one scope.
struct Part {
    scope: Scope,
    after: u64,
    entries: Vec<Entry>,
    /// Whether these are all entries that were read.
    whole: bool,
}

/// What one call has read of the log. Peers at the same place share the reading, the compression and the bytes.
#[derive(Default)]
struct Reads {
    /// By scope, place, and how much is read.
    logs: BTreeMap<(Scope, u64, usize), SharedRead>,
    /// By what the body builds on and what it carries.
    bodies: BTreeMap<(u64, Vec<Stretch>), EventsBody>,
}

/// Of one scope, where entries begin and how many they are.
type Stretch = (Scope, u64, usize);

struct SharedRead {
    log: LogRead,
    bytes: usize,
}

impl Reads {
    fn read(
        &mut self,
        scope: &Scope,
        after: u64,
        bytes_max: usize,
        replica: &Replica,
        counters: &mut Counters,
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

    fn body(&mut self, parts: &[Part], prefix: &Prefix, codec: &mut Codec) -> EventsBody {
        let entries = parts.iter().flat_map(|part| part.entries.iter().map(|entry| (&part.scope, entry)));
        let mut encode = || codec.encode(&Pack::of(entries.clone()), prefix);
        if parts.iter().any(|part| !part.whole) {
            return encode();
        }
        let place = |part: &Part| (part.scope.clone(), part.after, part.entries.len());
        let key = (prefix.serial, parts.iter().map(place).collect());
        self.bodies.entry(key).or_insert_with(encode).clone()
    }
}

/// Chooses the entries that a peer lacks and that no other hub will send it.
fn choose<'a>(
    entries: &'a [Entry],
    held: &Vector,
    via_hubs: Option<&BTreeMap<ChainId, u64>>,
    cursor: Cursor,
) -> Vec<&'a Entry> {
    let lacks =
        |entry: &&Entry| !held.covers(&entry.chain, entry.last_seq) && !is_from_hub(entry, via_hubs, cursor);
    entries.iter().filter(lacks).collect()
}

/// Returns whether an entry came from another hub, which is expected to deliver it to the peer too.
fn is_from_hub(entry: &Entry, via_hubs: Option<&BTreeMap<ChainId, u64>>, cursor: Cursor) -> bool {
    let last_seq = via_hubs.and_then(|via| via.get(&entry.chain));
    entry.last > cursor.all_until && last_seq.is_some_and(|seq| *seq >= entry.last_seq)
}

fn next_session(id: SessionId) -> SessionId {
    SessionId(id.0.saturating_add(1))
}

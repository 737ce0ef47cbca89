//! Delivery status of an event for each peer, and the size of a peer's backlog.
//!
//! The engine derives all of this from its sessions and keeps no extra state. It covers this node's own peers; those of
//! other hubs need a [query](super::query).

use std::collections::BTreeMap;

use driftless_core::event::record::LogRecord;
use driftless_core::event::version_vector::VersionVector;
use driftless_core::ids::Author;
use driftless_core::log::LogEntry;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use super::disconnected::{DisconnectedPeer, DisconnectedPeers};
use super::sessions::SessionTable;
use crate::proto::frame::query::{Backlog, Delivery, EventLocator, PeerDelivery};
use crate::proto::interest::{Interest, PeerId, PeerKind};
use crate::proto::session::PeerSession;
use crate::proto::session::scopes::PeerVectors;

/// Maximum number of log bytes read to measure one peer's backlog.
pub const BACKLOG_BYTES_MAX: u64 = 1 << 20;
/// Approximate number of log bytes per read.
const BACKLOG_READ_BYTES: usize = 64 << 10;

/// A view of a peer for delivery tracking: its session, or the remembered state of its last one.
pub(crate) struct PeerView<'a> {
    pub(crate) key: Author,
    pub(crate) peer: &'a PeerKind,
    pub(crate) session: Option<&'a PeerSession>,
    gone: Option<&'a DisconnectedPeer>,
}

/// Lookups.
impl<'a> PeerView<'a> {
    /// Iterates over every peer once, connected or remembered. Of two sessions with one key the newer is used, because
    /// the older most likely belongs to a crashed process and has not timed out yet.
    pub(crate) fn all(sessions: &'a SessionTable, away: &'a DisconnectedPeers) -> impl Iterator<Item = Self> {
        let newest: BTreeMap<Author, &PeerSession> =
            sessions.values().map(|session| (session.peer.key, session)).collect();
        newest.into_values().map(Self::of_session).chain(away.without(sessions).map(Self::of_gone))
    }

    /// Returns the view of the peer with this key, if it is connected or remembered.
    pub(crate) fn find(key: Author, sessions: &'a SessionTable, away: &'a DisconnectedPeers) -> Option<Self> {
        let session = sessions.with_key(key).last();
        session.map(Self::of_session).or_else(|| away.get(PeerId(key)).map(Self::of_gone))
    }

    fn of_session(session: &'a PeerSession) -> Self {
        Self { key: session.peer.key, peer: &session.peer.kind, session: Some(session), gone: None }
    }

    fn of_gone(gone: &'a DisconnectedPeer) -> Self {
        Self { key: gone.peer.key, peer: &gone.peer.kind, session: None, gone: Some(gone) }
    }
}

/// The peer's interest and acknowledged events.
impl<'a> PeerView<'a> {
    /// Returns whether a scope is in the peer's interest and it may replicate it. Before the handshake, interest is
    /// assumed.
    pub(crate) fn wants(&self, scope: &Scope) -> bool {
        let interest = match (self.session, self.gone) {
            (Some(session), _) => session.interest(),
            (None, gone) => gone.and_then(|gone| gone.interest.as_ref()),
        };
        let is_too_old =
            self.session.is_some_and(|session| session.is_live() && !session.supports_scope(scope));
        self.peer.may_hold(scope)
            && !is_too_old
            && interest.is_none_or(|interest: &Interest| interest.contains(scope))
    }

    /// Returns whether the peer has acknowledged an event as durable. If a compared scope has no recorded version
    /// vector, the peer is assumed to be at `own`.
    pub(crate) fn has_acknowledged(&self, place: &EventLocator, own: &VersionVector) -> bool {
        match (self.known(&place.scope), self.session) {
            (Some(known), _) => known.acked.covers(&place.chain, place.seq),
            (None, Some(session)) => session.is_compared(&place.scope) && own.covers(&place.chain, place.seq),
            (None, None) => false,
        }
    }

    fn known(&self, scope: &Scope) -> Option<&'a PeerVectors> {
        match (self.session, self.gone) {
            (Some(session), _) => session.scopes.known_of(scope),
            (None, gone) => gone.and_then(|gone| gone.known.get(scope)),
        }
    }

    pub(crate) fn all_known(&self) -> impl Iterator<Item = (&'a Scope, &'a PeerVectors)> + use<'a> {
        let gone = self.gone.filter(|_| self.session.is_none());
        let remembered = gone.into_iter().flat_map(|gone| &gone.known);
        self.session.into_iter().flat_map(|session| session.scopes.all_known()).chain(remembered)
    }
}

/// Delivery status.
impl PeerView<'_> {
    /// Returns the delivery status of an event for this peer. If `exactly` is given, reads that replica's log to
    /// measure the backlog ahead of the event.
    pub(crate) fn delivery(
        &self,
        (place, own): (&EventLocator, &VersionVector),
        (is_cut, now_ms): (bool, u64),
        exactly: Option<&Replica>,
    ) -> Result<PeerDelivery, StoreError> {
        let mut delivery = self.delivery_of(place, own, now_ms);
        if let (Some(replica), Delivery::Waiting { events, bytes }, Some(known)) =
            (exactly, &mut delivery, self.known(&place.scope))
        {
            let backlog = backlog(replica, &place.scope, &known.acked, Some(place), BACKLOG_BYTES_MAX)?;
            (*events, *bytes) = (backlog.events, Some(backlog.bytes));
        }
        let last_seen = self.session.map(|session| session.last_acked_ms.unwrap_or(session.since_ms));
        let last_seen = last_seen.or(self.gone.map(|gone| gone.since_ms)).unwrap_or(now_ms);
        Ok(PeerDelivery {
            key: self.key,
            peer: self.peer.clone(),
            connected: self.session.is_some(),
            cut: is_cut || (self.session.is_none() && self.gone.is_some_and(|gone| gone.was_cut)),
            heard_ms: now_ms.saturating_sub(last_seen),
            delivery,
        })
    }

    /// Classifies an event's delivery to the peer. This is the only place that decides it.
    fn delivery_of(&self, place: &EventLocator, own: &VersionVector, now_ms: u64) -> Delivery {
        if !self.wants(&place.scope) {
            return Delivery::OutsideInterest;
        }
        if self.has_acknowledged(place, own) {
            return Delivery::Durable;
        }
        let session = match (self.session, self.gone) {
            (Some(session), _) => session,
            (None, gone) => {
                let (for_ms, reason) = gone.map_or((0, String::new()), |gone| {
                    (now_ms.saturating_sub(gone.since_ms), gone.reason.clone())
                });
                return Delivery::NotConnected { for_ms, reason };
            }
        };
        if !own.covers(&place.chain, place.seq) {
            return Delivery::NotHere;
        }
        if session.queue.carries(place) {
            return Delivery::InFlight;
        }
        match session.scopes.known_of(&place.scope) {
            Some(known) if !session.scopes.stage(&place.scope).is_comparing() => {
                Delivery::Waiting { events: own.missing_in(&known.acked), bytes: None }
            }
            _ => Delivery::Comparing,
        }
    }
}

/// Measures the events in a scope's log that `acked` does not cover, up to `until` if given. Reads at most about
/// `bytes_max`.
pub(crate) fn backlog(
    replica: &Replica,
    scope: &Scope,
    acked: &VersionVector,
    until: Option<&EventLocator>,
    bytes_max: u64,
) -> Result<Backlog, StoreError> {
    let mut backlog = Backlog::default();
    let mut after = replica.start_for(scope, acked)?;
    let mut read_bytes = 0;
    loop {
        let read = replica.log(scope, after, BACKLOG_READ_BYTES)?;
        for entry in &read.entries {
            read_bytes += entry.bytes.len() as u64;
            let lacking = entry.last_seq.saturating_sub(acked.seq(&entry.chain).max(entry.first_seq - 1));
            if lacking > 0 {
                backlog.events += lacking;
                backlog.bytes += entry.bytes.len() as u64;
                if backlog.oldest_ms.is_none() {
                    backlog.oldest_ms = written_ms(replica, entry, acked.seq(&entry.chain));
                }
            }
            if until.is_some_and(|place| entry.chain == place.chain && entry.last_seq >= place.seq) {
                return Ok(backlog);
            }
        }
        if read.end {
            return Ok(backlog);
        }
        if read_bytes >= bytes_max {
            return Ok(Backlog { more: true, ..backlog });
        }
        after = read.next;
    }
}

/// Returns the timestamp of the first event in a log entry whose sequence number is above `after_seq`.
fn written_ms(replica: &Replica, entry: &LogEntry, after_seq: u64) -> Option<u64> {
    let Ok(LogRecord::Group(group)) = LogRecord::decode(replica.fleet(), &entry.bytes) else { return None };
    let mut events = group.events().filter(|event| event.header().author_seq > after_seq);
    events.next().map(|event| event.header().time_ms)
}

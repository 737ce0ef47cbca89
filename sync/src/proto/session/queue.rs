//! A session's send queue: log positions from which to send, and unacknowledged frames.
//!
//! The events themselves stay in the log, so a lagging peer costs only one cursor per scope.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use driftless_core::event::ChainId;
use driftless_core::event::watermark::Watermark;
use driftless_core::name::Scope;

use crate::proto::frame::query::EventLocator;

/// Log position from which a scope has yet to be sent to a peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SendCursor {
    /// Log position up to which the peer stores or has been sent every event.
    pub(crate) after: u64,
    /// Log position up to which even events received from other hubs are forwarded to a peer hub.
    pub(crate) all_until: u64,
}

/// The chain and last sequence number of each record in a frame.
pub(crate) type RecordHeads = Arc<[(ChainId, u64)]>;

/// A frame of events that is not acknowledged yet.
#[derive(Debug)]
pub(crate) struct InFlight {
    pub(crate) number: u64,
    pub(crate) bytes: usize,
    pub(crate) sent_ms: u64,
    /// The chain and last sequence number of each record, by scope.
    pub(crate) heads: Vec<(Scope, RecordHeads)>,
}

/// Events that are queued for a peer or in flight to it.
#[derive(Debug, Default)]
pub(crate) struct SendQueue {
    /// Scopes to send, in priority order.
    pending: BTreeMap<Scope, SendCursor>,
    /// Between hubs: scopes delayed until the next announcement, because another hub may be sending them.
    held_back: BTreeMap<Scope, SendCursor>,
    /// Between hubs: scopes with configuration events that were skipped so that a third hub delivers them.
    pub(crate) left_to_others: BTreeSet<Scope>,
    /// Log position of the last watermark sent to the peer.
    watermark: u64,
    /// Whether a scope may still be queued from before the position `watermark`.
    has_overdue: bool,
    /// Whether the next read serves a scope that is queued from before the position `watermark`.
    is_overdue_turn: bool,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
}

/// Scopes to send.
impl SendQueue {
    pub(crate) fn pending(&self) -> &BTreeMap<Scope, SendCursor> {
        &self.pending
    }

    /// Queues `scope` for sending from log position `after`. An earlier cursor, including a delayed one, takes
    /// precedence.
    pub(crate) fn send_from(&mut self, scope: &Scope, after: u64, all_until: u64) {
        if let Some(cursor) = self.held_back.remove(scope) {
            self.pending.insert(scope.clone(), cursor);
        }
        let cursor = self.pending.entry(scope.clone()).or_insert(SendCursor { after, all_until });
        cursor.after = cursor.after.min(after);
        cursor.all_until = cursor.all_until.max(all_until);
        self.has_overdue |= cursor.after < self.watermark;
    }

    /// Returns the scope to read next: usually the most urgent one.
    ///
    /// Every other read goes to events that the peer's watermark awaits. Otherwise continuous writes to profiles would
    /// starve the site's own scope on a thin link, and the peer would never hold a complete state.
    pub(crate) fn next(&mut self) -> Option<(Scope, SendCursor)> {
        self.is_overdue_turn = !self.is_overdue_turn;
        let mut overdue = None;
        if self.has_overdue && self.is_overdue_turn {
            let is_overdue = |(scope, cursor): &(&Scope, &SendCursor)| {
                cursor.after < self.watermark && (Watermark::tracks_scope(scope) || **scope == Scope::fleet())
            };
            overdue = self.pending.iter().find(is_overdue);
            self.has_overdue = overdue.is_some();
        }
        overdue.or(self.pending.first_key_value()).map(|(scope, cursor)| (scope.clone(), *cursor))
    }

    /// Gives the events up to a log position their share of the link, because the peer's watermark awaits them.
    pub(crate) fn drain_until(&mut self, position: u64) {
        (self.watermark, self.has_overdue) = (position, true);
    }

    /// Returns whether a scope with configuration is queued or held back.
    pub(crate) fn has_configuration(&self) -> bool {
        self.pending.keys().chain(self.held_back.keys()).any(Watermark::tracks_scope)
    }

    /// Moves a scope's cursor to `after`, or dequeues the scope if `None` signals the end of the log.
    pub(crate) fn advance(&mut self, scope: &Scope, after: Option<u64>) {
        match (after, self.pending.get_mut(scope)) {
            (Some(after), Some(cursor)) => cursor.after = after,
            (Some(_), None) => {}
            (None, _) => self.stop(scope),
        }
    }

    /// Dequeues a scope. A delayed cursor for it stays.
    pub(crate) fn stop(&mut self, scope: &Scope) {
        self.pending.remove(scope);
        if self.pending.is_empty() {
            // Free the root node that an empty `BTreeMap` keeps, because most sessions are idle.
            self.pending = BTreeMap::new();
        }
    }

    /// Delays a queued scope until [`SendQueue::release`].
    pub(crate) fn hold_back(&mut self, scope: &Scope) {
        if let Some(cursor) = self.pending.remove(scope) {
            self.held_back.insert(scope.clone(), cursor);
        }
    }

    /// Queues all delayed scopes again. Returns false if there were none.
    pub(crate) fn release(&mut self) -> bool {
        let is_any = !self.held_back.is_empty();
        self.pending.append(&mut self.held_back);
        self.has_overdue |= is_any;
        is_any
    }

    /// Dequeues a scope, including a delayed cursor for it.
    pub(crate) fn forget(&mut self, scope: &Scope) {
        self.pending.remove(scope);
        self.held_back.remove(scope);
    }
}

/// Frames in flight.
impl SendQueue {
    pub(crate) fn in_flight(&self) -> &VecDeque<InFlight> {
        &self.in_flight
    }

    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Records a sent frame as in flight.
    pub(crate) fn sent(&mut self, frame: InFlight) {
        self.in_flight_bytes += frame.bytes;
        self.in_flight.push_back(frame);
    }

    /// Removes and returns the in-flight frames up to the acknowledged number `through`.
    pub(crate) fn acknowledged(&mut self, through: u64) -> Vec<InFlight> {
        let count = self.in_flight.iter().take_while(|frame| frame.number <= through).count();
        let frames: Vec<InFlight> = self.in_flight.drain(..count).collect();
        self.in_flight_bytes -= frames.iter().map(|frame| frame.bytes).sum::<usize>();
        frames
    }

    /// Returns whether a frame in flight carries the event.
    pub(crate) fn carries(&self, place: &EventLocator) -> bool {
        let heads = self.in_flight.iter().flat_map(|frame| &frame.heads);
        let mut heads = heads.filter(|(scope, _)| *scope == place.scope).flat_map(|(_, heads)| heads.iter());
        heads.any(|(chain, last)| *chain == place.chain && *last >= place.seq)
    }

    /// Handles a site's decommissioning by removing its scope from the in-flight frames, so that their acknowledgement
    /// is not counted for the next era.
    pub(crate) fn forget_past(&mut self, scope: &Scope) {
        self.in_flight.iter_mut().for_each(|frame| frame.heads.retain(|(of, _)| of != scope));
    }
}

//! What a peer still gets: places in the log, and frames that it has not acknowledged.
//!
//! The log holds the events themselves. So a peer that lags costs a cursor for each scope.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use driftless_core::event::ChainId;
use driftless_core::event::watermark::Watermark;
use driftless_core::name::Scope;

use crate::proto::frame::inquiry::EventPlace;

/// A place in the log from which a scope is still to be sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cursor {
    /// Everything up to here was sent or is held.
    pub(crate) after: u64,
    /// Up to here also what came from hubs is sent to a hub.
    pub(crate) all_until: u64,
}

/// The last place of each of some records.
pub(crate) type Places = Arc<[(ChainId, u64)]>;

/// A frame of events that is not acknowledged yet.
#[derive(Debug)]
pub(crate) struct InFlight {
    pub(crate) number: u64,
    pub(crate) bytes: usize,
    pub(crate) sent_ms: u64,
    /// The last place of each record.
    pub(crate) heads: Vec<(Scope, Places)>,
}

/// The events that a peer still gets.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The scopes to send, the most urgent first.
    pending: BTreeMap<Scope, Cursor>,
    /// Hub to hub: scopes that wait until announcements are due, as another hub may be sending them.
    held_back: BTreeMap<Scope, Cursor>,
    /// Hub to hub: scopes of which configuration was left to a third hub to deliver.
    pub(crate) left_to_others: BTreeSet<Scope>,
    /// The log position of the last watermark that the peer was given.
    watermark: u64,
    /// Whether some scope may still be queued from before that position.
    has_overdue: bool,
    /// Whether the next read goes to such a scope.
    is_overdue_turn: bool,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
}

/// Scopes to send.
impl Queue {
    pub(crate) fn pending(&self) -> &BTreeMap<Scope, Cursor> {
        &self.pending
    }

    /// Has a scope sent from a place in the log. An earlier place wins, also one that was held back.
    pub(crate) fn send_from(&mut self, scope: &Scope, after: u64, all_until: u64) {
        if let Some(cursor) = self.held_back.remove(scope) {
            self.pending.insert(scope.clone(), cursor);
        }
        let cursor = self.pending.entry(scope.clone()).or_insert(Cursor { after, all_until });
        cursor.after = cursor.after.min(after);
        cursor.all_until = cursor.all_until.max(all_until);
        self.has_overdue |= cursor.after < self.watermark;
    }

    /// Returns the scope to read next: usually the most urgent one.
    ///
    /// Every other read goes to events that the peer's watermark awaits. Otherwise continuous writes to profiles would
    /// starve the site's own scope on a thin link, and the peer would never hold a complete state.
    pub(crate) fn next(&mut self) -> Option<(Scope, Cursor)> {
        self.is_overdue_turn = !self.is_overdue_turn;
        let mut overdue = None;
        if self.has_overdue && self.is_overdue_turn {
            let is_overdue = |(scope, cursor): &(&Scope, &Cursor)| {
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

    /// Notes how far a scope was read: up to a place, or to the end of the log.
    pub(crate) fn advance(&mut self, scope: &Scope, after: Option<u64>) {
        match (after, self.pending.get_mut(scope)) {
            (Some(after), Some(cursor)) => cursor.after = after,
            (Some(_), None) => {}
            (None, _) => self.stop(scope),
        }
    }

    /// Sends no more of a scope, unless it was held back.
    pub(crate) fn stop(&mut self, scope: &Scope) {
        self.pending.remove(scope);
        if self.pending.is_empty() {
            // An empty tree keeps its root, and most sessions are idle.
            self.pending = BTreeMap::new();
        }
    }

    /// Holds a scope back until [`Queue::release`].
    pub(crate) fn hold_back(&mut self, scope: &Scope) {
        if let Some(cursor) = self.pending.remove(scope) {
            self.held_back.insert(scope.clone(), cursor);
        }
    }

    /// Has all scopes sent that were held back. Returns false if there were none.
    pub(crate) fn release(&mut self) -> bool {
        let is_any = !self.held_back.is_empty();
        self.pending.append(&mut self.held_back);
        self.has_overdue |= is_any;
        is_any
    }

    /// Sends nothing of a scope any more.
    pub(crate) fn forget(&mut self, scope: &Scope) {
        self.pending.remove(scope);
        self.held_back.remove(scope);
    }
}

/// Frames in flight.
impl Queue {
    pub(crate) fn in_flight(&self) -> &VecDeque<InFlight> {
        &self.in_flight
    }

    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Notes that a frame was sent.
    pub(crate) fn sent(&mut self, frame: InFlight) {
        self.in_flight_bytes += frame.bytes;
        self.in_flight.push_back(frame);
    }

    /// Gives the frames up to a number, which the peer has acknowledged.
    pub(crate) fn acknowledged(&mut self, through: u64) -> Vec<InFlight> {
        let count = self.in_flight.iter().take_while(|frame| frame.number <= through).count();
        let frames: Vec<InFlight> = self.in_flight.drain(..count).collect();
        self.in_flight_bytes -= frames.iter().map(|frame| frame.bytes).sum::<usize>();
        frames
    }

    /// Tells whether a frame in flight carries an event.
    pub(crate) fn carries(&self, place: &EventPlace) -> bool {
        let heads = self.in_flight.iter().flat_map(|frame| &frame.heads);
        let mut heads = heads.filter(|(scope, _)| *scope == place.scope).flat_map(|(_, heads)| heads.iter());
        heads.any(|(chain, last)| *chain == place.chain && *last >= place.seq)
    }

    /// Follows the end of a site. The peer will acknowledge what is on its way of the scope, and that says nothing
    /// then.
    pub(crate) fn forget_past(&mut self, scope: &Scope) {
        self.in_flight.iter_mut().for_each(|frame| frame.heads.retain(|(of, _)| of != scope));
    }
}

//! Applies a concurrent event to an entry without replaying the entry's history.
//!
//! An event changes only the registers that it writes, where it supersedes the writes that its author had seen. It is
//! therefore enough to know which existing writes are concurrent with it. The state alone often shows that; otherwise a
//! [`CausalWindow`] over the concurrent events does. The result equals [`DocumentState::rebuild`].
//!
//! The replica must store all dependencies of the event, and the entry's scope must have no forks.

mod snapshot;
mod trimmed;
mod window;

use std::cmp::Reverse;

use super::role::{EventRole, writes_spec};
use super::{DocumentState, Effect, NeedsHistory, RefCountedOrigin, Stamp, Stamped};
use crate::event::{Event, RegisterOperation};

pub(crate) use snapshot::SNAPSHOT_BYTES_MAX;
pub(crate) use trimmed::TrimmedReplay;
pub(crate) use window::{CausalWindow, MergeBase};

/// The stamp and origin of a removal.
type RemovalWithOrigin = (Stamp, Box<RefCountedOrigin>);

impl DocumentState {
    /// Returns whether two states have the same visible values and conflicts.
    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        self.is_live() == other.is_live()
            && self.registers == other.registers
            && self.removals == other.removals
    }

    /// Returns whether an event cannot be applied incrementally, even with a window, so that the state must be rebuilt.
    ///
    /// That includes a new first event, which changes which events count towards the generation.
    pub(crate) fn needs_rebuild_for(&self, event: &Event, effect: Effect) -> bool {
        let header = event.header();
        let precedes_first = self.first.is_some_and(|first| Stamp::of(event) < first);
        effect == Effect::Forked
            || self.has_applied(&header.chain, header.author_seq)
            || (precedes_first && self.writes_current_incarnation(event, &EventRole::of(event, effect)))
    }

    /// Applies a concurrent event if the state alone determines which writes it supersedes. On error the state is
    /// unchanged.
    pub(crate) fn apply_concurrent(&mut self, event: &Event, effect: Effect) -> Result<(), NeedsHistory> {
        let header = event.header();
        let role = EventRole::of(event, effect);
        let has_seen = |stamp: &Stamp| header.dependencies.contains(&stamp.id);
        let is_decided = |operation: &RegisterOperation| {
            let values = self.values(operation.path());
            let stamps = values.iter().map(|stamped| &stamped.stamp);
            let mut stamps = stamps.chain(self.removals(operation.path()));
            // An empty register does not retain its removals, which a new concurrent value would have to list.
            (!values.is_empty() || matches!(operation, RegisterOperation::Delete { .. }))
                && stamps.all(|stamp| stamp.lamport >= header.lamport || has_seen(stamp))
        };
        if self.writes_current_incarnation(event, &role) && !event.operations().iter().all(is_decided) {
            return Err(NeedsHistory);
        }
        self.merge_concurrent(event, &role, &has_seen, &|_| vec![]);
        Ok(())
    }

    /// Applies an event that a window [admits](CausalWindow::admits), and adds it to the window.
    ///
    /// Fails if the window has too many concurrent branches. The state is then unchanged, and the window must be
    /// discarded.
    pub(crate) fn apply_within(
        &mut self,
        window: &mut CausalWindow,
        event: &Event,
        effect: Effect,
    ) -> Result<(), NeedsHistory> {
        let step = window.add(event, effect).ok_or(NeedsHistory)?;
        let has_seen = |stamp: &Stamp| window.has_seen(step, &stamp.id);
        self.merge_concurrent(event, &EventRole::of(event, effect), &has_seen, &|path| {
            window.removals(path, step)
        });
        Ok(())
    }

    /// Returns whether an event's operations apply to the entry as it exists now, and not to an incarnation of its
    /// name that was deleted.
    fn writes_current_incarnation(&self, event: &Event, role: &EventRole) -> bool {
        role.is_applied() && event.header().incarnation == self.incarnation
    }

    /// Merges a concurrent event into the state, keeping the heads that it does not depend on.
    ///
    /// `hidden` returns the concurrent removals of an empty register, which the state does not retain.
    fn merge_concurrent(
        &mut self,
        event: &Event,
        role: &EventRole,
        has_seen: &dyn Fn(&Stamp) -> bool,
        hidden: &dyn Fn(&str) -> Vec<RemovalWithOrigin>,
    ) {
        let stamp = Stamp::of(event);
        let mut heads = std::mem::take(&mut self.heads);
        heads.retain(|head| !event.header().dependencies.contains(head));
        self.advance_head(event, role);
        self.heads.extend(heads);
        self.heads.sort_unstable();
        if !self.writes_current_incarnation(event, role) {
            // The event changes nothing, or it is the only one of a higher incarnation.
            self.apply_operations(event, role, stamp);
            return;
        }
        self.spec_changes += u64::from(writes_spec(event));
        self.origins.insert(stamp.id, RefCountedOrigin::of(event));
        for operation in event.operations() {
            self.merge_operation(operation, stamp, has_seen, hidden);
        }
        self.advance_last(stamp);
    }

    /// Applies one operation to its register, replacing the writes that it has seen and keeping the concurrent ones.
    fn merge_operation(
        &mut self,
        operation: &RegisterOperation,
        stamp: Stamp,
        has_seen: &dyn Fn(&Stamp) -> bool,
        hidden: &dyn Fn(&str) -> Vec<RemovalWithOrigin>,
    ) {
        let path = operation.path();
        let old_values = self.registers.remove(path).unwrap_or_default();
        let old_removals = self.removals.remove(path).unwrap_or_default();
        let mut values: Vec<Stamped> =
            old_values.iter().filter(|old| !has_seen(&old.stamp)).cloned().collect();
        let mut removals: Vec<Stamp> = old_removals.iter().filter(|old| !has_seen(old)).copied().collect();
        match operation {
            RegisterOperation::Put { value, .. } => values.push(Stamped { value: value.clone(), stamp }),
            RegisterOperation::Delete { .. } | RegisterOperation::Unknown { .. } => removals.push(stamp),
        }
        if !values.is_empty() {
            for (removal, referred) in if old_values.is_empty() { hidden(path) } else { vec![] } {
                self.origins.entry(removal.id).or_insert(referred);
                removals.push(removal);
            }
            for stamp in values.iter().map(|stamped| &stamped.stamp).chain(&removals) {
                self.origins.get_mut(&stamp.id).expect("each write has an origin").values += 1;
            }
            values.sort_by_cached_key(|stamped| Reverse((self.precedence(stamped.stamp), stamped.stamp)));
            self.registers.insert(path.into(), values);
            if !removals.is_empty() {
                removals.sort_unstable_by_key(|stamp| Reverse(*stamp));
                self.removals.insert(path.into(), removals);
            }
        }
        let old = old_values.into_iter().map(|stamped| stamped.stamp).chain(old_removals);
        old.for_each(|stamp| self.release(stamp));
    }
}

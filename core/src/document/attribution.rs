//! Attribution for display: maps the events of a write that was split into several events to a single id.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::{DocumentState, Stamp};
use crate::ids::EventId;

impl DocumentState {
    /// Returns whether several of the events that set the current values may be parts of one split write.
    ///
    /// Such events are consecutive in their chain and in Lamport time, and have the same wall-clock time.
    pub(crate) fn may_share_writes(&self) -> bool {
        let mut seen = BTreeSet::new();
        let mut origins = self.origins.values().map(|referred| &referred.origin);
        origins.any(|origin| {
            let start = origin.author_seq.wrapping_sub(origin.lamport);
            !seen.insert((origin.chain, origin.time_ms, start))
        })
    }

    /// Returns the state with event ids replaced according to `names`. No further events may be applied to the result.
    pub(crate) fn with_mapped_ids(mut self, names: &BTreeMap<EventId, EventId>) -> Self {
        if names.is_empty() {
            return self;
        }
        let name = |id: EventId| names.get(&id).copied().unwrap_or(id);
        let rename = |stamp: &mut Stamp| stamp.id = name(stamp.id);
        self.registers.values_mut().flatten().for_each(|stamped| rename(&mut stamped.stamp));
        self.removals.values_mut().flatten().for_each(rename);
        self.first.iter_mut().chain(&mut self.last).for_each(rename);
        for (id, referred) in std::mem::take(&mut self.origins) {
            match self.origins.entry(name(id)) {
                Entry::Vacant(free) => drop(free.insert(referred)),
                Entry::Occupied(mut shared) => {
                    let shared = shared.get_mut();
                    shared.values += referred.values;
                    if referred.origin.lamport < shared.origin.lamport {
                        shared.origin = referred.origin;
                    }
                }
            }
        }
        self
    }
}

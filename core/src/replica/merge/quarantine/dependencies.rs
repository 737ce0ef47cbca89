//! Tracks the prerequisites that quarantined records wait for.
//!
//! The records stay on disk, and this index says when to retry each, so a commit costs nothing if no record waits for
//! its events.

use std::collections::{BTreeMap, BTreeSet};

use crate::event::ChainId;
use crate::ids::{Author, EventId};
use crate::log::LogEntry;
use crate::name::Scope;
use crate::replica::merge::MissingPrerequisite;

/// Maximum number of tracked prerequisites, about 10 MB. Beyond that, all records are retried whenever a tracked one
/// arrives.
const WANTS_MAX: usize = 65_536;

/// Ranges of a chain's sequence numbers, each as first and last, in ascending order.
type SeqRanges = Vec<(u64, u64)>;

/// An index from missing prerequisites to the quarantined records, identified by last position, that wait for them.
#[derive(Debug, Default)]
pub(in crate::replica) struct QuarantineWaitList {
    /// The records that wait for a chain to reach a sequence number.
    by_seq: BTreeMap<(Scope, ChainId, u64), BTreeSet<u64>>,
    by_event: BTreeMap<EventId, BTreeSet<u64>>,
    by_author: BTreeMap<Author, BTreeSet<u64>>,
    wants: usize,
    has_overflowed: bool,
    /// Whether all records must be retried, because something arrived that untracked ones may wait for.
    needs_full_retry: bool,
    /// The records to retry with the next commit.
    ready: BTreeSet<u64>,
    /// The ranges of quarantined events, including those that have been merged since.
    ranges: BTreeMap<Scope, BTreeMap<ChainId, SeqRanges>>,
}

impl QuarantineWaitList {
    /// Adds a quarantined record and schedules it for a merge. Records must be added in position order.
    pub(in crate::replica) fn add(&mut self, position: u64, entries: &[(Scope, LogEntry)]) {
        self.ready.insert(position);
        for (scope, entry) in entries {
            let chains = self.ranges.entry(scope.clone()).or_default();
            let stretches = chains.entry(entry.chain).or_default();
            match stretches.last_mut().filter(|(_, last)| *last + 1 >= entry.first_seq) {
                Some((_, last)) => *last = entry.last_seq.max(*last),
                None => stretches.push((entry.first_seq, entry.last_seq)),
            }
        }
    }

    /// Records the prerequisites that the quarantined record at `position` waits for.
    pub(in crate::replica) fn wait(&mut self, position: u64, wants: Vec<MissingPrerequisite>) {
        for want in wants {
            if self.wants >= WANTS_MAX {
                self.has_overflowed = true;
                return;
            }
            let waiting = match want {
                MissingPrerequisite::Chain { scope, chain, to_seq, .. } => {
                    self.by_seq.entry((scope, chain, to_seq)).or_default()
                }
                MissingPrerequisite::Event { id, .. } => self.by_event.entry(id).or_default(),
                MissingPrerequisite::Enrolment { author, .. } => self.by_author.entry(author).or_default(),
            };
            self.wants += usize::from(waiting.insert(position));
        }
    }

    /// Schedules the records that wait for a chain to reach `seq` or less.
    pub(in crate::replica) fn on_chain_advanced(&mut self, scope: &Scope, chain: ChainId, seq: u64) {
        if self.by_seq.is_empty() {
            return;
        }
        let reached = (scope.clone(), chain, 0)..=(scope.clone(), chain, seq);
        let reached: Vec<_> = self.by_seq.range(reached).map(|(place, _)| place.clone()).collect();
        for place in reached {
            let positions = self.by_seq.remove(&place).unwrap_or_default();
            self.schedule(positions);
        }
    }

    /// Schedules the records that wait for an event, which is now stored or known to be compacted.
    pub(in crate::replica) fn on_event(&mut self, id: &EventId) {
        if let Some(positions) = self.by_event.remove(id) {
            self.schedule(positions);
        }
    }

    /// Schedules the records that wait for an author that is now enrolled.
    pub(super) fn on_enrolments(&mut self, is_enrolled: impl Fn(&Author) -> bool) {
        let enrolled: Vec<Author> =
            self.by_author.keys().filter(|author| is_enrolled(author)).copied().collect();
        for author in enrolled {
            let positions = self.by_author.remove(&author).unwrap_or_default();
            self.schedule(positions);
        }
    }

    /// Schedules a full retry if the scope has quarantined records, because an epoch fence can end their wait.
    pub(super) fn on_fence(&mut self, scope: &Scope) {
        self.needs_full_retry |= self.ranges.contains_key(scope);
    }

    fn schedule(&mut self, positions: BTreeSet<u64>) {
        self.wants -= positions.len();
        self.needs_full_retry |= self.has_overflowed;
        self.ready.extend(positions);
    }

    /// Returns whether all quarantined records must be retried, rather than only the scheduled ones.
    pub(super) fn needs_full_retry(&self) -> bool {
        self.needs_full_retry
    }

    /// Schedules all these records for a retry, and forgets their prerequisites.
    pub(super) fn try_all(&mut self, positions: BTreeSet<u64>) {
        let places = std::mem::take(&mut self.ranges);
        *self = Self { ready: positions, ranges: places, ..Self::default() };
    }

    /// Removes and returns the position of the next record to retry.
    pub(in crate::replica) fn next(&mut self) -> Option<u64> {
        self.ready.pop_first()
    }

    /// Iterates over the chains that records wait for, each with the sequence number that it must reach.
    pub(in crate::replica) fn chains(&self) -> impl Iterator<Item = (Scope, ChainId, u64)> {
        self.by_seq.keys().cloned()
    }

    /// Iterates over the quarantined ranges of a chain, as first and last sequence number.
    pub(in crate::replica) fn ranges(
        &self,
        scope: &Scope,
        chain: &ChainId,
    ) -> impl Iterator<Item = (u64, u64)> {
        let stretches = self.ranges.get(scope).and_then(|chains| chains.get(chain));
        stretches.into_iter().flatten().copied()
    }

    /// Iterates over all quarantined ranges: scope, chain, and first and last sequence number.
    pub(super) fn all_ranges(&self) -> impl Iterator<Item = (&Scope, &ChainId, u64, u64)> {
        self.ranges.iter().flat_map(|(scope, chains)| {
            chains.iter().flat_map(move |(chain, stretches)| {
                stretches.iter().map(move |(first, last)| (scope, chain, *first, *last))
            })
        })
    }

    /// Forgets a scope's quarantined ranges. Returns false if it had none.
    pub(in crate::replica) fn forget(&mut self, scope: &Scope) -> bool {
        let wants = &mut self.wants;
        self.by_seq.retain(|(of, ..), positions| {
            *wants -= if of == scope { positions.len() } else { 0 };
            of != scope
        });
        self.ranges.remove(scope).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::WriterEpoch;

    fn chain(boot: u8) -> ChainId {
        ChainId { author: Author([1; 32]), boot: WriterEpoch([boot; 16]) }
    }

    fn place(boot: u8, to_seq: u64) -> MissingPrerequisite {
        MissingPrerequisite::Chain { scope: Scope::fleet(), chain: chain(boot), from_seq: 1, to_seq }
    }

    fn ready(waiting: &mut QuarantineWaitList) -> Vec<u64> {
        std::iter::from_fn(|| waiting.next()).collect()
    }

    #[test]
    fn only_records_whose_prerequisite_arrived_are_retried() {
        let mut waiting = QuarantineWaitList::default();
        let event = EventId([7; 32]);
        let author = Author([8; 32]);
        waiting.wait(10, vec![place(1, 5)]);
        waiting.wait(20, vec![place(1, 9), place(2, 3)]);
        waiting.wait(30, vec![MissingPrerequisite::Event { scope: Scope::fleet(), id: event }]);
        waiting.wait(40, vec![MissingPrerequisite::Enrolment { scope: Scope::fleet(), author }]);
        waiting.on_chain_advanced(&Scope::fleet(), chain(1), 4);
        waiting.on_chain_advanced(&Scope::fleet(), chain(3), 100);
        waiting.on_event(&EventId([9; 32]));
        waiting.on_enrolments(|key| *key != author);
        assert!(ready(&mut waiting).is_empty(), "they wait for something else");
        waiting.on_chain_advanced(&Scope::fleet(), chain(1), 6);
        waiting.on_event(&event);
        waiting.on_enrolments(|key| *key == author);
        assert_eq!(ready(&mut waiting), [10, 30, 40]);
        waiting.on_chain_advanced(&Scope::fleet(), chain(2), 3);
        assert_eq!(ready(&mut waiting), [20]);
        assert!(!waiting.needs_full_retry());
    }

    #[test]
    fn after_overflow_all_records_are_retried_on_any_arrival() {
        let mut waiting = QuarantineWaitList::default();
        (1..=WANTS_MAX as u64 + 10).for_each(|position| waiting.wait(position, vec![place(1, position)]));
        assert_eq!(waiting.wants, WANTS_MAX);
        assert!(!waiting.needs_full_retry());
        waiting.on_chain_advanced(&Scope::fleet(), chain(1), 1);
        assert!(waiting.needs_full_retry());
        waiting.try_all([1, 2, 3].into());
        assert_eq!(
            (ready(&mut waiting), waiting.wants, waiting.needs_full_retry()),
            (vec![1, 2, 3], 0, false)
        );
    }
}

//! Conditions for operators: a disk that was rolled back, and two live nodes with one key.
//!
//! Copying a data directory creates two nodes with one key. A node that was killed and restarted also has two sessions
//! for a while, until the transport times out the dead one. The engine therefore reports a duplicate key only once two
//! writer epochs have had overlapping sessions for longer than that, and clears the condition when one ends. A
//! crash-looping node leaves many sessions behind, but none overlaps another for so long.

use std::collections::BTreeMap;

use driftless_core::event::ChainId;
use driftless_core::event::version_vector::{ChainHead, VersionVector};
use driftless_core::ids::Author;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::proto::output::Output;
use crate::proto::status::{CONDITIONS_MAX, SyncCondition};
use crate::proto::this_node::ThisNode;

/// The raised conditions of a node, and the pending duplicate-key checks.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    /// The conditions, oldest first.
    raised: Vec<SyncCondition>,
    /// Keys with sessions from two writer epochs, each with the time at which to raise the condition, or `None` once
    /// raised.
    duplicate_keys: BTreeMap<Author, Option<u64>>,
}

impl Conditions {
    pub(crate) fn raised(&self) -> &[SyncCondition] {
        &self.raised
    }

    fn raise(&mut self, condition: SyncCondition, out: &mut Vec<Output>) {
        if self.raised.contains(&condition) {
            return;
        }
        if self.raised.len() == CONDITIONS_MAX {
            self.raised.remove(0);
        }
        self.raised.push(condition.clone());
        out.push(Output::Condition(condition));
    }

    /// Raises a condition if a peer's version vector has events of this node's own key that this node lacks, which
    /// shows that its disk lost them.
    pub(crate) fn check_own_history(
        &mut self,
        scope: &Scope,
        (theirs, own): (&VersionVector, &VersionVector),
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        let author = replica.author();
        let is_event = |chain: &ChainId, head: &ChainHead| !chain.is_closing() && head.fork_place().is_none();
        let lost = theirs.iter().filter(|(chain, head)| {
            chain.author == author && is_event(chain, head) && head.seq > own.seq(chain)
        });
        for (chain, head) in lost {
            let events = head.seq - own.seq(&chain);
            let scope = scope.clone();
            self.raise(SyncCondition::OwnHistoryRecovered { author, boot: chain.boot, scope, events }, out);
        }
    }
}

/// Duplicate-key detection.
impl Conditions {
    /// Updates the duplicate-key state after a session with `key` began or ended. `since_ms` is when two of its writer
    /// epochs began to overlap, if they do.
    pub(crate) fn update_duplicate_key(&mut self, key: Author, since_ms: Option<u64>, node: &ThisNode) {
        match since_ms {
            // The condition stays raised while the overlap lasts.
            Some(_) if self.duplicate_keys.get(&key) == Some(&None) => {}
            Some(since_ms) => {
                self.duplicate_keys.insert(key, Some(since_ms + node.limits().twins_ms));
            }
            None => {
                if self.duplicate_keys.remove(&key).is_some() {
                    self.raised.retain(|condition| *condition != SyncCondition::SameKeyTwice { key });
                }
            }
        }
    }

    /// Raises the condition for the keys whose writer epochs have overlapped for long enough.
    pub(crate) fn raise_duplicate_keys(&mut self, now_ms: u64, out: &mut Vec<Output>) {
        let is_due = |due_ms: &Option<u64>| due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        let due: Vec<Author> =
            self.duplicate_keys.iter().filter(|(_, due_ms)| is_due(due_ms)).map(|(key, _)| *key).collect();
        for key in due {
            self.duplicate_keys.insert(key, None);
            self.raise(SyncCondition::SameKeyTwice { key }, out);
        }
    }

    /// Returns when the next duplicate-key condition is due.
    pub(crate) fn next_timeout(&self) -> Option<u64> {
        self.duplicate_keys.values().copied().flatten().min()
    }
}

//! What an operator should know: a disk that was rolled back, and two live nodes with one key.
//!
//! A data directory that was copied makes two nodes with one key. A node that was killed and started again has two
//! sessions for a while, too. The transport keeps that of the dead run until it gives it up. So the engine reports two
//! runs only once their sessions have lasted side by side for longer than that. It takes the report back when one of
//! them ends. A node that crashes again and again leaves many sessions behind, and none of them lasts so long beside
//! another.

use std::collections::BTreeMap;

use driftless_core::event::ChainId;
use driftless_core::event::version_vector::{Head, Vector};
use driftless_core::ids::Author;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::proto::output::Output;
use crate::proto::status::{CONDITIONS_MAX, Condition};
use crate::proto::this_node::ThisNode;

/// The conditions of a node.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    /// The conditions, oldest first.
    raised: Vec<Condition>,
    /// Keys of which two runs have a session, by when that is reported; `None` once it was.
    twins: BTreeMap<Author, Option<u64>>,
}

impl Conditions {
    pub(crate) fn raised(&self) -> &[Condition] {
        &self.raised
    }

    fn raise(&mut self, condition: Condition, out: &mut Vec<Output>) {
        if self.raised.contains(&condition) {
            return;
        }
        if self.raised.len() == CONDITIONS_MAX {
            self.raised.remove(0);
        }
        self.raised.push(condition.clone());
        out.push(Output::Condition(condition));
    }

    /// Looks for this node's own history in the vector of a peer. A peer that holds more of it shows that the own disk
    /// lost it.
    pub(crate) fn check_own_history(
        &mut self,
        scope: &Scope,
        (theirs, own): (&Vector, &Vector),
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        let author = replica.author();
        let is_event = |chain: &ChainId, head: &Head| !chain.is_closing() && head.fork_place().is_none();
        let lost = theirs.iter().filter(|(chain, head)| {
            chain.author == author && is_event(chain, head) && head.seq > own.seq(chain)
        });
        for (chain, head) in lost {
            let events = head.seq - own.seq(&chain);
            let scope = scope.clone();
            self.raise(Condition::OwnHistoryRecovered { author, boot: chain.boot, scope, events }, out);
        }
    }
}

/// Runs of one key.
impl Conditions {
    /// Notes that a session with a key began or ended. `since_ms` says since when two runs of the key have sessions, if
    /// two have.
    pub(crate) fn runs_changed(&mut self, key: Author, since_ms: Option<u64>, node: &ThisNode) {
        match since_ms {
            // A report stays for as long as there are two.
            Some(_) if self.twins.get(&key) == Some(&None) => {}
            Some(since_ms) => {
                self.twins.insert(key, Some(since_ms + node.limits().twins_ms));
            }
            None => {
                if self.twins.remove(&key).is_some() {
                    self.raised.retain(|condition| *condition != Condition::SameKeyTwice { key });
                }
            }
        }
    }

    /// Reports the keys whose runs have lasted side by side for long enough.
    pub(crate) fn report_twins(&mut self, now_ms: u64, out: &mut Vec<Output>) {
        let is_due = |due_ms: &Option<u64>| due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        let due: Vec<Author> =
            self.twins.iter().filter(|(_, due_ms)| is_due(due_ms)).map(|(key, _)| *key).collect();
        for key in due {
            self.twins.insert(key, None);
            self.raise(Condition::SameKeyTwice { key }, out);
        }
    }

    /// Tells when the next report is due.
    pub(crate) fn next_timeout(&self) -> Option<u64> {
        self.twins.values().copied().flatten().min()
    }
}

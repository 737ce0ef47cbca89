//! Detects data that the store lost or that was tampered with, and repairs it from peers.

pub(super) mod audit;
pub(super) mod fsck;
pub(super) mod recovery;
pub(super) mod repair;
pub(super) mod scrub;
pub(crate) mod set_hash;

use crate::name::Scope;
use crate::replica::integrity::repair::ScrubCounts;
use crate::replica::integrity::scrub::Scrub;

/// The progress and statistics of background scrubbing.
#[derive(Debug, Default)]
pub(super) struct IntegrityState {
    /// The scrub in progress.
    scrub: Option<Scrub>,
    scrubbed_last: Option<Scope>,
    counts: ScrubCounts,
    /// Keys of the store records that were unreadable when the replica opened.
    damaged: Vec<Vec<u8>>,
}

impl IntegrityState {
    /// Records the keys of store records that could not be read.
    pub(super) fn note_damaged(&mut self, keys: Vec<Vec<u8>>) {
        self.damaged.extend(keys);
    }
}

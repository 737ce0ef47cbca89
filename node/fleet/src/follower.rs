//! Change cursors, the only mechanism by which derived state tracks a replica.
//!
//! Each cache, report and watch on a node has a [`ChangeCursor`] that returns what has changed since its last poll. The
//! replica retains only recent changes, so a reader that falls too far behind must rebuild from the current state.

use driftless_core::name::Document;
use driftless_core::replica::{DocumentChange, Replica, WatchExpired};

#[doc(hidden)]
pub use crate::compat::follower::*;

/// A reader's position in a replica's stream of changes.
///
/// If processing the changes fails, the reader can resume from an earlier copy of the cursor and receive them again.
#[derive(Debug, Clone, Copy, Default)]
pub struct ChangeCursor {
    /// Log position at the last poll; `None` before the first.
    position: Option<u64>,
    /// Version of the replica's authority state (enrolments and revocations) at the last poll.
    authority: u64,
}

/// What has changed in a replica since a cursor was last polled.
#[derive(Debug)]
pub struct ReplicaDelta<I> {
    /// The changed documents, possibly with duplicates. `None` means that the reader must rebuild from scratch.
    pub documents: Option<I>,
    /// Whether a key was enrolled or revoked. Documents can then change before the replica lists them as changed.
    pub authority_changed: bool,
}

impl ChangeCursor {
    /// Creates a cursor positioned after a known log position.
    pub fn after(position: u64) -> Self {
        Self { position: Some(position), authority: 0 }
    }

    /// Creates a cursor at the replica's current position, for a reader that has just read the current state.
    pub fn now(replica: &Replica) -> Self {
        Self { position: Some(replica.position()), authority: replica.authority().version() }
    }

    /// Returns the log position up to which changes have been consumed.
    pub fn position(&self) -> u64 {
        self.position.unwrap_or_default()
    }

    /// Returns the documents changed since the last call, and advances the cursor. Staged writes are included, and are
    /// listed again by the next call.
    pub fn poll<'r>(
        &mut self,
        replica: &'r Replica,
    ) -> ReplicaDelta<impl Iterator<Item = &'r Document> + use<'r>> {
        let last = std::mem::replace(self, Self::now(replica));
        ReplicaDelta {
            documents: last.position.and_then(|position| replica.changed(position).ok()),
            authority_changed: last.authority != self.authority,
        }
    }

    /// Returns up to `limit` durable changes since the last call, oldest first, and advances the cursor.
    ///
    /// Fails at the first call, and if the replica has discarded some of the changes. The next call then continues from
    /// the current state.
    pub fn changes(&mut self, replica: &Replica, limit: usize) -> Result<Vec<DocumentChange>, WatchExpired> {
        let last = std::mem::replace(self, Self::now(replica));
        let expired = WatchExpired { after: 0, oldest: replica.position() };
        let changes = replica.changes(last.position.ok_or(expired)?, limit)?;
        if changes.len() == limit {
            self.position = changes.last().map(|change| change.position);
        }
        Ok(changes)
    }
}

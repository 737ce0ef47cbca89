//! Writes of several documents that every replica takes together.

use crate::event::record::group::GROUP_EVENTS_MAX;
use crate::replica::Replica;
use crate::replica::write::draft::{CHANGE_BYTES_MAX, too_large};
use crate::replica::write::{Write, WriteError, Written};

impl Replica {
    /// Makes all of these changes in one group, or none. Every replica holds all of them or none.
    ///
    /// Each one changes another document, and all documents are in one scope. The changes have up to 64 events and 496
    /// KiB of operations together.
    ///
    /// # Panics
    /// If the documents are in several scopes.
    pub fn write_together(&mut self, writes: Vec<Write>) -> Result<Vec<Written>, WriteError> {
        let scopes = writes.windows(2).all(|pair| pair[0].document.scope() == pair[1].document.scope());
        assert!(scopes, "a group is of one scope");
        let mut events = 0;
        let mut bytes = 0;
        for write in &writes {
            let Some(drafted) = self.drafted(write, None)? else { continue };
            events += drafted.events.len();
            bytes += drafted.events.iter().map(|event| event.operations_bytes()).sum::<usize>();
        }
        if events > GROUP_EVENTS_MAX {
            return Err(too_large("events", GROUP_EVENTS_MAX, events));
        }
        if bytes > CHANGE_BYTES_MAX {
            return Err(too_large("bytes of operations", CHANGE_BYTES_MAX, bytes));
        }
        self.documents.held.close_group();
        self.documents.held.signer.allow_large_groups(true);
        let written = writes.into_iter().map(|write| self.write(write)).collect();
        self.documents.held.close_group();
        self.documents.held.signer.allow_large_groups(false);
        written
    }
}

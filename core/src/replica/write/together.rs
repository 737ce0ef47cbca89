//! Atomic writes of several documents in one scope.

use std::collections::BTreeSet;

use crate::event::record::group::GROUP_EVENTS_MAX;
use crate::replica::Replica;
use crate::replica::write::draft::{CHANGE_BYTES_MAX, too_large};
use crate::replica::write::{AppliedWrite, DocumentWrite, WriteError};
use crate::schema::FieldError;

impl Replica {
    /// Stages all these changes as one group, or none on error. Every replica stores all of them or none.
    ///
    /// Each write must change a different document, or the error is [`WriteError::Invalid`]. Together they may have up
    /// to 64 events and 496 KiB of operations.
    ///
    /// # Panics
    /// If the documents are in different scopes.
    pub fn write_together(&mut self, writes: Vec<DocumentWrite>) -> Result<Vec<AppliedWrite>, WriteError> {
        let scopes = writes.windows(2).all(|pair| pair[0].document.scope() == pair[1].document.scope());
        assert!(scopes, "all writes of a group must be in one scope");
        // Each write is checked against the state before the group, so a second one of a document could fail too late.
        let mut documents = BTreeSet::new();
        if let Some(repeated) = writes.iter().find(|write| !documents.insert(&write.document)) {
            let errors = vec![FieldError::new("metadata.name", "is written more than once in one group")];
            return Err(WriteError::Invalid { document: repeated.document.clone(), errors });
        }
        let mut events = 0;
        let mut bytes = 0;
        for write in &writes {
            let Some(drafted) = self.prepare_write(write, None)? else { continue };
            events += drafted.events.len();
            bytes += drafted.events.iter().map(|event| event.operations_bytes()).sum::<usize>();
        }
        if events > GROUP_EVENTS_MAX {
            return Err(too_large("events", GROUP_EVENTS_MAX, events));
        }
        if bytes > CHANGE_BYTES_MAX {
            return Err(too_large("bytes of operations", CHANGE_BYTES_MAX, bytes));
        }
        self.documents.storage.close_group();
        self.documents.storage.signer.allow_large_groups(true);
        let written = writes.into_iter().map(|write| self.write(write)).collect();
        self.documents.storage.close_group();
        self.documents.storage.signer.allow_large_groups(false);
        written
    }
}

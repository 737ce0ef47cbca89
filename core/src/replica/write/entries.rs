//! Commits of an embedded store: operations on several entries and logs of one collection, under one signature.
//!
//! The caller computes the operations, because only it knows the types of the values.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::document::DELETED_PATH;
use crate::document::view::FlattenError;
use crate::event::codec::BinaryWriter;
use crate::event::record::GROUP_BYTES_MAX;
use crate::event::record::group::GROUP_EVENTS_MAX;
use crate::event::transaction::TransactionMark;
use crate::event::{
    ChainId, EXTENSION_TRANSACTION, Event, Header, LAMPORT_MAX, RegisterOperation, VALUE_BYTES_MAX,
    is_pointer, is_register_value,
};
use crate::name::{Document, Kind, Scope};
use crate::replica::Replica;
use crate::replica::write::draft::{CHANGE_BYTES_MAX, ChangeDraft, too_large};
use crate::replica::write::{ChangeRequest, DocumentWrite, WriteError};

/// The operations of one commit on one entry or log.
#[derive(Debug, Clone)]
pub struct EntryWrite {
    /// The entry or log.
    pub document: Document,
    /// Either register writes or appends, each with a path of its own. Writes to a deleted entry create it again.
    pub operations: Vec<RegisterOperation>,
}

/// Writes to distinct entries and logs of one collection, which every replica applies atomically.
#[derive(Debug, Clone)]
pub struct EntryCommit {
    /// The writes, at most one per entry or log.
    pub writes: Vec<EntryWrite>,
    /// The user or service account that writes.
    pub by: String,
    /// The reason, which may be empty.
    pub reason: String,
    /// Wall-clock time of the commit, in milliseconds since 1970.
    pub time_ms: u64,
    /// Whether the commit wins or loses against a concurrent one in all entries alike.
    ///
    /// Set it only if every replica has [`Capability::Transactions`](crate::capability::Capability::Transactions),
    /// because others would show different winners.
    pub is_ordered: bool,
}

/// Identifier of a commit: its last event. A replica that stores that event stores the whole commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitId {
    /// The collection's scope.
    pub scope: Scope,
    /// The writer's chain.
    pub chain: ChainId,
    /// The sequence number in that chain.
    pub seq: u64,
}

impl Replica {
    /// Stages a commit as one group of up to 64 events, or nothing on error. Returns `None` if it has no operations.
    ///
    /// # Panics
    /// If the documents are not distinct entries of one collection.
    pub fn commit_entries(&mut self, commit: EntryCommit) -> Result<Option<CommitId>, WriteError> {
        self.check_writable()?;
        let EntryCommit { mut writes, by, reason, time_ms, is_ordered } = commit;
        writes.retain(|write| !write.operations.is_empty());
        writes.sort_by(|a, b| a.document.cmp(&b.document));
        let Some(first) = writes.first().map(|write| write.document.clone()) else { return Ok(None) };
        assert!(writes.is_sorted_by(|a, b| a.document < b.document), "a commit writes each entry once");
        let scope = first.scope();
        // A site's node has added its key a second time, with a writer epoch that is never fenced.
        let author = self.signer_index(Some(self.author()))?;
        let mut origin = DocumentWrite::new(first, ChangeRequest::Delete, &by, time_ms);
        origin.reason = reason;
        let mut parts = vec![];
        for EntryWrite { document, mut operations } in writes {
            assert!(
                document.kind() == Kind::Entry && document.scope() == scope,
                "a commit has one collection"
            );
            operations.sort_by(|a, b| a.path().cmp(b.path()));
            operations.iter().try_for_each(check_operation)?;
            self.check_allowed(author, &document)?;
            self.refresh_for_write(&document)?;
            let state = self.documents.load(&document)?.unwrap_or_default();
            let is_append = operations.iter().all(|operation| operation.appended().is_some());
            let puts = operations.iter().any(|operation| matches!(operation, RegisterOperation::Put { .. }));
            let creates_again = state.is_deleted() && puts && !is_append;
            let incarnation = state.incarnation().max(1) + u32::from(creates_again);
            origin.document = document;
            let draft = ChangeDraft { incarnation, operations, extensions: BTreeMap::new() };
            parts.extend(draft.events(&self.documents.storage, author, &origin, state)?);
        }
        let events = if parts.len() == 1 { parts } else { linked(&parts, is_ordered) };
        check_group(&events)?;
        let appended = self.documents.append(author, &events);
        self.poison_on_error(appended)?;
        let last = events[events.len() - 1].header();
        Ok(Some(CommitId { scope, chain: last.chain, seq: last.author_seq }))
    }
}

/// Turns events that were each drafted as the next of their chain into one transaction.
fn linked(drafts: &[Arc<Event>], is_ordered: bool) -> Vec<Arc<Event>> {
    // The deletion of an entry beats concurrent writes to it, so its transaction has to win the other entries too.
    let deletes = drafts.iter().flat_map(|event| event.operations()).any(|op| op.path() == DELETED_PATH);
    let lamport = drafts.iter().map(|event| event.header().lamport).max().unwrap_or(0);
    let rank = if is_ordered { lamport + if deletes { LAMPORT_MAX } else { 0 } } else { 0 };
    let mut events: Vec<Arc<Event>> = Vec::with_capacity(drafts.len());
    for (draft, index) in drafts.iter().zip(0..) {
        let mut header: Header = draft.header().clone();
        if let Some(before) = events.last() {
            header.author_seq = before.header().author_seq + 1;
            (header.previous, header.succeeds) = (Some(before.id()), None);
            if draft.continues_write() {
                header.dependencies = vec![before.id()];
            }
        }
        let mut mark = BinaryWriter::default();
        TransactionMark { index, rank }.encode(&mut mark);
        header.extensions.insert(EXTENSION_TRANSACTION, mark.bytes);
        events.push(Arc::new(Event::new(header, draft.operations().to_vec())));
    }
    events
}

/// Rejects an operation that peers would fail to decode.
fn check_operation(operation: &RegisterOperation) -> Result<(), FlattenError> {
    let path = operation.path();
    if !is_pointer(path) {
        let is_deep = path.matches('/').count() > crate::event::DEPTH_MAX;
        let shown = path.chars().take(80).collect();
        return Err(if is_deep { FlattenError::TooDeep(shown) } else { FlattenError::PathTooLong(shown) });
    }
    let (bytes, is_valid) = match operation {
        RegisterOperation::Put { value, .. } => (value.len(), is_register_value(value)),
        RegisterOperation::Delete { .. } => (0, true),
        RegisterOperation::Unknown { argument, .. } => (argument.len(), true),
    };
    if bytes > VALUE_BYTES_MAX {
        return Err(FlattenError::ValueTooLarge { path: path.to_owned(), bytes });
    }
    if is_valid { Ok(()) } else { Err(FlattenError::TooDeep(path.to_owned())) }
}

fn check_group(events: &[Arc<Event>]) -> Result<(), WriteError> {
    if events.len() > GROUP_EVENTS_MAX {
        return Err(too_large("events", GROUP_EVENTS_MAX, events.len()));
    }
    let operations: usize = events.iter().map(|event| event.operations_bytes()).sum();
    // Long names and many dependencies can take more than the share that a group reserves for headers.
    let headers =
        |event: &Arc<Event>| event.header().document.name().len() + 33 * event.header().dependencies.len();
    let excess =
        (events.iter().map(headers).sum::<usize>() * 2).saturating_sub(GROUP_BYTES_MAX - CHANGE_BYTES_MAX);
    if operations + excess > CHANGE_BYTES_MAX {
        return Err(too_large("bytes of operations", CHANGE_BYTES_MAX, operations + excess));
    }
    Ok(())
}

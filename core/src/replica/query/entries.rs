//! Point and range reads of the entries of embedded stores.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use crate::document::DocumentState;
use crate::name::{Document, Scope};
use crate::replica::storage::entries::{EntryRecord, NameRange};
use crate::replica::{LabelSelector, Replica};
use crate::store::{ScanOrder, StoreError};

/// The registers of an entry, which may be deleted.
#[derive(Debug, Clone)]
pub struct StoredEntry {
    /// The position in this replica's log at which the state last changed.
    pub version: u64,
    /// The entry's CRDT state.
    pub state: Arc<DocumentState>,
}

/// A range of entry names (`COLLECTION/KEY`) in one namespace, compared as bytes.
#[derive(Debug, Clone)]
pub struct EntryRange {
    /// The namespace.
    pub namespace: String,
    /// The prefix that all names must have.
    pub prefix: String,
    /// The lower bound of the whole name.
    pub start: Bound<String>,
    /// The upper bound of the whole name.
    pub end: Bound<String>,
}

impl Replica {
    /// Returns the state of an entry, or `None` if the replica has no event of it. Costs at most one read.
    pub fn entry(&self, document: &Document) -> Result<Option<StoredEntry>, StoreError> {
        match self.storage().peek_entry(document) {
            Ok(None) => Ok(None),
            Ok(record) => self.up_to_date(document, record),
            Err(StoreError::Damaged { .. }) => self.up_to_date(document, None),
            Err(error) => Err(error),
        }
    }

    /// Returns the first `limit` entries of a range in the given order, without deleted ones.
    ///
    /// Fewer are returned only at the end of the range.
    pub fn entries(
        &self,
        range: &EntryRange,
        order: ScanOrder,
        limit: usize,
    ) -> Result<Vec<(Document, StoredEntry)>, StoreError> {
        let names = NameRange::with_prefix(&range.prefix).within(range.start.as_ref(), range.end.as_ref());
        let mut scopes = self.storage().entry_scopes(Some(&range.namespace), &range.prefix);
        if order == ScanOrder::Descending {
            scopes.reverse();
        }
        let (mut entries, mut outcome) = (vec![], Ok(()));
        for scope in scopes {
            if entries.len() == limit || outcome.is_err() {
                break;
            }
            self.storage().scan_entries(&scope, &names, order, &mut |document, record| {
                match self.up_to_date(&document, record) {
                    Ok(Some(entry)) if entry.state.is_live() => entries.push((document, entry)),
                    Ok(_) => {}
                    Err(error) => outcome = Err(error),
                }
                let is_done = entries.len() == limit || outcome.is_err();
                if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        outcome.map(|()| entries)
    }

    /// Returns the sorted names of the entries that start with `prefix` and match `labels`, which must not be empty.
    ///
    /// Costs one read per entry that has the first label.
    pub fn labelled_entries(
        &self,
        namespace: &str,
        prefix: &str,
        labels: &LabelSelector,
    ) -> Result<Vec<Document>, StoreError> {
        self.storage().select_entries(Some(namespace), prefix, labels)
    }

    /// Returns the entries, deleted or not, whose names begin with `prefix` and that may have conflicts, by name.
    pub fn conflicted_entries(&self, namespace: &str, prefix: &str) -> Result<Vec<Document>, StoreError> {
        self.storage().conflicted_entries(Some(namespace), prefix, DocumentState::may_have_conflicts)
    }

    /// Returns up to `limit` live entries that follow a namespace and a name.
    pub(super) fn entry_names_after(
        &self,
        namespace: &str,
        name: &str,
        limit: usize,
    ) -> Result<Vec<Document>, StoreError> {
        let mut names = vec![];
        for scope in self.storage().entry_scopes(None, "") {
            if names.len() == limit || scope.namespace() < Some(namespace) {
                continue;
            }
            let range = NameRange::after((scope.namespace() == Some(namespace)).then_some(name));
            self.storage().scan_entries(&scope, &range, ScanOrder::Ascending, &mut |document, record| {
                let record = record.or_else(|| self.storage().load_entry(&document).ok().flatten());
                names.extend(record.filter(|record| record.state.is_live()).map(|_| document));
                if names.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        Ok(names)
    }

    /// Counts the entries of a scope, deleted ones included.
    pub(super) fn entries_in(&self, scope: &Scope) -> Result<usize, StoreError> {
        let mut count = 0;
        self.storage().scan_entries(scope, &NameRange::after(None), ScanOrder::Ascending, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }

    /// Returns an entry from its record, or from its events if the record is damaged (`None`) or outdated.
    fn up_to_date(
        &self,
        document: &Document,
        record: Option<Arc<EntryRecord>>,
    ) -> Result<Option<StoredEntry>, StoreError> {
        let record = if record.is_some() { record } else { self.storage().load_entry(document)? };
        let Some(record) = record else { return Ok(None) };
        let state = if self.documents.is_outdated(document) {
            self.storage().load_by_replay(document)?
        } else {
            Arc::clone(&record.state)
        };
        Ok((!state.heads().is_empty()).then_some(StoredEntry { version: record.version, state }))
    }
}

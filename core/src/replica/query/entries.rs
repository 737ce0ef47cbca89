//! Reads of the entries of embedded stores, as registers and page by page.

use std::ops::Bound;
use std::sync::Arc;

use crate::document::DocumentState;
use crate::name::{Document, Kind};
use crate::replica::{LabelSelector, Replica};
use crate::store::{Order, StoreError};

/// The registers of an entry, which may be deleted.
#[derive(Debug, Clone)]
pub struct StoredEntry {
    /// The position in this replica's log at which the state last changed.
    pub version: u64,
    /// The state.
    pub state: Arc<DocumentState>,
}

/// A range of entry names (`COLLECTION/KEY`) in one namespace, compared as bytes.
#[derive(Debug, Clone)]
pub struct EntryRange {
    /// The namespace.
    pub namespace: String,
    /// What all names begin with.
    pub prefix: String,
    /// The lower bound of the whole name.
    pub start: Bound<String>,
    /// The upper bound of the whole name.
    pub end: Bound<String>,
}

impl Replica {
    /// Returns the state of an entry, or `None` if the replica has no event of it. Costs at most one read.
    pub fn entry(&self, document: &Document) -> Result<Option<StoredEntry>, StoreError> {
        let version = self.held().catalog.entry(document).map_or(0, |entry| entry.version);
        Ok(self.documents.load(document)?.map(|state| StoredEntry { version, state }))
    }

    /// Returns the first `limit` entries of a range in the given order, without deleted ones.
    ///
    /// Fewer are returned only at the end of the range.
    pub fn entries(
        &self,
        range: &EntryRange,
        order: Order,
        limit: usize,
    ) -> Result<Vec<(Document, StoredEntry)>, StoreError> {
        use std::ops::RangeBounds as _;
        let mut names = self.names_with_prefix(Kind::Entry, &range.namespace, &range.prefix);
        let bounds = (range.start.clone(), range.end.clone());
        names.retain(|document| bounds.contains(&document.name().to_owned()));
        if order == Order::Descending {
            names.reverse();
        }
        let mut entries = vec![];
        for document in names {
            if entries.len() == limit {
                break;
            }
            let entry = self.entry(&document)?.filter(|entry| entry.state.is_live());
            entries.extend(entry.map(|entry| (document, entry)));
        }
        Ok(entries)
    }

    /// Returns the entries whose names begin with `prefix` and that carry all of at least one label, by name.
    pub fn labelled_entries(
        &self,
        namespace: &str,
        prefix: &str,
        labels: &LabelSelector,
    ) -> Result<Vec<Document>, StoreError> {
        let mut names = self.names(Kind::Entry, Some(namespace), labels);
        names.retain(|document| document.name().starts_with(prefix));
        Ok(names)
    }

    /// Returns the entries, deleted or not, whose names begin with `prefix` and that have conflicts, by name.
    pub fn conflicted_entries(&self, namespace: &str, prefix: &str) -> Result<Vec<Document>, StoreError> {
        let mut names = self.conflicted();
        names.retain(|document| {
            document.kind() == Kind::Entry
                && document.namespace() == namespace
                && document.name().starts_with(prefix)
        });
        Ok(names)
    }
}

//! Reads document states: from the cache or the stored record, or by replaying their events.

use std::sync::Arc;

use serde_json::Value;

use crate::document::DocumentState;
use crate::name::{Document, Kind};
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::label_index::LabelSelector;
use crate::replica::storage::catalog::scope::decode_document;
use crate::replica::storage::history::HistoryEntry;
use crate::store::{StoreError, keys};

/// A live document as a JSON resource, with its version.
#[derive(Debug, Clone)]
pub struct View {
    /// The document's kind, namespace and name.
    pub document: Document,
    /// The resource: `apiVersion`, `kind`, `metadata`, `spec`, `status`.
    pub resource: Arc<Value>,
    /// Position of the last event of the document in this replica's log.
    pub version: u64,
}

impl View {
    /// Returns the resource's `spec`, or null if it has none.
    pub fn spec(&self) -> &Value {
        &self.resource["spec"]
    }

    /// Returns the resource's stored `status`, or null if it has none.
    pub fn status(&self) -> &Value {
        &self.resource["status"]
    }
}

impl ReplicaStorage {
    /// Returns a document's view as last applied, even if it is outdated. `None` if it does not exist or is deleted.
    pub(in crate::replica) fn get_applied(&self, document: &Document) -> Result<Option<View>, StoreError> {
        if document.kind() == Kind::Entry {
            let record = self.load_entry(document)?;
            return Ok(record.and_then(|record| View::if_exists(document, &record.state, record.version)));
        }
        let Some(entry) = self.catalog.entry(document).filter(|entry| !entry.deleted) else {
            return Ok(None);
        };
        if let Some(resource) = self.catalog.view(document) {
            return Ok(Some(View { document: document.clone(), resource, version: entry.version }));
        }
        let state = match self.load_recorded(document, entry.version)? {
            Some(state) => state,
            None => self.replay_up_to(document, entry.version)?,
        };
        Ok(Some(View::of(document, &state, entry.version)))
    }

    /// Returns the position at which a document last changed, or 0 if it has no events.
    pub(in crate::replica) fn version_of(&self, document: &Document) -> Result<u64, StoreError> {
        if document.kind() == Kind::Entry {
            return Ok(self.load_entry(document)?.map_or(0, |record| record.version));
        }
        Ok(self.catalog.entry(document).map_or(0, |entry| entry.version))
    }

    /// Returns the documents of a kind, in one namespace or in all, that carry every label.
    pub(in crate::replica) fn select(
        &self,
        kind: Kind,
        namespace: Option<&str>,
        labels: &LabelSelector,
    ) -> Result<Vec<Document>, StoreError> {
        if kind == Kind::Entry {
            self.select_entries(namespace, "", labels)
        } else {
            Ok(self.catalog.select(kind, namespace, labels))
        }
    }

    /// Rebuilds a document whose record is lost, and fails if its last event is lost too.
    ///
    /// Reading a history skips unreadable segments, so the result could otherwise be a stale or empty document.
    fn replay_up_to(&self, document: &Document, version: u64) -> Result<Arc<DocumentState>, StoreError> {
        let (history, scope) = (self.history(document)?, document.scope());
        let has_gaps = self.log.is_suspect(&scope) || self.missing.has_missing(&scope);
        if history.is_empty() || (has_gaps && history.iter().all(|entry| entry.position < version)) {
            let reason = format!("the record of {document} is lost, and so is its last event");
            return Err(StoreError::Damaged { key: Some(keys::document(document)), reason });
        }
        self.replay_history(document, &history)
    }

    /// Returns views of the documents of a kind that have all `labels`, in one namespace or all.
    pub(in crate::replica) fn list(
        &self,
        kind: Kind,
        namespace: Option<&str>,
        labels: &LabelSelector,
    ) -> Result<Vec<View>, StoreError> {
        let mut views = vec![];
        for document in self.select(kind, namespace, labels)? {
            views.extend(self.get_applied(&document)?);
        }
        Ok(views)
    }

    /// Returns a document's state as last applied: from the cache, from its stored record, or else by a replay.
    pub(in crate::replica) fn load_applied(
        &self,
        document: &Document,
    ) -> Result<Option<Arc<DocumentState>>, StoreError> {
        if document.kind() == Kind::Entry {
            return Ok(self.load_entry(document)?.map(|record| Arc::clone(&record.state)));
        }
        if let Some(state) = self.catalog.state(document) {
            return Ok(Some(state));
        }
        let Some(version) = self.catalog.entry(document).map(|entry| entry.version) else { return Ok(None) };
        self.load_recorded(document, version)?.map_or_else(|| self.load_by_replay(document), Ok).map(Some)
    }

    /// Returns a document's state from memory or from its record; `None` if the record is lost, stale or damaged.
    ///
    /// The next scrub replaces such a record.
    fn load_recorded(
        &self,
        document: &Document,
        version: u64,
    ) -> Result<Option<Arc<DocumentState>>, StoreError> {
        if let Some(state) = self.catalog.state(document) {
            return Ok(Some(state));
        }
        match self.stored(document) {
            Ok(Some((stored, state))) if stored >= version => Ok(Some(Arc::new(state))),
            Ok(_) | Err(StoreError::Damaged { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Rebuilds a document's state from its events, without caching it.
    pub(in crate::replica) fn load_by_replay(
        &self,
        document: &Document,
    ) -> Result<Arc<DocumentState>, StoreError> {
        self.replay_history(document, &self.history(document)?)
    }

    /// Rebuilds a document's state from the given history, without caching it.
    pub(in crate::replica) fn replay_history(
        &self,
        document: &Document,
        history: &[HistoryEntry],
    ) -> Result<Arc<DocumentState>, StoreError> {
        let events = history.iter().map(|entry| (&*entry.event, entry.effect));
        match DocumentState::rebuild_from(self.past(document), events) {
            Ok(state) => Ok(Arc::new(state)),
            Err(error) => {
                let reason = format!(
                    "the record of {document} is lost, and it cannot be rebuilt from its events: {error}"
                );
                Err(StoreError::Damaged { key: Some(keys::document(document)), reason })
            }
        }
    }

    /// Reads a document's stored record: the position of its last applied event, and its state.
    ///
    /// A record of an older version is treated as absent.
    pub(in crate::replica) fn stored(
        &self,
        document: &Document,
    ) -> Result<Option<(u64, DocumentState)>, StoreError> {
        let bytes = self.log.store().get(&keys::document(document))?;
        let stored = bytes.map(|bytes| decode_document(&bytes)).transpose();
        stored.or_else(|error| if error.is_older_record() { Ok(None) } else { Err(error) })
    }
}

impl View {
    /// Builds the view of a document from its state.
    fn of(document: &Document, state: &DocumentState, version: u64) -> Self {
        Self {
            document: document.clone(),
            resource: Arc::new(crate::document::view::resource(document, state)),
            version,
        }
    }

    /// Builds the view of a document from its state, or returns `None` if it does not exist or is deleted.
    pub(in crate::replica) fn if_exists(
        document: &Document,
        state: &DocumentState,
        version: u64,
    ) -> Option<Self> {
        let exists = state.incarnation() > 0 && !state.is_deleted();
        exists.then(|| Self::of(document, state, version))
    }
}

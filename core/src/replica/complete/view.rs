//! Reads documents as they are without the provisional events.
//!
//! Most documents have no provisional event and are read as usual. The others are *rewound*: rebuilt from the rest of
//! their history. That costs two scans of the scope's log, paid at the first read in each scope that needs it.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::document::{DocumentState, view};
use crate::event::ChainId;
use crate::event::record::LogRecord;
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::event::watermark::Watermark;
use crate::log::LogEntry;
use crate::name::{Document, Kind, Scope};
use crate::replica::Replica;
use crate::replica::storage::catalog::label_index::LabelSelector;
use crate::replica::storage::history::HistoryEntry;
use crate::replica::storage::states::View;
use crate::store::StoreError;

/// A read-only view of a replica that leaves out the events beyond a boundary.
///
/// An event beyond the boundary is visible if a visible event of its document depends on it, because the author of
/// that event has seen it and built on it.
pub struct ReplicaView<'a> {
    replica: &'a Replica,
    boundary: Watermark,
    /// The rewound documents of each scope of the boundary.
    rewound: BTreeMap<Scope, OnceCell<BTreeMap<Document, Rewound>>>,
}

/// A document without its hidden events.
#[derive(Debug)]
struct Rewound {
    history: Vec<HistoryEntry>,
    /// `None` if all events of the document are hidden.
    state: Option<Arc<DocumentState>>,
}

impl<'a> ReplicaView<'a> {
    pub(super) fn new(replica: &'a Replica, boundary: Watermark) -> Self {
        let rewound = boundary.scopes().map(|scope| (scope.clone(), OnceCell::new())).collect();
        Self { replica, boundary, rewound }
    }

    /// Returns the underlying replica, which shows all events.
    pub fn replica(&self) -> &'a Replica {
        self.replica
    }

    /// Returns whether the view hides no event.
    pub fn is_latest(&self) -> bool {
        self.boundary.is_empty()
    }

    /// Returns a document, unless it does not exist or is deleted in this view.
    pub fn get(&self, document: &Document) -> Result<Option<View>, StoreError> {
        match self.rewound(document)? {
            Some(rewound) => Ok(rewound.view(document)),
            None => self.replica.get(document),
        }
    }

    /// Visits those of several documents that exist in this view, in their order.
    pub fn get_each(
        &self,
        documents: &[Document],
        visit: &mut dyn FnMut(View) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if self.is_latest() {
            return self.replica.get_each(documents, visit);
        }
        documents.iter().try_for_each(|document| self.get(document)?.map_or(Ok(()), &mut *visit))
    }

    /// Returns the registers and origins of a document, deleted or not.
    pub fn state(&self, document: &Document) -> Result<Option<Arc<DocumentState>>, StoreError> {
        match self.rewound(document)? {
            Some(rewound) => Ok(rewound.state.clone()),
            None => self.replica.state(document),
        }
    }

    /// Returns the visible events of a document, in log order.
    pub fn history(&self, document: &Document) -> Result<Vec<HistoryEntry>, StoreError> {
        match self.rewound(document)? {
            Some(rewound) => Ok(rewound.history.clone()),
            None => self.replica.history(document),
        }
    }

    /// Returns the names of the documents of a kind and namespace that exist in this view, in order.
    pub fn names(&self, kind: Kind, namespace: &str) -> Result<Vec<Document>, StoreError> {
        let latest = self.replica.names(kind, Some(namespace), &LabelSelector::new());
        if self.is_latest() {
            return Ok(latest);
        }
        let mut names: BTreeSet<Document> = latest.into_iter().collect();
        for scope in self.boundary.scopes().filter(|scope| scope.namespace() == Some(namespace)) {
            let documents = self.rewound_in(scope)?.into_iter().flatten();
            for (document, rewound) in documents.filter(|(document, _)| document.kind() == kind) {
                match rewound.state.as_ref().is_some_and(|state| state.is_live()) {
                    true => names.insert(document.clone()),
                    false => names.remove(document),
                };
            }
        }
        Ok(names.into_iter().collect())
    }

    /// Returns whether a document has events that this view hides.
    pub fn is_rewound(&self, document: &Document) -> Result<bool, StoreError> {
        Ok(self.rewound(document)?.is_some())
    }

    /// Returns the durable version vector of a scope, up to the boundary. Lowered heads have no event id.
    pub fn vector(&self, scope: &Scope) -> VersionVector {
        let lowered = |(chain, head): (ChainId, ChainHead)| match self.boundary.get(scope, &chain) {
            Some(0) => None,
            Some(seq) if seq < head.seq => Some((chain, ChainHead { seq, id: Default::default() })),
            _ => Some((chain, head)),
        };
        self.replica.vector(scope).iter().filter_map(lowered).collect()
    }

    fn rewound(&self, document: &Document) -> Result<Option<&Rewound>, StoreError> {
        if self.is_latest() {
            return Ok(None);
        }
        Ok(self.rewound_in(&document.scope())?.and_then(|documents| documents.get(document)))
    }

    fn rewound_in(&self, scope: &Scope) -> Result<Option<&BTreeMap<Document, Rewound>>, StoreError> {
        let Some(cell) = self.rewound.get(scope) else { return Ok(None) };
        if let Some(documents) = cell.get() {
            return Ok(Some(documents));
        }
        let held = self.replica.storage();
        let affected = self.documents_beyond(scope)?;
        let mut documents = BTreeMap::new();
        for (document, history) in held.histories(scope, &affected.iter().collect())? {
            let history = self.visible(scope, history);
            let state =
                (!history.is_empty()).then(|| held.replay_history(&document, &history)).transpose()?;
            documents.insert(document, Rewound { history, state });
        }
        Ok(Some(cell.get_or_init(|| documents)))
    }

    /// Finds the documents of a scope that have events beyond the boundary.
    fn documents_beyond(&self, scope: &Scope) -> Result<BTreeSet<Document>, StoreError> {
        let held = self.replica.storage();
        let (mut documents, mut outcome) = (BTreeSet::new(), Ok(()));
        let mut visit = |entry: &LogEntry| {
            if self.is_beyond(scope, &entry.chain, entry.last_seq) {
                match held.decode(&entry.bytes) {
                    Ok(LogRecord::Group(group)) => {
                        documents.extend(group.events().map(|event| event.header().document.clone()));
                    }
                    Ok(LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_)) => {}
                    Err(error) => outcome = Err(error),
                }
            }
        };
        let start = self.replica.start_for(scope, &self.vector(scope))?;
        held.log.visit(scope, start, &mut |entry| {
            visit(&entry);
            ControlFlow::Continue(())
        })?;
        held.log.staged().iter().filter(|(staged, _)| staged == scope).for_each(|(_, entry)| visit(entry));
        outcome.map(|()| documents)
    }

    /// Keeps the events within the boundary and their causal past.
    fn visible(&self, scope: &Scope, history: Vec<HistoryEntry>) -> Vec<HistoryEntry> {
        let mut needed = BTreeSet::new();
        let mut visible = vec![];
        // The log order is a causal order, so every event is visited before its dependencies.
        for entry in history.into_iter().rev() {
            let header = entry.event.header();
            if needed.remove(&entry.event.id()) || !self.is_beyond(scope, &header.chain, header.author_seq) {
                needed.extend(header.dependencies.iter().copied());
                visible.push(entry);
            }
        }
        visible.reverse();
        visible
    }

    fn is_beyond(&self, scope: &Scope, chain: &ChainId, seq: u64) -> bool {
        self.boundary.get(scope, chain).is_some_and(|boundary| seq > boundary)
    }
}

impl Rewound {
    fn view(&self, document: &Document) -> Option<View> {
        let state = self.state.as_ref().filter(|state| state.is_live())?;
        Some(View {
            document: document.clone(),
            resource: Arc::new(view::resource(document, state)),
            version: self.history.iter().map(|entry| entry.position).max().unwrap_or_default(),
        })
    }
}

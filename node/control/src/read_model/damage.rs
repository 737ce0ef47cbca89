//! Keeps the API available when individual documents cannot be read from the store.
//!
//! A document is damaged if both its record and its history are unreadable. Multi-document reads skip it and record it
//! here, and their responses name it in a `Warning` header. A site that may depend on it is not resolved: see
//! `ResolutionSummary::unless_damaged`. Reads and writes that need the document itself fail.
//!
//! A repair is not always visible as a change of the replica, so readers retry the damaged documents periodically and
//! rebuild their caches when one is readable again.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use driftless_core::name::Document;
use driftless_core::replica::View;
use driftless_core::store::StoreError;
use driftless_fleet::inputs::ReadModel;
use driftless_fleet::node_replica::NodeReplica;
use tokio::time::Instant;

use crate::Control;
use crate::documents::DOCUMENTS_PER_READ;
use crate::error::StatusError;

/// Minimum time between two retries.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Pause after a retry as a multiple of its duration, because each document costs a scan of its scope's log.
const RETRY_PAUSE_FACTOR: u32 = 50;

/// The documents that reads have found damaged.
#[derive(Default)]
pub struct DamagedDocuments(Mutex<DamageState>);

#[derive(Default)]
struct DamageState {
    documents: BTreeSet<Document>,
    retry_at: Option<Instant>,
    /// Number of retries that found a document readable again.
    repairs: u64,
}

impl DamagedDocuments {
    /// Returns the documents that were damaged at their last read.
    pub fn all(&self) -> BTreeSet<Document> {
        self.state().documents.clone()
    }

    /// Returns whether a document of the namespace was damaged at its last read.
    pub(crate) fn is_any_in(&self, namespace: &str) -> bool {
        self.state().documents.iter().any(|document| document.namespace() == namespace)
    }

    pub(super) fn record(&self, document: &Document) {
        if self.state().documents.insert(document.clone()) {
            tracing::error!(%document, "a document is damaged; reads skip it until it is repaired");
        }
    }

    /// Maps a read error caused by a damaged document to `None`, and records the document.
    ///
    /// Damage to the whole store remains an error, because an empty list would look like the deletion of everything.
    pub fn skip<T>(&self, document: &Document, read: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
        match read {
            Err(StoreError::Damaged { key: Some(_), .. }) => {
                self.record(document);
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Reads documents, and skips the damaged ones. A document that does not exist has no view.
    pub fn read(
        &self,
        held: &NodeReplica,
        documents: impl IntoIterator<Item = Document>,
    ) -> Result<Vec<(Document, Option<View>)>, StoreError> {
        let mut found = Vec::new();
        for document in documents {
            found.extend(self.skip(&document, held.get(&document))?.map(|view| (document, view)));
        }
        Ok(found)
    }

    fn state(&self) -> MutexGuard<'_, DamageState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Control {
    /// Returns the documents that could not be read from the store.
    pub fn damaged(&self) -> &DamagedDocuments {
        &self.0.sites.every.damaged
    }

    /// Fails if any of the documents is damaged, so that a response does not wrongly report it as absent.
    pub async fn fail_if_damaged(&self, documents: Vec<Document>) -> Result<(), StatusError> {
        let read = self.read(move |held| {
            documents.iter().try_for_each(|document| {
                held.get(document).map(drop).map_err(|error| format!("{document} cannot be read: {error}"))
            })
        });
        read.await?.map_err(StatusError::internal)
    }

    /// Reads documents in batches of [`DOCUMENTS_PER_READ`], omitting missing and damaged ones.
    pub async fn undamaged_views(&self, documents: Vec<Document>) -> Result<Vec<View>, StatusError> {
        let mut views = Vec::with_capacity(documents.len());
        for documents in documents.chunks(DOCUMENTS_PER_READ).map(<[Document]>::to_vec) {
            let control = self.clone();
            let found = self.read(move |held| control.damaged().read(held, documents)).await?;
            views.extend(found.map_err(StatusError::internal)?.into_iter().filter_map(|(_, view)| view));
        }
        Ok(views)
    }

    /// Retries the damaged documents if that is due. Returns a counter that rises when any is readable again.
    pub(crate) async fn count_repairs(&self) -> Result<u64, StatusError> {
        let documents = {
            let mut state = self.damaged().state();
            if state.documents.is_empty() || state.retry_at.is_some_and(|at| Instant::now() < at) {
                return Ok(state.repairs);
            }
            state.retry_at = Some(Instant::now() + RETRY_PAUSE_MIN);
            state.documents.clone()
        };
        let began = Instant::now();
        for document in documents {
            let control = self.clone();
            let retry = move |held: &NodeReplica| {
                let mut model = control.model();
                if model.is_readable(held, &document)? {
                    *model = ReadModel::compact();
                    let mut state = control.damaged().state();
                    state.documents.remove(&document);
                    state.repairs += 1;
                }
                Ok::<_, StoreError>(())
            };
            self.read(retry).await?.map_err(StatusError::internal)?;
        }
        let mut state = self.damaged().state();
        state.retry_at = Some(Instant::now() + RETRY_PAUSE_MIN.max(began.elapsed() * RETRY_PAUSE_FACTOR));
        Ok(state.repairs)
    }
}

//! Resolution inputs as of a past time, reconstructed from document histories.
//!
//! The current rules are applied to the past documents: the revision pinned at that time is used, and overrides
//! reported as expired by then are omitted. No later state is used except to look up pinned revisions, which are
//! content hashes and so do not depend on time.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use driftless_core::document::{DocumentState, RebuildError};
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{HistoryEntry, PastError, View, as_of};
use driftless_model::resources::overrides::OverrideExpiryView;
use driftless_model::resources::profile::ProfileSpecView;
use serde_json::Value;

use super::object_list::ObjectList;
use super::pinned_revisions::{Pinned, pin, pinned};
use super::{InputObject, NamespaceInputs, SiteFacts};
use crate::override_expiry::expiry_of;

/// A set of documents reconstructed as of one past time.
#[derive(Debug)]
pub struct PastDocuments {
    time_ms: u64,
    documents: BTreeMap<Document, PastDocumentState>,
}

/// What is known about a document's state at a past time.
#[derive(Debug)]
enum PastDocumentState {
    /// The state is known. For a profile, this includes the states of earlier revisions that sites were running.
    Known {
        state: Arc<DocumentState>,
        version: u64,
        object: Option<InputObject>,
        revisions: BTreeMap<String, Arc<DocumentState>>,
    },
    /// The events of that time have been compacted into a checkpoint.
    Compacted { since_ms: u64 },
}

/// Error for a document whose state at the requested time has been compacted away.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the state of {document} at that time is gone")]
pub struct HistoryCompacted {
    /// The document in question.
    pub document: Document,
    /// Time from which the document's history is available, in Unix milliseconds.
    pub since_ms: u64,
}

impl PastDocuments {
    /// Creates an empty set for the time `time_ms`, in Unix milliseconds.
    pub fn new(time_ms: u64) -> Self {
        Self { time_ms, documents: BTreeMap::new() }
    }

    /// Adds a document, reconstructing its past state from all its stored events in log order.
    pub fn add(&mut self, document: Document, history: &[HistoryEntry]) -> Result<(), RebuildError> {
        let was = match as_of(history, self.time_ms) {
            Ok(None) => return Ok(()),
            Ok(Some(past)) => {
                let mut revisions = BTreeMap::new();
                let view =
                    past.view(&document).filter(|_| matches!(document.kind(), Kind::Profile | Kind::App));
                let object = view.map(|view| {
                    let Ok(object) = InputObject::applying(&view, |wanted| {
                        let Pinned { root, state } = pinned(&view, history, wanted);
                        revisions.extend(state.map(|state| (wanted.to_owned(), state)));
                        Ok::<_, Infallible>(root)
                    });
                    object
                });
                PastDocumentState::Known {
                    state: Arc::new(past.state),
                    version: past.version,
                    object,
                    revisions,
                }
            }
            Err(PastError::Forgotten { since_ms }) => PastDocumentState::Compacted { since_ms },
            Err(PastError::Rebuild(error)) => return Err(error),
        };
        self.documents.insert(document, was);
        Ok(())
    }

    /// Returns the state of a document, or `None` if the document had no events yet.
    pub fn state(&self, document: &Document) -> Result<Option<Arc<DocumentState>>, HistoryCompacted> {
        match self.documents.get(document) {
            None => Ok(None),
            Some(PastDocumentState::Known { state, .. }) => Ok(Some(Arc::clone(state))),
            Some(PastDocumentState::Compacted { since_ms }) => {
                Err(HistoryCompacted { document: document.clone(), since_ms: *since_ms })
            }
        }
    }

    /// Returns the state that was in effect for sites. For a pinned profile, this is the pinned revision's.
    pub fn applying_state(
        &self,
        document: &Document,
    ) -> Result<Option<Arc<DocumentState>>, HistoryCompacted> {
        let pin = self.view(document)?.and_then(|view| pin(&view.resource));
        self.state_at(document, &pin.unwrap_or_default())
    }

    /// Returns the state of a profile at a revision that some site ran.
    pub fn state_at(
        &self,
        document: &Document,
        revision: &str,
    ) -> Result<Option<Arc<DocumentState>>, HistoryCompacted> {
        match self.documents.get(document) {
            Some(PastDocumentState::Known { revisions, .. }) if revisions.contains_key(revision) => {
                Ok(revisions.get(revision).cloned())
            }
            _ => self.state(document),
        }
    }

    /// Returns the view of a document, or `None` if the document did not exist.
    pub fn view(&self, document: &Document) -> Result<Option<View>, HistoryCompacted> {
        let Some(state) = self.state(document)?.filter(|state| state.is_live()) else { return Ok(None) };
        let version = match &self.documents[document] {
            PastDocumentState::Known { version, .. } => *version,
            PastDocumentState::Compacted { .. } => 0,
        };
        let resource = Arc::new(driftless_core::document::view::resource(document, &state));
        Ok(Some(View { document: document.clone(), resource, version }))
    }

    /// Returns the views of a kind, by namespace and name.
    pub fn views(&self, kind: Kind) -> Result<Vec<View>, HistoryCompacted> {
        let of_kind = self.documents.keys().filter(|document| document.kind() == kind);
        let views = of_kind.map(|document| self.view(document));
        Ok(views.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
    }

    /// Returns the inputs for resolving one site, or `None` if the site did not exist.
    ///
    /// If the site's reports have been compacted, this fails only when claims or rollouts depend on them. Otherwise
    /// each of the site's own overrides is treated as expired from its expiry time.
    pub fn inputs(&self, site: &Document) -> Result<Option<(NamespaceInputs, SiteFacts)>, HistoryCompacted> {
        let Some(view) = self.view(site)? else { return Ok(None) };
        let objects = |kind| -> Result<ObjectList, HistoryCompacted> {
            Ok(self.views(kind)?.into_iter().map(|view| self.applying(view)).collect())
        };
        let mut desired = NamespaceInputs {
            namespace: site.namespace().to_owned(),
            profiles: objects(Kind::Profile)?,
            selector_overrides: Default::default(),
            site_overrides: Default::default(),
            local_written_ms: Default::default(),
            apps: objects(Kind::App)?,
            releases: objects(Kind::Release)?,
        };
        for override_view in self.views(Kind::Override)? {
            let document = override_view.document.clone();
            if document.owner().is_some_and(|owner| owner != site.name()) {
                continue;
            }
            if document.is_local_override() {
                desired.note_local(&document, self.state(&document)?.as_deref());
            }
            desired.overrides_of(document.owner()).insert(InputObject::of(override_view));
        }
        let report = match Document::new(Kind::SiteStatus, site.namespace(), site.name()) {
            Ok(document) => self.view(&document),
            Err(_) => Ok(None),
        };
        let report = match report {
            Err(forgotten) if desired.uses_claims() || desired.has_targets() => return Err(forgotten),
            Err(_) => {
                // The time of the site's expiry report is unknown, so assume that it came exactly at the expiry time.
                desired.remove_expired_overrides(site, &view.resource, self.time_ms);
                None
            }
            Ok(report) => report.map(|report| report.resource),
        };
        let facts = SiteFacts::new(view.document, view.resource, report, [u64::MAX; 2]);
        Ok(Some((desired, facts)))
    }

    fn applying(&self, view: View) -> InputObject {
        match self.documents.get(&view.document) {
            Some(PastDocumentState::Known { object: Some(object), .. }) => object.clone(),
            _ => InputObject::of(view),
        }
    }
}

impl NamespaceInputs {
    /// Removes the site's own overrides that had expired by `time_ms`.
    fn remove_expired_overrides(&mut self, site: &Document, resource: &Value, time_ms: u64) {
        let local_ms = self.local_written_ms.get(site.name()).copied();
        let kept = self.site_overrides.iter().filter(|object| {
            let is_local = object.name.strip_prefix(site.name()) == Some(".local");
            let written_ms = local_ms.filter(|_| is_local);
            expiry_of(&OverrideExpiryView::of(&object.root), written_ms, resource)
                .is_none_or(|(at_ms, _)| at_ms > time_ms)
        });
        self.site_overrides = kept.cloned().collect();
    }

    /// Returns whether any profile or app has a rollout target that a site may have activated.
    fn has_targets(&self) -> bool {
        self.profiles.iter().chain(self.apps.iter()).any(|object| object.specs().nth(1).is_some())
    }

    /// Returns whether any object depends on claims that sites report.
    fn uses_claims(&self) -> bool {
        // An override's selector has the same form as a profile's, and it declares no variables.
        let mut objects = self.profiles.iter().chain(self.selector_overrides.iter());
        objects.any(|object| ProfileSpecView::of(&object.root).uses_claims())
    }
}

//! Owns the caches that requests about sites share, and gives access to the inputs of resolution.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use driftless_core::name::{Document, Kind};
use driftless_core::store::StoreError;
use driftless_fleet::inputs::{NamespaceInputs, ReadModel, RelevantObjects, SiteFacts};
use driftless_fleet::interner::Interner;
use driftless_fleet::node_replica::NodeReplica;
use serde_json::Value;

use super::recent_sites::RecentSites;
use super::resolved_site::ResolutionSummary;
use super::resolved_sites::ResolvedSitesCache;
use super::selected_sites::SelectionCache;
use crate::Control;
use crate::error::StatusError;
use crate::threads::Threads;

/// Caches that the node derives from its replica to serve requests about sites.
pub(crate) struct SiteCaches {
    model: Mutex<ReadModel>,
    /// On an edge, the objects that can affect its own site.
    relevant: Mutex<RelevantObjects>,
    threads: Threads,
    pub(super) every: ResolvedSitesCache,
    pub(super) recent: RecentSites,
    pub(super) selections: Mutex<SelectionCache>,
    /// The resolutions in served statuses, which sites share even if they were resolved one by one.
    pub(super) outcomes: Mutex<Interner<ResolutionSummary>>,
}

impl Default for SiteCaches {
    fn default() -> Self {
        let (relevant, threads, every, recent, selections, outcomes) = Default::default();
        Self {
            model: Mutex::new(ReadModel::compact()),
            relevant,
            threads,
            every,
            recent,
            selections,
            outcomes,
        }
    }
}

impl Control {
    /// Locks the fleet's read model. Requests use it inside their reads of the replica.
    pub fn model(&self) -> MutexGuard<'_, ReadModel> {
        self.0.sites.model.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the resolution inputs of a namespace. Must be called inside a read of the replica.
    ///
    /// A hub caches them. An edge has little memory and few requests, so it reads them each time.
    pub fn inputs(&self, held: &NodeReplica, namespace: &str) -> Result<Arc<NamespaceInputs>, StoreError> {
        let mut model = self.model();
        match self.local().site {
            None => model.of(held, namespace),
            Some(_) => NamespaceInputs::collect(held, namespace, &mut model.pins).map(Arc::new),
        }
    }

    /// Returns the resolution inputs for the existing sites of a namespace. An edge reads only those that its own site
    /// needs.
    pub(crate) fn inputs_of_sites(
        &self,
        held: &NodeReplica,
        namespace: &str,
    ) -> Result<Arc<NamespaceInputs>, StoreError> {
        let sites =
            self.local().site.is_some().then(|| held.names(Kind::Site, Some(namespace), &BTreeMap::new()));
        let Some([site]) = sites.as_deref() else { return self.inputs(held, namespace) };
        let Some(facts) = SiteFacts::collect(held, site)? else { return self.inputs(held, namespace) };
        let mut relevant = self.0.sites.relevant.lock().unwrap_or_else(PoisonError::into_inner);
        NamespaceInputs::collect_for(held, &facts, &mut relevant).map(Arc::new)
    }

    /// Returns a copy of `inputs` with the `changed` resources replaced, or removed for `None`.
    pub(crate) fn inputs_with(
        &self,
        held: &NodeReplica,
        inputs: &NamespaceInputs,
        changed: impl IntoIterator<Item = (Document, Option<Value>)>,
    ) -> Result<NamespaceInputs, StoreError> {
        let mut inputs = inputs.clone();
        let mut model = self.model();
        for (document, resource) in changed {
            inputs.with(held, &document, resource, &mut model.pins)?;
        }
        Ok(inputs)
    }

    /// Returns the worker threads shared by requests that resolve many sites.
    pub fn threads(&self) -> &Threads {
        &self.0.sites.threads
    }

    /// Returns the inputs for resolving the sites of a namespace.
    pub async fn desired(&self, namespace: &str) -> Result<Arc<NamespaceInputs>, StatusError> {
        let control = self.clone();
        let namespace = namespace.to_owned();
        self.read(move |held| control.inputs(held, &namespace)).await?.map_err(StatusError::internal)
    }

    /// Returns a copy of `inputs` with the `changed` resources replaced, or removed for `None`.
    pub async fn desired_with(
        &self,
        desired: Arc<NamespaceInputs>,
        changed: Vec<(Document, Option<Value>)>,
    ) -> Result<Arc<NamespaceInputs>, StatusError> {
        if changed.is_empty() {
            return Ok(desired);
        }
        let control = self.clone();
        let read = self.read(move |held| control.inputs_with(held, &desired, changed).map(Arc::new));
        read.await?.map_err(StatusError::internal)
    }
}

//! Keeps rollouts progressing while this hub stores provisional events from an interrupted transfer by a hub that has
//! since disappeared.
//!
//! Sites resolve without those events, so they never report the configuration hash that this hub computes with them.
//! The coordinator therefore compares their reports with the last complete state.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::name::Document;
use driftless_core::resolve::ResolutionKey;
use driftless_core::store::StoreError;
use driftless_fleet::inputs::{NamespaceInputs, SiteFacts};
use driftless_fleet::node_replica::NodeReplica;

use crate::Control;
use crate::error::StatusError;
use crate::read_model::resolved_site::{ResolutionSummary, ResolvedSite};
use crate::read_model::resolved_sites::ResolvedSiteMap;
use crate::threads::blocking;

/// Returns `latest`, or the same sites resolved from the last complete state if the namespace's catch-up has stalled.
///
/// If the rollout's subject (`moving`) itself has provisional events, this returns `latest` and the rollout waits,
/// because sites may not have received its current wave.
pub(super) async fn unless_stalled(
    control: &Control,
    moving: &Document,
    latest: ResolvedSiteMap,
) -> Result<ResolvedSiteMap, StatusError> {
    let (own, moving, sites) = (control.clone(), moving.clone(), Arc::clone(&latest));
    let read = control.read(move |held| collect(&own, held, &moving, &sites));
    let Some((inputs, sites)) = read.await?.map_err(StatusError::internal)? else { return Ok(latest) };
    blocking(move || {
        let (many, mut alike) = (inputs.of_many(), BTreeMap::new());
        let resolved = sites.iter().map(|facts| {
            let inputs = many.inputs(facts);
            let resolve = || Arc::new(ResolutionSummary::of(&inputs));
            let shared = |likeness| Arc::clone(alike.entry(likeness).or_insert_with(resolve));
            let outcome = ResolutionKey::of(&inputs).map_or_else(resolve, shared);
            (facts.document.clone(), Arc::new(ResolvedSite { facts: Arc::clone(facts), outcome }))
        });
        Arc::new(resolved.collect())
    })
    .await
}

type CompleteInputs = (NamespaceInputs, Vec<Arc<SiteFacts>>);

fn collect(
    control: &Control,
    held: &NodeReplica,
    moving: &Document,
    latest: &ResolvedSiteMap,
) -> Result<Option<CompleteInputs>, StoreError> {
    if !held.is_stalled_in(moving.namespace()) || !control.damaged().all().is_empty() {
        return Ok(None);
    }
    let complete = held.complete();
    if complete.is_rewound(moving)? {
        return Ok(None);
    }
    let mut sites = Vec::with_capacity(latest.len());
    for (site, resolved) in latest.iter() {
        match complete.is_rewound(site)? {
            true => sites.extend(SiteFacts::collect_in(&complete, site)?.map(Arc::new)),
            false => sites.push(Arc::clone(&resolved.facts)),
        }
    }
    let inputs = NamespaceInputs::collect_all_in(&complete, moving.namespace(), &mut control.model().pins)?;
    Ok(Some((inputs, sites)))
}

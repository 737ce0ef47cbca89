//! Reads the sites of a namespace and their reports in batches on the writer thread, and resolves them.

use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::View;
pub use driftless_fleet::inputs::SitesFacts;
use driftless_fleet::node_replica::NodeReplica;
use serde_json::Value;

use super::presence::PresenceSnapshot;
use super::resolved_site::ResolvedSite;
use super::resolved_sites::every_site;
use super::site_status::{resolved, status, statuses_uncached};
use crate::Control;
use crate::documents::DOCUMENTS_PER_READ;
use crate::error::StatusError;

/// Returns the facts of every site in a namespace, together with the result of `read_also`.
///
/// Both usually run in a single read of the replica. The sites are never older than the other result.
pub(crate) async fn every_fact_and<T: Send + 'static>(
    control: &Control,
    namespace: &str,
    read_also: impl FnOnce(&NodeReplica) -> T + Send + 'static,
) -> Result<(SitesFacts, T), StatusError> {
    let own = control.clone();
    let of = namespace.to_owned();
    let read = control.read_briefly(move |held| {
        let also = read_also(held);
        (own.model().sites(held, &of, DOCUMENTS_PER_READ), also)
    });
    let (sites, also) = read.await?;
    match sites.map_err(StatusError::internal)? {
        Some(sites) => Ok((sites, also)),
        None => Ok((every_fact(control, namespace).await?, also)),
    }
}

/// Returns the facts of every site in a namespace. Unchanged sites share their previous allocation.
pub async fn every_fact(control: &Control, namespace: &str) -> Result<SitesFacts, StatusError> {
    loop {
        let own = control.clone();
        let of = namespace.to_owned();
        let read = control.read(move |held| own.model().sites(held, &of, DOCUMENTS_PER_READ));
        if let Some(sites) = read.await?.map_err(StatusError::internal)? {
            return Ok(sites);
        }
    }
}

/// Resolves the given sites of a namespace, tolerating damaged documents.
pub async fn some_sites(
    control: &Control,
    namespace: &str,
    sites: Vec<View>,
) -> Result<Vec<Arc<ResolvedSite>>, StatusError> {
    let names: Vec<Document> = sites.iter().map(|site| site.document.clone()).collect();
    // Resolving only these sites is cheaper, but fails on a damaged document. Any other error recurs in the fallback
    // below.
    if !has_damage(control, namespace)
        && let Ok(sites) = resolved(control, namespace, sites).await
    {
        return Ok(sites);
    }
    let every = every_site(control, namespace).await?;
    Ok(names.iter().filter_map(|site| every.get(site).cloned()).collect())
}

/// Like `statuses_uncached`, but tolerates damaged documents.
pub async fn statuses_of_page(control: &Control, views: &[View]) -> Result<Vec<Option<Value>>, StatusError> {
    let mut statuses = Vec::with_capacity(views.len());
    for views in views.chunk_by(|a, b| a.document.namespace() == b.document.namespace()) {
        let first = &views[0].document;
        if (first.kind() != Kind::Site || !has_damage(control, first.namespace()))
            && let Ok(computed) = statuses_uncached(control, views).await
        {
            statuses.extend(computed);
            continue;
        }
        let every = every_site(control, first.namespace()).await?;
        statuses.extend(views.iter().map(|view| {
            Some(status(control, every.get(&view.document)?, &PresenceSnapshot::now(control, &view.document)))
        }));
    }
    Ok(statuses)
}

fn has_damage(control: &Control, namespace: &str) -> bool {
    control.damaged().all().iter().any(|document| document.namespace() == namespace)
}

//! Reads the sites of a namespace and their reports in batches on the writer thread, and resolves them.

use std::sync::Arc;

use driftless_core::name::Document;
use driftless_core::replica::View;
pub use driftless_fleet::inputs::SitesFacts;
use driftless_fleet::node_replica::NodeReplica;

use super::recent_sites::sites_named;
use super::resolved_site::ResolvedSite;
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
    let found = sites_named(control, namespace, &names).await?;
    Ok(names.iter().filter_map(|site| found.get(site).cloned()).collect())
}

//! Reads the sites of a namespace and their reports in batches on the writer thread, and resolves them.

use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::View;
use driftless_fleet::held::Held;
pub(crate) use driftless_fleet::inputs::SitesFacts;
use serde_json::Value;

use super::presence::ShownPresence;
use super::resolved_site::Resolved;
use super::resolved_sites::every_site;
use super::site_status::{resolved, status, statuses_once};
use crate::Api;
use crate::documents::DOCUMENTS_PER_READ;
use crate::http::status_error::StatusError;

/// Returns the facts of every site in a namespace, together with the result of `read_also`.
///
/// Both usually run in a single read of the replica. The sites are never older than the other result.
pub(crate) async fn every_fact_and<T: Send + 'static>(
    api: &Api,
    namespace: &str,
    read_also: impl FnOnce(&Held) -> T + Send + 'static,
) -> Result<(SitesFacts, T), StatusError> {
    let own = api.clone();
    let of = namespace.to_owned();
    let read = api.read_briefly(move |held| {
        let also = read_also(held);
        (own.model().sites(held, &of, DOCUMENTS_PER_READ), also)
    });
    let (sites, also) = read.await?;
    match sites.map_err(StatusError::internal)? {
        Some(sites) => Ok((sites, also)),
        None => Ok((every_fact(api, namespace).await?, also)),
    }
}

/// Returns the facts of every site in a namespace. Unchanged sites share their previous allocation.
pub(crate) async fn every_fact(api: &Api, namespace: &str) -> Result<SitesFacts, StatusError> {
    loop {
        let own = api.clone();
        let of = namespace.to_owned();
        let read = api.read(move |held| own.model().sites(held, &of, DOCUMENTS_PER_READ));
        if let Some(sites) = read.await?.map_err(StatusError::internal)? {
            return Ok(sites);
        }
    }
}

/// Resolves the given sites of a namespace, tolerating damaged documents.
pub(crate) async fn some_sites(
    api: &Api,
    namespace: &str,
    sites: Vec<View>,
) -> Result<Vec<Arc<Resolved>>, StatusError> {
    let names: Vec<Document> = sites.iter().map(|site| site.document.clone()).collect();
    // Resolving only these sites is cheaper, but fails on a damaged document. Any other error recurs in the fallback
    // below.
    if !has_damage(api, namespace)
        && let Ok(sites) = resolved(api, namespace, sites).await
    {
        return Ok(sites);
    }
    let every = every_site(api, namespace).await?;
    Ok(names.iter().filter_map(|site| every.get(site).cloned()).collect())
}

/// Like [`statuses_uncached`], but tolerates damaged documents.
pub(crate) async fn statuses_of_page(api: &Api, views: &[View]) -> Result<Vec<Option<Value>>, StatusError> {
    let mut statuses = Vec::with_capacity(views.len());
    for views in views.chunk_by(|a, b| a.document.namespace() == b.document.namespace()) {
        let first = &views[0].document;
        if (first.kind() != Kind::Site || !has_damage(api, first.namespace()))
            && let Ok(computed) = statuses_once(api, views).await
        {
            statuses.extend(computed);
            continue;
        }
        let every = every_site(api, first.namespace()).await?;
        statuses.extend(views.iter().map(|view| {
            Some(status(api, every.get(&view.document)?, &ShownPresence::now(api, &view.document)))
        }));
    }
    Ok(statuses)
}

fn has_damage(api: &Api, namespace: &str) -> bool {
    api.damaged().all().iter().any(|document| document.namespace() == namespace)
}

//! Resolves the few sites that a request needs, without reading the others.
//!
//! A hub caches each result with the inputs that produced it, so that the next request pays only for what has changed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use driftless_core::name::Document;
use driftless_core::store::StoreError;
use driftless_fleet::inputs::{NamespaceInputs, SiteFacts};
use driftless_fleet::node_replica::NodeReplica;

use super::resolved_site::ResolvedSite;
use super::resolved_sites::{FEW_SITES, every_site, readable_inputs};
use super::sites_update::SitesUpdate;
use crate::Control;
use crate::documents::DOCUMENTS_PER_READ;
use crate::error::StatusError;
use crate::threads::blocking;

/// Maximum number of cached sites. A full cache is emptied.
const CACHED_SITES_MAX: usize = 256;

/// The sites that requests have resolved individually, each with the inputs of its resolution.
#[derive(Default)]
pub(super) struct RecentSites(Mutex<BTreeMap<Document, RecentSite>>);

type RecentSite = (Arc<NamespaceInputs>, Arc<ResolvedSite>);
type SitesByName = BTreeMap<Document, Arc<ResolvedSite>>;
type SitesInputs = (Arc<NamespaceInputs>, Vec<Arc<SiteFacts>>);

/// Resolves the named sites of a namespace, omitting those that do not exist.
///
/// It reads all sites only if a document of the namespace is damaged.
pub async fn sites_named(
    control: &Control,
    namespace: &str,
    names: &[Document],
) -> Result<SitesByName, StatusError> {
    let mut sites = SitesByName::new();
    for names in names.chunks(DOCUMENTS_PER_READ) {
        match read(control, namespace, names.to_vec()).await? {
            Some(inputs) if names.len() <= FEW_SITES => sites.extend(resolve(control, inputs)),
            Some(inputs) => {
                let control = control.clone();
                sites.extend(blocking(move || resolve(&control, inputs)).await?);
            }
            None => {
                let every = every_site(control, namespace).await?;
                sites.extend(
                    names.iter().filter_map(|name| Some((name.clone(), Arc::clone(every.get(name)?)))),
                );
            }
        }
    }
    Ok(sites)
}

/// Reads the inputs of some sites, or returns `None` if a document is damaged.
async fn read(
    control: &Control,
    namespace: &str,
    names: Vec<Document>,
) -> Result<Option<SitesInputs>, StatusError> {
    if control.damaged().is_any_in(namespace) {
        return Ok(None);
    }
    // A hub's first request loads all profiles, which is too slow for the calling thread.
    let is_first = control.local().site.is_none() && control.0.sites.recent.lock().is_empty();
    let is_brief = !is_first && names.len() <= FEW_SITES;
    let (own, namespace) = (control.clone(), namespace.to_owned());
    let read = move |held: &NodeReplica| {
        let (inputs, damaged) = readable_inputs(&own, held, &namespace)?;
        let sites = names.iter().filter_map(|name| site_facts(&own, held, name).transpose());
        Ok(damaged.is_empty().then_some((inputs, sites.collect::<Result<_, _>>()?)))
    };
    let found = if is_brief { control.read_briefly(read).await? } else { control.read(read).await? };
    match found {
        Err(StoreError::Damaged { key: Some(_), .. }) => Ok(None),
        found => found.map_err(StatusError::internal),
    }
}

/// Returns the current facts of a site, from a cache if possible.
pub(super) fn site_facts(
    control: &Control,
    held: &NodeReplica,
    site: &Document,
) -> Result<Option<Arc<SiteFacts>>, StoreError> {
    let cached = control.0.sites.recent.lock().get(site).map(|(_, site)| Arc::clone(&site.facts));
    match cached.filter(|facts| facts.is_current(held)) {
        None => control.model().site(held, site),
        current => Ok(current),
    }
}

fn resolve(control: &Control, (inputs, sites): SitesInputs) -> SitesByName {
    let recent = &control.0.sites.recent;
    // The sites that were last resolved with the same inputs need one update together.
    let mut groups = BTreeMap::new();
    for facts in sites {
        let (then, site) = recent.lock().get(&facts.document).cloned().unzip();
        let then = then.unwrap_or_else(|| Arc::clone(&inputs));
        let (_, known, current) =
            groups.entry(Arc::as_ptr(&then)).or_insert((then, SitesByName::new(), BTreeMap::new()));
        known.extend(site.map(|site| (facts.document.clone(), site)));
        current.insert(facts.document.clone(), facts);
    }
    let mut resolved = SitesByName::new();
    for (then, known, current) in groups.into_values() {
        let known = Arc::new(known);
        let update = SitesUpdate::new(Arc::clone(&known), Some(then), Arc::clone(&inputs), Arc::new(current));
        let updated = update.run(control.threads());
        resolved.append(&mut Arc::unwrap_or_clone(known));
        resolved.extend(updated.into_iter().filter_map(|(name, site)| Some((name, site?))));
    }
    // An edge has little memory, so it keeps no inputs.
    if control.local().site.is_none() {
        let mut cache = recent.lock();
        for (name, site) in &resolved {
            if cache.len() >= CACHED_SITES_MAX && !cache.contains_key(name) {
                cache.clear();
            }
            cache.insert(name.clone(), (Arc::clone(&inputs), Arc::clone(site)));
        }
    }
    resolved
}

impl RecentSites {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Document, RecentSite>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

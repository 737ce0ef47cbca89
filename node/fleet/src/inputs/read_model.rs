//! The fleet's read model: an incrementally updated cache of resolution inputs, shared between requests.
//!
//! Resolving a site needs every object in its namespace, and counting sites needs every site, but few of them change
//! between requests. The model therefore tracks the replica's changes and rereads only the changed documents.
//!
//! Further caches, such as resolved sites, are derived from the model. Each has its own [`ChangeCursor`] to learn which
//! part has changed.
//!
//! If a stored document is damaged, [`ReadModel::of`] and [`ReadModel::sites`] fail, which suits callers that write or
//! delete. Their `readable_` variants return the remaining documents and list the damaged ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{Replica, View};
use driftless_core::store::StoreError;
use serde_json::json;

use super::compact::SharedSiteParts;
use super::{InputObject, NamespaceInputs, PinnedRevisionCache, SiteFacts, archive, profiles_and_overrides};
use crate::follower::ChangeCursor;

/// Maximum number of cached namespaces, at which the cache is cleared. It exceeds the number of concurrent requests, so
/// each request can read its sites over several calls.
const NAMESPACES_MAX: usize = 4_096;

/// The sites of a namespace, each with its own report.
pub type SitesFacts = Arc<BTreeMap<Document, Arc<SiteFacts>>>;

/// Cached objects and sites of the namespaces that requests have accessed.
#[derive(Debug, Default)]
pub struct ReadModel {
    /// Cache of pinned revisions.
    pub pins: PinnedRevisionCache,
    objects_cursor: ChangeCursor,
    sites_cursor: ChangeCursor,
    /// `None` unless the model is compact.
    shared: Option<SharedSiteParts>,
    objects: BTreeMap<String, NamespaceCache<NamespaceInputs>>,
    sites: BTreeMap<String, NamespaceCache<BTreeMap<Document, Arc<SiteFacts>>>>,
}

/// The read model's cached data for one namespace.
#[derive(Debug)]
struct NamespaceCache<T> {
    cached: Arc<T>,
    /// Documents that changed since the model read them.
    outdated: BTreeSet<Document>,
    /// Documents that were damaged when the model read them.
    damaged: BTreeSet<Document>,
}

impl<T> NamespaceCache<T> {
    fn new(known: T, outdated: impl IntoIterator<Item = Document>) -> Self {
        Self { cached: Arc::new(known), outdated: outdated.into_iter().collect(), damaged: BTreeSet::new() }
    }
}

impl ReadModel {
    /// Creates a model whose [`SiteFacts`] share what they have in common, and so take about a tenth of the memory.
    pub fn compact() -> Self {
        Self { shared: Some(SharedSiteParts::default()), ..Self::default() }
    }

    /// Returns one site, or `None` if it does not exist. Reads no other site, and does not cache this one.
    pub fn site(&mut self, replica: &Replica, site: &Document) -> Result<Option<Arc<SiteFacts>>, StoreError> {
        let part = self.sites.get(site.namespace()).filter(|part| part.damaged.is_empty());
        match part.and_then(|part| part.cached.get(site)).filter(|known| known.is_current(replica)) {
            Some(known) => Ok(Some(Arc::clone(known))),
            None => Ok(SiteFacts::collect(replica, site)?.map(|facts| stored(self.shared.as_mut(), facts))),
        }
    }

    /// Returns a namespace's objects, like [`NamespaceInputs::collect`], including staged writes.
    ///
    /// Reads only the objects changed since the last call, and returns the same `Arc` if there are none.
    pub fn of(&mut self, replica: &Replica, namespace: &str) -> Result<Arc<NamespaceInputs>, StoreError> {
        let (inputs, damaged) = self.readable_objects(replica, namespace)?;
        if damaged.is_empty() {
            return Ok(inputs);
        }
        damaged.iter().try_for_each(|document| self.check_readable(replica, document))?;
        // The damaged documents have been repaired, so rebuild the cache.
        self.objects.remove(namespace);
        NamespaceInputs::collect(replica, namespace, &mut self.pins).map(Arc::new)
    }

    /// Like [`ReadModel::of`], but omits damaged objects and returns their names.
    ///
    /// A damaged object is not read again until it changes.
    pub fn readable_objects(
        &mut self,
        replica: &Replica,
        namespace: &str,
    ) -> Result<(Arc<NamespaceInputs>, BTreeSet<Document>), StoreError> {
        self.follow_objects(replica);
        // Remove the entry while updating it, so that after an error the next request rebuilds it.
        let mut part = match self.objects.remove(namespace) {
            Some(part) => part,
            None => match unless_damaged(NamespaceInputs::collect(replica, namespace, &mut self.pins))? {
                Some(inputs) => NamespaceCache::new(inputs, []),
                None => {
                    let catalog = [Kind::App, Kind::Release]
                        .map(|kind| replica.names(kind, Some(namespace), &BTreeMap::new()));
                    NamespaceCache::new(
                        NamespaceInputs::empty(namespace),
                        profiles_and_overrides(&replica.latest(), namespace)?
                            .into_iter()
                            .chain(catalog.concat()),
                    )
                }
            },
        };
        for document in std::mem::take(&mut part.outdated) {
            part.damaged.remove(&document);
            if unless_damaged(refresh_object(&mut part.cached, replica, &document, &mut self.pins))?.is_none()
            {
                Arc::make_mut(&mut part.cached).put(&document, None);
                part.damaged.insert(document);
            }
        }
        let found = (Arc::clone(&part.cached), part.damaged.clone());
        self.objects.insert(namespace.to_owned(), part);
        Ok(found)
    }

    /// Returns a namespace's sites, or `None` if more remain to be read and the caller must call again.
    ///
    /// Each call reads at most `limit` changed sites, so that it never blocks the writer thread for long. Unchanged
    /// sites keep their `Arc`. Sites with staged writes are reread on every call, so call this after a commit.
    pub fn sites(
        &mut self,
        replica: &Replica,
        namespace: &str,
        limit: usize,
    ) -> Result<Option<SitesFacts>, StoreError> {
        let Some((sites, damaged)) = self.readable_sites(replica, namespace, limit)? else { return Ok(None) };
        if damaged.is_empty() {
            return Ok(Some(sites));
        }
        damaged.iter().try_for_each(|document| self.check_readable(replica, document))?;
        // The damaged documents have been repaired, so rebuild the cache.
        self.sites.remove(namespace);
        Ok(None)
    }

    /// Returns the sites as [`ReadModel::sites`] does, and the names of the damaged `Site` and `SiteStatus` documents.
    ///
    /// A site whose `Site` is damaged has only its name, and one whose `SiteStatus` is damaged has no report. The
    /// caller must not present their resolution as the site's configuration.
    pub fn readable_sites(
        &mut self,
        replica: &Replica,
        namespace: &str,
        limit: usize,
    ) -> Result<Option<(SitesFacts, BTreeSet<Document>)>, StoreError> {
        self.follow_sites(replica);
        let NamespaceCache { cached: known, outdated, damaged } =
            self.sites.entry(namespace.to_owned()).or_insert_with(|| {
                NamespaceCache::new(
                    BTreeMap::new(),
                    replica.names(Kind::Site, Some(namespace), &BTreeMap::new()),
                )
            });
        for site in outdated.iter().take(limit).cloned().collect::<Vec<_>>() {
            let facts = read_site(replica, &site, damaged)?;
            outdated.remove(&site);
            let known = Arc::make_mut(known);
            match facts {
                Some(facts) => {
                    drop(known.insert(facts.document.clone(), stored(self.shared.as_mut(), facts)))
                }
                None => drop(known.remove(&site)),
            }
        }
        Ok(outdated.is_empty().then(|| (Arc::clone(known), damaged.clone())))
    }

    /// Returns whether a document can be read, including the revisions that a profile pins.
    pub fn is_readable(&mut self, replica: &Replica, document: &Document) -> Result<bool, StoreError> {
        Ok(unless_damaged(self.check_readable(replica, document))?.is_some())
    }

    fn check_readable(&mut self, replica: &Replica, document: &Document) -> Result<(), StoreError> {
        let read = replica.state(document).and_then(|_| replica.get(document));
        match read.and_then(|view| view.map(|view| self.pins.applying(replica, view)).transpose()) {
            Err(StoreError::Damaged { key, reason }) => {
                Err(StoreError::Damaged { key, reason: format!("{document} cannot be read: {reason}") })
            }
            read => read.map(drop),
        }
    }

    /// Marks the sites changed since the last request for sites as outdated.
    fn follow_sites(&mut self, replica: &Replica) {
        let changed = self.sites_cursor.poll(replica).documents;
        if changed.is_none() || self.sites.len() >= NAMESPACES_MAX {
            self.sites.clear();
        }
        for site in changed.into_iter().flatten().filter_map(site_of) {
            self.sites.get_mut(site.namespace()).map(|part| part.outdated.insert(site));
        }
    }

    /// Marks the objects changed since the last request for objects as outdated.
    fn follow_objects(&mut self, replica: &Replica) {
        let delta = self.objects_cursor.poll(replica);
        if delta.authority_changed || delta.documents.is_none() || self.objects.len() >= NAMESPACES_MAX {
            self.objects.clear();
        }
        for document in delta.documents.into_iter().flatten() {
            if matches!(document.kind(), Kind::Profile | Kind::Override | Kind::App | Kind::Release)
                && let Some(part) = self.objects.get_mut(document.namespace())
            {
                part.outdated.insert(document.clone());
                part.outdated.extend(archive::origin(document).map(|(profile, _)| profile));
            }
        }
    }
}

/// Returns the `Site` to which a `Site` or `SiteStatus` document belongs.
pub fn site_of(document: &Document) -> Option<Document> {
    let is_of_site = matches!(document.kind(), Kind::Site | Kind::SiteStatus);
    is_of_site.then(|| Document::new(Kind::Site, document.namespace(), document.name()).ok())?
}

fn stored(shared: Option<&mut SharedSiteParts>, facts: SiteFacts) -> Arc<SiteFacts> {
    Arc::new(match shared {
        Some(shared) => shared.compact(facts),
        None => facts,
    })
}

/// Converts the error for a single damaged record to `None`. Damage to the whole store remains an error.
fn unless_damaged<T>(read: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match read {
        Err(StoreError::Damaged { key: Some(_), .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// Reads what is readable of a site and its report, and updates their entries in `damaged`.
fn read_site(
    replica: &Replica,
    site: &Document,
    damaged: &mut BTreeSet<Document>,
) -> Result<Option<SiteFacts>, StoreError> {
    let report = Document::new(Kind::SiteStatus, site.namespace(), site.name()).ok();
    damaged.retain(|document| document != site && Some(document) != report.as_ref());
    let view = unless_damaged(replica.get(site))?.unwrap_or_else(|| {
        damaged.insert(site.clone());
        let resource = json!({"metadata": {"name": site.name(), "namespace": site.namespace()}});
        Some(View { document: site.clone(), resource: Arc::new(resource), version: 0 })
    });
    let Some(view) = view else { return Ok(None) };
    Ok(Some(unless_damaged(SiteFacts::of(replica, view.clone()))?.unwrap_or_else(|| {
        damaged.extend(report);
        SiteFacts::new(view.document, view.resource, None, [view.version, 0])
    })))
}

/// Reloads one object from the replica, or removes it if it has been deleted.
fn refresh_object(
    inputs: &mut Arc<NamespaceInputs>,
    replica: &Replica,
    document: &Document,
    pins: &mut PinnedRevisionCache,
) -> Result<(), StoreError> {
    let object = replica.get(document)?.map(|view| pins.applying(replica, view)).transpose()?;
    let version = |object: &InputObject| object.version;
    if inputs.object(document).map(version) == object.as_ref().map(version) {
        return Ok(());
    }
    let inputs = Arc::make_mut(inputs);
    if document.is_local_override() {
        let state = if object.is_some() { replica.state(document)? } else { None };
        inputs.note_local(document, state.as_deref());
    }
    inputs.put(document, object);
    Ok(())
}

#[cfg(test)]
mod tests;

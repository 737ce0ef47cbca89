//! The read model of a fleet: what a node derives from its replica for many requests.
//!
//! Resolving a site needs every object of its namespace. Counting sites needs every site. Few of them change
//! between two requests. So the model follows the replica, notes which documents changed, and reads only those.
//!
//! Readers derive more from the model, such as resolved sites. Each has a [`Follower`] of its own, and learns
//! from it which part of the model changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use super::{NamespaceInputs, Object, Pins, SiteFacts, archive};
use crate::follower::Follower;

/// Maximum number of namespaces that a model holds; it then starts over. A node has fewer requests at a time, so
/// each can read its sites in several calls.
const NAMESPACES_MAX: usize = 4_096;

/// The sites of a namespace, each with its own report.
pub type SitesFacts = Arc<BTreeMap<Document, Arc<SiteFacts>>>;

/// Objects and sites of the namespaces that requests asked for.
#[derive(Debug, Default)]
pub struct ReadModel {
    /// Pinned revisions that were found.
    pub pins: Pins,
    follower: Follower,
    objects: BTreeMap<String, Part<NamespaceInputs>>,
    sites: BTreeMap<String, Part<BTreeMap<Document, Arc<SiteFacts>>>>,
}

/// What the model knows of one namespace.
#[derive(Debug)]
struct Part<T> {
    known: Arc<T>,
    /// Documents that changed since the model read them.
    outdated: BTreeSet<Document>,
}

impl ReadModel {
    /// Returns the objects that concern the sites of a namespace, as [`NamespaceInputs::collect`] does. It
    /// includes writes that are only staged.
    ///
    /// Costs a read of each object that changed since the last call. Returns the earlier allocation if none
    /// did.
    pub fn of(&mut self, replica: &Replica, namespace: &str) -> Result<Arc<NamespaceInputs>, StoreError> {
        self.follow(replica);
        // After a failure, the next request collects all objects.
        let known = match self.objects.remove(namespace) {
            None => Arc::new(NamespaceInputs::collect(replica, namespace, &mut self.pins)?),
            Some(Part { mut known, outdated }) => {
                for document in outdated {
                    take_up(&mut known, replica, &document, &mut self.pins)?;
                }
                known
            }
        };
        let part = Part { known: Arc::clone(&known), outdated: BTreeSet::new() };
        self.objects.insert(namespace.to_owned(), part);
        Ok(known)
    }

    /// Returns the sites of a namespace, or `None` if the model has to read more of them in further calls.
    ///
    /// Each call reads at most `limit` sites, of those that changed. So it never holds up the replica's owner
    /// for long. Unchanged sites keep their earlier allocation. Each call reads staged sites again, so a node
    /// calls this after a commit.
    pub fn sites(
        &mut self,
        replica: &Replica,
        namespace: &str,
        limit: usize,
    ) -> Result<Option<SitesFacts>, StoreError> {
        self.follow(replica);
        let Part { known, outdated } = self.sites.entry(namespace.to_owned()).or_insert_with(|| {
            let every = replica.names(Kind::Site, Some(namespace), &BTreeMap::new());
            Part { known: Arc::default(), outdated: every.into_iter().collect() }
        });
        for site in outdated.iter().take(limit).cloned().collect::<Vec<_>>() {
            let facts = SiteFacts::collect(replica, &site)?;
            outdated.remove(&site);
            let known = Arc::make_mut(known);
            match facts {
                Some(facts) => drop(known.insert(site, Arc::new(facts))),
                None => drop(known.remove(&site)),
            }
        }
        Ok(outdated.is_empty().then(|| Arc::clone(known)))
    }

    /// Notes which documents changed since the last request.
    fn follow(&mut self, replica: &Replica) {
        let news = self.follower.look(replica);
        if news.authority_changed || self.objects.len() >= NAMESPACES_MAX {
            self.objects.clear();
        }
        if news.documents.is_none() || self.sites.len() >= NAMESPACES_MAX {
            self.objects.clear();
            self.sites.clear();
        }
        for document in news.documents.into_iter().flatten() {
            let namespace = document.namespace();
            if let Some(site) = site_of(document) {
                self.sites.get_mut(namespace).map(|part| part.outdated.insert(site));
            } else if matches!(document.kind(), Kind::Profile | Kind::Override | Kind::App | Kind::Release)
                && let Some(part) = self.objects.get_mut(namespace)
            {
                part.outdated.insert(document.clone());
                part.outdated.extend(archive::origin(document).map(|(profile, _)| profile));
            }
        }
    }
}

/// Returns the site that a document describes: the `Site` itself, or its report.
pub fn site_of(document: &Document) -> Option<Document> {
    let is_of_site = matches!(document.kind(), Kind::Site | Kind::SiteStatus);
    is_of_site.then(|| Document::new(Kind::Site, document.namespace(), document.name()).ok())?
}

/// Updates an object to its current state, or removes one that is gone.
fn take_up(
    inputs: &mut Arc<NamespaceInputs>,
    replica: &Replica,
    document: &Document,
    pins: &mut Pins,
) -> Result<(), StoreError> {
    let object = replica.get(document)?.map(|view| pins.applying(replica, view)).transpose()?;
    let version = |object: &Object| object.version;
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

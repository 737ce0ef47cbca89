//! Compares two snapshots of a namespace's objects, taken from the same replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::SelectorReach;

use super::{InputObject, NamespaceInputs};

impl NamespaceInputs {
    /// Returns whether both snapshots have the same version of every object. They must come from the same replica.
    pub fn is_same(&self, other: &Self) -> bool {
        self.changed_since(other).is_empty()
    }

    /// Returns the objects that were written, added or removed since `before`.
    pub fn changed_since(&self, before: &Self) -> Vec<Document> {
        let mut lists: Vec<(Kind, &[InputObject], &[InputObject])> = vec![
            (Kind::Profile, &self.profiles, &before.profiles),
            (Kind::Override, &self.selector_overrides, &before.selector_overrides),
            (Kind::App, &self.apps, &before.apps),
            (Kind::Release, &self.releases, &before.releases),
        ];
        if !Arc::ptr_eq(&self.site_overrides, &before.site_overrides) {
            for (site, now) in self.site_overrides.iter() {
                lists.push((Kind::Override, now, before.site_overrides.get(site).map_or(&[], Vec::as_slice)));
            }
            let gone =
                before.site_overrides.iter().filter(|(site, _)| !self.site_overrides.contains_key(*site));
            lists.extend(gone.map(|(_, then)| (Kind::Override, &[][..], &then[..])));
        }
        let named = lists.into_iter().flat_map(|(kind, now, then)| {
            differing(now, then)
                .into_iter()
                .filter_map(move |name| Document::new(kind, &self.namespace, name).ok())
        });
        named.collect()
    }

    /// Returns whether `document` is a profile that selects the same sites as in `before`, with no rollout in either
    /// snapshot.
    pub fn keeps_sites(&self, before: &Self, document: &Document) -> bool {
        let reach = |inputs| {
            let object = Self::object(inputs, document).filter(|object| object.specs().nth(1).is_none())?;
            Some(SelectorReach::of_profile(object.spec()))
        };
        document.kind() == Kind::Profile && reach(self).is_some_and(|now| Some(now) == reach(before))
    }
}

/// Returns the names of the objects that are in only one list or have different versions.
fn differing<'a>(now: &'a [InputObject], then: &'a [InputObject]) -> Vec<&'a str> {
    let pairs = || now.iter().zip(then);
    if now.len() == then.len()
        && pairs().all(|(new, old)| Arc::ptr_eq(&new.name, &old.name) || new.name == old.name)
    {
        return pairs().filter(|(new, old)| new.version != old.version).map(|(new, _)| &*new.name).collect();
    }
    let mut gone: BTreeMap<&str, u64> = then.iter().map(|object| (&*object.name, object.version)).collect();
    let changed = now.iter().filter(|object| gone.remove(&*object.name) != Some(object.version));
    let mut names: Vec<&str> = changed.map(|object| &*object.name).collect();
    names.extend(gone.into_keys());
    names
}

//! Compares two snapshots of a namespace's objects, taken from the same replica.

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::SelectorReach;

use super::NamespaceInputs;

impl NamespaceInputs {
    /// Returns whether both snapshots have the same version of every object. They must come from the same replica.
    pub fn is_same(&self, other: &Self) -> bool {
        self.changed_since(other).is_empty()
    }

    /// Returns the objects that were written, added or removed since `before`.
    pub fn changed_since(&self, before: &Self) -> Vec<Document> {
        let lists = [
            (Kind::Profile, &self.profiles, &before.profiles),
            (Kind::Override, &self.selector_overrides, &before.selector_overrides),
            (Kind::App, &self.apps, &before.apps),
            (Kind::Release, &self.releases, &before.releases),
            (Kind::Override, &self.site_overrides, &before.site_overrides),
        ];
        let named = lists.into_iter().flat_map(|(kind, now, then)| {
            now.differing(then)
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

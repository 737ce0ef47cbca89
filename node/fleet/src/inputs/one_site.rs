//! The objects that may matter to one site, remembered between two surveys.
//!
//! Most profiles of a namespace select other sites. A site's node remembers the names of those that select
//! its site. So after a change it reads only changed and relevant objects.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::{Document, Kind};
use driftless_core::replica::Replica;

use super::{NamespaceInputs, Object, Pins, SiteFacts, archive, deciding};
use crate::follower::Follower;

/// Profiles and overrides that may matter to one site, as of the last survey; empty before the first.
#[derive(Debug, Default)]
pub struct Relevant {
    /// Pinned revisions that were found.
    pub(super) pins: Pins,
    follower: Follower,
    basis: Option<Basis>,
    documents: BTreeSet<Document>,
}

/// Facts, apart from the objects, that decide whether an object selects a site.
#[derive(Debug, PartialEq)]
struct Basis {
    site: Document,
    /// Position of the last event of the `Site`, which holds the labels and the region.
    version: u64,
    claims: BTreeMap<String, String>,
}

impl Relevant {
    /// Returns the profiles and overrides that may matter to the site.
    pub fn documents(&self) -> impl Iterator<Item = &Document> {
        self.documents.iter()
    }

    /// Returns the documents to read to find the relevant ones, by kind and name.
    pub(super) fn to_read(&self, replica: &Replica, site: &SiteFacts) -> BTreeSet<Document> {
        let namespace = site.document.namespace();
        let mut follower = self.follower;
        let news = follower.look(replica);
        let is_known = !news.authority_changed && self.basis.as_ref() == Some(&Basis::of(site));
        let mut documents: BTreeSet<Document> = match news.documents.filter(|_| is_known) {
            None => deciding(replica, namespace).collect(),
            Some(changed) => {
                let decides = |document: &&Document| {
                    document.namespace() == namespace
                        && matches!(document.kind(), Kind::Profile | Kind::Override)
                };
                let with_origin = |changed: &Document| {
                    [archive::origin(changed).map(|(profile, _)| profile), Some(changed.clone())]
                };
                changed
                    .filter(decides)
                    .flat_map(with_origin)
                    .flatten()
                    .chain(self.documents.iter().cloned())
                    .collect()
            }
        };
        // The name of a profile may have a dot, but names no owner.
        let is_of_other = |document: &Document| {
            document.kind() == Kind::Override
                && document.owner().is_some_and(|owner| owner != site.document.name())
        };
        documents.retain(|document| !is_of_other(document));
        documents
    }

    /// Remembers the objects that matter.
    pub(super) fn note(&mut self, replica: &Replica, site: &SiteFacts, collected: &NamespaceInputs) {
        let own = collected.site_overrides.values().flatten();
        let overrides = collected.selector_overrides.iter().chain(own).map(|object| (Kind::Override, object));
        let objects = collected.profiles.iter().map(|object| (Kind::Profile, object)).chain(overrides);
        let document = |(kind, object): (Kind, &Object)| {
            Document::new(kind, site.document.namespace(), &object.name).ok()
        };
        self.follower = Follower::now(replica);
        self.basis = Some(Basis::of(site));
        self.documents = objects.filter_map(document).collect();
    }
}

impl Basis {
    fn of(site: &SiteFacts) -> Self {
        Self { site: site.document.clone(), version: site.stamp[0], claims: site.claims.clone() }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::replica::{ChangeRequest, Write};
    use driftless_core::resolve::resolve;
    use serde_json::json;

    use super::super::tests::{NOW_MS, fleet, profile, put, replicas};
    use super::*;

    #[test]
    fn a_site_resolves_as_with_all_and_reads_what_changed() {
        let mut replica = fleet();
        for number in 0..50 {
            let spec = json!({"priority": 1, "selector": {"matchLabels": {"class": "tower"}}, "values": {"a": number}});
            put(&mut replica, Kind::Profile, &format!("tower-{number}"), json!({"spec": spec}));
        }
        let name = Document::new(Kind::Site, "acme", "store-17").unwrap();
        let mut relevant = Relevant::default();
        let exception = |selector| json!({"spec": {"values": {"a": 1}, "reason": "r", "permanent": true, "selector": selector}});
        let own = json!({"spec": {"values": {"b": 1}, "reason": "r", "permanent": true}});
        let site = |class: &str| json!({"metadata": {"labels": {"class": class}}, "spec": {"region": "eu"}});
        let claims = |other: u8| json!({"status": {"claims": {"gpu": "a100"}, "other": other}});
        let steps = [
            // Each row has a write, and the number of objects read after it: all, or the changed and relevant
            // ones.
            (Kind::Profile, "base", Some(profile(5, "")), 52),
            (Kind::Profile, "base", Some(profile(6, "")), 1),
            (Kind::Profile, "tower-7", Some(profile(7, "")), 2),
            (Kind::Profile, "tower-7", None, 2),
            (Kind::Override, "store-17.own", Some(own), 2),
            (Kind::Override, "all", Some(exception(json!({"matchAll": true}))), 3),
            (Kind::Override, "all", Some(exception(json!({"matchLabels": {"class": "tower"}}))), 3),
            (Kind::Site, "store-17", Some(site("tower")), 53),
            (Kind::SiteStatus, "store-17", Some(claims(1)), 53),
            (Kind::SiteStatus, "store-17", Some(claims(2)), 52),
            (Kind::Site, "store-17", Some(site("store")), 53),
        ];
        for (kind, changed, resource, reads) in steps {
            match resource {
                Some(resource) => put(&mut replica, kind, changed, resource),
                None => {
                    let document = Document::new(kind, "acme", changed).unwrap();
                    replica.write(Write::new(document, ChangeRequest::Delete, "mia", NOW_MS)).unwrap();
                    replica.commit().unwrap();
                }
            }
            let site = SiteFacts::collect(&replica, &name).unwrap().unwrap();
            assert_eq!(relevant.to_read(&replica, &site).len(), reads, "{kind} {changed}");
            let collected = NamespaceInputs::collect_for(&replica, &site, &mut relevant).unwrap();
            let all = NamespaceInputs::collect(&replica, "acme", &mut Pins::default()).unwrap();
            assert_eq!(resolve(&collected.inputs(&site)), resolve(&all.inputs(&site)), "{kind} {changed}");
        }
    }

    #[test]
    fn a_profile_with_a_dot_in_its_name_applies_to_each_site_that_it_selects() {
        let mut replica = fleet();
        put(&mut replica, Kind::Profile, "base", profile(2, ""));
        let mut dotted = profile(3, "");
        dotted["spec"]["priority"] = json!(500);
        put(&mut replica, Kind::Profile, "stores.nl", dotted);
        assert_eq!(replicas(&replica), 3);
    }
}

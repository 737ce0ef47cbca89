//! Cache of the objects that may affect one site, kept between resolutions.
//!
//! Most profiles in a namespace select other sites. An edge remembers which ones select its site, so after a change it
//! reads only changed and relevant objects in full, and only the selector of the others.

use std::collections::BTreeSet;

use driftless_core::document::{DocumentState, view};
use driftless_core::json::pointer;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{Replica, ReplicaView};
use driftless_core::resolve::moves::REVISION_SLOT;
use driftless_core::resolve::{Inputs, SelectorReach, SiteAttributes};
use driftless_core::store::StoreError;
use driftless_model::meta::RawResource;
use driftless_model::meta::ResourceField;

use super::{InputObject, NamespaceInputs, PinnedRevisionCache, SiteFacts, archive, profiles_and_overrides};
use crate::follower::ChangeCursor;

/// The fields of a profile that decide which sites it may affect, sorted.
const SELECTING_FIELDS: [&str; 4] = ["/spec/lifecycle", "/spec/revision", "/spec/selector", "/status"];

/// The profiles and overrides that may affect one site, as of its last resolution; empty before the first.
#[derive(Debug, Default)]
pub struct RelevantObjects {
    /// Cache of pinned revisions.
    pub(super) pins: PinnedRevisionCache,
    follower: ChangeCursor,
    /// The site at the last resolution. `None` if that used a view without provisional events, because no later change
    /// notification would announce them.
    site: Option<SiteFacts>,
    documents: BTreeSet<Document>,
}

impl RelevantObjects {
    /// Returns the profiles and overrides that may affect the site.
    pub fn documents(&self) -> impl Iterator<Item = &Document> {
        self.documents.iter()
    }

    /// Skips the changes since the last resolution if they only concern `Rollout`s and profiles for other sites.
    ///
    /// Returns true if it did, in which case resolving again would give the same result.
    pub fn passes_over(&mut self, replica: &Replica) -> bool {
        self.passes_over_in(&replica.latest())
    }

    /// Like [`Self::passes_over`], but in a view of the replica.
    pub fn passes_over_in(&mut self, replica: &ReplicaView<'_>) -> bool {
        let Some(site) = self.site.as_ref().filter(|_| replica.is_latest()) else { return false };
        let mut follower = self.follower;
        let delta = follower.poll(replica.replica());
        let Some(changed) = delta.documents.filter(|_| !delta.authority_changed) else { return false };
        let bare = site.bare();
        let others = OtherSitesFilter::new(&bare, replica);
        let is_passed = |document: &Document| {
            document.kind() == Kind::Rollout || (!self.contains(document) && others.contains(document))
        };
        let passes = changed.collect::<BTreeSet<_>>().into_iter().all(is_passed);
        if passes {
            self.follower = follower;
        }
        passes
    }

    /// Returns whether a profile or override could affect the site at its last resolution.
    pub(super) fn contains(&self, document: &Document) -> bool {
        self.documents.contains(document)
    }

    /// Like [`SiteFacts::collect_in`], but reuses the facts of the last resolution if the site and its report are
    /// unchanged. Every edge resolves at each step of a rollout, and building the report is a third of that work.
    pub(crate) fn site_facts(
        &self,
        replica: &ReplicaView<'_>,
        site: &Document,
    ) -> Result<Option<SiteFacts>, StoreError> {
        let mut follower = self.follower;
        let delta = follower.poll(replica.replica());
        let is_source = |document: &Document| matches!(document.kind(), Kind::Site | Kind::SiteStatus);
        let is_unchanged = replica.is_latest()
            && replica.replica().outdated() == 0
            && !delta.authority_changed
            && delta.documents.is_some_and(|mut changed| !changed.any(is_source));
        match &self.site {
            Some(known) if is_unchanged && known.document == *site => Ok(Some(known.clone())),
            _ => SiteFacts::collect_in(replica, site),
        }
    }

    /// Returns the profiles and overrides that must be read to update the relevant set, sorted by kind and name.
    pub(super) fn to_read(
        &self,
        replica: &ReplicaView<'_>,
        site: &SiteFacts,
    ) -> Result<BTreeSet<Document>, StoreError> {
        let namespace = site.document.namespace();
        let mut follower = self.follower;
        let delta = follower.poll(replica.replica());
        let is_known = replica.is_latest()
            && !delta.authority_changed
            && self.site.as_ref().is_some_and(|known| is_selected_alike(known, site));
        let mut documents: BTreeSet<Document> = match delta.documents.filter(|_| is_known) {
            None => profiles_and_overrides(replica, namespace)?.into_iter().collect(),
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
        // Check only overrides: a dot in a profile's name does not indicate an owning site.
        let is_of_other = |document: &Document| {
            document.kind() == Kind::Override
                && document.owner().is_some_and(|owner| owner != site.document.name())
        };
        documents.retain(|document| !is_of_other(document));
        Ok(documents)
    }

    /// Records the collected objects as the relevant set.
    pub(super) fn remember(
        &mut self,
        replica: &ReplicaView<'_>,
        site: &SiteFacts,
        collected: &NamespaceInputs,
    ) {
        let own = collected.site_overrides.iter();
        let overrides = collected.selector_overrides.iter().chain(own).map(|object| (Kind::Override, object));
        let objects = collected.profiles.iter().map(|object| (Kind::Profile, object)).chain(overrides);
        let document = |(kind, object): (Kind, &InputObject)| {
            Document::new(kind, site.document.namespace(), &object.name).ok()
        };
        self.follower = ChangeCursor::now(replica.replica());
        self.site = replica.is_latest().then(|| site.clone());
        self.documents = objects.filter_map(document).collect();
    }
}

/// Returns whether every selector matches two states of a site identically, because its `Site` version and claims are
/// unchanged.
fn is_selected_alike(one: &SiteFacts, other: &SiteFacts) -> bool {
    (&one.document, one.stamp[0], &one.claims) == (&other.document, other.stamp[0], &other.claims)
}

/// A cheap filter for profiles that clearly do not select a given site.
pub(super) struct OtherSitesFilter<'a> {
    replica: &'a ReplicaView<'a>,
    /// `None` while selectors alone are not conclusive: the site is invalid, or documents are waiting to be replayed.
    site: Option<SiteAttributes<'a>>,
}

impl<'a> OtherSitesFilter<'a> {
    pub(super) fn new(site: &'a Inputs<'a>, replica: &'a ReplicaView<'_>) -> Self {
        Self { replica, site: SiteAttributes::of(site).filter(|_| replica.replica().outdated() == 0) }
    }

    /// Returns whether `document` is a profile that clearly does not select the site, reading only its selecting
    /// fields. Returns false for a profile with a pin or rollout.
    pub(super) fn contains(&self, document: &Document) -> bool {
        let is_profile = document.kind() == Kind::Profile && archive::origin(document).is_none();
        let Some(site) = self.site.as_ref().filter(|_| is_profile) else { return false };
        // On error, return false: the caller then reads the document itself and reports the error.
        let Ok(Some(state)) = self.replica.state(document) else { return false };
        state.is_live() && (lacks_required_label(&state, site) || is_out_of_reach(&state, site))
    }
}

/// Returns whether a profile has neither a pin nor a rollout, and does not select a site.
fn is_out_of_reach(profile: &DocumentState, site: &SiteAttributes<'_>) -> bool {
    let part = view::part(profile, &SELECTING_FIELDS);
    let part = RawResource::new(&part);
    let has_revisions = part.get(ResourceField::Status).is_some() || part.spec().get(REVISION_SLOT).is_some();
    !has_revisions && !SelectorReach::of_profile(part.spec()).includes(site)
}

/// Decides the usual case of [`is_out_of_reach`] without building JSON: the profile selects by `matchLabels` alone, and
/// the site lacks one of them.
fn lacks_required_label(profile: &DocumentState, site: &SiteAttributes<'_>) -> bool {
    let mut registers = SELECTING_FIELDS.iter().flat_map(|field| profile.registers_from(field));
    let lacks = registers.try_fold(false, |lacks, (path, values)| {
        let key = path.strip_prefix("/spec/selector/matchLabels/").filter(|key| !key.contains('/'))?;
        let wanted: &str = serde_json::from_str(&values[0].value).ok()?;
        Some(lacks || site.label(&pointer::unescape(key)) != Some(wanted))
    });
    lacks == Some(true)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::replica::{ChangeRequest, DocumentWrite};
    use driftless_core::resolve::{resolve, revision, short};
    use driftless_core::testing::random::{Random, seeds};
    use serde_json::json;

    use super::super::tests::{NOW_MS, fleet, profile, put, replicas};
    use super::*;

    #[test]
    fn incremental_collection_matches_full_and_reads_only_changes() {
        let mut replica = fleet();
        for number in 0..50 {
            let spec = json!({"priority": 1, "selector": {"matchLabels": {"class": "tower"}}, "values": {"a": number}});
            put(&mut replica, Kind::Profile, &format!("tower-{number}"), json!({"spec": spec}));
        }
        let name = Document::new(Kind::Site, "acme", "store-17").unwrap();
        let mut relevant = RelevantObjects::default();
        let exception = |selector| json!({"spec": {"values": {"a": 1}, "reason": "r", "permanent": true, "selector": selector}});
        let own = json!({"spec": {"values": {"b": 1}, "reason": "r", "permanent": true}});
        let site = |class: &str| json!({"metadata": {"labels": {"class": class}}, "spec": {"region": "eu"}});
        let claims = |other: u8| json!({"status": {"claims": {"gpu": "a100"}, "other": other}});
        let steps = [
            // Each row is a write and the number of objects read afterwards: either all, or only the changed and
            // relevant ones.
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
                    replica
                        .write(DocumentWrite::new(document, ChangeRequest::Delete, "mia", NOW_MS))
                        .unwrap();
                    replica.commit().unwrap();
                }
            }
            let site = SiteFacts::collect(&replica, &name).unwrap().unwrap();
            let reused = relevant.site_facts(&replica.latest(), &name).unwrap().unwrap();
            assert_eq!(
                (&reused.resource, &reused.report),
                (&site.resource, &site.report),
                "{kind} {changed}"
            );
            assert_eq!(relevant.to_read(&replica.latest(), &site).unwrap().len(), reads, "{kind} {changed}");
            let collected = NamespaceInputs::collect_for(&replica, &site, &mut relevant).unwrap();
            let all =
                NamespaceInputs::collect(&replica, "acme", &mut PinnedRevisionCache::default()).unwrap();
            assert_eq!(resolve(&collected.inputs(&site)), resolve(&all.inputs(&site)), "{kind} {changed}");
        }
    }

    #[test]
    fn only_changes_that_keep_the_resolution_are_skipped() {
        let site = Document::new(Kind::Site, "acme", "store-17").unwrap();
        let mut passed = 0;
        for seed in seeds(64) {
            let (mut random, mut replica, mut relevant) =
                (Random::new(seed), fleet(), RelevantObjects::default());
            let (mut last, mut revisions) = (None, vec![]);
            for step in 0..100 {
                let class = json!({"class": random.pick(&["store", "tower", "plant"])});
                let mut spec =
                    json!({"priority": 1, "selector": {"matchLabels": class}, "values": {"step": step}});
                let name = format!("p{}", random.below(3));
                match random.below(8) {
                    0 => spec["lifecycle"] = json!("Draft"),
                    // An earlier revision may select the site, though the present one does not.
                    1 => {
                        spec["revision"] = json!(
                            revisions
                                .iter()
                                .find(|(of, _)| *of == name)
                                .map_or("", |(_, pin): &(_, String)| pin)
                        )
                    }
                    _ => revisions.push((name.clone(), short(&revision(&spec)).to_owned())),
                }
                match random.below(10) {
                    0 => put(&mut replica, Kind::Site, "store-17", json!({"metadata": {"labels": class}})),
                    _ => put(&mut replica, Kind::Profile, &name, json!({"spec": spec})),
                }
                let facts = SiteFacts::collect(&replica, &site).unwrap().unwrap();
                if relevant.passes_over(&replica) {
                    passed += 1;
                } else {
                    let collected = NamespaceInputs::collect_for(&replica, &facts, &mut relevant).unwrap();
                    last = Some(resolve(&collected.inputs(&facts)));
                }
                let all =
                    NamespaceInputs::collect(&replica, "acme", &mut PinnedRevisionCache::default()).unwrap();
                assert_eq!(last, Some(resolve(&all.inputs(&facts))), "seed {seed}, step {step}");
            }
        }
        assert!(passed > 100, "{passed} changes were passed over");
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

//! Compares an incrementally updated read model with one built from scratch.

#![allow(clippy::unwrap_used)]

use driftless_core::replica::{ChangeRequest, DocumentWrite};
use driftless_core::resolve::resolve;
use driftless_core::store::MemoryStore;
use driftless_core::testing::random::{Random, seeds};
use driftless_core::testing::{self, AUTHORITY, author, carry, enrolled, open};
use serde_json::{Value, json};

use super::super::RelevantObjects;
use super::super::tests::{NOW_MS, fleet, profile, put};
use super::*;

/// Number of events in one case.
const EVENTS: u64 = 40;
/// Key of the hub that is revoked.
const HUB: u16 = 1;

#[test]
fn cached_inputs_equal_freshly_collected_ones() {
    let mut replica = fleet();
    let mut kept = ReadModel::default();
    let mut last = kept.of(&replica, "acme").unwrap();
    let exception = json!({"spec": {"values": {"a": 1}, "reason": "r", "permanent": true}});
    let mut wide = exception.clone();
    wide["spec"]["selector"] = json!({"matchAll": true});
    for (kind, name, resource) in [
        (Kind::Profile, "base", Some(profile(5, ""))),
        (Kind::Profile, "a-new-one", Some(profile(6, ""))),
        (Kind::Override, "store-17.own", Some(exception.clone())),
        (Kind::Override, "store-17.local", Some(exception)),
        (Kind::Override, "all", Some(wide)),
        (Kind::App, "pos", Some(json!({"spec": {"channels": {"stable": "1"}}}))),
        (Kind::Profile, "base", None),
        (Kind::Override, "store-17.local", None),
        (Kind::Override, "store-17.own", None),
    ] {
        match resource {
            Some(resource) => put(&mut replica, kind, name, resource),
            None => {
                let document = Document::new(kind, "acme", name).unwrap();
                replica.write(DocumentWrite::new(document, ChangeRequest::Delete, "mia", NOW_MS)).unwrap();
            }
        }
        // Staged writes are visible before the commit, as a later write in the same group commit requires.
        let now = kept.of(&replica, "acme").unwrap();
        let collected =
            NamespaceInputs::collect(&replica, "acme", &mut PinnedRevisionCache::default()).unwrap();
        assert!(now.is_same(&collected) && !now.is_same(&last), "{kind} {name}");
        assert_eq!(now.local_written_ms, collected.local_written_ms);
        replica.commit().unwrap();
        assert!(Arc::ptr_eq(&kept.of(&replica, "acme").unwrap(), &now), "nothing changed since");
        last = now;
    }
    put(&mut replica, Kind::Site, "store-18", json!({"spec": {}}));
    assert!(Arc::ptr_eq(&kept.of(&replica, "acme").unwrap(), &last), "a site is no object of others");
}

#[test]
fn incremental_model_equals_one_from_scratch() {
    for seed in seeds(60) {
        let case = std::panic::AssertUnwindSafe(|| run_random_case(&mut Random::new(seed)));
        if let Err(panic) = std::panic::catch_unwind(case) {
            eprintln!("DRIFTLESS_SEED={seed} DRIFTLESS_CASES=1 runs this case again");
            std::panic::resume_unwind(panic);
        }
    }
}

/// The derived state that tracks one replica in the test.
#[derive(Default)]
struct Readers {
    model: ReadModel,
    relevant: RelevantObjects,
    follower: ChangeCursor,
    /// The resources as tracked through a change cursor.
    resources: BTreeMap<Document, Arc<Value>>,
}

fn run_random_case(random: &mut Random) {
    let mut replica = enrolled(&[("hub-a", HUB)], &[]);
    let mut hub = open(MemoryStore::new(), HUB, 1);
    carry(&replica, &mut hub);
    let mut readers = Readers::default();
    for event in 0..EVENTS {
        match random.below(20) {
            0 => {
                let key = json!({"spec": {"key": author(HUB).to_string()}});
                testing::put(&mut replica, Kind::Revocation, "", "r1", key);
                replica.commit().unwrap();
            }
            1 | 2 => {
                // A reopened replica lists no earlier changes. Readers either start empty, as after a restart, or have
                // missed a change, as after falling too far behind.
                let seen = replica.position();
                while replica.position() == seen {
                    write(&mut replica, random);
                    replica.commit().unwrap();
                }
                replica = open(replica.store().fork(), AUTHORITY, 2 + event);
                if random.chance(300) {
                    readers = Readers::default();
                }
            }
            3..=6 => {
                write(&mut hub, random);
                hub.commit().unwrap();
                replica.commit().unwrap();
                carry(&hub, &mut replica);
            }
            _ => write(&mut replica, random),
        }
        // Sites are read in several calls, unless some are staged.
        let mut limit = usize::MAX;
        if random.chance(500) {
            replica.commit().unwrap();
            limit = 2;
        }
        if random.chance(500) {
            readers.check(&replica, limit, random);
        }
    }
    readers.check(&replica, usize::MAX, random);
}

/// Writes or removes a document.
fn write(replica: &mut Replica, random: &mut Random) {
    let label = |random: &mut Random| json!({"class": random.pick(&["store", "tower"])});
    let mut spec = json!({"priority": random.below(9), "values": {"a": random.below(9)}, "permanent": true});
    spec["selector"] = json!({"matchLabels": label(random)});
    let site = *random.pick(&["store-17", "store-18", "store-19"]).unwrap();
    let (kind, name, mut resource) = match random.below(8) {
        0 | 1 => (Kind::Site, site.to_owned(), json!({"metadata": {"labels": label(random)}, "spec": {}})),
        2 => (Kind::SiteStatus, site.to_owned(), json!({"status": {"claims": label(random)}})),
        3 => (Kind::App, "pos".to_owned(), json!({"spec": {"channels": {"stable": "1"}}})),
        4 => (Kind::Override, "all".to_owned(), json!({"spec": spec})),
        5 => {
            let rest = random.pick(&["own", "local"]).unwrap();
            (Kind::Override, format!("{site}.{rest}"), json!({"spec": spec}))
        }
        _ => (Kind::Profile, (*random.pick(&["base", "more"]).unwrap()).to_owned(), json!({"spec": spec})),
    };
    let namespace = *random.pick(&["acme", "acme", "other"]).unwrap();
    let mut change = ChangeRequest::Delete;
    if random.chance(700) {
        resource["metadata"]["name"] = json!(name);
        change = ChangeRequest::Put(resource);
    }
    let document = Document::new(kind, namespace, &name).unwrap();
    // Errors are expected: a hub may not write a site's status or delete a missing document.
    let _ = replica.write(DocumentWrite::new(document, change, "mia", NOW_MS));
}

impl Readers {
    fn check(&mut self, replica: &Replica, limit: usize, random: &mut Random) {
        for namespace in ["acme", "other"].into_iter().filter(|_| random.chance(700)) {
            let objects = self.model.of(replica, namespace).unwrap();
            let scratch =
                NamespaceInputs::collect(replica, namespace, &mut PinnedRevisionCache::default()).unwrap();
            assert!(objects.is_same(&scratch), "{objects:#?} {scratch:#?}");
            assert_eq!(objects.local_written_ms, scratch.local_written_ms);
            let sites = loop {
                if let Some(sites) = self.model.sites(replica, namespace, limit).unwrap() {
                    break sites;
                }
            };
            let every = ReadModel::default().sites(replica, namespace, usize::MAX).unwrap().unwrap();
            assert_eq!(format!("{sites:?}"), format!("{every:?}"));
            for facts in sites.values() {
                assert_eq!(resolve(&objects.inputs(facts)), resolve(&scratch.inputs(facts)));
            }
            if let Some(facts) = sites.values().next().filter(|_| namespace == "acme") {
                let own = NamespaceInputs::collect_for(replica, facts, &mut self.relevant).unwrap();
                assert_eq!(resolve(&own.inputs(facts)), resolve(&scratch.inputs(facts)));
            }
        }
        self.follow(replica);
    }

    /// Updates the tracked resources from the change cursor.
    fn follow(&mut self, replica: &Replica) {
        let every = || {
            let kinds = [Kind::Site, Kind::SiteStatus, Kind::Profile, Kind::Override, Kind::App];
            kinds.into_iter().flat_map(|kind| replica.names(kind, None, &BTreeMap::new())).collect::<Vec<_>>()
        };
        let resource = |document: &Document| replica.get(document).unwrap().map(|view| view.resource);
        let changed = match self.follower.poll(replica).documents {
            Some(changed) => changed.filter(|document| !document.kind().is_fleet_wide()).cloned().collect(),
            None => {
                self.resources.clear();
                every()
            }
        };
        for document in changed {
            match resource(&document) {
                Some(resource) => drop(self.resources.insert(document, resource)),
                None => drop(self.resources.remove(&document)),
            }
        }
        let scratch = every().into_iter().map(|document| (document.clone(), resource(&document).unwrap()));
        assert_eq!(self.resources, scratch.collect());
    }
}

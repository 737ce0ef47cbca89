//! Rollout tests with real replicas of three hubs and four sites, which replicate in any order.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, Replica, merge_patch};
use driftless_core::resolve::moves::SiteRank;
use driftless_core::resolve::{resolve, revision, short};
use driftless_core::store::MemoryStore;
use driftless_core::testing::random::{Random, seeds};
use driftless_core::testing::{carry, enrolled, open, put};
use serde_json::{Value, json};

use crate::desired::survey_with_inputs;
use crate::inputs::{NamespaceInputs, PinnedRevisionCache, RelevantObjects, SiteFacts};
use crate::rollout::simulation::hub_replica;
use crate::rollout::{
    Coordinator, Rollout, RolloutAdmission, RolloutPhase, RolloutSite, RolloutWriter, SiteRolloutProgress,
    keep_status,
};

const HUBS: [&str; 3] = ["a", "b", "c"];
const SITES: [&str; 4] = ["w", "x", "y", "z"];

#[test]
fn admission_invariants_hold_in_any_delivery_order() {
    let mut phases = BTreeSet::new();
    for seed in seeds(40) {
        eprintln!("DRIFTLESS_SEED={seed} DRIFTLESS_CASES=1 runs this case again");
        let mut random = Random::new(seed);
        let mut fleet = RolloutTestFleet::new(if random.chance(500) { Kind::App } else { Kind::Profile });
        let may_undo = random.chance(500);
        for _ in 0..80 {
            fleet.anything(&mut random, may_undo);
        }
        fleet.heal();
        let agreed = desired(&fleet.hubs[0]);
        for replica in fleet.hubs.iter().chain(fleet.edges.iter().map(|edge| &edge.replica)) {
            assert_eq!(desired(replica), agreed, "all replicas admit alike");
        }
        assert!(agreed.iter().all(|release| !fleet.undone.contains(release)), "no site runs what was undone");
        let before = fleet.hubs[0].position();
        fleet.heal();
        assert_eq!(fleet.hubs[0].position(), before, "the hubs come to rest");
        phases.extend(fleet.rollouts(0).iter().map(|rollout| format!("{:?}", rollout.phase())));
    }
    assert!(phases.len() >= 6 || seeds(40).count() < 40, "the cases reach only {phases:?}");
}

#[test]
fn an_undo_wins_over_a_concurrent_finish() {
    for kind in [Kind::Profile, Kind::App] {
        let mut fleet = RolloutTestFleet::new(kind);
        fleet.start(0);
        fleet.heal();
        assert!(fleet.steer(1, 1, json!({"state": "Undo"})) && fleet.steer(0, 1, json!({"promoted": "All"})));
        fleet.coordinate(0);
        assert_eq!(desired(&fleet.hubs[0]), [1; 4]);
        fleet.carry(1, 0);
        assert_eq!(desired(&fleet.hubs[0]), [0; 4], "before any hub has acted");
        fleet.heal();
        let rollout = fleet.rollouts(2).remove(0);
        let spec = &rollout.subject.as_ref().unwrap().resource["spec"];
        assert!(
            [&spec["revision"], &spec["channels"]["stable"]].contains(&&json!(rollout.status_field("from"))),
            "older edges follow"
        );
        assert_eq!((rollout.status_field("phase"), fleet.hubs[2].conflicted()), ("Undone", vec![]));
    }
}

#[test]
fn concurrent_rollouts_of_one_subject_block_until_one_ends() {
    let mut fleet = RolloutTestFleet::new(Kind::Profile);
    fleet.start(0);
    fleet.coordinate(0);
    (0..4).for_each(|site| fleet.visit(site, 0));
    let running = desired(&fleet.hubs[0]);
    fleet.coordinate(0);
    fleet.start(1);
    fleet.coordinate(1);
    fleet.heal();
    assert_eq!((desired(&fleet.hubs[1]), running.iter().sum::<usize>()), (running, 1));
    assert!(fleet.rollouts(2).iter().all(|rollout| rollout.status_field("phase") == "Blocked"));
    fleet.steer(2, 1, json!({"state": "Abort"}));
    for _ in 0..6 {
        fleet.heal();
        fleet.coordinate(1);
    }
    assert_eq!((desired(&fleet.hubs[1]), fleet.rollouts(1)[1].phase()), ([2; 4], RolloutPhase::Finished));
}

#[test]
fn concurrent_thresholds_join_to_the_smaller() {
    let mut fleet = RolloutTestFleet::new(Kind::App);
    fleet.start(0);
    fleet.heal();
    fleet.steer(1, 1, json!({"coordinator": "b", "waves": [{"name": "one", "upTo": 3}]}));
    (0..2).for_each(|hub| fleet.coordinate(hub));
    assert_eq!([0, 1].map(|hub| desired(&fleet.hubs[hub]).iter().sum::<usize>()), [1, 3]);
    fleet.carry(0, 1);
    assert_eq!(desired(&fleet.hubs[1]), desired(&fleet.hubs[0]));
}

#[test]
fn archive_avoids_history_search_and_cannot_change_what_sites_run() {
    let mut fleet = RolloutTestFleet::new(Kind::Profile);
    fleet.start(0);
    let archive = format!("pos.{}", fleet.rollouts(0)[0].status_field("from"));
    let searches = |hub: &Replica| {
        let mut pins = PinnedRevisionCache::default();
        NamespaceInputs::collect(hub, "acme", &mut pins).unwrap();
        format!("{pins:?}") != format!("{:?}", PinnedRevisionCache::default())
    };
    assert!(!searches(&fleet.hubs[0]));
    fleet.patch(0, Kind::Profile, &archive, json!({"spec": {"values": {"release": "7"}}}));
    assert_eq!((searches(&fleet.hubs[0]), desired(&fleet.hubs[0])), (true, [0; 4]));
}

#[test]
fn rollout_does_not_start_with_an_older_hub_or_on_upgrade() {
    let mut fleet = RolloutTestFleet::new(Kind::App);
    put(&mut fleet.hubs[2], Kind::HubStatus, "", "c", json!({"spec": {}}));
    fleet.hubs[2].commit().unwrap();
    fleet.heal();
    fleet.start(0);
    let spec = fleet.rollouts(0)[0].view.resource["spec"].clone();
    put(&mut fleet.hubs[0], Kind::Rollout, "acme", "stored", json!({"spec": spec}));
    fleet.coordinate(0);
    let reasons = fleet
        .rollouts(0)
        .into_iter()
        .map(|rollout| rollout.obstacle(&fleet.hubs[0]).unwrap().unwrap().reason);
    assert_eq!(reasons.collect::<Vec<_>>(), ["OlderHub", "Stored"]);
}

/// The profile and the app are called `pos`. Rollout `r<n>` moves one of them to release n.
struct RolloutTestFleet {
    kind: Kind,
    hubs: Vec<Replica<MemoryStore>>,
    edges: Vec<RolloutTestEdge>,
    releases: usize,
    /// Releases whose rollout an operator has undone.
    undone: BTreeSet<usize>,
}

struct RolloutTestEdge {
    replica: Replica<MemoryStore>,
    relevant: RelevantObjects,
    /// The releases that the site ran, in order.
    ran: Vec<usize>,
}

impl RolloutTestFleet {
    fn new(kind: Kind) -> Self {
        let hubs: Vec<_> = HUBS.into_iter().zip(1..).collect();
        let sites: Vec<_> = SITES.into_iter().zip(10..).map(|(site, key)| ("acme", site, key)).collect();
        let authority = enrolled(&hubs, &sites);
        let edge = |key| RolloutTestEdge {
            replica: open(MemoryStore::new(), key, 1),
            relevant: RelevantObjects::default(),
            ran: vec![],
        };
        let hubs = hubs.iter().map(|(name, key)| hub_replica(&authority, name, *key)).collect();
        let mut fleet =
            Self { kind, hubs, edges: (10..14).map(edge).collect(), releases: 0, undone: BTreeSet::new() };
        fleet.release(0);
        fleet.patch(0, Kind::App, "pos", json!({"spec": {"channels": {"stable": "0"}}}));
        let mut spec = profile(0);
        spec["revision"] = json!(short(&revision(&spec)));
        fleet.patch(0, Kind::Profile, "pos", json!({"spec": spec}));
        fleet.heal();
        fleet
    }

    fn anything(&mut self, random: &mut Random, may_undo: bool) {
        let [hub, other, site] = [3, 3, 4].map(|end| random.below(end) as usize);
        let release = self.releases.saturating_sub(random.below(2) as usize);
        match random.below(32) {
            0..2 => self.start(hub),
            2..6 => {
                let states = ["Run", "Run", "Pause", "Pause", "Abort", if may_undo { "Undo" } else { "Run" }];
                self.steer(hub, release, json!({"state": random.pick(&states)}));
            }
            6 => drop(self.steer(hub, release, json!({"coordinator": HUBS[hub]}))),
            7 | 8 => drop(self.steer(hub, release, json!({"promoted": "All"}))),
            9 => {
                let before = desired(&self.hubs[hub]);
                if let Some(rollout) = random.pick(&self.rollouts(hub)) {
                    self.hubs[hub]
                        .write(DocumentWrite::new(
                            rollout.view.document.clone(),
                            ChangeRequest::Delete,
                            "mia",
                            0,
                        ))
                        .unwrap();
                    self.hubs[hub].commit().unwrap();
                }
                assert_eq!(desired(&self.hubs[hub]), before, "deleting a Rollout changes no site");
            }
            10 => {
                let labels = json!({"late": random.chance(500).then_some("yes")});
                self.patch(hub, Kind::Site, SITES[site], json!({"metadata": {"labels": labels}}));
            }
            11..17 => self.carry(hub, other),
            17..24 => self.coordinate(hub),
            _ => self.visit(site, hub),
        }
    }

    /// Writes as a client would, and returns whether the hub accepted the change.
    fn patch(&mut self, hub: usize, kind: Kind, name: &str, patch: Value) -> bool {
        let document = named(kind, name);
        let replica = &mut self.hubs[hub];
        let before = replica.get(&document).unwrap();
        let mut resource = before.as_ref().map_or(json!({}), |view| json!({"spec": view.resource["spec"]}));
        merge_patch(&mut resource, &patch);
        if keep_status(replica, &document, before.as_ref(), &mut resource).unwrap().is_some() {
            return false;
        }
        put(replica, kind, "acme", name, resource);
        if kind == Kind::Rollout {
            self.writer(hub).follow(&document).unwrap();
        }
        self.hubs[hub].commit().is_ok()
    }

    fn release(&mut self, hub: usize) {
        let spec = json!({"app": "pos", "version": self.releases.to_string(), "digest": format!("sha256:{:064}", self.releases)});
        self.patch(hub, Kind::Release, &format!("pos.{}", self.releases), json!({"spec": spec}));
    }

    fn start(&mut self, hub: usize) {
        self.releases += 1;
        let subject = if self.kind == Kind::App {
            self.release(hub);
            json!({"kind": "App", "name": "pos", "channel": "stable", "to": self.releases.to_string()})
        } else {
            self.patch(hub, Kind::Profile, "pos", json!({"spec": profile(self.releases)}));
            json!({"kind": "Profile", "name": "pos", "toRevision": revision(&profile(self.releases))})
        };
        let early = json!({"matchExpressions": [{"key": "late", "operator": "DoesNotExist"}]});
        let waves = json!([{"name": "one", "upTo": 1}, {"name": "early", "upTo": 3, "selector": early}]);
        let spec = json!({"subject": subject, "coordinator": HUBS[hub], "waves": waves});
        self.patch(hub, Kind::Rollout, &format!("r{}", self.releases), json!({"spec": spec}));
    }

    fn steer(&mut self, hub: usize, release: usize, spec: Value) -> bool {
        let name = format!("r{release}");
        let Some(rollout) = Rollout::read(&self.hubs[hub], &named(Kind::Rollout, &name)).unwrap() else {
            return false;
        };
        let is_taken = !rollout.status_field("id").is_empty()
            && self.patch(hub, Kind::Rollout, &name, json!({"spec": spec}));
        self.undone.extend((is_taken && spec["state"] == "Undo").then_some(release));
        is_taken
    }

    fn writer(&mut self, hub: usize) -> RolloutWriter<'_> {
        RolloutWriter { replica: &mut self.hubs[hub], hub: HUBS[hub], by: "hub", now_ms: 0 }
    }

    fn rollouts(&self, hub: usize) -> Vec<Rollout> {
        let views = self.hubs[hub].list(Kind::Rollout, None, &BTreeMap::new()).unwrap();
        views.into_iter().map(|view| Rollout::of(&self.hubs[hub], view).unwrap()).collect()
    }

    fn follow(&mut self, hub: usize) {
        for rollout in self.rollouts(hub) {
            self.writer(hub).follow(&rollout.view.document).unwrap();
        }
        self.hubs[hub].commit().unwrap();
    }

    fn coordinate(&mut self, hub: usize) {
        self.follow(hub);
        let facts = facts(&self.hubs[hub]);
        for rollout in self.rollouts(hub).iter().filter(|rollout| rollout.programme.coordinator == HUBS[hub])
        {
            let Some(moved) = rollout.running() else { continue };
            let mut sites = facts.each_ref().map(|site| RolloutSite {
                subject: site.subject(),
                rank: SiteRank::of(site.document.name()),
                is_affected: true,
                is_online: true,
                has_taken_up: site.taken_up().contains_key(&moved.id),
                progress: SiteRolloutProgress::Healthy,
            });
            sites.sort_by_key(|site| site.rank);
            let decision = Coordinator::default().decide(&rollout.programme, moved, &sites, 0);
            self.writer(hub).carry_out(rollout, &decision).unwrap();
        }
        self.hubs[hub].commit().unwrap();
    }

    fn carry(&mut self, from: usize, to: usize) {
        if let Ok([from, to]) = self.hubs.get_disjoint_mut([from, to]) {
            carry(from, to);
        }
    }

    /// Replicates from a hub to a site, which then resolves as an edge would and reports its status.
    fn visit(&mut self, site: usize, hub: usize) {
        let RolloutTestEdge { replica, relevant, ran } = &mut self.edges[site];
        carry(&self.hubs[hub], replica);
        let (survey, background) = survey_with_inputs(replica, "acme", SITES[site], relevant).unwrap();
        let (facts, resolution) = survey.site.unwrap();
        if let Some(taken_up) =
            RolloutAdmission::of(&background.unwrap().inputs, &facts, &resolution).taken_up
        {
            put(replica, Kind::SiteStatus, "acme", SITES[site], json!({"status": {"takenUp": taken_up}}));
            replica.commit().unwrap();
        }
        let release = release(&resolution.to_json());
        if ran.last() != Some(&release) {
            let is_back = ran.contains(&release);
            assert!(
                !is_back || !self.undone.is_empty(),
                "without an undo, a site returns to {release} after {ran:?}"
            );
            ran.push(release);
        }
        carry(replica, &mut self.hubs[hub]);
    }

    fn heal(&mut self) {
        for _ in 0..3 {
            [(1, 0), (2, 0), (0, 1), (0, 2)].into_iter().for_each(|(from, to)| self.carry(from, to));
            (0..3).for_each(|hub| self.follow(hub));
        }
        (0..8).for_each(|turn| self.visit(turn % 4, 0));
        (1..3).for_each(|hub| self.carry(0, hub));
    }
}

/// Returns the release that each site should run, as a replica sees it.
fn desired(replica: &Replica) -> [usize; 4] {
    let inputs = NamespaceInputs::collect(replica, "acme", &mut PinnedRevisionCache::default()).unwrap();
    facts(replica).map(|site| {
        let resolution = resolve(&inputs.inputs(&site));
        assert_eq!(resolve(&inputs.of_many().inputs(&site)), resolution);
        release(&resolution.to_json())
    })
}

fn release(config: &Value) -> usize {
    let both = [&config["values"]["release"], &config["apps"]["pos"]["version"]];
    both.iter()
        .map(|text| text.as_str().unwrap_or_else(|| panic!("{config}")).parse::<usize>().unwrap())
        .sum()
}

fn facts(replica: &Replica) -> [SiteFacts; 4] {
    SITES.map(|site| SiteFacts::collect(replica, &named(Kind::Site, site)).unwrap().unwrap())
}

fn profile(release: usize) -> Value {
    let apps = json!([{"app": "pos", "channel": "stable"}]);
    json!({"priority": 1, "selector": {"matchAll": true}, "values": {"release": release.to_string()}, "apps": apps})
}

fn named(kind: Kind, name: &str) -> Document {
    Document::new(kind, "acme", name).unwrap()
}

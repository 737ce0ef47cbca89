//! Simulates a rollout over thousands of sites in virtual time, for tests and benchmarks.
//!
//! Two hubs have real replicas and run the real coordinator. Sites run the real admission logic on the last profile
//! that they received, while their links, reports and hooks are modelled. Each retail store consists of three sites.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{Replica, WriteError};
use driftless_core::resolve::moves::{Moves, REVISION_SLOT, Rank};
use driftless_core::resolve::{SiteInput, Subject, revision};
use driftless_core::store::MemoryStore;
use driftless_core::testing::random::Random;
use driftless_core::testing::{carry, enrolled, open, put};
use serde_json::{Value, json};

use super::{Coordinator, Decision, KNOWN, Phase, Progress, Rollout, Site, Writer};

const HUBS: [&str; 2] = ["eu", "us"];
/// Seconds from the start of the partition until the first coordinator is killed, and until it is back with all links
/// restored.
const KILLED_AFTER: u64 = 25;
const HEALED_AFTER: u64 = 300;
/// Seconds after which the offline sites reconnect, and after which the simulation ends.
const DAWN: u64 = 480;
const END: u64 = 500;
static NO_CLAIMS: BTreeMap<String, String> = BTreeMap::new();

/// Parameters of a simulated rollout.
#[derive(Debug, Clone)]
pub struct Scenario {
    /// The number of sites.
    pub sites: usize,
    /// Share of sites, per thousand, that are offline until shortly before the end.
    pub dark_per_mille: u64,
    /// Share of sites, per thousand, whose hook fails on the target.
    pub failing_per_mille: u64,
    /// Rollout step at which the regions are partitioned. The coordinator is killed soon afterwards.
    pub cut_at_step: Option<u32>,
    /// The spec of the `Rollout`, without subject and coordinator.
    pub spec: Value,
}

/// Results of a simulated rollout.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// The phase at each hub.
    pub phases: Vec<Phase>,
    /// The status of the `Rollout`.
    pub status: Value,
    /// Whether the other hub took over.
    pub was_taken_over: bool,
    /// Highest number of steps counted by either hub.
    pub steps: u32,
    /// Number of sites that activated the target during the rollout.
    pub touched: usize,
    /// Number of sites that activated the target and whose hook failed.
    pub failed: usize,
    /// Highest number of failed sites connected to a hub at a time when it advanced the rollout.
    pub failed_before_step: usize,
    /// Number of sites, including offline ones, that should run the target at the end.
    pub at_target: usize,
    /// Number of times that a site went back from the target.
    pub returned: usize,
    /// Highest number of sites in one retail store that were down at the same time.
    pub down_in_store: usize,
}

struct Modelled {
    name: String,
    labels: BTreeMap<String, String>,
    rank: Rank,
    region: usize,
    is_dark: bool,
    fails: bool,
    busy_until: u64,
    report: Arc<Report>,
}

#[derive(Debug, Clone, Default)]
struct Report {
    taken_up: BTreeMap<String, u64>,
    wants_target: bool,
    is_busy: bool,
}

struct Hub {
    name: &'static str,
    replica: Replica<MemoryStore>,
    coordinator: Coordinator,
    /// The last report of each site, and whether the site is currently reachable from this hub.
    heard: Vec<(Arc<Report>, bool)>,
}

impl Scenario {
    /// Creates a scenario in which 10 % of sites are offline, the release fails on 3 %, the regions are partitioned and
    /// the coordinator dies. Each step admits 5 % of the sites.
    pub fn troubled(sites: usize, failures_max: usize) -> Self {
        let wave = |share| json!({"name": format!("to-{share}"), "upTo": format!("{share}%"), "maxConcurrent": sites / 20, "soak": "5s"});
        let spec = json!({"waves": ([10, 50, 100].map(wave)), "budget": {"maxFailed": failures_max}, "onFailure": "Rollback", "takeoverAfter": "10s"});
        Self { sites, dark_per_mille: 100, failing_per_mille: 30, cut_at_step: Some(3), spec }
    }

    /// Runs the scenario, deterministically for a given seed.
    pub fn run(&self, seed: u64) -> Result<Outcome, WriteError> {
        let mut random = Random::new(seed);
        let mut sites: Vec<Modelled> = (0..self.sites).map(|number| self.site(number, &mut random)).collect();
        sites.sort_by_key(|site| site.rank);
        let mut hubs = self.hubs()?;
        let mut outcome = Outcome::default();
        let mut cut_at = None;
        for now in 0..END {
            cut_at = cut_at.or(self.cut_at_step.filter(|step| outcome.steps >= *step).map(|_| now));
            let apart_for = cut_at.map(|at| now - at).filter(|seconds| *seconds < HEALED_AFTER);
            if apart_for.is_none() {
                let [eu, us] = &mut hubs;
                carry(&eu.replica, &mut us.replica);
                carry(&us.replica, &mut eu.replica);
            }
            for (region, hub) in hubs.iter_mut().enumerate() {
                if region == 0 && apart_for.is_some_and(|seconds| seconds >= KILLED_AFTER) {
                    hub.coordinator = Coordinator::default();
                    continue;
                }
                let rollout = hub.rollout()?;
                let moves = moves(&rollout);
                for (site, heard) in sites.iter_mut().zip(&mut hub.heard) {
                    heard.1 =
                        (!site.is_dark || now >= DAWN) && (site.region == region || apart_for.is_none());
                    if heard.1 && site.region == region {
                        outcome.returned +=
                            usize::from(site.act(&moves, rollout.said("to"), now, &mut random));
                    }
                    if heard.1 {
                        heard.0 = Arc::clone(&site.report);
                    }
                }
                let linked = apart_for.is_none().then(|| HUBS[1 - region].to_owned()).into_iter().collect();
                hub.act(&sites, &linked, now * 1_000, &mut outcome)?;
            }
            let mut down: BTreeMap<&str, usize> = BTreeMap::new();
            sites
                .iter()
                .filter(|site| site.report.is_busy)
                .for_each(|site| *down.entry(&site.labels["store"]).or_default() += 1);
            outcome.down_in_store = down.into_values().fold(outcome.down_in_store, usize::max);
        }
        let touched = sites.iter().filter(|site| !site.report.taken_up.is_empty());
        let [eu, us] = [hubs[0].rollout()?, hubs[1].rollout()?];
        Ok(Outcome {
            phases: vec![eu.phase(), us.phase()],
            status: eu.view.resource["status"].clone(),
            was_taken_over: eu.programme.previous_coordinator.is_some(),
            failed: touched.clone().filter(|site| site.fails).count(),
            touched: touched.count(),
            at_target: sites.iter().filter(|site| site.report.wants_target).count(),
            ..outcome
        })
    }

    fn site(&self, number: usize, random: &mut Random) -> Modelled {
        let name = format!("till-{number}-{}", random.below(100));
        Modelled {
            labels: [("store".to_owned(), (number / 3).to_string())].into(),
            rank: Rank::of(&name),
            name,
            region: number / 3 % 2,
            is_dark: random.chance(self.dark_per_mille),
            // Each region has its share of failures.
            fails: (number / 6 * 3 + number % 3) as u64 * self.failing_per_mille % 1_000
                < self.failing_per_mille,
            busy_until: 0,
            report: Arc::default(),
        }
    }

    fn hubs(&self) -> Result<[Hub; 2], WriteError> {
        let mut fleet = enrolled(&[(HUBS[0], 1), (HUBS[1], 2)], &[]);
        let mut spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"release": 1}});
        put(&mut fleet, Kind::Profile, "acme", "base", json!({"spec": spec}));
        spec["revision"] = json!(revision(&spec));
        spec["values"]["release"] = json!(2);
        put(&mut fleet, Kind::Profile, "acme", "base", json!({"spec": spec}));
        let mut spec = self.spec.clone();
        spec["subject"] = json!({"kind": "Profile", "name": "base"});
        spec["coordinator"] = json!(HUBS[0]);
        put(
            &mut fleet,
            Kind::Rollout,
            "acme",
            "release",
            json!({"spec": spec, "status": {"phase": "Pending"}}),
        );
        fleet.commit()?;
        Ok([(HUBS[0], 1), (HUBS[1], 2)].map(|(name, key)| Hub {
            name,
            replica: hub_replica(&fleet, name, key),
            coordinator: Coordinator::default(),
            heard: vec![(Arc::default(), false); self.sites],
        }))
    }
}

/// Opens a hub's replica with the fleet's events and a status that announces support for rollouts.
pub(super) fn hub_replica(fleet: &Replica, name: &str, key: u16) -> Replica<MemoryStore> {
    let mut replica = open(MemoryStore::new(), key, key.into());
    carry(fleet, &mut replica);
    put(&mut replica, Kind::HubStatus, "", name, json!({"spec": {KNOWN: true}}));
    replica.commit().expect("memory does not fail");
    replica
}

impl Hub {
    fn rollout(&self) -> Result<Rollout, WriteError> {
        let document = Document::new(Kind::Rollout, "acme", "release").expect("a valid name");
        Ok(Rollout::read(&self.replica, &document)?.expect("the simulation deletes nothing"))
    }

    fn writer(&mut self, now_ms: u64) -> Writer<'_> {
        Writer { replica: &mut self.replica, hub: self.name, by: self.name, now_ms }
    }

    fn act(
        &mut self,
        sites: &[Modelled],
        linked: &BTreeSet<String>,
        now_ms: u64,
        outcome: &mut Outcome,
    ) -> Result<(), WriteError> {
        let document = self.rollout()?.view.document;
        self.writer(now_ms).follow(&document)?;
        let rollout = self.rollout()?;
        if !rollout.phase().is_over()
            && self.coordinator.takes_over(&rollout.programme, self.name, linked, now_ms)
        {
            self.writer(now_ms).take_over(&rollout)?;
        } else if let Some(moved) = rollout.running().filter(|_| rollout.programme.coordinator == self.name) {
            let heard = sites.iter().zip(&self.heard);
            let seen: Vec<Site<'_>> =
                heard.clone().map(|(site, (report, is_online))| site.seen(report, *is_online)).collect();
            let decision = self.coordinator.decide(&rollout.programme, moved, &seen, now_ms);
            if matches!(decision, Decision::Move(_) | Decision::Finish) {
                // Count the sites' actual state, regardless of what they have reported.
                let failed = heard
                    .filter(|(site, (_, is_online))| *is_online && site.fails && site.report.wants_target);
                outcome.failed_before_step = outcome.failed_before_step.max(failed.count());
                outcome.steps = outcome.steps.max(moved.steps + 1);
            }
            self.writer(now_ms).carry_out(&rollout, &decision)?;
        }
        self.replica.commit()?;
        Ok(())
    }
}

impl Modelled {
    fn subject(&self) -> Subject<'_> {
        Subject::new(
            SiteInput { namespace: "acme", name: &self.name, labels: &self.labels, spec: &Value::Null },
            &NO_CLAIMS,
        )
    }

    /// Resolves the site and starts its hook if the result has changed. Returns whether the site goes back from the
    /// target.
    fn act(&mut self, moves: &Moves, target: &str, now: u64, random: &mut Random) -> bool {
        if now < self.busy_until {
            return false;
        }
        let admitting = moves.admitting(REVISION_SLOT, &self.subject(), &self.report.taken_up);
        let wants_target = admitting.is_some() || moves.base(REVISION_SLOT) == target;
        let changes = wants_target != self.report.wants_target;
        if changes || self.report.is_busy {
            let report = Arc::make_mut(&mut self.report);
            report.taken_up.extend(admitting.map(|moved| (moved.id.clone(), 1)));
            report.wants_target = wants_target;
            report.is_busy = changes;
            self.busy_until = if changes { now + random.within(1..5) } else { now };
        }
        changes && !wants_target
    }

    fn seen(&self, report: &Report, is_online: bool) -> Site<'_> {
        let progress = match report {
            Report { is_busy: true, .. } => Progress::Updating,
            Report { wants_target: true, .. } if self.fails => Progress::Failed("exit code 1".to_owned()),
            Report { .. } => Progress::Healthy,
        };
        Site {
            subject: self.subject(),
            rank: self.rank,
            is_affected: true,
            is_online,
            has_taken_up: !report.taken_up.is_empty(),
            progress,
        }
    }
}

fn moves(rollout: &Rollout) -> Moves {
    rollout.subject.as_ref().map(|subject| Moves::of(&subject.resource)).unwrap_or_default()
}

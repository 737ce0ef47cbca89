//! Simulates a rollout over thousands of sites in virtual time, for tests and benchmarks.
//!
//! Two hubs have real replicas and run the real coordinator. Sites run the real admission logic on the last profile
//! that they received, while their links, reports and hooks are modelled. Each retail store consists of three sites.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{Replica, WriteError};
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMoves, SiteRank};
use driftless_core::resolve::{SiteAttributes, SiteInput, revision};
use driftless_core::store::MemoryStore;
use driftless_core::testing::random::Random;
use driftless_core::testing::{carry, enrolled, open, put};
use serde_json::{Value, json};

use super::{
    Coordinator, KNOWN, Rollout, RolloutDecision, RolloutPhase, RolloutSite, RolloutWriter,
    SiteRolloutProgress,
};

#[doc(hidden)]
pub use crate::compat::rollout_simulation::*;

const HUBS: [&str; 2] = ["eu", "us"];
/// Seconds from the start of the partition until the first coordinator is killed, and until it is back with all links
/// restored.
const KILLED_AFTER: u64 = 25;
const HEALED_AFTER: u64 = 300;
/// Seconds after which the offline sites reconnect, and after which the simulation ends.
const RECONNECT_AT: u64 = 480;
const END: u64 = 500;
static NO_CLAIMS: BTreeMap<String, String> = BTreeMap::new();

/// Parameters of a simulated rollout.
#[derive(Debug, Clone)]
pub struct RolloutScenario {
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
pub struct RolloutOutcome {
    /// The phase at each hub.
    pub phases: Vec<RolloutPhase>,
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

struct SimulatedRolloutSite {
    name: String,
    labels: BTreeMap<String, String>,
    rank: SiteRank,
    region: usize,
    is_dark: bool,
    fails: bool,
    busy_until: u64,
    report: Arc<SimulatedSiteReport>,
}

#[derive(Debug, Clone, Default)]
struct SimulatedSiteReport {
    taken_up: BTreeMap<String, u64>,
    wants_target: bool,
    is_busy: bool,
}

struct SimulatedRolloutHub {
    name: &'static str,
    replica: Replica<MemoryStore>,
    coordinator: Coordinator,
    /// The last report of each site, and whether the site is currently reachable from this hub.
    reports: Vec<(Arc<SimulatedSiteReport>, bool)>,
}

impl RolloutScenario {
    /// Creates a scenario in which 10 % of sites are offline, the release fails on 3 %, the regions are partitioned and
    /// the coordinator dies. Each step admits 5 % of the sites.
    pub fn troubled(sites: usize, failures_max: usize) -> Self {
        let wave = |share| json!({"name": format!("to-{share}"), "upTo": format!("{share}%"), "maxConcurrent": sites / 20, "soak": "5s"});
        let spec = json!({"waves": ([10, 50, 100].map(wave)), "budget": {"maxFailed": failures_max}, "onFailure": "Rollback", "takeoverAfter": "10s"});
        Self { sites, dark_per_mille: 100, failing_per_mille: 30, cut_at_step: Some(3), spec }
    }

    /// Runs the scenario, deterministically for a given seed.
    pub fn run(&self, seed: u64) -> Result<RolloutOutcome, WriteError> {
        let mut random = Random::new(seed);
        let mut sites: Vec<SimulatedRolloutSite> =
            (0..self.sites).map(|number| self.site(number, &mut random)).collect();
        sites.sort_by_key(|site| site.rank);
        let mut hubs = self.hubs()?;
        let mut outcome = RolloutOutcome::default();
        let mut cut_at = None;
        for now in 0..END {
            cut_at = cut_at.or(self.cut_at_step.filter(|step| outcome.steps >= *step).map(|_| now));
            let partitioned_for = cut_at.map(|at| now - at).filter(|seconds| *seconds < HEALED_AFTER);
            if partitioned_for.is_none() {
                let [eu, us] = &mut hubs;
                carry(&eu.replica, &mut us.replica);
                carry(&us.replica, &mut eu.replica);
            }
            for (region, hub) in hubs.iter_mut().enumerate() {
                if region == 0 && partitioned_for.is_some_and(|seconds| seconds >= KILLED_AFTER) {
                    hub.coordinator = Coordinator::default();
                    continue;
                }
                let rollout = hub.rollout()?;
                let moves = moves(&rollout);
                for (site, last_seen) in sites.iter_mut().zip(&mut hub.reports) {
                    last_seen.1 = (!site.is_dark || now >= RECONNECT_AT)
                        && (site.region == region || partitioned_for.is_none());
                    if last_seen.1 && site.region == region {
                        outcome.returned +=
                            usize::from(site.act(&moves, &rollout.status().to, now, &mut random));
                    }
                    if last_seen.1 {
                        last_seen.0 = Arc::clone(&site.report);
                    }
                }
                let linked =
                    partitioned_for.is_none().then(|| HUBS[1 - region].to_owned()).into_iter().collect();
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
        Ok(RolloutOutcome {
            phases: vec![eu.phase(), us.phase()],
            status: eu.view.status().clone(),
            was_taken_over: eu.programme.previous_coordinator.is_some(),
            failed: touched.clone().filter(|site| site.fails).count(),
            touched: touched.count(),
            at_target: sites.iter().filter(|site| site.report.wants_target).count(),
            ..outcome
        })
    }

    fn site(&self, number: usize, random: &mut Random) -> SimulatedRolloutSite {
        let name = format!("till-{number}-{}", random.below(100));
        SimulatedRolloutSite {
            labels: [("store".to_owned(), (number / 3).to_string())].into(),
            rank: SiteRank::of(&name),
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

    fn hubs(&self) -> Result<[SimulatedRolloutHub; 2], WriteError> {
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
        Ok([(HUBS[0], 1), (HUBS[1], 2)].map(|(name, key)| SimulatedRolloutHub {
            name,
            replica: hub_replica(&fleet, name, key),
            coordinator: Coordinator::default(),
            reports: vec![(Arc::default(), false); self.sites],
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

impl SimulatedRolloutHub {
    fn rollout(&self) -> Result<Rollout, WriteError> {
        let document = Document::new(Kind::Rollout, "acme", "release").expect("a valid name");
        Ok(Rollout::read(&self.replica, &document)?.expect("the simulation deletes nothing"))
    }

    fn writer(&mut self, now_ms: u64) -> RolloutWriter<'_> {
        RolloutWriter { replica: &mut self.replica, hub: self.name, by: self.name, now_ms }
    }

    fn act(
        &mut self,
        sites: &[SimulatedRolloutSite],
        linked: &BTreeSet<String>,
        now_ms: u64,
        outcome: &mut RolloutOutcome,
    ) -> Result<(), WriteError> {
        let document = self.rollout()?.view.document;
        self.writer(now_ms).follow(&document)?;
        let rollout = self.rollout()?;
        if !rollout.phase().is_over()
            && self.coordinator.takes_over(&rollout.programme, self.name, linked, now_ms)
        {
            self.writer(now_ms).take_over(&rollout)?;
        } else if let Some(moved) = rollout.running().filter(|_| rollout.programme.coordinator == self.name) {
            let last_seen = sites.iter().zip(&self.reports);
            let seen: Vec<RolloutSite<'_>> =
                last_seen.clone().map(|(site, (report, is_online))| site.seen(report, *is_online)).collect();
            let decision = self.coordinator.decide(&rollout.programme, moved, &seen, now_ms);
            if matches!(decision, RolloutDecision::Move(_) | RolloutDecision::Finish) {
                // Count the sites' actual state, regardless of what they have reported.
                let failed = last_seen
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

impl SimulatedRolloutSite {
    fn subject(&self) -> SiteAttributes<'_> {
        SiteAttributes::new(
            SiteInput { namespace: "acme", name: &self.name, labels: &self.labels, spec: &Value::Null },
            &NO_CLAIMS,
        )
    }

    /// Resolves the site and starts its hook if the result has changed. Returns whether the site goes back from the
    /// target.
    fn act(&mut self, moves: &RolloutMoves, target: &str, now: u64, random: &mut Random) -> bool {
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

    fn seen(&self, report: &SimulatedSiteReport, is_online: bool) -> RolloutSite<'_> {
        let progress = match report {
            SimulatedSiteReport { is_busy: true, .. } => SiteRolloutProgress::Updating,
            SimulatedSiteReport { wants_target: true, .. } if self.fails => {
                SiteRolloutProgress::Failed("exit code 1".to_owned())
            }
            SimulatedSiteReport { .. } => SiteRolloutProgress::Healthy,
        };
        RolloutSite {
            subject: self.subject(),
            rank: self.rank,
            is_affected: true,
            is_online,
            has_taken_up: !report.taken_up.is_empty(),
            progress,
        }
    }
}

fn moves(rollout: &Rollout) -> RolloutMoves {
    rollout.subject.as_ref().map(|subject| RolloutMoves::of(&subject.resource)).unwrap_or_default()
}

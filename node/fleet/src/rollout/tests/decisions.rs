//! Tests of the coordinator's individual rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use driftless_core::resolve::moves::{Move, Rank};
use driftless_core::resolve::{SiteInput, Subject};
use serde_json::{Value, json};

use crate::rollout::{Coordinator, Decision, Programme, Progress, Site};

#[test]
fn a_site_has_to_be_healthy_for_the_whole_soak_time() {
    let mut run =
        Run::of(json!({"waves": [{"name": "a", "upTo": 3, "soak": "1.5h"}], "budget": {"maxFailed": 1}}));
    assert_eq!([run.after(0), run.after(0)], ["3 admitted", "Updating"]);
    run.arrive();
    assert_eq!(run.after(0), "Soaking");
    run.sites[0].progress = Progress::Failed("slow".to_owned());
    assert_eq!(run.after(1), "Soaking");
    run.sites[0].progress = Progress::Healthy;
    run.sites[1].progress = Progress::Failed("slow".to_owned());
    assert_eq!(run.after(88), "Pause", "a site that recovered still counts");
    run.sites[1].is_online = false;
    assert_eq!([run.after(0), run.after(1)], ["Soaking", "40 admitted"], "an offline site does not");
}

#[test]
fn a_change_that_takes_its_sites_offline_goes_no_further() {
    let mut run = Run::of(json!({"waves": [{"name": "a", "upTo": 1}]}));
    run.sites[0].is_online = false;
    assert_eq!(run.after(0), "2 admitted", "the canary is a connected site");
    run.sites[1].is_affected = false;
    assert_eq!(run.after(0), "2 admitted", "another site replaces one that left");
    run.sites[2].has_taken_up = true;
    run.sites[2].is_online = false;
    assert_eq!(run.after(600), "NoEvidence");
    run.spec["promoted"] = json!("a");
    assert_eq!(run.after(0), "39 admitted");
}

#[test]
fn a_wave_waits_for_windows_and_by_policy_for_offline_sites_but_not_for_holds() {
    for (policy, progress, is_online, expected) in [
        ("SkipAndCatchUp", Progress::OutsideWindow, true, "Window"),
        ("SkipAndCatchUp", Progress::Prefetching, true, "Prefetching"),
        ("SkipAndCatchUp", Progress::Held, true, "finished"),
        ("SkipAndCatchUp", Progress::Older, true, "finished"),
        ("SkipAndCatchUp", Progress::Updating, false, "finished"),
        ("SkipAndCatchUp", Progress::Updating, true, "Pause"),
        ("Wait", Progress::Updating, false, "Offline"),
    ] {
        let mut run = Run::of(json!({"offlinePolicy": policy}));
        run.after(0);
        run.arrive();
        run.sites[7] = Site { progress, is_online, has_taken_up: false, ..run.sites[7].clone() };
        run.after(0);
        assert_eq!(run.after(11), expected, "{:?}", run.sites[7]);
    }
}

#[test]
fn sites_that_join_or_leave_delay_nothing() {
    let mut run = Run::of(json!({"waves": [{"name": "a", "upTo": "50%", "approval": "Manual"}]}));
    let joining = run.sites.remove(0);
    assert_eq!([run.after(0), run.after(0)], ["20 admitted", "Updating"]);
    run.sites.remove(3);
    run.sites[4].is_affected = false;
    run.arrive();
    run.sites.insert(0, joining);
    assert_eq!(run.after(0), "Approval");
}

#[test]
fn a_rollout_that_cannot_keep_its_limits_says_so() {
    assert_eq!(Run::of(json!({"waves": [{"name": "a", "maxConcurrent": 1}]})).after(0), "TooManyMoves");
    let mut run = Run::of(json!({"disruptionBudgets": [{"groupBy": [], "maxUnavailable": 1}]}));
    run.sites[5].is_online = false;
    assert_eq!(run.after(0), "1 admitted", "only the site that is down anyway");
    assert_eq!(run.after(0), "DisruptionBudget");
    let mut run = Run::of(json!({"selector": {"matchLabels": {"a": "b"}}, "promoted": "rest"}));
    assert_eq!([run.after(0), run.after(0)], ["0 admitted", "OutsideSelector"]);
}

#[test]
fn one_hub_takes_over_and_only_if_the_policy_says_so() {
    let takes_over = |spec: &Value, hub: &str, linked: &[&str]| {
        let linked: BTreeSet<String> = linked.iter().map(|hub| (*hub).to_owned()).collect();
        let mut coordinator = Coordinator::default();
        [0, 60_000]
            .map(|now_ms| coordinator.takes_over(&Programme::read(spec).unwrap(), hub, &linked, now_ms))
            == [false, true]
    };
    let spec = json!({"coordinator": "a", "takeoverAfter": "1m"});
    assert!(
        takes_over(&spec, "b", &["c"]) && !takes_over(&spec, "c", &["b"]) && !takes_over(&spec, "b", &["a"])
    );
    assert!(!takes_over(&json!({"coordinator": "a"}), "b", &[]));
    let taken = json!({"coordinator": "b", "previousCoordinator": "a", "takeoverAfter": "1m"});
    assert!(!takes_over(&taken, "a", &["c"]) && takes_over(&taken, "c", &["a"]));
}

/// A rollout over forty healthy sites.
#[derive(Default)]
struct Run {
    spec: Value,
    sites: Vec<Site<'static>>,
    moved: Move,
    coordinator: Coordinator,
    now_ms: u64,
}

impl Run {
    fn of(spec: Value) -> Self {
        static NAMES: LazyLock<Vec<String>> =
            LazyLock::new(|| (0..40).map(|number| format!("store-{number}")).collect());
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        let site = |name: &'static String| Site {
            subject: Subject::new(
                SiteInput { namespace: "acme", name, labels: &NONE, spec: &Value::Null },
                &NONE,
            ),
            rank: Rank::of(name),
            is_affected: true,
            is_online: true,
            has_taken_up: false,
            progress: Progress::Healthy,
        };
        let mut sites: Vec<Site<'_>> = NAMES.iter().map(site).collect();
        sites.sort_by_key(|site| site.rank);
        Self {
            moved: Move { selector: spec.get("selector").cloned(), ..Move::default() },
            spec,
            sites,
            ..Self::default()
        }
    }

    fn arrive(&mut self) {
        self.sites.iter_mut().for_each(|site| site.has_taken_up = site.is_admitted(&self.moved));
    }

    fn after(&mut self, minutes: u64) -> String {
        self.now_ms += minutes * 60_000;
        match self.coordinator.decide(
            &Programme::read(&self.spec).unwrap(),
            &self.moved,
            &self.sites,
            self.now_ms,
        ) {
            Decision::Wait(wait) => wait.reason.to_owned(),
            Decision::Stop(state, _) => format!("{state:?}"),
            Decision::Finish => "finished".to_owned(),
            Decision::Move(moved) => {
                self.moved = *moved;
                format!("{} admitted", self.sites.iter().filter(|site| site.is_admitted(&self.moved)).count())
            }
        }
    }
}

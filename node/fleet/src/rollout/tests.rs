#![allow(clippy::unwrap_used)]

mod decisions;
mod replicas;

use driftless_core::testing::random::seeds;
use serde_json::json;

use super::simulation::RolloutScenario;
use super::{MOVES_MAX, RolloutPhase};

#[test]
fn a_bad_release_stops_within_its_budget_and_one_step() {
    for seed in seeds(2) {
        let outcome = RolloutScenario::troubled(1_000, 6).run(seed).unwrap();
        assert!(outcome.failed_before_step <= 6 && outcome.failed > 6, "seed {seed}: {outcome:?}");
        assert_eq!(outcome.phases, [RolloutPhase::Undone; 2], "seed {seed}: {outcome:?}");
        assert_eq!(outcome.at_target, 0, "seed {seed}: {outcome:?}");
    }
}

#[test]
fn takeover_completes_rollout_without_reverting_any_site() {
    for seed in seeds(2) {
        let outcome = RolloutScenario::troubled(1_000, 60).run(seed).unwrap();
        assert!(
            outcome.was_taken_over && outcome.status["coordinatedApart"] == true,
            "seed {seed}: {outcome:?}"
        );
        assert_eq!(outcome.phases, [RolloutPhase::Finished; 2], "seed {seed}: {outcome:?}");
        assert_eq!((outcome.at_target, outcome.returned), (1_000, 0), "seed {seed}");
        assert!(outcome.steps <= MOVES_MAX);
    }
}

#[test]
fn disruption_budget_keeps_two_sites_per_store_up() {
    let mut spec = json!({"waves": [{"name": "first", "upTo": "10%"}]});
    let run = |spec| {
        RolloutScenario { sites: 3_000, dark_per_mille: 0, failing_per_mille: 0, cut_at_step: None, spec }
            .run(1)
            .unwrap()
    };
    assert_eq!(run(spec.clone()).down_in_store, 3, "without a budget, whole stores go down");
    spec["disruptionBudgets"] = json!([{"groupBy": ["store"], "minAvailable": 2}]);
    let outcome = run(spec);
    assert_eq!(
        (outcome.down_in_store, outcome.at_target, outcome.phases[0]),
        (1, 3_000, RolloutPhase::Finished)
    );
    assert!(outcome.steps <= 10, "{outcome:?}");
}

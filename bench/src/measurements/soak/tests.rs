#![allow(clippy::unwrap_used)]

use super::*;

fn soaked(policy: CheckpointPolicy) -> (SoakParameters, SoakResults) {
    let shape = SoakParameters { days: 4, machines: 4, policy, engine: StoreEngine::Sled };
    let dir = tempfile::tempdir().unwrap();
    let soaked = soak(&shape, dir.path(), inspect).unwrap();
    (shape, soaked)
}

/// Returns the growth problems, except those about memory and timing, which other tests in this process distort.
fn problems_except_memory_and_timing(shape: &SoakParameters, soaked: &SoakResults) -> Vec<String> {
    let mut said = growth_problems(soaked, &SoakLimits::of(shape, soaked));
    said.retain(|complaint| !complaint.contains("resident") && !complaint.contains("first read"));
    said
}

#[test]
#[ignore = "second tier: large"]
fn stored_events_are_bounded_by_checkpoints_and_growth_is_reported_without_them() {
    let (shape, kept_short) = soaked(CheckpointPolicy::default());
    let days = &kept_short.days;
    let installed: usize = (0..4).map(|index| index * 37 % CHANGES_BEFORE).sum();
    assert_eq!(days[3].events as usize, 4 * 4 * 144 + installed);
    assert!(days[3].checkpoints > 20, "{days:?}");
    let grown = problems_except_memory_and_timing(&shape, &kept_short);
    assert!(!grown.iter().any(|said| said.contains("events held") || said.contains("live")), "{grown:?}");
    for day in days {
        let most = 4 * shape.policy.events_max * 4 / 3 + 20;
        assert!(day.site.inspection.events <= most && day.hub.inspection.events <= most, "{day:?}");
    }

    let never = CheckpointPolicy { events_max: u64::MAX, bytes_max: u64::MAX };
    let (_, endless) = soaked(never);
    assert_eq!(endless.days[3].checkpoints, 0);
    let said = problems_except_memory_and_timing(&shape, &endless);
    for store in ["site", "hub"] {
        assert!(said.iter().any(|said| said.starts_with(store) && said.contains("events held")), "{said:?}");
    }
    assert!(section("soak".to_owned(), &shape, &endless).failed().is_some());
}

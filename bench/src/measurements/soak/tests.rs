#![allow(clippy::unwrap_used)]

use super::*;

fn soaked(policy: CheckpointPolicy) -> (Shape, Soaked) {
    let shape = Shape { days: 4, machines: 4, policy, engine: StoreEngine::Sled };
    let dir = tempfile::tempdir().unwrap();
    let soaked = soak(&shape, dir.path(), look).unwrap();
    (shape, soaked)
}

/// Returns the growth problems, except those about memory and timing, which other tests in this process distort.
fn complaints_but_of_this_process(shape: &Shape, soaked: &Soaked) -> Vec<String> {
    let mut said = complaints(soaked, &Allowed::of(shape, soaked));
    said.retain(|complaint| !complaint.contains("resident") && !complaint.contains("first read"));
    said
}

#[test]
#[ignore = "second tier: large"]
fn events_held_do_not_grow_with_days_and_without_checkpoints_they_would_and_it_is_said() {
    let (shape, kept_short) = soaked(CheckpointPolicy::default());
    let days = &kept_short.days;
    let installed: usize = (0..4).map(|index| index * 37 % CHANGES_BEFORE).sum();
    assert_eq!(days[3].events as usize, 4 * 4 * 144 + installed);
    assert!(days[3].checkpoints > 20, "{days:?}");
    let grown = complaints_but_of_this_process(&shape, &kept_short);
    assert!(!grown.iter().any(|said| said.contains("events held") || said.contains("live")), "{grown:?}");
    for day in days {
        let most = 4 * shape.policy.events_max * 4 / 3 + 20;
        assert!(day.site.look.events <= most && day.hub.look.events <= most, "{day:?}");
    }

    let never = CheckpointPolicy { events_max: u64::MAX, bytes_max: u64::MAX };
    let (_, endless) = soaked(never);
    assert_eq!(endless.days[3].checkpoints, 0);
    let said = complaints_but_of_this_process(&shape, &endless);
    for store in ["site", "hub"] {
        assert!(said.iter().any(|said| said.starts_with(store) && said.contains("events held")), "{said:?}");
    }
    assert!(section("soak".to_owned(), &shape, &endless).failed().is_some());
}

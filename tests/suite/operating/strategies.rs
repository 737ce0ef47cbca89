//! Tests of `spec.rollout` with real hubs and edges, and of the same rules for rollouts that flags start.

use serde_json::{Value, json};

use crate::rig::{CommandResult, TestFleet, until};

const SITES: [&str; 2] = ["store-01", "store-02"];

#[test]
fn every_write_of_a_profile_goes_out_in_its_waves() {
    let fleet = stores();
    apply(&fleet, &profile("spring", true), "").ok();
    gate(&fleet, "spring").ok();

    let typo = apply(&fleet, &profile("sumer", true), "").ok();
    assert!(typo.stdout.contains("started") && typo.stderr.is_empty(), "{}{}", typo.stdout, typo.stderr);
    runs(&fleet, ["sumer", "spring"]);
    run(&fleet, r#"patch profile/base -p {"spec":{"values":{"menu":"summer"}}}"#).ok();
    runs(&fleet, ["summer", "spring"]);
    assert!(diff(&fleet, &profile("spring", true)).stdout.contains("1 of 2 sites"));
    apply(&fleet, &profile("spring", true), "").ok();
    gate(&fleet, "spring").ok();
    assert_eq!(phases(&fleet), ["Undone", "Undone"]);

    apply(&fleet, &profile("autumn", true), "--max-sites 0").ok();
    runs(&fleet, ["autumn", "spring"]);
    let event = fleet.json("hub-eu", &["status"])["changes"][0]["event"].as_str().unwrap().to_owned();
    run(&fleet, &format!("revert {event}")).ok();
    gate(&fleet, "spring").ok();

    assert!(run(&fleet, "delete profile/base").ok().stdout.contains("in waves"));
    runs(&fleet, ["none", "spring"]);
    apply(&fleet, &profile("spring", true), "").ok();
    gate(&fleet, "spring").ok();
    run(&fleet, "delete profile/base").ok();
    runs(&fleet, ["none", "spring"]);
    run(&fleet, "rollout promote profile/base").ok();
    run(&fleet, "rollout status profile/base --timeout 60s").ok();
    runs(&fleet, ["none", "none"]);
    until("the profile is gone", || run(&fleet, "get profile/base").code == 1);
}

#[test]
fn failed_content_stays_blocked_until_it_is_retried() {
    for (has_strategy, flags) in
        [(true, ""), (false, "--rollout --waves canary=true --manual --on-failure undo")]
    {
        let fleet = stores();
        apply(&fleet, &profile("spring", has_strategy), "").ok();
        runs(&fleet, ["spring", "spring"]);
        let bad = profile("refused", has_strategy);
        apply(&fleet, &bad, flags).ok();
        run(&fleet, "wait profile/base --timeout 60s").refused(1, &["was undone", "store-01"]);
        assert!(apply(&fleet, &bad, flags).stderr.contains("rollout retry"));
        let preview = diff(&fleet, &bad);
        assert!(preview.code == 1 && preview.stdout.contains("2 of 2 sites"), "{}", preview.stdout);
        assert_eq!(phases(&fleet), ["Undone"]);

        std::fs::write(fleet.path("mended"), "").unwrap();
        run(&fleet, "rollout retry profile/base").ok();
        runs(&fleet, ["refused", "spring"]);
        run(&fleet, "rollout retry profile/base").refused(1, &["is running"]);
        run(&fleet, "rollout promote profile/base").ok();
        run(&fleet, "wait profile/base --timeout 60s").ok();
        assert_eq!(phases(&fleet), ["Undone", "Finished"]);
        run(&fleet, "rollout retry profile/base").ok();
        run(&fleet, "rollout undo profile/base").ok();
        runs(&fleet, ["spring", "spring"]);
    }
}

#[test]
fn edit_staged_under_a_pin_waits_for_its_rollout_and_a_strategy_replaces_the_pin() {
    let fleet = stores();
    apply(&fleet, &profile("spring", false), "").ok();
    apply(&fleet, &profile("sumer", false), "--rollout --waves canary=true --manual").ok();
    runs(&fleet, ["sumer", "spring"]);
    assert_eq!(apply(&fleet, &profile("summer", false), "--rollout --waves 100%").ok().stderr, "");
    run(&fleet, "wait profile/base --timeout 60s").ok();
    for _ in 0..2 {
        assert!(apply(&fleet, &profile("autumn", false), "").ok().stderr.contains("is pinned"));
    }
    runs(&fleet, ["summer", "summer"]);
    run(&fleet, "rollout start profile/base --waves 100%").ok();
    run(&fleet, "wait profile/base --timeout 60s").ok();
    apply(&fleet, &profile("winter", false), "").ok();
    apply(&fleet, &profile("winter", true), "").ok();
    runs(&fleet, ["winter", "autumn"]);
    assert_eq!(phases(&fleet), ["Aborted", "Finished", "Finished", "Running"]);
}

#[test]
fn undo_of_a_fix_returns_to_the_base_and_undone_content_stays_blocked() {
    const FLAGS: &str = "--rollout --waves canary=true --manual";
    let fleet = stores();
    apply(&fleet, &profile("spring", false), "").ok();
    // More fixes than a profile keeps aborted rollouts.
    for menu in (0..18).map(|attempt| format!("summer-{attempt}")) {
        apply(&fleet, &profile(&menu, false), FLAGS).ok();
        runs(&fleet, [&menu, "spring"]);
    }
    assert!(run(&fleet, "rollout undo profile/base").ok().stderr.contains("may still run"));
    runs(&fleet, ["spring", "spring"]);
    assert!(with_file(&fleet, &profile("summer-17", false), "replace").ok().stderr.contains("is pinned"));

    apply(&fleet, &profile("spring", false), "").ok();
    let mut floor = profile("none", false);
    (floor["metadata"]["name"], floor["spec"]["priority"]) = (json!("floor"), json!(3));
    let both = json!({"apiVersion": "v1", "kind": "List", "items": [profile("autumn", false), floor]});
    apply(&fleet, &both, FLAGS).ok();
    runs(&fleet, ["none", "spring"]);
    let event = fleet.json("hub-eu", &["status"])["changes"][0]["event"].as_str().unwrap().to_owned();
    assert!(run(&fleet, &format!("revert {event} --all")).ok().stderr.contains("2 of 2"));
    runs(&fleet, ["spring", "spring"]);
}

/// Starts two sites, of which the first is the canary. Another profile gives both the menu `none`.
fn stores() -> TestFleet {
    let mut fleet = TestFleet::new();
    let hook = format!(
        "! grep -q refused $DRIFTLESS_CONFIG_DIR/config.env || test -e {}",
        fleet.path("mended").display()
    );
    for site in SITES {
        fleet.edge_with_arguments("hub-eu", site, &["--on-change", &hook]);
    }
    run(&fleet, "label site/store-01 canary=true").ok();
    let mut floor = profile("none", false);
    (floor["metadata"]["name"], floor["spec"]["priority"]) = (json!("floor"), json!(1));
    apply(&fleet, &floor, "").ok();
    runs(&fleet, ["none", "none"]);
    fleet
}

fn profile(menu: &str, has_strategy: bool) -> Value {
    let mut spec = json!({"priority": 2, "selector": {"matchAll": true}, "values": {"menu": menu}});
    if has_strategy {
        let canary = json!({"selector": {"matchLabels": {"canary": "true"}}, "approval": "Manual"});
        spec["rollout"] = json!({"waves": [canary], "onFailure": "Rollback"});
    }
    json!({"apiVersion": "driftless.dev/v1", "kind": "Profile", "metadata": {"name": "base"}, "spec": spec})
}

/// Waits until the edges have these menus, and the hub has their reports.
#[track_caller]
fn runs(fleet: &TestFleet, menus: [&str; 2]) {
    until(&format!("the sites run {menus:?}"), || {
        let active = SITES.map(|site| fleet.cli(site, &["get", "--raw", "/v1/config"]).stdout);
        active.iter().zip(menus).all(|(active, menu)| active.contains(&format!(r#""menu":"{menu}""#)))
    });
    run(fleet, "wait sites --all --timeout 60s").ok();
}

fn phases(fleet: &TestFleet) -> Vec<String> {
    let history = run(fleet, "rollout history").ok().stdout;
    history.lines().skip(1).map(|line| line.split_whitespace().nth(4).unwrap().to_owned()).collect()
}

fn gate(fleet: &TestFleet, menu: &str) -> CommandResult {
    let result = with_file(fleet, &profile(menu, true), "wait --for=condition=Applied --timeout 60s");
    runs(fleet, [menu; 2]);
    result
}

fn apply(fleet: &TestFleet, manifest: &Value, flags: &str) -> CommandResult {
    with_file(fleet, manifest, &format!("apply {flags}"))
}

fn diff(fleet: &TestFleet, manifest: &Value) -> CommandResult {
    with_file(fleet, manifest, "diff")
}

fn with_file(fleet: &TestFleet, manifest: &Value, words: &str) -> CommandResult {
    let file = fleet.path("manifest.json");
    std::fs::write(&file, manifest.to_string()).unwrap();
    run(fleet, &format!("{words} -f {}", file.display()))
}

fn run(fleet: &TestFleet, words: &str) -> CommandResult {
    fleet.cli("hub-eu", &words.split_whitespace().collect::<Vec<_>>())
}

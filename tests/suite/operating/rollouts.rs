//! Rollouts and drift with real hubs and edges, driven by the CLI.

use serde_json::{Value, json};

use crate::rig::{CommandResult, TestFleet, until};

const SITES: [&str; 3] = ["store-01", "store-02", "store-03"];
/// `--on-change` hook that logs each release that it is given, and fails for one of them.
const HOOK: &str =
    "cd $DRIFTLESS_CONFIG_DIR; . ./config.env; echo $CONFIG_RELEASE >> tried; [ $CONFIG_RELEASE != refused ]";
const CHECK: &str = "! grep -q sick $DRIFTLESS_CONFIG_DIR/config.env";

#[test]
fn change_rolls_out_in_waves_and_rolls_back_outside_any_window() {
    let fleet = stores(TestFleet::new(), "hub-eu");
    apply(&fleet, "new", "--rollout --waves 1,2 --manual --reason=faster").ok();
    waits(&fleet, "hub-eu", "Approval");
    assert_eq!(running(&fleet, "new").len(), 1);
    let [first, later] = ["new", "old"].map(|release| running(&fleet, release)[0]);
    assert!(run(&fleet, &format!("why site/{first} release")).ok().stdout.contains("faster"));
    assert!(!run(&fleet, &format!("why site/{first} release")).ok().stdout.contains("not the newest"));
    let why = run(&fleet, &format!("why site/{later} release")).ok().stdout;
    assert!(!why.contains("faster") && why.contains("not the newest"), "{why}");
    assert!(run(&fleet, &format!("trace profile/base --site {later}")).stdout.contains("has not admitted"));
    assert!(run(&fleet, "status").ok().stdout.contains("Running at wave-1"));

    run(&fleet, "rollout pause profile/base").ok();
    // A client that is unaware of the rollout neither ends nor accelerates it.
    fleet.cli_with("hub-eu", &["replace", "-f", "-"], &profile("new")).ok();
    run(&fleet, r#"patch profile/base -p {"spec":{"revision":"0123456789ab"}}"#)
        .refused(1, &["is in progress for it"]);
    run(&fleet, "rollout resume profile/base").ok();
    run(&fleet, "rollout start profile/base").refused(1, &["still in progress", "keep what they run"]);
    for (site, release) in [(first, "new"), (later, "old")] {
        assert_eq!(fleet.json("hub-eu", &["resolve", &format!("site/{site}")])["values"]["release"], release);
    }
    run(&fleet, "rollout promote profile/base").ok();
    until("the second wave runs the change", || running(&fleet, "new").len() == 2);
    run(&fleet, "rollout promote profile/base").ok();
    assert!(
        run(&fleet, "rollout status profile/base --timeout 60s").ok().stdout.contains("Finished: 3 of 3")
    );
    assert_eq!(fleet.json("hub-eu", &["get", "profile/base"])["status"]["moves"], Value::Null);

    run(&fleet, "annotate profile/base driftless.dev/window=nightly").refused(1, &["not a window"]);
    run(&fleet, "annotate profile/base driftless.dev/window=sun.0300-0301").ok();
    run(&fleet, "rollout undo profile/base").ok();
    until("all sites are back", || running(&fleet, "old") == SITES);
    run(&fleet, "rollout resume profile/base").refused(1, &["is Undone"]);
    let history = run(&fleet, "rollout history profile/base").ok().stdout;
    assert!(
        history.lines().count() == 2 && history.contains("Undone") && history.contains("faster"),
        "{history}"
    );
}

#[test]
fn a_bad_change_never_leaves_the_first_wave() {
    let fleet = stores(TestFleet::new(), "hub-eu");
    apply(&fleet, "refused", "--max-sites 1").refused(1, &["--rollout"]);
    for (release, action, said) in [("refused", "undo", "exit code 1"), ("sick", "pause", "--check")] {
        apply(&fleet, release, &format!("--rollout --max-sites 1 --waves 1 --on-failure {action}")).ok();
        let status = run(&fleet, "rollout status profile/base --timeout 60s");
        assert!(status.code == 1 && status.stdout.contains(said), "{status:?}");
        assert_eq!(SITES.iter().filter(|site| file(&fleet, site, "tried").contains(release)).count(), 1);
    }
    run(&fleet, "rollout resume profile/base").refused(1, &["--max-failed 1"]);
    run(&fleet, "rollout abort profile/base").ok();
    apply(&fleet, "mended", "--rollout").ok();
    run(&fleet, "rollout status profile/base --timeout 60s").ok();
    assert_eq!(running(&fleet, "mended"), SITES);
}

#[test]
fn another_hub_takes_over_and_an_offline_site_catches_up() {
    let mut fleet = stores(TestFleet::of_two_regions(), "hub-us");
    fleet.cut("store-02");
    fleet.wait_for_field("hub-eu", "hubstatus/hub-us", ".spec.rollouts", "true");
    apply(&fleet, "new", "--rollout --waves 1 --manual --takeover-after 1s").ok();
    let name = fleet.json("hub-eu", &["get", "rollouts"])["items"][0]["metadata"]["name"].clone();
    run(
        &fleet,
        &format!(r#"patch rollout/{} -p {{"spec":{{"coordinator":"hub-x"}}}}"#, name.as_str().unwrap()),
    )
    .refused(1, &["no hub"]);
    waits(&fleet, "hub-eu", "Approval");
    fleet.node("hub-eu").kill();
    assert!(
        waits(&fleet, "hub-us", "Approval")["notes"].to_string().contains("apply separately on each side")
    );
    fleet.cli("hub-us", &["rollout", "promote", "profile/base"]).ok();
    fleet.cli("hub-us", &["rollout", "status", "profile/base", "--timeout=60s"]).ok();
    assert_eq!(running(&fleet, "old"), ["store-02"]);
    fleet.heal("store-02");
    fleet.node("hub-eu").restart();
    run(&fleet, "rollout status profile/base --timeout 60s").ok();
    until("the dark site has caught up", || running(&fleet, "new") == SITES);
}

#[test]
fn new_profile_and_channel_also_roll_out_in_waves() {
    let fleet = stores(TestFleet::new(), "hub-eu");
    let app = |version: &str| manifest("App", "pos", json!({"channels": {"stable": version}}));
    for version in ["1", "2"] {
        let spec = json!({"app": "pos", "version": version, "digest": format!("sha256:{version:0>64}")});
        fleet.apply("hub-eu", &manifest("Release", &format!("pos.{version}"), spec)).ok();
    }
    fleet.apply("hub-eu", &app("1")).ok();
    run(&fleet, "rollout start app/pos --to 3").refused(1, &["no release"]);
    let spec =
        json!({"priority": 2, "selector": {"matchAll": true}, "apps": [{"app": "pos", "channel": "stable"}]});
    for (subject, manifest, line) in [
        ("profile/tills", manifest("Profile", "tills", spec), "VERSION=1"),
        ("app/pos", app("2"), "VERSION=2"),
    ] {
        let sites = || SITES.iter().filter(|site| file(&fleet, site, "config.env").contains(line)).count();
        for _ in 0..2 {
            fleet
                .cli_with("hub-eu", &["apply", "-f", "-", "--rollout", "--waves=1", "--manual"], &manifest)
                .ok();
        }
        until("the first wave is done", || {
            fleet.json("hub-eu", &["rollout", "status", subject])["waiting"]["reason"] == "Approval"
        });
        assert_eq!(sites(), 1);
        run(&fleet, &format!("rollout promote {subject}")).ok();
        run(&fleet, &format!("rollout status {subject} --timeout 60s")).ok();
        assert_eq!(sites(), 3);
    }
}

#[test]
fn drifted_file_is_reported_at_the_hub_and_then_restored_or_accepted() {
    let fleet = stores(TestFleet::new(), "hub-eu");
    let edit = || {
        let edited = file(&fleet, "store-01", "config.yaml").replace("old", "mine");
        std::fs::write(fleet.rendered("store-01").join("config.yaml"), edited).unwrap();
    };
    let shown = || fleet.json("hub-eu", &["drift", "show", "store-01"]);
    edit();
    until("the hub hears that the file was restored", || shown()["past"][0]["outcome"] == "Restored");
    assert!(!file(&fleet, "store-01", "config.yaml").contains("mine"));

    run(&fleet, "annotate profile/base driftless.dev/drift=Inform").ok();
    fleet.wait_converged(&["hub-eu", "store-01"]);
    edit();
    fleet.cut("store-02");
    let counts = "1 compliant, 1 with drift, 1 unknown";
    until("the hub counts the drift", || run(&fleet, "drift list").ok().stdout.contains(counts));
    assert!(run(&fleet, "status").ok().stdout.contains(counts));
    assert!(
        run(&fleet, "get --raw /metrics")
            .ok()
            .stdout
            .contains(r#"driftless_sites_drift{state="NonCompliant"} 1"#)
    );
    assert!(run(&fleet, "get --raw /api/v1/events").ok().stdout.contains("Drifted"));

    run(&fleet, "drift accept store-01 --for 72h").refused(1, &["--reason"]);
    run(&fleet, "drift accept store-01 --for 72h --reason INC-42").ok();
    until("the edit is the site's configuration", || shown()["past"][1]["outcome"] == "Accepted");
    assert_eq!(running(&fleet, "mine"), ["store-01"]);
    assert!(run(&fleet, "why site/store-01 release").ok().stdout.contains("INC-42"));
    assert!(run(&fleet, "history driftreport/store-01.n1").ok().stdout.contains("store-01"));
}

/// Adds the sites at a hub, and waits until they run the release `old`.
fn stores(mut fleet: TestFleet, hub: &str) -> TestFleet {
    for site in SITES {
        fleet.edge_with_arguments(
            hub,
            site,
            &["--on-change", HOOK, "--check", CHECK, "--check-grace", "200ms"],
        );
    }
    apply(&fleet, "old", "").ok();
    fleet.wait_for_field("hub-eu", "profile/base", ".status.applied", "3");
    until("all sites are heard", || fleet.json("hub-eu", &["status"])["drift"]["Compliant"] == 3);
    fleet
}

fn manifest(kind: &str, name: &str, spec: Value) -> String {
    json!({"apiVersion": "driftless.dev/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

fn profile(release: &str) -> String {
    manifest(
        "Profile",
        "base",
        json!({"priority": 1, "selector": {"matchAll": true}, "values": {"release": release}}),
    )
}

fn apply(fleet: &TestFleet, release: &str, flags: &str) -> CommandResult {
    run(fleet, &format!("apply -f {} {flags}", fleet.file("base.json", &profile(release))))
}

fn run(fleet: &TestFleet, line: &str) -> CommandResult {
    fleet.cli("hub-eu", &line.split_whitespace().collect::<Vec<_>>())
}

fn waits(fleet: &TestFleet, hub: &str, reason: &str) -> Value {
    let progress = || fleet.json(hub, &["rollout", "status", "profile/base"]);
    until(&format!("the rollout waits for {reason}"), || progress()["waiting"]["reason"] == reason);
    progress()
}

fn file(fleet: &TestFleet, site: &str, name: &str) -> String {
    std::fs::read_to_string(fleet.rendered(site).join(name)).unwrap()
}

fn running(fleet: &TestFleet, release: &str) -> Vec<&'static str> {
    SITES
        .into_iter()
        .filter(|site| file(fleet, site, "config.env").contains(&format!("RELEASE={release}\n")))
        .collect()
}

//! Long disconnections and wrong clocks. Debian's `faketime` sets the clocks of real nodes and of the CLI.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::rig::{CommandResult, MACHINE, PROFILE, TestFleet, TestHost, time_until, until};

const DAY_MS: u64 = 86_400_000;

/// A fake clock shared by some nodes, set as an offset from real time.
struct FaketimeClock(TempDir);

impl FaketimeClock {
    fn new(difference: &str) -> Self {
        let clock = Self(tempfile::tempdir().unwrap());
        clock.set(difference);
        clock
    }

    fn set(&self, difference: &str) {
        std::fs::write(self.0.path().join("next"), difference).unwrap();
        std::fs::rename(self.0.path().join("next"), self.0.path().join("now")).unwrap();
    }

    fn host(&self) -> Option<TestHost> {
        TestHost::with_clock(&self.0.path().join("now"))
    }
}

fn real_ms() -> u64 {
    driftless::daemon::clock::now_ms()
}

fn set_replicas(fleet: &TestFleet, replicas: u64) {
    let patch = format!("{{spec: {{values: {{pos: {{replicas: {replicas}}}}}}}}}");
    fleet.cli("hub-eu", &["patch", "profile/store-base", "-p", &patch]).ok();
}

/// Returns whether a node's rendered configuration has this number of replicas.
fn runs(fleet: &TestFleet, node: &str, replicas: u64) -> bool {
    let text = std::fs::read_to_string(fleet.rendered(node).join("config.json")).unwrap_or_default();
    serde_json::from_str::<Value>(&text).is_ok_and(|config| config["values"]["pos"]["replicas"] == replicas)
}

/// Creates a kubeconfig for the edge `store-01` with an access token that is valid for `lasts`.
fn token_kubeconfig(fleet: &TestFleet, name: &str, lasts: &str) -> String {
    let token = fleet.token(&["--user", name, "--role", "viewer", "--ttl", lasts]);
    let config = fleet.cli("store-01", &["kubeconfig", "--token", &format!("@{}", token.display())]).ok();
    config.stdout
}

#[test]
fn site_serves_its_users_for_400_days_without_a_hub_and_then_resyncs() {
    let clock = FaketimeClock::new("+0");
    let Some(place) = clock.host() else { return };
    let mut fleet =
        TestFleet::on_hosts(["hub-eu", "store-01", "store-01.n2"].map(|node| (node, place.clone())).into());
    fleet.edge("hub-eu", "store-01");
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.allow_local_override("hub-eu");
    fleet.edge_beside("hub-eu", "store-01", "n2");
    let [good, ended, revoked] = [("good", "30d"), ("ended", "1s"), ("revoked", "30d")]
        .map(|(name, lasts)| token_kubeconfig(&fleet, name, lasts));
    let first_url = fleet.url("store-01");
    let reads = |fleet: &TestFleet, config: &str| {
        // The API port changes with each start.
        let config = fleet.file("program", &config.replace(&first_url, &fleet.url("store-01")));
        CommandResult::of_command(place.command().args(["--kubeconfig", &config, "get", "profiles"]), "").code
            == 0
    };
    fleet.cli("hub-eu", &["access", "revoke", "revoked"]).ok();
    until("two credentials end", || !reads(&fleet, &ended) && !reads(&fleet, &revoked));
    // The edge persists its last contact time once an hour.
    clock.set("+2h");
    until("the edge has kept the time", || {
        let kept: Value =
            serde_json::from_slice(&std::fs::read(fleet.path("store-01/clock.json")).unwrap()).unwrap();
        kept["hubHeard"].as_u64().unwrap() * 1_000 > real_ms() + 3_600_000
    });
    fleet.node("hub-eu").stop();
    for node in ["store-01", "store-01.n2"] {
        until("the site misses its hub", || fleet.cli(node, &["status"]).ok().stdout.contains("NoHub"));
    }
    crate::rig::sleep_for(Duration::from_millis(1_500));
    for (days, mode) in [("+91d", "cash"), ("+200d", "cards"), ("+400d", "both")] {
        clock.set(days);
        for node in ["store-01", "store-01.n2"].into_iter().filter(|_| days != "+91d") {
            fleet.node(node).kill();
            fleet.node(node).restart();
        }
        let change = format!("pos.mode={mode}");
        fleet
            .cli(
                "store-01",
                &["override", "set", "store-01.local", &change, "--permanent", "--reason", "queue"],
            )
            .ok();
        fleet.wait_for_field("store-01.n2", "override/store-01.local", ".spec.values.pos.mode", mode);
        assert!(reads(&fleet, &good) && !reads(&fleet, &ended) && !reads(&fleet, &revoked), "{days}");
    }
    if Command::new("kubectl").arg("version").arg("--client").output().is_ok() {
        // Go programs read the real clock, so this shows that kubectl accepts the edge's certificate and the edge
        // accepts kubectl's.
        let mut kubectl = Command::new("kubectl");
        kubectl.arg("--kubeconfig").arg(fleet.path("store-01/admin.kubeconfig"));
        kubectl.arg("--cache-dir").arg(fleet.path("cache")).args(["get", "profiles"]);
        assert!(CommandResult::of_command(&mut kubectl, "").ok().stdout.contains("store-base"));
    }
    fleet.node("hub-eu").restart();
    until("the hub has renewed its own certificates", || fleet.cli("hub-eu", &["get", "sites"]).code == 0);
    set_replicas(&fleet, 7);
    let took = time_until("the site follows again", || runs(&fleet, "store-01", 7));
    eprintln!("in sync {took:?} after the hub was back");
    assert!(took < Duration::from_secs(20), "{took:?}");
    fleet.wait_for_field("hub-eu", "override/store-01.local", ".spec.values.pos.mode", "both");
    until("the token has ended with the absence", || !reads(&fleet, &good));
    until("the second node follows", || runs(&fleet, "store-01.n2", 7));
    fleet.cli("store-01.n2", &["get", "profiles"]).ok();
}

#[test]
fn machine_with_clock_in_1970_or_2099_joins_and_timestamps_events_by_the_hub() {
    let today = real_ms() / DAY_MS;
    for days in [format!("-{}d", today - 1), format!("+{}d", 47_120 - today)] {
        let clock = FaketimeClock::new(&days);
        let Some(place) = clock.host() else { return };
        let mut fleet = TestFleet::on_hosts([("store-01", place)].into());
        fleet.apply("hub-eu", PROFILE).ok();
        let token = fleet.token(&["--role", "edge", "--site", "store-01", "--label", "class=store"]);
        fleet.edge_without_waiting("store-01", &token);
        until("the site runs its profile", || runs(&fleet, "store-01", 2));
        // The CLI runs with the real time here.
        let at_site = |fleet: &TestFleet, words: &[&str], input: &str| {
            CommandResult::of(&fleet.path("store-01"), words, input).ok()
        };
        let is_dated = |fleet: &TestFleet, cpu: &str| {
            fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", cpu);
            let history = fleet.json("hub-eu", &["history", "machine/store-01.till-1"]);
            let last = history["entries"].as_array().unwrap().last().unwrap();
            assert!(last["timeMs"].as_u64().unwrap().abs_diff(real_ms()) < 120_000, "{days}: {last}");
        };
        at_site(&fleet, &["apply", "-f", "-"], MACHINE);
        is_dated(&fleet, "4");
        assert!(at_site(&fleet, &["status"], "").stdout.contains("ClockWrong"));
        until("the edge has kept the difference", || fleet.path("store-01/clock.json").exists());
        fleet.node("hub-eu").stop();
        fleet.node("store-01").kill();
        fleet.node("store-01").restart();
        at_site(&fleet, &["apply", "-f", "-"], &MACHINE.replace('4', "5"));
        fleet.node("hub-eu").restart();
        is_dated(&fleet, "5");
        clock.set("+0");
        at_site(&fleet, &["apply", "-f", "-"], &MACHINE.replace('4', "6"));
        is_dated(&fleet, "6");
        assert!(!at_site(&fleet, &["status"], "").stdout.contains("ClockWrong"));
    }
}

#[test]
fn machine_without_clock_battery_reconnects_after_its_certificate_expired() {
    let (of_hub, of_edge) = (FaketimeClock::new("+0"), FaketimeClock::new("+0"));
    let (Some(hub), Some(edge)) = (of_hub.host(), of_edge.host()) else { return };
    let mut fleet = TestFleet::on_hosts([("hub-eu", hub), ("store-01", edge)].into());
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.edge("hub-eu", "store-01").kill();
    fleet.node("hub-eu").stop();
    of_hub.set("+200d");
    of_edge.set(&format!("-{}d", real_ms() / DAY_MS - 1));
    fleet.node("store-01").restart();
    fleet.cli("store-01", &["get", "sites"]).ok();
    fleet.node("hub-eu").restart();
    until("the hub has renewed its own certificates", || fleet.cli("hub-eu", &["get", "sites"]).code == 0);
    set_replicas(&fleet, 7);
    until("the site follows again", || runs(&fleet, "store-01", 7));
}

#[test]
fn a_hub_with_a_wrong_clock_does_not_join() {
    let clock = FaketimeClock::new("+3000d");
    let Some(place) = clock.host() else { return };
    let fleet = TestFleet::new();
    let token = format!("@{}", fleet.token(&["--role", "hub"]).display());
    let words =
        ["hub", "--name", "hub-us", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0", "--join", &token];
    CommandResult::at(&place, &fleet.path("hub-us"), &words, "").refused(1, &["set the clock"]);
}

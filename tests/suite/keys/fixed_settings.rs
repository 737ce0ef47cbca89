//! Settings that contradict a join token or a node's identity, and settings that have no effect.

use std::process::Command;

use crate::rig::{TestFleet, driftless, failed_start, without_settings};

#[test]
fn join_contradicting_its_token_is_rejected_without_consuming_a_use() {
    let fleet = TestFleet::new();
    let for_hub = format!("@{}", fleet.token(&["--role", "hub"]).display());
    let for_edge = format!("@{}", fleet.token(&["--role", "edge", "--site", "pier", "-n", "port"]).display());
    let start = |dir: &str, arguments: &[&str]| failed_start(&fleet.path(dir), arguments);
    for region in ["apac", "default"] {
        start("second", &["hub", "--region", region, "--join", &for_hub]).refused(1, &[region, "\"eu\""]);
    }
    start("second", &["hub", "--advertise", "hub:port", "--join", &for_hub]).refused(1, &["--advertise"]);
    start("second", &["hub", "--join", &for_edge]).refused(1, &["for an edge"]);
    start("pier", &["edge", "--join", &for_hub]).refused(1, &["for a hub"]);
    start("pier", &["edge", "-n", "dock", "--join", &for_edge]).refused(1, &["dock", "\"port\""]);
    let tokens = fleet.json("hub-eu", &["token", "list"]);
    assert!(tokens["tokens"].as_array().unwrap().iter().all(|token| token["usesLeft"] == 1), "{tokens}");

    // With standard input closed, a node that starts exits immediately with 0. A systemd unit passes the same flags at
    // every start.
    let hub = ["hub", "--name", "second", "--region", "eu", "--join", &for_hub];
    let edge = ["edge", "-n", "port", "--site", "pier", "--node", "crane", "--join", &for_edge];
    for _ in 0..2 {
        for started in [start("second", &hub), start("pier", &edge)] {
            assert!(!started.ok().stderr.contains("is ignored"));
        }
    }
    for (dir, role, flag, fixed) in [
        ("second", "hub", "--name", "second"),
        ("second", "hub", "--region", "eu"),
        ("pier", "edge", "--namespace", "port"),
        ("pier", "edge", "--site", "pier"),
        ("pier", "edge", "--node", "crane"),
    ] {
        start(dir, &[role, flag, "other"]).refused(1, &[flag, "\"other\"", &format!("{fixed:?}")]);
    }
    let foreign = TestFleet::new();
    let foreign = format!("@{}", foreign.token(&["--role", "edge", "--site", "pier"]).display());
    start("pier", &["edge", "--join", &foreign]).refused(1, &["another fleet"]);
    assert!(start("pier", &["edge", "--join", &for_hub]).ok().stderr.contains("--join is ignored"));

    let elsewhere = format!("@{}", fleet.token(&["--role", "hub", "--region", "apac"]).display());
    fleet.cli("second", &["rekey", "--join", &elsewhere]).refused(1, &["\"apac\"", "--region eu"]);
    fleet.cli("second", &["rekey", "--join", &elsewhere, "--region", "apac"]).ok();
    start("second", &["hub", "--region", "apac"]).ok();
}

#[test]
fn settings_without_an_effect_are_logged() {
    let fleet = TestFleet::new();
    let token = format!("@{}", fleet.token(&["--role", "edge", "--site", "pier"]).display());
    let mut edge = Command::new(driftless());
    without_settings(&mut edge);
    edge.args([
        "edge",
        "--join",
        &token,
        "--api",
        "127.0.0.1:0",
        "--listen",
        "127.0.0.1:0",
        "--exit-with-stdin",
    ]);
    edge.args(["--check-every", "5s", "--context", "prod", "--data-dir"]).arg(fleet.path("pier"));
    let variables = [("REGION", "eu"), ("PING_EVERY", "4s"), ("SERVICE_HOST", "hub"), ("HUB", "")];
    let output =
        edge.envs(variables.map(|(name, value)| (format!("DRIFTLESS_{name}"), value))).output().unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{log}");
    let ignored = log.lines().filter_map(|line| line.split_once(" is ignored")?.0.rsplit(' ').next());
    assert_eq!(ignored.collect::<Vec<_>>(), ["DRIFTLESS_REGION", "--context", "--check-every"], "{log}");
}

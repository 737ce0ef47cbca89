//! A fleet whose authority key is kept on an air-gapped machine.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::rig::{CommandResult, MACHINE, PROFILE, TestFleet, copy_dir, driftless, failed_start, until};

#[test]
fn keys_are_revoked_and_hubs_enrolled_while_the_authority_stays_offline() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-eu", "store-01");
    fleet.apply("store-01", MACHINE).ok();
    fleet.wait_for_field("hub-us", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    let key = fleet.path("authority.key").display().to_string();
    fleet.cli("hub-eu", &["authority", "export", &key, "--remove"]).ok();
    fleet.node("hub-eu").stop();
    fleet.node("hub-eu").restart();
    fleet.cli("hub-eu", &["revoke", "--site", "store-01"]).refused(1, &["--prepare"]);

    // One hub prepares the request, an offline machine signs it, and another hub accepts the response.
    let [request, answer] = ["request", "answer"].map(|name| fleet.path(name).display().to_string());
    let prepare = ["revoke", "--site", "store-01", "--reason", "stolen", "--prepare", &request];
    fleet.cli("hub-eu", &prepare).ok();
    let unsure = offline(&["authority", "sign", &request, &answer, "--key", &key], "no\n");
    unsure.refused(1, &["nothing was signed"]);
    let said = offline(&["authority", "sign", &request, &answer, "--key", &key], "yes\n").ok().stderr;
    for word in ["revoke the key", "default/store-01.n1", "stolen", "user/admin"] {
        assert!(said.contains(word), "{said}");
    }
    let taken = fleet.cli("hub-us", &["authority", "accept", &answer]).ok().stdout;
    assert!(taken.starts_with("1 signed events imported"), "{taken}");
    until("both hubs hold the revocation", || {
        let revocations = fleet.json("hub-eu", &["get", "revocations"]);
        revocations["items"].as_array().unwrap().len() == 1
    });
    // Submitting the response again changes nothing, at either hub.
    for hub in ["hub-eu", "hub-us"] {
        let taken = fleet.cli(hub, &["authority", "accept", &answer]).ok().stdout;
        assert!(taken.starts_with("0 signed events imported, 1 already known"), "{taken}");
    }
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    let other = TestFleet::new();
    other.cli("hub-eu", &["authority", "accept", &answer]).refused(1, &["belongs to fleet"]);
    let foreign = other.path("authority.key").display().to_string();
    other.cli("hub-eu", &["authority", "export", &foreign]).ok();
    offline(&["authority", "sign", &request, &answer, "--key", &foreign, "--yes"], "")
        .refused(1, &["belongs to fleet"]);

    // A third hub requests to join, waits for the signature, and retries.
    fleet.cli("hub-eu", &["authority", "request", &request]).refused(1, &["nothing waits"]);
    let token = format!("@{}", fleet.token(&["--role", "hub", "--region", "asia"]).display());
    let join = ["hub", "--name", "hub-asia", "--join", &token];
    failed_start(&fleet.path("hub-asia"), &join).refused(1, &["driftless authority request"]);
    fleet.cli("hub-eu", &["authority", "request", &request]).ok();
    let said = offline(&["authority", "sign", &request, &answer, "--key", &key, "--yes"], "").ok().stderr;
    assert!(said.contains("hub-asia") && said.contains("asked to join with a token"), "{said}");
    fleet.cli("hub-eu", &["authority", "accept", &answer]).ok();
    fleet.hub("hub-asia", "asia");
    fleet.apply("hub-asia", PROFILE).ok();
    fleet.wait_for_field("hub-us", "profile/store-base", ".spec.priority", "100");
}

#[test]
fn retiring_a_former_key_waits_for_the_authority_while_the_node_keeps_running() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    fleet.apply("store-01", MACHINE).ok();
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    let key = fleet.path("authority.key").display().to_string();
    fleet.cli("hub-eu", &["authority", "export", &key, "--remove"]).ok();
    fleet.node("hub-eu").stop();
    fleet.node("hub-eu").restart();

    let token = fleet.token(&["--role", "edge", "--site", "store-01"]);
    // Delete the new key, as if it had been lost along with the hub's response. The node continues with the old key,
    // and requests again.
    let identity = fleet.path("store-01").join("identity");
    copy_dir(&identity, &fleet.path("kept"));
    let rekey = ["rekey", "--join", &format!("@{}", token.display())];
    fleet.cli("store-01", &rekey).ok();
    fleet.node("store-01").kill();
    std::fs::remove_dir_all(&identity).unwrap();
    std::fs::rename(fleet.path("kept"), &identity).unwrap();
    for name in std::fs::read_dir(&identity).unwrap() {
        std::fs::set_permissions(name.unwrap().path(), std::fs::Permissions::from_mode(0o600)).unwrap();
    }
    fleet.node("store-01").restart();
    fleet.set_cpu("8");
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "8");
    let token = fleet.token(&["--role", "edge", "--site", "store-01"]);
    fleet.cli("store-01", &["rekey", "--join", &format!("@{}", token.display())]).ok();
    fleet.node("store-01").stop();
    fleet.node("store-01").restart();
    fleet.wait_for_field("store-01", "member/store-01.n1", ".spec.node", "n1");
    until("the node writes with its new key", || {
        let change = r#"{"spec":{"capacity":{"cpu":"16"}}}"#;
        fleet.cli("store-01", &["patch", "machine", "store-01.till-1", "-p", change]).code == 0
    });
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "16");

    let [request, answer] = ["request", "answer"].map(|name| fleet.path(name).display().to_string());
    // The list has the lost key and its predecessor.
    until("the node has said which keys it had", || {
        fleet.cli("hub-eu", &["authority", "request", &request]).code == 0
            && offline(&["authority", "sign", &request, &answer, "--key", &key, "--yes"], "").code == 0
            && fleet.cli("hub-eu", &["authority", "accept", &answer]).code == 0
            && fleet.json("hub-eu", &["get", "revocations"])["items"].as_array().unwrap().len() == 2
    });
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "16");
    fleet.wait_converged(&["hub-eu", "store-01"]);
}

/// Runs the CLI without a data directory, a kubeconfig or a node.
fn offline(arguments: &[&str], input: &str) -> CommandResult {
    CommandResult::of_command(Command::new(driftless()).args(arguments), input)
}

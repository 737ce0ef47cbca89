//! Key rotation of nodes while their fleet keeps running.

use std::process::Command;

use crate::rig::{CommandResult, MACHINE, PROFILE, TestFleet, copy_dir, driftless, until};

#[test]
fn edge_key_rotation_loses_no_writes() {
    if !crate::rig::has_curl() {
        return;
    }
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-us", "store-01");
    fleet.apply("store-01", MACHINE).ok();
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    let old = key_of(&fleet, "store-01");
    copy_dir(&fleet.path("store-01").join("identity"), &fleet.path("copied/identity"));
    fleet.cli("store-01", &["rekey"]).refused(1, &["token create --role edge --site store-01"]);
    // No hub has this change when the node gets its new key.
    fleet.cut("store-01");
    fleet.set_cpu("8");

    let token = fleet.token_of("hub-us", &["--role", "edge", "--site", "store-01"]);
    let join = format!("@{}", token.display());
    fleet.cli("store-01", &["rekey", "--join", &join]).ok();
    // The node uses its old key until it restarts.
    fleet.set_cpu("16");
    fleet.node("store-01").stop();
    fleet.node("store-01").restart();
    for hub in ["hub-eu", "hub-us"] {
        fleet.wait_for_field(hub, "machine/store-01.till-1", ".spec.capacity.cpu", "16");
    }
    until("the old key is revoked", || is_revoked(&fleet, "hub-us", &old));
    assert_ne!(key_of(&fleet, "store-01"), old);
    fleet.set_cpu("32");
    for hub in ["hub-eu", "hub-us"] {
        fleet.wait_for_field(hub, "machine/store-01.till-1", ".spec.capacity.cpu", "32");
    }
    fleet.wait_converged(&["hub-eu", "hub-us", "store-01"]);
    // A copy of the old keys gives no access.
    let copied = fleet.path("copied/identity");
    let credentials =
        ["--cert", &file(&copied, "node.pem"), "--key", &file(&copied, "node.key")].map(str::to_owned);
    let (status, answer) = fleet.curl_as(&credentials, "hub-eu", "GET", "/v1/whoami", "").unwrap();
    assert_eq!(status, 401, "{answer}");
}

#[test]
fn hub_key_rotation_keeps_old_credentials_valid_unless_the_key_was_stolen() {
    if !crate::rig::has_curl() {
        return;
    }
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-eu", "store-01");
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.priority", "100");
    let token = fleet.cli("hub-eu", &["token", "create", "--user", "ci", "--role", "admin"]).ok().stdout;
    let token = token.trim();
    let mia = fleet.cli("hub-eu", &["kubeconfig", "--user", "mia", "--role", "viewer"]).ok().stdout;
    let mia = fleet.file("mia.kubeconfig", &mia.replace(&fleet.url("hub-eu"), &fleet.url("hub-us")));
    let as_mia = || {
        let mut command = Command::new(driftless());
        CommandResult::of_command(command.args(["--kubeconfig", &mia, "auth", "whoami"]), "")
    };
    as_mia().ok();

    let first = rekey_hub(&mut fleet, &["rekey"]);
    until("the old key is revoked", || is_revoked(&fleet, "hub-us", &first));
    as_mia().ok();
    assert_eq!(fleet.curl_with(token, "hub-us", "GET", "/v1/whoami", "").0, 200);
    set_priority(&fleet, "200");
    for node in ["hub-us", "store-01"] {
        fleet.wait_for_field(node, "profile/store-base", ".spec.priority", "200");
    }
    fleet.edge("hub-eu", "store-02");

    let second = rekey_hub(&mut fleet, &["rekey", "--stolen"]);
    until("the second key is revoked", || is_revoked(&fleet, "hub-us", &second));
    as_mia().ok();
    // The first key turns out to be stolen too. Fewer of its events now stay valid, and all credentials that it signed
    // are invalidated.
    fleet.cli("hub-eu", &["revoke", "--key", &first, "--reason", "stolen, too"]).ok();
    until("credentials of the first key are refused", || as_mia().code == 1);
    assert_eq!(fleet.curl_with(token, "hub-us", "GET", "/v1/whoami", "").0, 401);
    set_priority(&fleet, "300");
    for node in ["hub-us", "store-01", "store-02"] {
        fleet.wait_for_field(node, "profile/store-base", ".spec.priority", "300");
    }
}

#[test]
fn a_hub_without_the_authority_needs_a_token_of_the_hub_that_has_it() {
    let mut fleet = TestFleet::of_two_regions();
    let old = key_of(&fleet, "hub-us");
    fleet
        .cli("hub-us", &["rekey"])
        .refused(1, &["does not hold the fleet's authority", "token create --role hub"]);
    let token = fleet.token(&["--role", "hub", "--region", "us"]);
    fleet.cli("hub-us", &["rekey", "--join", &format!("@{}", token.display())]).ok();
    fleet.node("hub-us").stop();
    fleet.node("hub-us").restart();
    until("the old key is revoked", || is_revoked(&fleet, "hub-eu", &old));
    fleet.apply("hub-us", PROFILE).ok();
    fleet.wait_for_field("hub-eu", "profile/store-base", ".spec.priority", "100");
    fleet.wait_converged(&["hub-eu", "hub-us"]);
}

/// Rotates the key of `hub-eu` and restarts it. Returns the old key.
fn rekey_hub(fleet: &mut TestFleet, arguments: &[&str]) -> String {
    let old = key_of(fleet, "hub-eu");
    fleet.cli("hub-eu", arguments).ok();
    fleet.node("hub-eu").stop();
    fleet.node("hub-eu").restart();
    assert_ne!(key_of(fleet, "hub-eu"), old);
    old
}

fn is_revoked(fleet: &TestFleet, at: &str, key: &str) -> bool {
    let revocations = fleet.json(at, &["get", "revocations"]);
    revocations["items"].as_array().unwrap().iter().any(|revocation| revocation["spec"]["key"] == key)
}

/// Returns the key in a node's data directory.
fn key_of(fleet: &TestFleet, node: &str) -> String {
    driftless::identity::NodeIdentity::load(&fleet.path(node)).unwrap().author().to_string()
}

fn set_priority(fleet: &TestFleet, priority: &str) {
    let change = format!(r#"{{"spec":{{"priority":{priority}}}}}"#);
    fleet.cli("hub-eu", &["patch", "profile/store-base", "-p", &change]).ok();
}

fn file(dir: &std::path::Path, name: &str) -> String {
    dir.join(name).display().to_string()
}

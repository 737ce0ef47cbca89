//! A machine is stolen while its region is partitioned, and another machine then replaces it.

use crate::rig::{MACHINE, PROFILE, TestFleet, until};

/// The nodes that continue without the stolen machine.
const HONEST: [&str; 3] = ["hub-eu", "hub-us", "store-01.n2"];

#[test]
fn late_events_of_a_stolen_machine_are_invalidated_and_dependent_events_stay_valid() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-us", "store-01");
    fleet.edge_beside("hub-us", "store-01", "n2");
    fleet.apply("store-01", MACHINE).ok();
    for node in HONEST {
        fleet.wait_for_field(node, "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    }

    fleet.cut("hub-eu");
    set(&fleet, "store-01", r#"{"spec":{"capacity":{"cpu":"64"}}}"#);
    fleet.wait_for_field("store-01.n2", "machine/store-01.till-1", ".spec.capacity.cpu", "64");
    set(&fleet, "store-01.n2", r#"{"metadata":{"labels":{"seen-by":"n2"}}}"#);
    let revoke = ["revoke", "--site", "store-01", "--node", "n1", "--reason", "stolen"];
    fleet.cli("hub-us", &revoke).refused(1, &["does not hold the fleet's authority"]);
    let revoked = fleet.cli("hub-eu", &revoke).ok().stdout;
    assert!(revoked.starts_with("default/store-01.n1 revoked as "), "{revoked}");

    fleet.heal("hub-eu");
    for node in HONEST {
        fleet.wait_for_field(node, "machine/store-01.till-1", ".spec.capacity.cpu", "4");
        fleet.wait_for_field(node, "machine/store-01.till-1", ".metadata.labels.seen-by", "n2");
    }
    fleet.wait_converged(&HONEST);
    until("the other region and the other node of the site have ended their sessions with it", || {
        let state = |node: &str| row_of(&fleet, node, "default/store-01.n1")["state"].clone();
        ["hub-us", "store-01.n2"].into_iter().all(|node| state(node) == "NotConnected")
    });
    let history = fleet.cli("hub-us", &["history", "machine/store-01.till-1"]).ok().stdout;
    assert!(history.contains("Void"), "{history}");
    // The stolen machine can keep writing, but its events do not spread.
    set(&fleet, "store-01", r#"{"spec":{"capacity":{"cpu":"128"}}}"#);
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.wait_for_field("store-01.n2", "profile/store-base", ".spec.priority", "100");
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    fleet.cli("hub-eu", &revoke).refused(1, &["revoked already"]);
}

#[test]
fn node_enrolled_by_a_revoked_hub_loses_its_sessions_unless_its_enrolment_stays_valid() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-eu", "store-01");
    fleet.edge_beside("hub-us", "store-01", "n2");
    // Wait until another hub and another node of the site know the new node.
    let peer = "default/store-01.n2";
    let witnesses = ["hub-eu", "store-01"];
    for node in witnesses {
        fleet.wait_for_field(node, "member/store-01.n2", ".spec.node", "n2");
    }
    until("the nodes of the site have a session", || row_of(&fleet, "store-01", peer)["state"] == "InSync");
    fleet.cli("hub-eu", &["revoke", "--hub", "hub-us", "--nothing-stands", "--reason", "turned bad"]).ok();
    until("the session has ended", || row_of(&fleet, "store-01", peer)["state"] == "NotConnected");
    until("it is refused when it comes back, and that is listed", || {
        witnesses.iter().all(|node| {
            let refused = fleet.cli(node, &["audit", "refused"]).ok().stdout;
            refused.lines().any(|line| {
                line.contains(peer) && line.contains("the key that enrolled the node was revoked")
            })
        })
    });
    let told = row_of(&fleet, "store-01.n2", "default/store-01.n1");
    assert!(told["reason"].to_string().contains("the key that enrolled the node was revoked"), "{told}");
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.priority", "100");
}

/// Returns the row for `peer` in a node's `peers` output.
fn row_of(fleet: &TestFleet, node: &str, peer: &str) -> serde_json::Value {
    let peers = fleet.json(node, &["peers"]);
    let rows = peers["peers"].as_array().cloned().unwrap_or_default();
    rows.into_iter().find(|row| row["name"] == peer).unwrap_or_default()
}

#[test]
fn revoked_hub_learns_of_it_rejects_writes_and_loses_its_sites() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-us", "store-01");
    fleet.apply("hub-us", PROFILE).ok();
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.priority", "100");
    fleet.cli("hub-eu", &["revoke", "--hub", "hub-us", "--reason", "the region closes"]).ok();
    until("the hub names the author and the reason of its revocation", || {
        let status = fleet.cli("hub-us", &["status"]).ok().stdout;
        let told = status.lines().find(|line| line.starts_with("Condition:") && line.contains("revoked"));
        told.is_some_and(|line| line.contains("user/admin") && line.contains("the region closes"))
    });
    fleet.apply("hub-us", &PROFILE.replace("100", "300")).refused(1, &["key was revoked", "use another"]);
    fleet
        .cli("hub-us", &["token", "create", "--role", "edge", "--site", "a"])
        .refused(1, &["key was revoked"]);
    fleet.cli("hub-us", &["get", "profiles"]).ok();
    // The site fails over to the other hub, whose address it knows from the fleet's documents.
    fleet.apply("hub-eu", &PROFILE.replace("100", "200")).ok();
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.priority", "200");
    fleet.node("hub-us").stop();
    fleet.node("hub-us").restart();
    fleet.apply("hub-us", &PROFILE.replace("100", "300")).refused(1, &["key was revoked"]);
}

#[test]
fn replacement_machine_takes_over_the_old_nodes_name_and_site() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    fleet.apply("store-01", MACHINE).ok();
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    fleet.node("store-01").kill();
    fleet.cli("hub-eu", &["site", "replace", "store-10"]).refused(1, &["not found"]);
    let replaced = fleet.cli("hub-eu", &["site", "replace", "store-01"]).ok();
    assert!(replaced.stderr.contains("default/store-01.n1 revoked as "), "{}", replaced.stderr);
    // An operator who lost the token can request another one.
    let replaced = fleet.cli("hub-eu", &["site", "replace", "store-01"]).ok();
    assert!(!replaced.stderr.contains("revoked"), "{}", replaced.stderr);
    let token = fleet.file("replacement.token", &replaced.stdout);
    fleet.replace("store-01", std::path::Path::new(&token));
    fleet.wait_for_field("store-01", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    set(&fleet, "store-01", r#"{"spec":{"capacity":{"cpu":"8"}}}"#);
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "8");
    fleet.wait_converged(&["hub-eu", "store-01"]);
}

fn set(fleet: &TestFleet, node: &str, change: &str) {
    fleet.cli(node, &["patch", "machine", "store-01.till-1", "-p", change]).ok();
}

//! Recovery from a stolen edge, a malicious hub and a copied data directory. After the operator has followed
//! `docs/how-to/replace-nodes.md`, none of the three can read or write anything new.

use std::process::Command;

use crate::rig::{CommandResult, MACHINE, TestFleet, copy_dir, driftless, until};

/// The three compromised nodes.
const COMPROMISED: [&str; 3] = ["store-17", "hub-us", "copy"];
/// The honest nodes.
const HONEST: [&str; 3] = ["hub-eu", "store-16", "store-18"];

#[test]
fn compromised_node_cannot_read_or_write_after_documented_recovery() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-us", "store-16");
    fleet.edge("hub-eu", "store-17");
    fleet.edge("hub-eu", "store-18");
    fleet.node("store-18").stop();
    copy_dir(&fleet.path("store-18"), &fleet.path("copy"));
    fleet.node("store-18").restart();
    profile(&fleet, "hub-eu", "before").ok();
    for node in HONEST.iter().chain(&["store-17", "hub-us"]) {
        until(&format!("{node} has the first profile"), || has(&fleet, node, "before"));
    }
    // The malicious hub keeps its site connected, and blocks all traffic from the other hub.
    fleet.cli("hub-us", &["peers", "cut", "hub-eu"]).ok();
    let eve = fleet.cli("hub-us", &["kubeconfig", "--user", "eve", "--role", "admin"]).ok().stdout;
    let eve = fleet.file("eve.kubeconfig", &eve);
    let hub = fleet.url("hub-eu");
    let as_eve = |arguments: &[&str]| {
        let mut command = Command::new(driftless());
        CommandResult::of_command(command.args(["--kubeconfig", &eve, "--server", &hub]).args(arguments), "")
    };
    as_eve(&["get", "sites"]).ok();
    as_eve(&["token", "create", "--role", "hub"]).refused(1, &["the fleet's authority"]);
    as_eve(&["revoke", "--hub", "hub-eu"]).refused(1, &["the fleet's authority"]);

    let [stolen, turned, copied] = steps();
    stolen.iter().chain(&turned).for_each(|step| follow(&fleet, "hub-eu", step));
    let [token, rekey] = &copied[..] else { panic!("{copied:?}") };
    follow(&fleet, "hub-eu", token);
    follow(&fleet, "store-18", rekey);
    fleet.node("store-18").stop();
    fleet.node("store-18").restart();
    until("the old key of the copied node is revoked", || {
        fleet.json("hub-eu", &["get", "revocations"])["items"].as_array().is_some_and(|all| all.len() == 3)
    });
    fleet.edge_again("copy");
    fleet.cli("store-16", &["peers", "heal", "--all"]).ok();

    for node in COMPROMISED {
        // A node that knows of its revocation may reject the write. If it accepts, the write must not spread.
        profile(&fleet, node, &format!("by-{node}"));
        fleet.apply(node, &MACHINE.replace("store-01", if node == "store-17" { node } else { "store-18" }));
    }
    profile(&fleet, "hub-eu", "after").ok();
    for node in HONEST {
        until(&format!("{node} has what is written now"), || has(&fleet, node, "after"));
    }
    fleet.wait_converged(&HONEST);
    for node in COMPROMISED {
        assert!(!has(&fleet, node, "after"), "{node} reads on");
        assert!(HONEST.iter().all(|honest| !has(&fleet, honest, &format!("by-{node}"))), "{node} writes on");
        fleet.cli(node, &["--server", &hub, "get", "sites"]).refused(1, &["certificate"]);
    }
    let machines = fleet.cli("hub-eu", &["get", "machines"]).ok().stdout;
    assert!(!machines.contains("till-1"), "{machines}");
    as_eve(&["get", "sites"]).refused(1, &["certificate"]);
    until("an honest machine hears that its key was revoked", || {
        let status = fleet.cli("store-17", &["status"]).ok().stdout;
        status.lines().any(|line| line.starts_with("Condition:") && line.contains("revoked"))
    });
}

/// Returns the recovery commands from `docs/how-to/replace-nodes.md`, grouped by compromised node.
fn steps() -> [Vec<String>; 3] {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/how-to/replace-nodes.md"))
            .unwrap();
    let (_, steps) = page.split_once("## Respond to a compromise").unwrap();
    let (steps, _) = steps.split_once("\n## ").unwrap();
    let blocks = steps.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap());
    let blocks: Vec<Vec<String>> = blocks.map(|block| block.lines().map(str::to_owned).collect()).collect();
    blocks.try_into().unwrap()
}

/// Runs one documented command line in a shell, against a node.
fn follow(fleet: &TestFleet, node: &str, line: &str) {
    let script = format!("driftless() {{ \"$BINARY\" --data-dir {node} \"$@\"; }}\n{line}");
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).env("BINARY", driftless()).current_dir(fleet.path(""));
    CommandResult::of_command(&mut shell, "").ok();
}

fn profile(fleet: &TestFleet, node: &str, name: &str) -> CommandResult {
    let manifest = format!(
        "{{apiVersion: driftless.dev/v1, kind: Profile, metadata: {{name: {name}}}, \
         spec: {{priority: 1, selector: {{matchAll: true}}, values: {{a: 1}}}}}}"
    );
    fleet.apply(node, &manifest)
}

fn has(fleet: &TestFleet, node: &str, name: &str) -> bool {
    fleet.cli(node, &["get", "profile", name]).code == 0
}

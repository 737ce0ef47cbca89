//! Hubs and edges as processes: they join, and each can restart and serve without the others.

use crate::rig::{LOCAL_OVERRIDE, MACHINE, PROFILE, TestFleet};

const REPLICAS: &str = ".spec.values.pos.replicas";

#[test]
fn each_node_restarts_and_serves_alone_after_sigkill() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-eu", "store-01");
    let nodes = ["hub-eu", "hub-us", "store-01"];
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.allow_local_override("hub-eu");
    for node in nodes {
        fleet.wait_for_field(node, "profile/store-base", REPLICAS, "2");
    }
    for node in nodes {
        fleet.node(node).kill();
    }
    for node in nodes {
        fleet.node(node).restart();
        fleet
            .cli(
                node,
                &["wait", "profile/store-base", &format!("--for=jsonpath={{{REPLICAS}}}=2"), "--timeout=0"],
            )
            .ok();
        if node == "store-01" {
            edge_writes_its_own_resources(&fleet);
        } else {
            fleet.cli(node, &["label", "site/store-01", &format!("seen-by={node}"), "--overwrite"]).ok();
        }
        // Kill the node again, so that the next one also runs alone.
        fleet.node(node).kill();
    }
    for node in nodes {
        fleet.node(node).restart();
    }
    fleet.wait_converged(&nodes);
    for node in nodes {
        fleet.cli(node, &["get", "override/store-01.local", "machine/store-01.till-1"]).ok();
        assert_eq!(fleet.json(node, &["get", "profile/store-base"])["spec"]["values"]["pos"]["replicas"], 2);
    }
}

fn edge_writes_its_own_resources(fleet: &TestFleet) {
    fleet.apply("store-01", LOCAL_OVERRIDE).ok();
    fleet.apply("store-01", MACHINE).ok();
    fleet
        .apply("store-01", &PROFILE.replace("replicas: 2", "replicas: 9"))
        .refused(1, &["Forbidden", "edge of site", "hub"]);
    fleet.cli("store-01", &["delete", "profile/store-base"]).refused(1, &["Forbidden", "hub"]);
}

#[test]
fn sigterm_stops_a_node_gracefully() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    fleet.apply("hub-eu", PROFILE).ok();
    for node in ["store-01", "hub-eu"] {
        fleet.node(node).stop();
        fleet.node(node).restart();
    }
    fleet.wait_converged(&["hub-eu", "store-01"]);
}

#[test]
fn an_edge_refuses_writes_until_its_enrolment_arrives() {
    let mut fleet = TestFleet::new();
    let token = fleet.token(&["--role", "edge", "--site", "store-01"]);
    // A hub that blocks sync sessions still enrols edges, so the edge never receives its enrolment event.
    fleet.cut("hub-eu");
    fleet.edge_without_waiting("store-01", &token);
    fleet.cli("store-01", &["get", "member/store-01.n1"]).refused(1, &["NotFound"]);
    let machine = r#"{"metadata":{"name":"store-01.till-1"},"spec":{}}"#;
    let machines = "/apis/driftless.dev/v1/namespaces/default/machines";
    if let Some((status, text)) = fleet.curl("store-01", "POST", machines, machine) {
        assert_eq!(status, 503, "{text}");
        assert!(text.contains("\"retryAfterSeconds\":1"), "{text}");
        assert!(text.contains("has not yet received its enrolment"), "{text}");
        assert_eq!(fleet.curl("store-01", "GET", "/readyz", "").unwrap(), (200, "ok".to_owned()));
    }
    fleet.heal("hub-eu");
    // The CLI retries as the response asks, so the user need not wait.
    fleet.apply("store-01", MACHINE).ok();
    fleet.wait_converged(&["hub-eu", "store-01"]);
}

//! A site is decommissioned while a region is partitioned, and a new site then reuses its name.

use crate::rig::{MACHINE, PROFILE, TestFleet, until};

const LATE: &str = "
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: store-01.late}
spec: {reason: the lease was renewed, permanent: true, values: {pos: {replicas: 3}}}
";

#[test]
fn decommissioned_site_is_removed_everywhere_and_its_name_is_reusable() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.edge("hub-us", "store-01");
    fleet.apply("store-01", MACHINE).ok();
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    let close = ["site", "decommission", "store-01", "--reason", "lease ended"];
    until("a store that is there is not closed by mistake", || {
        fleet.cli("hub-us", &close).refused(1, &[]).stderr.contains("seen a moment ago")
    });
    fleet.cut("hub-us");
    fleet.apply("hub-us", LATE).ok();

    let close = [&close[..], &["--online"]].concat();
    fleet.cli("hub-us", &close).refused(1, &["does not hold the fleet's authority"]);
    let closed = fleet.cli("hub-eu", &close).ok().stdout;
    assert!(closed.starts_with("default/store-01 decommissioned; "), "{closed}");
    fleet.cli("hub-eu", &close).refused(1, &["nothing to decommission"]);
    fleet.heal("hub-us");
    fleet.wait_converged(&["hub-eu", "hub-us"]);
    for hub in ["hub-eu", "hub-us"] {
        for kind in ["sites", "members", "machines", "overrides"] {
            let listed = fleet.json(hub, &["get", kind]);
            assert_eq!(listed["items"].as_array().unwrap().len(), 0, "{hub} {listed}");
        }
        let history = fleet.cli(hub, &["history", "site/store-01"]).ok().stdout;
        assert!(history.contains("lease ended"), "{history}");
        fleet.cli(hub, &["audit", "verify"]).ok();
    }
    let told = fleet.json("hub-us", &["status"])["conditions"].to_string();
    assert!(told.contains("ChangesDecommissioned") && told.contains("store-01.late"), "{told}");

    // The old machine learns of its decommissioning, and keeps its data locally.
    until("the store knows that it was closed", || {
        fleet.json("store-01", &["peers"]).to_string().contains("the site was decommissioned")
    });
    fleet.wait_for_field("store-01", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    let file = fleet.path("home.bundle").display().to_string();
    fleet.cli("store-01", &["bundle", "export", "--full", "-o", &file]).ok();
    fleet.cli("hub-us", &["bundle", "import", &file]).refused(1, &["revoked"]);
    fleet.cli("hub-us", &["get", "machine/store-01.till-1"]).refused(1, &["not found"]);

    fleet.node("store-01").kill();
    let token = fleet.token(&["--role", "edge", "--site", "store-01", "--label", "class=store"]);
    fleet.replace("store-01", &token);
    fleet.apply("store-01", &MACHINE.replace("'4'", "'8'")).ok();
    fleet.wait_for_field("hub-us", "machine/store-01.till-1", ".spec.capacity.cpu", "8");
    fleet.wait_for_field("hub-us", "site/store-01", ".metadata.labels.class", "store");
    fleet.wait_converged(&["hub-eu", "hub-us", "store-01"]);
    fleet.cli("store-01", &["get", "override/store-01.late"]).refused(1, &["not found"]);
    ["hub-eu", "hub-us"].into_iter().for_each(|hub| fleet.node(hub).kill());
    ["hub-eu", "hub-us"].into_iter().for_each(|hub| {
        fleet.cli(hub, &["fsck"]).ok();
        fleet.node(hub).restart();
    });
    fleet.wait_converged(&["hub-eu", "hub-us"]);
}

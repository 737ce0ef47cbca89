//! `apply` and `replace` with two hubs. An apply resolves conflicts at the paths that it sets. A manifest exported from
//! one hub works at the other, until someone changes the resource.

use crate::rig::{TestFleet, until};

const HUBS: [&str; 2] = ["hub-eu", "hub-us"];

#[test]
fn reapplying_the_winning_value_resolves_conflicts_at_manifest_paths() {
    let fleet = TestFleet::of_two_regions();
    fleet.apply("hub-eu", &profile("x: 1, pos: none")).ok();
    fleet.wait_converged(&HUBS);
    fleet.cut("hub-eu");
    // The resource shows the map, and the conflict list has the value that lost to it.
    set(&fleet, "hub-eu", r#"{"x": 2, "z": 2, "pos": {"tills": 1}}"#);
    set(&fleet, "hub-us", r#"{"x": 3, "z": 3, "pos": "some"}"#);
    fleet.heal("hub-eu");
    fleet.wait_converged(&HUBS);
    let shown = &fleet.json("hub-eu", &["get", "profile/base"])["spec"]["values"];
    assert_eq!(shown["pos"]["tills"], 1);
    let decided = profile(&format!("x: {}, pos: {{tills: 1}}", shown["x"]));
    let said = fleet.apply("hub-eu", &decided).ok().stdout;
    assert!(said.contains("configured"), "{said}");
    assert_eq!(conflicts(&fleet), ["/spec/values/z"], "the manifest says nothing of it");
    let again = fleet.apply("hub-eu", &decided).ok().stdout;
    assert!(again.contains("unchanged"), "{again}");
}

#[test]
fn a_resource_from_one_hub_is_applied_and_replaced_at_another_until_it_changes() {
    let fleet = TestFleet::of_two_regions();
    fleet.apply("hub-eu", &profile("x: 1")).ok();
    fleet.wait_converged(&HUBS);
    let read = fleet.cli("hub-eu", &["get", "profile/base", "-o", "yaml"]).ok().stdout;
    let give = |verb: &str, text: &str| fleet.cli_with("hub-us", &[verb, "-f", "-"], text);
    assert!(give("apply", &read).ok().stdout.contains("unchanged"));
    assert_eq!(give("diff", &read).ok().stdout, "");
    for value in ["x: 2", "x: 3"] {
        assert!(give("apply", &read.replace("x: 1", value)).ok().stdout.contains("configured"));
    }
    give("replace", &read).refused(1, &["modified"]);
    fleet.wait_converged(&HUBS);
    let read = fleet.cli("hub-eu", &["get", "profile/base", "-o", "yaml"]).ok().stdout;
    give("replace", &read.replace("x: 3", "x: 4")).ok();
    until("the other hub has it", || {
        fleet.json("hub-eu", &["get", "profile/base"])["spec"]["values"]["x"] == 4
    });
}

fn profile(values: &str) -> String {
    format!(
        "{{apiVersion: driftless.dev/v1, kind: Profile, metadata: {{name: base}}, \
         spec: {{priority: 1, selector: {{matchAll: true}}, values: {{{values}}}}}}}"
    )
}

fn set(fleet: &TestFleet, hub: &str, values: &str) {
    fleet.cli(hub, &["patch", "profile/base", "-p", &format!(r#"{{"spec": {{"values": {values}}}}}"#)]).ok();
}

/// Returns the paths of the profile that have a conflict.
fn conflicts(fleet: &TestFleet) -> Vec<String> {
    let found = fleet.json("hub-eu", &["conflicts", "list"]);
    let items = found["items"].as_array().unwrap().iter();
    let conflicts = items.flat_map(|item| item["conflicts"].as_array().unwrap());
    conflicts.map(|conflict| conflict["path"].as_str().unwrap().to_owned()).collect()
}

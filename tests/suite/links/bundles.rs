//! Offline replication by bundle files, carried to and from sites without a network.

use std::collections::BTreeMap;

use driftless_sync::sim::random::Random;

use crate::rig::{MACHINE, PROFILE, TestFleet, until};

/// Returns a fleet with a hub and two enrolled sites, with all links cut.
fn cut_off() -> TestFleet {
    let mut fleet = TestFleet::new();
    fleet.apply("hub-eu", PROFILE).ok();
    for store in ["store-01", "store-02"] {
        fleet.edge("hub-eu", store);
        fleet.wait_for_field(store, "profile/store-base", ".spec.priority", "100");
    }
    ["hub-eu", "store-01", "store-02"].into_iter().for_each(|node| fleet.cut(node));
    fleet
}

/// Exports a bundle at one node, and returns the file's path.
fn export(fleet: &TestFleet, from: &str, to: &str, file: &str) -> String {
    let path = fleet.path(file).display().to_string();
    let mut arguments = vec!["bundle", "export", "-o", &path];
    if from == "hub-eu" {
        arguments.extend(["--site", to]);
    }
    fleet.cli(from, &arguments).ok();
    path
}

/// Transfers bundles in both directions between a site and the hub.
fn exchange(fleet: &TestFleet, store: &str) {
    for (from, to) in [(store, "hub-eu"), ("hub-eu", store)] {
        let file = export(fleet, from, to, "exchanged.bundle");
        fleet.cli(to, &["bundle", "import", &file]).ok();
    }
}

fn machine(name: &str, cpu: u64) -> String {
    MACHINE.replace("store-01.till-1", name).replace("'4'", &format!("'{cpu}'"))
}

#[test]
fn bundles_alone_keep_two_sites_converged() {
    let fleet = cut_off();
    let mut random = Random::new(6);
    let mut carried: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
    for number in 0..24 {
        let store = ["store-01", "store-02"][random.below(2) as usize];
        let change = format!(r#"{{"spec":{{"values":{{"number":{number},"odd":{}}}}}}}"#, number % 2);
        fleet.cli("hub-eu", &["patch", "profile", "store-base", "-p", &change]).ok();
        fleet.apply(store, &machine(&format!("{store}.till-{}", random.below(3)), number)).ok();
        let (from, to) = if random.below(2) == 0 { ("hub-eu", store) } else { (store, "hub-eu") };
        let file = export(&fleet, from, to, &format!("{number}.bundle"));
        let known = carried.entry((from.to_owned(), to.to_owned())).or_default();
        known.push(file);
        // A fifth of the files are lost. Some of the rest are stale, and some are delivered twice.
        let at = match random.below(10) {
            0 | 1 => continue,
            2 | 3 => random.below(known.len() as u64) as usize,
            _ => known.len() - 1,
        };
        for _ in 0..=u64::from(random.below(6) == 0) {
            fleet.cli(to, &["bundle", "import", &known[at]]).ok();
        }
    }
    for store in ["store-01", "store-02"] {
        // A site writes a status report for the changes that it applies, so a single exchange can end one event behind.
        until("the site and the hub hold the same", || {
            exchange(&fleet, store);
            !fleet.differ(&["hub-eu", store])
        });
        fleet.wait_for_field(store, "profile/store-base", ".spec.values.number", "23");
        let resolved = fleet.json(store, &["resolve", &format!("site/{store}")]);
        assert_eq!(resolved["values"]["number"], 23, "{resolved}");
        let machines = |node: &str| {
            let listed = fleet.json(node, &["get", "machines"])["items"].as_array().unwrap().clone();
            let own = listed
                .into_iter()
                .filter(|item| item["metadata"]["name"].as_str().unwrap().starts_with(store));
            own.map(|item| item["spec"].clone()).collect::<Vec<_>>()
        };
        assert!(!machines(store).is_empty());
        assert_eq!(machines("hub-eu"), machines(store));
    }
    let all = fleet.json("store-01", &["get", "machines"]).to_string();
    assert!(!all.contains("store-02"), "a bundle for one site tells nothing of another: {all}");
}

#[test]
fn writes_received_by_bundle_and_then_by_link_are_stored_once() {
    let mut fleet = cut_off();
    let machines: Vec<String> =
        (0..500).map(|number| machine(&format!("store-01.m{number}"), number)).collect();
    fleet.apply("store-01", &machines.join("---\n")).ok();
    let file = export(&fleet, "store-01", "hub-eu", "home.bundle");
    let listed = fleet.cli("store-01", &["bundle", "inspect", &file]).ok().stdout;
    assert!(listed.contains("bundle for the hubs") && listed.contains("default/store-01.n1"), "{listed}");
    let inspected = fleet.json("store-01", &["bundle", "inspect", &file]);
    let events = inspected["events"].as_u64().unwrap();
    assert!((500..510).contains(&events), "only what the hub had not acknowledged: {inspected}");
    let said = fleet.cli("hub-eu", &["bundle", "import", &file]).ok().stdout;
    assert!(said.starts_with(&format!("{events} events taken, 0 were here already")), "{said}");
    // The hub persists receipts across a restart, so the next bundle for the site contains only the hub's new address.
    fleet.node("hub-eu").stop();
    fleet.node("hub-eu").restart();
    fleet.cut("hub-eu");
    let back = export(&fleet, "hub-eu", "store-01", "back.bundle");
    let inspected = fleet.json("hub-eu", &["bundle", "inspect", &back]);
    assert!(inspected["events"].as_u64().unwrap() <= 1, "{inspected}");
    fleet.cli("store-01", &["bundle", "import", &back]).ok();
    // Restore the link.
    fleet.heal("hub-eu");
    fleet.heal("store-01");
    fleet.wait_converged(&["hub-eu", "store-01"]);
    let listed = fleet.json("hub-eu", &["get", "machines"]);
    let names =
        listed["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap());
    assert_eq!(names.filter(|name| name.starts_with("store-01.m")).count(), 500, "{listed}");
    let history = fleet.json("hub-eu", &["history", "machine/store-01.m7"]);
    assert_eq!(history["entries"].as_array().unwrap().len(), 1, "{history}");
}

#[test]
fn invalid_or_misdirected_bundle_is_reported_and_harmless() {
    let mut fleet = cut_off();
    fleet.cli("hub-eu", &["patch", "profile", "store-base", "-p", r#"{"spec":{"values":{"a":1}}}"#]).ok();
    let file = export(&fleet, "hub-eu", "store-01", "good.bundle");
    let good = std::fs::read(&file).unwrap();
    let bad = fleet.path("bad.bundle").display().to_string();
    let import = |bytes: &[u8], words: &[&str]| {
        std::fs::write(&bad, bytes).unwrap();
        fleet.cli("store-01", &["bundle", "import", &bad]).refused(1, words);
        fleet.cli("store-01", &["bundle", "inspect", &bad]).refused(1, &words[..1]);
    };
    import(&good[..good.len() - 20], &["cut off", "of its events, which stay valid"]);
    let mut flipped = good.clone();
    flipped[good.len() - 30] ^= 1;
    import(&flipped, &["damaged"]);
    import(b"something else", &["this is not a bundle"]);
    // Another site accepts the shared scopes but nothing of the first site's, and applies none of it.
    let other = fleet.cli("store-02", &["bundle", "import", &file]).refused(1, &["not applied"]);
    assert!(
        other.stderr.contains("Left out") && other.stderr.contains("sites/default/store-01"),
        "{}",
        other.stderr
    );
    // Another fleet refuses the bundle.
    let foreign = TestFleet::new();
    foreign
        .cli("hub-eu", &["bundle", "import", &file])
        .refused(1, &["is of the fleet", "the node imported none of its events"]);
    // The command reads standard input, and rejects an empty file. The complete file still works afterwards.
    let command = fleet.cli_with("store-01", &["bundle", "inspect", "-"], "");
    command.refused(1, &["cut off"]);
    fleet.cli("store-01", &["bundle", "import", &file]).ok();
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.values.a", "1");
    fleet.cli("hub-eu", &["bundle", "export"]).refused(1, &["name it"]);
    fleet.cli("hub-eu", &["bundle", "export", "--site", "nowhere"]).refused(1, &["not found"]);
    fleet.cli("store-01", &["bundle", "export", "--site", "store-02"]).refused(1, &["at a hub"]);
    // A site that lost its disk lacks events that the hub believes it has. The import suggests a remedy.
    let short = export(&fleet, "hub-eu", "store-01", "short.bundle");
    fleet.node("store-01").kill();
    std::fs::remove_dir_all(fleet.path("store-01").join("store")).unwrap();
    fleet.node("store-01").restart();
    let told = fleet.cli("store-01", &["bundle", "import", &short]);
    told.refused(1, &["This node lacks events", "begins after", "--full"]);
    let full = fleet.path("full.bundle").display().to_string();
    fleet.cli("hub-eu", &["bundle", "export", "--site", "store-01", "--full", "-o", &full]).ok();
    fleet.cli("store-01", &["bundle", "import", &full]).ok();
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.values.a", "1");
}

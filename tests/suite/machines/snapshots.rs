//! Backups of running nodes, and nodes restored from them.

use std::sync::atomic::{AtomicBool, Ordering};

use driftless::daemon::Restoration;
use driftless_sync::bundle::{BundlePart, BundleReader};
use serde_json::json;

use crate::rig::{MACHINE, PROFILE, TestFleet, TestHost, TestNode, failed_start, until};

#[test]
fn lost_hub_is_restored_from_a_snapshot_taken_under_load() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.edge("hub-us", "store-01");
    let file = fleet.path("hub.snapshot").display().to_string();
    let over = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut number = 0;
            while !over.load(Ordering::Relaxed) || number < 5 {
                number += 1;
                write(&fleet, number);
            }
            number
        });
        for _ in 0..3 {
            fleet.cli("hub-eu", &["snapshot", "save", &file, "--with-keys"]).ok();
        }
        over.store(true, Ordering::Relaxed);
        writer.join().unwrap()
    });
    // The other hub and the site receive further changes that the snapshot lacks.
    (written + 1..written + 6).for_each(|number| write(&fleet, number));
    fleet.wait_converged(&["hub-eu", "hub-us", "store-01"]);
    let inspected = fleet.json("hub-us", &["snapshot", "inspect", &file]);
    assert_eq!((&inspected["hasKeys"], &inspected["faults"]), (&true.into(), &json!([])));

    fleet.node("hub-eu").kill();
    std::fs::remove_dir_all(fleet.path("hub-eu")).unwrap();
    let restored = fleet.cli("hub-eu", &["snapshot", "restore", &file]).ok().stderr;
    assert!(restored.contains("The old one must not run any more"), "{restored}");
    fleet.cli("hub-eu", &["snapshot", "restore", &file]).refused(1, &["is not empty"]);
    // The restored hub rejects writes while it has only the snapshot's stale state.
    fleet.cut("hub-us");
    fleet.node("hub-eu").restart();
    let early = r#"{"spec":{"values":{"number":0}}}"#;
    let patch = ["patch", "profile", "store-base", "-p", early];
    fleet.cli("hub-eu", &patch).refused(1, &["restored from a snapshot", "--alone"]);
    assert!(fleet.json("hub-eu", &["status"])["conditions"].to_string().contains("Restored"));
    fleet.heal("hub-us");
    until("the hub has fetched what it had written", || {
        !fleet.json("hub-eu", &["status"])["conditions"].to_string().contains("Restored")
    });
    write(&fleet, written + 100);
    fleet.wait_converged(&["hub-eu", "hub-us", "store-01"]);
    for node in ["hub-eu", "hub-us", "store-01"] {
        for number in (1..written + 6).chain([written + 100]) {
            fleet.cli(node, &["get", &format!("profile/p{number}")]).ok();
        }
        let log = fleet.node(node).log();
        assert!(!log.contains("signed two events"), "{log}");
    }
    fleet.wait_for_field(
        "store-01",
        "profile/store-base",
        ".spec.values.number",
        &(written + 100).to_string(),
    );
}

#[test]
fn a_restored_hub_keeps_its_advertised_addresses_its_engine_and_its_credential_list() {
    let fleet = TestFleet::new();
    let start = |dir: &str, more: &[&str]| {
        let arguments = ["hub"].iter().chain(more).map(|argument| (*argument).to_owned());
        TestNode::start(dir, fleet.path(dir), TestHost::default(), arguments.collect())
    };
    let advertises = |dir: &str, address: &str| {
        fleet.wait_for_field(dir, "hubstatus/north", ".spec.addresses[0]", address);
        let token = std::fs::read_to_string(fleet.token_of(dir, &["--role", "hub"])).unwrap();
        assert_eq!(driftless::identity::JoinToken::parse(&token).unwrap().spec().addresses, [address]);
    };
    let mut hub = start("lost", &["--name", "north", "--store", "redb", "--advertise", "127.0.0.9:7000"]);
    advertises("lost", "127.0.0.9:7000");
    let token =
        std::fs::read_to_string(fleet.token_of("lost", &["--user", "backup", "--role", "viewer"])).unwrap();
    fleet.cli("lost", &["kubeconfig", "--user", "noor", "--role", "viewer"]).ok();
    let file = fleet.path("north.snapshot").display().to_string();
    fleet.cli("lost", &["snapshot", "save", &file, "--with-keys"]).ok();
    hub.kill();

    let notes = fleet.cli("new", &["snapshot", "restore", &file, "--alone"]).ok().stderr;
    assert!(
        notes.contains("keeps advertising 127.0.0.9:7000") && notes.contains("no join tokens"),
        "{notes}"
    );
    failed_start(&fleet.path("new"), &["hub", "--name", "south"]).refused(1, &["\"north\""]);
    let mut hub = start("new", &["--store", "redb"]);
    advertises("new", "127.0.0.9:7000");
    let listed = fleet.cli("new", &["access", "list"]).ok().stdout;
    assert!(listed.contains("backup") && listed.contains("noor"), "{listed}");
    let id = driftless::identity::AccessToken::parse(token.trim()).unwrap().id.to_string();
    fleet.cli("new", &["token", "revoke", &id]).ok();
    hub.stop();
    let hub = start("new", &["--advertise", "auto"]);
    advertises("new", &hub.quic);
    drop(hub);

    // A snapshot from an older release has no local state, so its hub may start under any name, as it could then.
    let mut parts = BundleReader::default();
    parts.push(&std::fs::read(&file).unwrap());
    let mut restoration = Restoration::new(&fleet.path("older"), true).unwrap();
    while let Some(part) = parts.take().unwrap() {
        if !matches!(&part, BundlePart::Record(record) if record.name == "local-state") {
            restoration.take(part).unwrap();
        }
    }
    let notes = restoration.finish_with_notes().unwrap().1.join("\n");
    assert!(notes.contains("no list of credentials") && notes.contains("migrate-store"), "{notes}");
    for _ in 0..2 {
        let started = failed_start(&fleet.path("older"), &["hub", "--name", "south"]).ok().stderr;
        assert!(
            started.contains("a setting is ignored: --name") && started.contains("node=north"),
            "{started}"
        );
    }
}

#[test]
fn a_restored_hub_keeps_an_address_that_was_set_after_its_snapshot() {
    let mut fleet = TestFleet::of_two_regions();
    let file = fleet.path("us.snapshot").display().to_string();
    fleet.wait_converged(&["hub-eu", "hub-us"]);
    fleet.cli("hub-us", &["snapshot", "save", &file, "--with-keys"]).ok();
    fleet.node("hub-us").stop();
    fleet.node("hub-us").add_arguments(&["--advertise", "localhost"]);
    fleet.node("hub-us").restart();
    let named = fleet.node("hub-us").quic.replace("127.0.0.1", "localhost");
    fleet.wait_for_field("hub-eu", "hubstatus/hub-us", ".spec.addresses[0]", &named);
    fleet.node("hub-us").kill();

    fleet.cli("new", &["snapshot", "restore", &file]).ok();
    let restored = TestNode::start("new", fleet.path("new"), TestHost::default(), vec!["hub".to_owned()]);
    until("the hub has caught up", || restored.log().contains("addresses changed after its snapshot"));
    for hub in ["new", "hub-eu"] {
        fleet.wait_for_field(hub, "hubstatus/hub-us", ".spec.addresses[0]", &named);
    }
}

/// Changes a profile, and creates another.
fn write(fleet: &TestFleet, number: u32) {
    let change = format!(r#"{{"spec":{{"values":{{"number":{number}}}}}}}"#);
    fleet.cli("hub-eu", &["patch", "profile", "store-base", "-p", &change]).ok();
    fleet.apply("hub-eu", &PROFILE.replace("store-base", &format!("p{number}"))).ok();
}

#[test]
fn snapshot_without_keys_seeds_the_store_of_a_joining_node() {
    let fleet = TestFleet::of_two_regions();
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.wait_converged(&["hub-eu", "hub-us"]);
    let file = fleet.path("hub.snapshot").display().to_string();
    fleet.cli("hub-us", &["snapshot", "save", &file]).ok();
    let inspected = fleet.json("hub-us", &["snapshot", "inspect", &file]);
    assert_eq!((&inspected["hasKeys"], &inspected["records"]), (&false.into(), &json!(["local-state"])));
    let dir = fleet.path("again");
    let at = |arguments: &[&str]| crate::rig::CommandResult::of(&dir, arguments, "");
    at(&["snapshot", "restore", &file]).ok();
    at(&["snapshot", "restore", &file]).refused(1, &["is not empty"]);
    let token = fleet.token(&["--role", "hub", "--region", "us"]);
    let join = format!("@{}", token.display());
    let started = failed_start(&dir, &["hub", "--name", "hub-3", "--region", "us", "--join", &join]);
    assert_eq!(started.code, 0, "{}", started.stderr);
    // Without a token, the node must not create a new fleet on another fleet's store.
    let orphan = fleet.path("orphan");
    let at = |arguments: &[&str]| crate::rig::CommandResult::of(&orphan, arguments, "");
    let restored = at(&["snapshot", "restore", &file]).ok().stderr;
    let events = fleet.json("hub-us", &["snapshot", "inspect", &file])["events"].as_u64().unwrap();
    assert!(restored.contains(&format!("{events} events of")) && events > 3, "{restored}");
    failed_start(&orphan, &["hub", "--name", "hub-4"]).refused(1, &["a store and no identity"]);
    // A truncated or invalid snapshot leaves the directory unchanged.
    let whole = std::fs::read(&file).unwrap();
    let bad = fleet.file("bad.snapshot", "");
    std::fs::write(&bad, &whole[..whole.len() / 2]).unwrap();
    let dir = fleet.path("never");
    let at = |arguments: &[&str]| crate::rig::CommandResult::of(&dir, arguments, "");
    at(&["snapshot", "restore", &bad]).refused(1, &["cut off"]);
    assert!(!dir.join("store").exists() && !dir.join("identity").exists());
    // Leftovers of a killed restore do not count as a store, and do not block the next restore.
    std::fs::create_dir_all(dir.join("store.restoring")).unwrap();
    std::fs::write(dir.join("store.restoring/db"), b"half").unwrap();
    at(&["snapshot", "restore", &file]).ok();
    assert!(dir.join("store").exists() && !dir.join("store.restoring").exists());
    // A running node refuses a snapshot as a bundle.
    fleet.cli("hub-eu", &["bundle", "import", &file]).refused(1, &["snapshot restore"]);
}

#[test]
fn restored_sole_hub_waits_for_its_sites_unless_restored_alone() {
    let mut fleet = TestFleet::new();
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.edge("hub-eu", "store-01");
    fleet.wait_converged(&["hub-eu", "store-01"]);
    let file = fleet.path("hub.snapshot").display().to_string();
    // A node exports its private keys only to its own machine.
    let mia = fleet.cli("hub-eu", &["kubeconfig", "--user", "mia", "--role", "admin"]).ok().stdout;
    let mia = fleet.file("mia.kubeconfig", &mia);
    let save = ["snapshot", "save", &file, "--with-keys"];
    fleet.cli("hub-eu", &[&["--kubeconfig", &mia][..], &save].concat()).refused(1, &["on its own machine"]);
    fleet.cli("hub-eu", &save).ok();
    fleet.cli("hub-eu", &["patch", "profile", "store-base", "-p", r#"{"spec":{"values":{"late":1}}}"#]).ok();
    fleet.wait_converged(&["hub-eu", "store-01"]);
    fleet.node("store-01").stop();
    let again = |fleet: &mut TestFleet, how: &[&str]| {
        fleet.node("hub-eu").kill();
        std::fs::remove_dir_all(fleet.path("hub-eu")).unwrap();
        fleet.cli("hub-eu", &[&["snapshot", "restore", &file][..], how].concat()).ok();
        fleet.node("hub-eu").restart();
    };
    let change = ["patch", "profile", "store-base", "-p", r#"{"spec":{"values":{"more":2}}}"#];
    again(&mut fleet, &[]);
    fleet.cli("hub-eu", &change).refused(1, &["restored from a snapshot"]);
    // The hub has not yet recovered all its earlier events, so a revocation could invalidate some of them, and a new
    // site could reuse a name.
    fleet
        .cli("hub-eu", &["revoke", "--site", "store-01", "--reason", "stolen"])
        .refused(1, &["--nothing-stands"]);
    let token = fleet.token(&["--role", "edge", "--new-sites", "store-*"]);
    let join = format!("@{}", token.display());
    failed_start(&fleet.path("early"), &["edge", "--node", "n1", "--site", "store-09", "--join", &join])
        .refused(1, &["restored from a snapshot"]);
    fleet.node("store-01").restart();
    until("the site has given back what the hub had written", || fleet.cli("hub-eu", &change).code == 0);
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.values.more", "2");
    fleet.wait_for_field("hub-eu", "profile/store-base", ".spec.values.late", "1");
    fleet.node("store-01").stop();
    again(&mut fleet, &["--alone"]);
    fleet.cli("hub-eu", &change).ok();
}

#[test]
fn an_edge_restarts_with_its_configuration_without_any_peer() {
    let mut fleet = TestFleet::new();
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.edge("hub-eu", "store-01");
    until("the store runs what it should", || fleet.rendered("store-01").join("config.json").exists());
    let file = fleet.path("edge.snapshot").display().to_string();
    fleet.cli("store-01", &["snapshot", "save", &file, "--with-keys"]).ok();
    use std::os::unix::fs::PermissionsExt as _;
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    fleet.node("hub-eu").kill();
    fleet.node("store-01").kill();
    let api_certificate = fleet.path("store-01/identity/api.pem");
    let certified = std::fs::read(&api_certificate).unwrap();
    std::fs::remove_dir_all(fleet.path("store-01")).unwrap();
    std::fs::remove_dir_all(fleet.rendered("store-01")).unwrap();
    let notes = fleet.cli("store-01", &["snapshot", "restore", &file]).ok().stderr;
    assert!(notes.contains("--render") && notes.contains("--on-change"), "{notes}");
    assert_eq!(std::fs::read(&api_certificate).unwrap(), certified);
    fleet.node("store-01").restart();
    let resolved = fleet.json("store-01", &["resolve", "site/store-01"]);
    assert_eq!(resolved["values"]["pos"]["replicas"], 2, "{resolved}");
    until("it renders that again", || fleet.rendered("store-01").join("config.json").exists());
}

#[test]
fn offline_site_is_restored_from_a_snapshot_and_a_bundle() {
    let mut fleet = TestFleet::new();
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.edge("hub-eu", "store-01");
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.priority", "100");
    let snapshot = fleet.path("store.snapshot").display().to_string();
    fleet.cli("store-01", &["snapshot", "save", &snapshot, "--with-keys"]).ok();
    fleet.apply("store-01", MACHINE).ok();
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    fleet.cut("hub-eu");
    fleet.node("store-01").kill();
    std::fs::remove_dir_all(fleet.path("store-01")).unwrap();
    fleet.cli("store-01", &["snapshot", "restore", &snapshot]).ok();
    fleet.node("store-01").restart();
    let changed = MACHINE.replace("'4'", "'8'");
    fleet.apply("store-01", &changed).refused(1, &["restored from a snapshot"]);

    let bundle = fleet.path("store.bundle").display().to_string();
    let export = ["bundle", "export", "--site", "store-01", "-o", &bundle];
    // The hub believes that the site still has its earlier events, so the bundle starts too late and the site keeps
    // waiting.
    fleet.cli("hub-eu", &export).ok();
    fleet.cli("store-01", &["bundle", "import", &bundle]).refused(1, &["begins after them"]);
    fleet.apply("store-01", &changed).refused(1, &["restored from a snapshot"]);
    fleet.cli("hub-eu", &[&export[..], &["--full"]].concat()).ok();
    fleet.cli("store-01", &["bundle", "import", &bundle]).ok();
    until("the store has what it had written, and takes changes", || {
        !fleet.json("store-01", &["status"])["conditions"].to_string().contains("Restored")
    });
    fleet.apply("store-01", &changed).ok();
    fleet.heal("hub-eu");
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "8");
}

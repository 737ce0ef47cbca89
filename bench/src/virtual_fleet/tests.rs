#![allow(clippy::unwrap_used)]

use driftless_core::testing::skipped;
use driftless_sync::sim::{SimulationReport, run};

use super::recordings::{rates, shared_data, tar};
use super::*;

fn built_in(name: &str) -> ScenarioFile {
    let (name, text) = file::BUILT_IN.into_iter().find(|(built_in, _)| *built_in == name).unwrap();
    ScenarioFile::parse(name, text).unwrap()
}

fn passes(file: &ScenarioFile) -> SimulationReport {
    run(&file.scenario().unwrap(), file.seed).unwrap_or_else(|failure| panic!("{failure}"))
}

/// Returns the `federation` scenario with fewer and smaller sites, and a normal day's faults compressed into its hour.
fn small_federation() -> ScenarioFile {
    let (name, text) = file::BUILT_IN.into_iter().find(|(name, _)| *name == "federation").unwrap();
    let text = text
        .replace("region_partition_every_seconds = 7200", "region_partition_every_seconds = 400")
        .replace("partition_seconds = 900", "partition_seconds = 120")
        .replace("hub_failure_every_seconds = 3600", "hub_failure_every_seconds = 300")
        .replace("hub_failure_seconds = 300", "hub_failure_seconds = 60");
    let file = ScenarioFile::parse(name, &text).unwrap();
    ScenarioFile { sites: 25, machines_per_site: 20, busy_seconds: 3_600, ..file }
}

#[test]
#[ignore = "second tier: large"]
fn a_federation_loses_nothing_and_receives_each_event_about_once() {
    let report = passes(&small_federation());
    assert!(report.acknowledged > 300, "{report:?}");
    for fault in ["hub failures", "partitions", "broken connections"] {
        assert!(report.totals.faults.contains_key(fault), "{fault}: {:?}", report.totals.faults);
    }
    assert!(report.hubs.times_received() <= 1.2, "{:?}", report.hubs);
    assert_eq!(report.not_arrived, 0);
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let file = ScenarioFile { busy_seconds: 600, ..small_federation() };
    let first = passes(&file);
    let second = passes(&file);
    assert_eq!(first, second);
    assert_ne!(first.trace, passes(&ScenarioFile { seed: 2, ..file }).trace);
}

/// The hubs' cost for a reconnecting edge depends on the events that it missed, not on the size of the log.
#[test]
#[ignore = "second tier: large"]
fn reconnect_cost_is_independent_of_log_size() {
    let file = ScenarioFile { sites: 100, ..built_in("outage") };
    let small = passes(&file);
    let large = passes(&ScenarioFile { history_per_site: 40, ..file });
    assert!(large.events > 2 * small.events, "{} and {}", small.events, large.events);
    let small = small.returned.unwrap();
    let large = large.returned.unwrap();
    assert_eq!((small.edges, large.edges), (100, 100));
    let rows = [
        ("frames", small.cost.frames, large.cost.frames),
        ("bytes", small.cost.bytes, large.cost.bytes),
        ("searches", small.cost.log_searches, large.cost.log_searches),
        ("bytes of log", small.cost.log_bytes_read, large.cost.log_bytes_read),
    ];
    for (what, small, large) in rows {
        assert!(large <= small + small / 5, "{what}: {small} with little history, {large} with much");
    }
}

#[test]
fn a_policy_reaches_sites_on_recorded_links() {
    if !shared_data().exists() {
        return skipped("data", &format!("{} is not there", shared_data().display()));
    }
    let report = passes(&ScenarioFile { sites: 100, ..built_in("policy") });
    // Each of the three changes reaches every node except its writer.
    assert_eq!((report.policy_ms.len(), report.not_arrived), (3 * (report.nodes - 1), 0));
    let p99 = report.policy_ms.iter().map(|ms| *ms as f64).collect::<Samples>().percentile(99.0).unwrap();
    assert!(p99 <= 2_000.0, "99 % within {p99} ms");
}

#[test]
fn flags_override_scenario_file() {
    let flags = VirtualFleet { sites: Some(7), seed: Some(9), busy: Some(3), ..VirtualFleet::default() };
    let file = flags.file(true).unwrap();
    assert_eq!((file.sites, file.seed, file.busy_seconds, file.regions), (7, 9, 3, 2));
    let missing = VirtualFleet { scenario: Some("no/such.toml".into()), ..VirtualFleet::default() };
    assert!(format!("{:#}", missing.file(false).unwrap_err()).contains("built in are quick, outage"));
}

#[test]
fn invalid_scenario_is_rejected() {
    let parse = |text: &str| ScenarioFile::parse("mine", text);
    let head =
        "about = ''\nregions = 1\nhubs_per_region = 1\nsites = 1\nmachines_per_site = 1\nbusy_seconds = 1\n";
    assert!(parse(head).unwrap().scenario().is_ok());
    assert!(parse(&format!("{head}sights = 3")).is_err(), "a word that means nothing");
    for (wrong, why) in [
        ("[links.edges]\nlatency_ms = [1, 2]\n", "either kbit_per_second or recordings"),
        (
            "[links.edges]\nlatency_ms = [1, 2]\n[[links.edges.recordings]]\narchive = 'none.zst'\n",
            "none.zst",
        ),
    ] {
        let error = parse(&format!("{head}{wrong}")).unwrap().scenario().unwrap_err();
        assert!(format!("{error:#}").contains(why), "{error:#}");
    }
    assert!(ScenarioFile { sites: 70_000, ..parse(head).unwrap() }.scenario().is_err());
}

#[test]
fn tars_and_rates_are_read() {
    let mut archive = vec![0; 512];
    archive[..5].copy_from_slice(b"a.log");
    archive[124..135].copy_from_slice(b"00000000020");
    archive[156] = b'0';
    archive.extend(b"0.0 8\n1.0 1.6\n4\n");
    archive.resize(2_048, 0);
    let files = tar(&archive).unwrap();
    assert_eq!(files, [("a.log".to_owned(), b"0.0 8\n1.0 1.6\n4\n".as_slice())]);
    assert!(rates("0.0 8\n1.0 1.6\n4\n").is_err(), "a line without a rate");
    assert_eq!(rates("0.0\t8\n1.0\t1.6\n3.0 5\n").unwrap().period_ms(), 3_000);
    assert!(tar(&archive[..520]).is_err(), "cut off");
}

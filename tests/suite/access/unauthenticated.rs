//! Unauthenticated and misbehaving clients at a real hub.
//!
//! Each table row is one attack, on the API or on QUIC. After each, the hub must still be running, within a memory
//! bound, and serving an honest client. Attacks that keep connections open also send honest requests meanwhile.

mod http;
mod quic;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use driftless::identity::NodeIdentity;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::rig::{TestFleet, failed_start};

/// Maximum memory by which one attack may grow the hub.
const MEMORY_KIB_MAX: u64 = 64 << 10;
/// Maximum time that an honest client may wait during an attack.
const HONEST_MAX: Duration = Duration::from_secs(10);

/// The hub under attack, and the credentials that the attacks use.
struct AttackedHub {
    fleet: TestFleet,
    runtime: Runtime,
    api: SocketAddr,
    quic: SocketAddr,
    /// The identity of an enrolled edge that is not running.
    edge: NodeIdentity,
    /// The identity of another fleet's hub.
    foreign: NodeIdentity,
}

type HubAttack = fn(&AttackedHub);

/// Attacks on the API.
const AT_THE_API: &[(&str, HubAttack)] = &[
    ("connections that say nothing", http::half_open),
    ("one operator with many connections", http::many_of_an_operator),
    ("handshakes that stop in the middle", http::slow_handshakes),
    ("heads that never end", http::slow_heads),
    ("bodies that never come", http::slow_bodies),
    ("one header of a megabyte", http::long_header),
    ("ten thousand headers", http::many_headers),
    ("a body larger than any", http::large_body),
    ("a body that is compressed", http::compressed_body),
    ("a body nested a hundred thousand deep", http::nested_body),
    ("a manifest of aliases of aliases", http::yaml_bomb),
    ("YAML where JSON is spoken", http::yaml_body),
    ("names that lead out of the directory", http::traversal),
    ("requests without a certificate", http::anonymous),
    ("tokens that are guessed, changed or of another fleet", http::false_tokens),
    ("a certificate of another fleet", http::foreign),
    ("an answer of the authority that it never signed", http::unsigned_answer),
    ("bytes that are no HTTP", http::garbage),
];

/// Attacks on QUIC.
const ON_QUIC: &[(&str, HubAttack)] = &[
    ("datagrams that are no QUIC", quic::garbage),
    ("an unknown protocol", quic::unknown_protocol),
    ("a session without a certificate", quic::anonymous),
    ("a certificate of another fleet", quic::foreign),
    ("joins that say nothing", quic::silent_joins),
    ("a join that is no request", quic::malformed_join),
    ("a join without an end", quic::endless_join),
    ("an edge that says which keys are retired", quic::false_retirement),
    ("bytes that are no frame", quic::no_frames),
    ("a greeting of versions to come", quic::future_versions),
    ("a greeting of another fleet", quic::other_fleet),
    ("an edge that greets as if it were a hub", quic::greedy_interest),
    ("sessions that never greet", quic::silent_sessions),
];

#[test]
fn attacks_on_the_api_harm_no_client() {
    if !crate::rig::has_curl() {
        return;
    }
    run(AT_THE_API);
}

#[test]
fn attacks_on_quic_harm_no_peer() {
    run(ON_QUIC);
}

#[test]
fn token_for_new_sites_rejects_existing_names_and_enforces_its_use_count() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let token = fleet.token(&["--role", "edge", "--new-sites", "store-*", "--uses", "2"]);
    let join = |fleet: &TestFleet, site: &str| {
        let arguments = ["edge", "--node", "n9", "--site", site, "--join", &format!("@{}", token.display())];
        failed_start(&fleet.path(&format!("as-{site}")), &arguments)
    };
    join(&fleet, "store-01").refused(1, &["store-01", "exists"]);
    join(&fleet, "depot-01").refused(1, &["depot-01"]);
    for site in ["store-02", "store-03"] {
        assert_eq!(join(&fleet, site).code, 0, "{site}: a refused join costs no use");
    }
    join(&fleet, "store-04").refused(1, &["used"]);
    let sites = fleet.json("hub-eu", &["get", "sites"]);
    let names: Vec<_> =
        sites["items"].as_array().unwrap().iter().map(|site| &site["metadata"]["name"]).collect();
    assert_eq!(names, ["store-01", "store-02", "store-03"]);
}

fn run(attacks: &[(&str, HubAttack)]) {
    let mut target = AttackedHub::new();
    let before = target.memory_kib();
    for (what, attack) in attacks {
        attack(&target);
        target.assert_still_serving(what);
        let grown = target.memory_kib().saturating_sub(before);
        assert!(grown < MEMORY_KIB_MAX, "{what}: {grown} KiB more");
        let log = target.fleet.node("hub-eu").log();
        assert!(!log.contains("panicked"), "{what}: {log}");
    }
    // An honest edge can still join.
    target.fleet.edge("hub-eu", "store-77");
}

impl AttackedHub {
    fn new() -> Self {
        let mut fleet = TestFleet::new();
        fleet.edge("hub-eu", "store-01");
        fleet.node("store-01").stop();
        let other = TestFleet::new();
        let foreign = NodeIdentity::load(&other.path("hub-eu")).unwrap();
        let edge = NodeIdentity::load(&fleet.path("store-01")).unwrap();
        let api = fleet.url("hub-eu").trim_start_matches("https://").parse().unwrap();
        let quic = fleet.node("hub-eu").quic.parse().unwrap();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        Self { fleet, runtime, api, quic, edge, foreign }
    }

    /// Runs an attack with a timeout.
    fn attack<T>(&self, attack: impl Future<Output = T>) -> T {
        let bounded = async { timeout(crate::rig::DEADLINE, attack).await };
        self.runtime.block_on(bounded).expect("an attack has an end")
    }

    #[track_caller]
    fn assert_still_serving(&self, what: &str) {
        let asked = self.fleet.cli("hub-eu", &["get", "sites"]);
        assert_eq!(asked.code, 0, "{what}: {asked:?}");
    }

    fn identity(&self, node: &str) -> PathBuf {
        self.fleet.path(node).join("identity")
    }

    /// Returns the hub's peak memory.
    fn memory_kib(&mut self) -> u64 {
        let id = self.fleet.node("hub-eu").process_id();
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap();
        let most = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        most.and_then(|line| line.trim().strip_suffix(" kB")).unwrap().parse().unwrap()
    }
}

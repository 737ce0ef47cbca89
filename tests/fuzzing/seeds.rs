//! Generates the fuzzing corpus from values that this software writes, and from sessions between its engines.

use std::sync::OnceLock;

use driftless::identity::NodeIdentity;
use driftless_core::document::checkpoint::Checkpoint;
use driftless_core::event::codec::BinaryWriter;
use driftless_core::event::record::LogRecord;
use driftless_core::event::record::boot_retirement::EpochFence;
use driftless_core::event::version_vector::VersionVector;
use driftless_core::ids::FleetId;
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::{ChangeRequest, DocumentWrite, Replica};
use driftless_core::store::Store;
use driftless_core::testing;
use driftless_sync::bundle::{
    AuxiliaryRecord as BundleRecord, BundleHeader, Exporter, Purpose, ScopeOutline,
};
use driftless_sync::proto::{EngineInput, Interest, PeerInfo, PeerKind, SessionId};
use rustls_pki_types::CertificateDer;
use serde_json::json;

use super::engine::{FuzzedNode, edge, hub_of, opened};
use super::merging::{EDGE, HUB, store};

/// Maximum number of rounds of frames in a recorded session.
const ROUNDS_MAX: u64 = 40;

/// Returns the seeds of a target.
pub fn of(name: &str) -> Vec<Vec<u8>> {
    match name {
        "record" => records(),
        "event" => operations(),
        "checkpoint" => checkpoints(),
        "vector" => vectors(),
        "name" => ["Profile acme store-base", "Machine acme store-1.till-1", "sites/acme/store-1", "fleet"]
            .map(|text| text.as_bytes().to_vec())
            .to_vec(),
        "manifest" => manifests(),
        "join" => vec![b"\0\0\0\x10{\"join\":{\"a\":1}}".to_vec(), b"\0\0\0\x02{}".to_vec()],
        "bundle" => bundles(),
        "merging" => vec![operations().iter().flat_map(|bytes| length_prefixed(bytes)).collect()],
        "engine" => vec![conversation(0, hub_of(2, "hub-us"), 2), conversation(1, edge(), EDGE)],
        _ => vec![],
    }
}

/// Returns a fleet id and a hub's issuing certificate. They differ in each process, because the keys are random.
pub(super) fn chain() -> &'static (FleetId, CertificateDer<'static>) {
    static CHAIN: OnceLock<(FleetId, CertificateDer<'static>)> = OnceLock::new();
    CHAIN.get_or_init(|| {
        let node = hub();
        (node.fleet, node.chain[1].clone())
    })
}

/// Returns a hub's certificates.
pub fn certificates() -> Vec<Vec<u8>> {
    hub().chain.iter().map(|certificate| certificate.to_vec()).collect()
}

fn hub() -> NodeIdentity {
    let dir = tempfile::tempdir().expect("a directory for keys");
    NodeIdentity::create_fleet(dir.path(), "hub-eu", "eu", &[], 1_800_000_000).expect("keys can be made")
}

/// Returns a hub and an edge with events of each kind, including concurrent ones and a checkpoint.
fn written() -> (Replica<impl Store>, Replica<impl Store>) {
    let mut hub = testing::open(store(), HUB, 31);
    let mut edge = testing::open(store(), EDGE, 33);
    for round in 0..3 {
        let values = json!({"pos": {"replicas": round, "image": "pos-2.3"}, "list": [1, "two", true]});
        let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": values});
        testing::put(&mut hub, Kind::Profile, "acme", "base", json!({"spec": spec}));
        testing::put(
            &mut edge,
            Kind::Machine,
            "acme",
            "store-1.till-1",
            json!({"spec": {"capacity": {"cpu": "4"}}}),
        );
    }
    let profile = Document::new(Kind::Profile, "acme", "base").expect("a name of a profile");
    hub.write(DocumentWrite::new(profile, ChangeRequest::Delete, "mia", 9)).expect("a hub may");
    hub.commit().expect("memory does not fail");
    edge.commit().expect("memory does not fail");
    let machine = Document::new(Kind::Machine, "acme", "store-1.till-1").expect("a name of a machine");
    edge.checkpoint(&machine, 9).expect("memory does not fail");
    edge.commit().expect("memory does not fail");
    (hub, edge)
}

fn log_of(replica: &Replica<impl Store>) -> Vec<Vec<u8>> {
    let scopes: Vec<Scope> = replica.scopes().cloned().collect();
    let read = |scope: &Scope| replica.log(scope, 0, usize::MAX).expect("memory does not fail").entries;
    scopes.iter().flat_map(|scope| read(scope).into_iter().map(|entry| entry.bytes.to_vec())).collect()
}

fn records() -> Vec<Vec<u8>> {
    let (hub, edge) = written();
    let mut records = [log_of(&hub), log_of(&edge)].concat();
    let site = Scope::site("acme", "store-1");
    let held = hub.vector(&Scope::profiles("acme"));
    let closing = EpochFence::sign(&testing::key(EDGE), testing::fleet(), site, 9, held);
    records.push(LogRecord::Closing(Box::new(closing)).encode());
    records.sort_by_key(Vec::len);
    records.dedup();
    records
}

fn events() -> Vec<std::sync::Arc<driftless_core::event::Event>> {
    let decode = |bytes: &Vec<u8>| LogRecord::decode(testing::fleet(), bytes).expect("what was written");
    let groups = records().iter().map(decode).collect::<Vec<_>>();
    groups
        .iter()
        .flat_map(|record| match record {
            LogRecord::Group(group) => group.events().cloned().collect(),
            LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_) => vec![],
        })
        .collect()
}

fn operations() -> Vec<Vec<u8>> {
    let mut all: Vec<Vec<u8>> = events().iter().map(|event| event.encoded_operations()).collect();
    all.sort();
    all.dedup();
    all
}

fn checkpoints() -> Vec<Vec<u8>> {
    events()
        .iter()
        .filter_map(|event| Checkpoint::in_event(event))
        .filter_map(|checkpoint| checkpoint.encode().ok())
        .collect()
}

fn vectors() -> Vec<Vec<u8>> {
    let (hub, edge) = written();
    let encoded = |replica: &Replica<_>, scope: &Scope| {
        let mut writer = BinaryWriter::default();
        replica.vector(scope).encode(&mut writer);
        writer.bytes
    };
    let of_edge = edge.scopes().map(|scope| {
        let mut writer = BinaryWriter::default();
        edge.vector(scope).encode(&mut writer);
        writer.bytes
    });
    hub.scopes().map(|scope| encoded(&hub, scope)).chain(of_edge).collect()
}

/// Returns three bundles: from a hub for a site, from a site for the hubs, and a snapshot with an extra record.
fn bundles() -> Vec<Vec<u8>> {
    let (hub, edge) = written();
    let site = Purpose::Site { namespace: "acme".into(), site: "store-1".into() };
    let record = BundleRecord { name: "record/active".into(), value: b"{}".to_vec() };
    vec![
        file(&hub, hub_of(HUB, "hub-eu").kind, site, vec![]),
        file(&edge, super::engine::edge().kind, Purpose::Hubs, vec![]),
        file(&hub, hub_of(HUB, "hub-eu").kind, Purpose::Snapshot, vec![record]),
    ]
}

fn file(
    replica: &Replica<impl Store>,
    maker: PeerKind,
    purpose: Purpose,
    records: Vec<BundleRecord>,
) -> Vec<u8> {
    let head = BundleHeader {
        fleet: replica.fleet(),
        purpose,
        key: replica.author(),
        maker,
        boot: replica.boot(),
        made_ms: 9,
        position: replica.position(),
        certificates: vec![b"a certificate".to_vec()],
    };
    let outlines =
        replica.scopes().map(|scope| ScopeOutline::of(replica, scope, &VersionVector::default())).collect();
    let mut exporter = Exporter::new(head, outlines, records);
    let mut bytes = vec![];
    while let Some(more) = exporter.step(replica).expect("memory does not fail") {
        bytes.extend(more);
    }
    super::bundle::opened(&bytes)
}

fn manifests() -> Vec<Vec<u8>> {
    let texts = [
        "apiVersion: driftless.dev/v1\nkind: Profile\nmetadata: {name: base, labels: {a: b}}\nspec:\n  values: &v {a: [1, 'x', null, 1.5e3]}\n  more: *v\n---\n- |\n  text\n- >-\n  folded\n",
        r#"{"kind": "Site", "metadata": {"name": "x\u00e9"}, "spec": {"n": -1e-3, "deep": [[[[]]]]}}"#,
        "a: !!str yes\n? key\n: value\n<<: {b: c}\n# comment\n\"q\\x41\": 'it''s'\n",
    ];
    texts.map(|text| text.as_bytes().to_vec()).to_vec()
}

fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).expect("seeds are small");
    [&length.to_be_bytes(), bytes].concat()
}

/// Returns the frames that a peer sends to a hub in an honest session in which both sides have new events.
fn conversation(who: u8, peer: PeerInfo, key: u16) -> Vec<u8> {
    let interest = match who {
        0 => Interest::All,
        _ => Interest::Scopes(
            ["fleet", "profiles/acme", "sites/acme/store-1"]
                .iter()
                .map(|text| text.parse().expect("a scope"))
                .collect(),
        ),
    };
    let mut hub = FuzzedNode::hub(HUB, "hub-eu");
    let mut other = FuzzedNode::new(peer.clone(), key, interest);
    let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"a": 1}});
    testing::put(&mut hub.replica, Kind::Profile, "acme", "base", json!({"spec": spec}));
    let (kind, name, resource) = match who {
        0 => (Kind::Profile, "other", json!({"spec": spec})),
        _ => (Kind::Machine, "store-1.till-1", json!({"spec": {"capacity": {"cpu": "4"}}})),
    };
    testing::put(&mut other.replica, kind, "acme", name, resource);
    hub.replica.commit().expect("memory does not fail");
    other.replica.commit().expect("memory does not fail");
    let session = SessionId(1);
    hub.handle(1, EngineInput::Connected { session, peer });
    other.handle(
        1,
        EngineInput::Connected { session, peer: PeerInfo { dialled: true, ..hub_of(HUB, "hub-eu") } },
    );
    let mut said = vec![who];
    for round in 2..ROUNDS_MAX {
        for bytes in std::mem::take(&mut hub.sent) {
            other.handle(round, EngineInput::Frame { session, bytes });
        }
        for bytes in std::mem::take(&mut other.sent) {
            said.extend(length_prefixed(&opened(&bytes).expect("a frame of ours")));
            hub.handle(round, EngineInput::Frame { session, bytes });
        }
        hub.handle(round, EngineInput::Tick);
        other.handle(round, EngineInput::Tick);
    }
    said
}

//! Test helpers for several crates: keys, enrolled replicas in memory, and sync without a network.
//!
//! None of this is for production, because keys come from small numbers.

#![allow(clippy::expect_used)]

mod data;
mod encodings;
pub mod random;
mod reference_page;
mod skip;
mod tier;

use ed25519_dalek::SigningKey;
use serde_json::{Value, json};

use crate::ids::{Author, FleetId, WriterEpoch};
use crate::name::{Document, Kind, Scope};
use crate::replica::{
    AppliedWrite, ChangeRequest, DocumentWrite, Replica, ReplicaConfig, ReplicaMergeOutcome,
};
use crate::store::{MemoryStore, Store};

pub use self::data::shared_data;
pub use self::encodings::{EncodingTable, EncodingUse};
pub use self::reference_page::{assert_reference_page, assert_reference_sections, reference_page};
pub use self::skip::skipped;
pub use self::tier::{cases, is_second_tier};

/// Derives a deterministic signing key from a number.
pub fn key(number: u16) -> SigningKey {
    let mut seed = [0x5a; 32];
    seed[..2].copy_from_slice(&number.to_be_bytes());
    SigningKey::from_bytes(&seed)
}

/// Returns the public key of [`key`]`(number)`.
pub fn author(number: u16) -> Author {
    Author(key(number).verifying_key().to_bytes())
}

/// Key number of the authority of the test fleet.
pub const AUTHORITY: u16 = 0;

/// Returns the id of the test fleet.
pub fn fleet() -> FleetId {
    FleetId(author(AUTHORITY).0)
}

/// Derives a deterministic writer epoch from a number.
pub fn boot(number: u64) -> WriterEpoch {
    let mut boot = [0; 16];
    boot[8..].copy_from_slice(&number.to_be_bytes());
    WriterEpoch(boot)
}

/// Opens a replica that writes with a numbered key.
pub fn open<S: Store>(store: S, key_number: u16, boot_number: u64) -> Replica<S> {
    let config = ReplicaConfig { fleet: fleet(), key: key(key_number), boot: boot(boot_number) };
    Replica::open(store, config).expect("cannot open the test replica")
}

/// Opens the replica of a site's node, with a writer epoch that started at `started_ms` and can be fenced.
pub fn open_site<S: Store>(store: S, key_number: u16, started_ms: u64) -> Replica<S> {
    let boot = WriterEpoch::of_site(started_ms, started_ms.to_be_bytes());
    let config = ReplicaConfig { fleet: fleet(), key: key(key_number), boot };
    Replica::open(store, config).expect("cannot open the test replica")
}

/// Returns the authority's replica in memory, with durable enrolments of hubs and sites.
///
/// Hubs are `(name, key)`, and sites are `(namespace, site, key)`. Other replicas start with a copy of its
/// events.
pub fn enrolled(hubs: &[(&str, u16)], sites: &[(&str, &str, u16)]) -> Replica<MemoryStore> {
    let mut replica = open(MemoryStore::new(), AUTHORITY, 1);
    for (name, number) in hubs {
        let spec = json!({"key": author(*number).to_string(), "region": "eu"});
        put(&mut replica, Kind::Hub, "", name, json!({"spec": spec}));
    }
    for (namespace, site, number) in sites {
        put(&mut replica, Kind::Site, namespace, site, json!({"spec": {"region": "eu"}}));
        let spec = json!({"key": author(*number).to_string(), "role": "edge", "node": "n1"});
        put(&mut replica, Kind::Member, namespace, &format!("{site}.n1"), json!({"spec": spec}));
    }
    replica.commit().expect("memory does not fail");
    replica
}

/// Stages the write of a resource. Fills in its kind and names.
pub fn put(
    replica: &mut Replica,
    kind: Kind,
    namespace: &str,
    name: &str,
    mut resource: Value,
) -> AppliedWrite {
    let document = Document::new(kind, namespace, name).expect("invalid document name in a test");
    resource["apiVersion"] = json!("driftless.dev/v1");
    resource["kind"] = json!(kind.name());
    resource["metadata"]["name"] = json!(name);
    if !namespace.is_empty() {
        resource["metadata"]["namespace"] = json!(namespace);
    }
    let write = DocumentWrite::new(document, ChangeRequest::Put(resource), "tester", 1_700_000_000_000);
    replica.write(write).expect("the test may write this")
}

/// Trims the whole history of a scope of entries, after giving the replica the authority's key.
pub fn trim(replica: &mut Replica, scope: &Scope) {
    replica.add_author(key(AUTHORITY), boot(u64::from(u32::MAX)));
    let mut trim = replica.begin_trim(scope, replica.position()).expect("the replica has the key");
    while !replica.trim_step(&mut trim, "tester", 1_700_000_000_000).expect("the scope is whole") {}
    replica.commit().expect("memory does not fail");
    while replica.execute_outdated().expect("memory does not fail") {
        replica.commit().expect("memory does not fail");
    }
}

/// Maximum number of rounds of [`carry`]. Another round is needed while the receiver lacks dependencies.
const ROUNDS_MAX: usize = 8;

/// Syncs one way without a network: merges into `to` all committed events of `from` that it lacks, and commits.
///
/// Repeats while `to` requests missing dependencies, as an engine does. The result lists the requests that remain open.
pub fn carry(from: &Replica, to: &mut Replica) -> ReplicaMergeOutcome {
    let mut total = ReplicaMergeOutcome::default();
    for _ in 0..ROUNDS_MAX {
        let round = carry_once(from, to);
        total.accepted += round.accepted;
        total.duplicates += round.duplicates;
        total.void += round.void;
        total.past += round.past;
        total.refused.extend(round.refused);
        total.forks.extend(round.forks);
        total.wanted = round.wanted;
        if total.wanted.is_empty() {
            break;
        }
    }
    total
}

fn carry_once(from: &Replica, to: &mut Replica) -> ReplicaMergeOutcome {
    let mut total = ReplicaMergeOutcome::default();
    for scope in from.scopes().cloned().collect::<Vec<_>>() {
        to.parts_from(&scope, &from.vector(&scope)).expect("memory does not fail");
        let mut after = from.start_for(&scope, &to.asking(&scope)).expect("memory does not fail");
        loop {
            let read = from.log(&scope, after, 64 * 1024).expect("memory does not fail");
            let records: Vec<_> = read.entries.iter().map(|entry| entry.bytes.clone()).collect();
            let merged = to.merge(&records).expect("an honest sender breaks no rule");
            total.accepted += merged.accepted;
            total.duplicates += merged.duplicates;
            total.void += merged.void;
            total.past += merged.past;
            total.wanted.extend(merged.wanted);
            total.refused.extend(merged.refused);
            total.forks.extend(merged.forks);
            after = read.next;
            if read.end {
                break;
            }
        }
    }
    to.commit().expect("memory does not fail");
    total
}

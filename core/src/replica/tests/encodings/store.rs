//! Keys and values of the store. A replica writes most values itself, so that the rows show what is on disk.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use serde_json::json;

use super::{TABLE, author, boot, site, story, vector};
use crate::authority::{Enrolment, KeyClaim, KeyStatement, RevocationCutoffs, RevocationPart, Revoked};
use crate::name::{Kind, Scope};
use crate::replica::storage::catalog::scope::{
    DocumentEntry, RECORD_VERSION, ScopeLogUsage, ScopeState, encode_document,
};
use crate::replica::tests::document;
use crate::replica::{ChangeRequest, DocumentWrite, Replica};
use crate::store::{MemoryStore, ScanOrder, Store, StoreError, StoreUsage, Visit, WriteBatch, keys};
use crate::testing::EncodingUse::{Rebuilt, Stored};
use crate::testing::{carry, enrolled, open, put};

const HUB: u16 = 1;
const OTHER_HUB: u16 = 2;
const EDGE: u16 = 3;
/// The first byte of each kind of store key.
const FIRST_LETTERS: &str = "mpsdtrelcfwx";

#[test]
fn keys_keep_their_encodings() {
    let rows = [
        ("key/store", keys::STORE.to_vec()),
        ("key/position", keys::POSITION.to_vec()),
        ("key/scope", keys::SCOPE.key(&site())),
        ("key/document", keys::document(&document(Kind::Machine, "store-17.m1"))),
        ("key/tail", keys::shared_log_record(258)),
        ("key/run", keys::segment(&site(), 258)),
        ("key/re-execution", keys::REEXECUTION.to_vec()),
        ("key/local", keys::local("token")),
        ("key/decommissioned", keys::DECOMMISSIONED.key(&site())),
        ("key/eviction", keys::EVICTION.key(&site())),
        ("key/rewrite", keys::REWRITE.key(&site())),
        ("key/quarantined", keys::quarantined(258)),
        ("key/held before", keys::VECTOR_BEFORE_QUARANTINE.key(&site())),
        ("key/quarantine", keys::QUARANTINE.key(&site())),
        ("key/rebuild", keys::REBUILD.to_vec()),
    ];
    let source = include_str!("../../../store/keys.rs");
    let prefixes = source.split("b\"").skip(1).filter_map(|rest| rest.split('"').next());
    let prefixes: Vec<&str> = prefixes.filter(|prefix| *prefix != FIRST_LETTERS).collect();
    assert!(prefixes.len() >= rows.len(), "{prefixes:?}");
    for prefix in &prefixes {
        let is_of = |key: &[u8]| {
            let longest = prefixes.iter().filter(|prefix| key.starts_with(prefix.as_bytes()));
            longest.max_by_key(|prefix| prefix.len()) == Some(prefix)
        };
        assert!(rows.iter().any(|(_, key)| is_of(key)), "a row for the key {prefix}, and one for its value");
    }
    TABLE.check(rows.map(|(name, key)| (name, Stored, key)));
}

#[test]
fn values_keep_their_encodings() {
    let (hub, mut log) = daily();
    let mut rows = vec![
        ("value/scope", Rebuilt, scope().encode(RECORD_VERSION, 300, None).unwrap()),
        ("value/document", Rebuilt, encode_document(300, &story().rebuild())),
        ("value/store", Stored, hub.of(keys::STORE)),
        ("value/local", Stored, hub.of(&keys::local("token"))),
        ("value/tail", Stored, hub.last(keys::shared_log())),
        ("value/run", Stored, hub.last(keys::segments_in(&profiles()))),
    ];
    rewrite(&mut log);
    rows.push(("value/rewrite", Stored, hub.of(&keys::REWRITE.key(&profiles()))));
    rows.push(("value/re-execution", Stored, revoked().of(keys::REEXECUTION)));
    rows.push(("value/decommissioned", Stored, decommissioned().of(&keys::DECOMMISSIONED.key(&site()))));
    log.forget(&profiles()).unwrap();
    rows.push(("value/eviction", Stored, hub.of(&keys::EVICTION.key(&profiles()))));
    rows.push(("value/position", Stored, hub.of(keys::POSITION)));
    let damaged = damaged();
    rows.push(("value/quarantined", Stored, damaged.last(keys::all_quarantined())));
    rows.push(("value/held before", Stored, damaged.of(&keys::VECTOR_BEFORE_QUARANTINE.key(&profiles()))));
    rows.push(("value/quarantine", Stored, damaged.of(&keys::QUARANTINE.key(&profiles()))));
    rows.push(("value/rebuild", Stored, damaged.of(keys::REBUILD)));
    TABLE.check(rows);
}

#[test]
fn tables_of_large_scopes_keep_their_encodings() {
    let (written, mut hub) = daily();
    hub.documents.storage.log.extend_index(&profiles(), 0).unwrap();
    (0..130).for_each(|number| write(&mut hub, &format!("p-{number}")));
    hub.flush_to_segments().unwrap();
    write(&mut hub, "vpn");
    hub.flush_to_segments().unwrap();
    let [index, listing] =
        [keys::ScopeTable::DocumentIndex, keys::ScopeTable::Listing].map(|table| table.all(&profiles()));
    let last_key = |(start, end): keys::KeyRange| {
        written.values.lock().unwrap().range(start..end).next_back().unwrap().0.clone()
    };
    TABLE.check([
        ("table/index head", Rebuilt, written.of(&index.0)),
        ("table/index key", Rebuilt, last_key(index.clone())),
        ("table/index page", Rebuilt, written.last(index)),
        ("table/listing key", Rebuilt, last_key(listing.clone())),
        ("table/listing page", Rebuilt, written.last(listing)),
        ("table/paged scope", Rebuilt, written.of(&keys::SCOPE.key(&profiles()))),
    ]);
}

/// Returns a scope that uses every field of its record.
fn scope() -> ScopeState {
    let (chain, head) = vector().iter().next().unwrap();
    let names = || ("acme".to_owned(), "store-17".to_owned(), "n1".to_owned());
    let (namespace, site, node) = names();
    let mut stands = RevocationCutoffs::default();
    stands.let_stand(&profiles(), boot(7), 12);
    let part = Some(RevocationPart { list: "ab".to_owned(), number: 1, of: 2 });
    let claims = [
        KeyClaim::Enrolled(Enrolment::Hub { name: "hub-a".to_owned() }),
        KeyClaim::Enrolled(Enrolment::Site { namespace, site, node }),
        KeyClaim::Revoked(Revoked { stands, part }),
    ];
    let labels = [("tier".into(), "gold".into())];
    let entry = DocumentEntry { version: 258, deleted: false, conflicts: 1, labels: Arc::new(labels) };
    let machine = document(Kind::Machine, "store-17.m1");
    ScopeState {
        vector: vector(),
        documents: [(machine.clone(), entry)].into_iter().collect(),
        statements: claims.map(|claim| KeyStatement { key: author(EDGE), claim, chain, seq: 2 }).into(),
        compacted: [(machine, [(chain, head.seq)].into_iter().collect())].into_iter().collect(),
        fences: [(author(EDGE), vec![4, 5].into())].into_iter().collect(),
        weight: ScopeLogUsage { log_bytes: 4_000, covered_bytes: 300 },
        ..ScopeState::default()
    }
}

/// Returns a hub that has written a profile and a local record, flushed to segments, and then written another profile.
fn daily() -> (ValueCapturingStore, Replica<ValueCapturingStore>) {
    let (written, mut hub) = hub(&fleet());
    write(&mut hub, "pos");
    hub.flush_to_segments().unwrap();
    hub.set_local("token", Some(b"kept".to_vec())).unwrap();
    write(&mut hub, "dns");
    (written, hub)
}

/// A hub inserts a record into the log of a scope.
fn rewrite(hub: &mut Replica) {
    hub.flush_to_segments().unwrap();
    let key = keys::SCOPE.key(&profiles());
    let record = |settled| scope().encode(RECORD_VERSION, settled, None);
    let mut same = |entry: Option<crate::log::LogEntry>| {
        entry.map(|entry| (entry.bytes.clone(), entry.last - entry.first + 1)).into_iter().collect()
    };
    hub.documents.storage.log.rewrite_from(&profiles(), 0, &mut same, (&key, &record)).unwrap();
}

/// Returns the store of a hub that has received another hub's revocation and replays that hub's documents.
fn revoked() -> ValueCapturingStore {
    let mut authority = fleet();
    let mut other = open(MemoryStore::new(), OTHER_HUB, 6);
    carry(&authority, &mut other);
    write(&mut other, "pos");
    let (written, mut hub) = hub(&other);
    let spec = json!({"spec": {"key": author(OTHER_HUB).to_string()}});
    put(&mut authority, Kind::Revocation, "", "r1", spec);
    authority.commit().unwrap();
    carry(&authority, &mut hub);
    hub.flush_to_segments().unwrap();
    written
}

/// Returns the store of a hub that has received a site's tombstone while it had a change unseen by the authority.
fn decommissioned() -> ValueCapturingStore {
    let mut authority = fleet();
    let (written, mut hub) = hub(&authority);
    let spec = json!({"reason": "INC-1", "permanent": true, "values": {"door": "open"}});
    put(&mut hub, Kind::Override, "acme", "store-17.door", json!({"spec": spec}));
    hub.commit().unwrap();
    let gone = DocumentWrite::new(document(Kind::Site, "store-17"), ChangeRequest::Delete, "mia", 5);
    authority.decommission(&gone.because("lease ended")).unwrap();
    authority.commit().unwrap();
    carry(&authority, &mut hub);
    written
}

/// Returns the store of a hub that reopened after losing a segment and a record in the middle of the shared log.
fn damaged() -> ValueCapturingStore {
    let (_, mut hub) = daily();
    write(&mut hub, "net");
    write(&mut hub, "vpn");
    let mut disk = hub.store().disk.fork();
    let keys_of = |range: keys::KeyRange| -> Vec<Vec<u8>> {
        let records = disk.records().map(|(key, _)| key.to_vec());
        records.filter(|key| range.0 <= *key && *key < range.1).collect()
    };
    let tail = keys_of(keys::shared_log());
    let runs = keys_of(keys::segments_in(&profiles()));
    let mut batch = WriteBatch::default();
    batch.delete(tail[tail.len() - 2].clone());
    batch.put(runs[0].clone(), b"lost");
    disk.apply(batch).unwrap();
    disk.flush().unwrap();
    let written = ValueCapturingStore { disk, ..ValueCapturingStore::default() };
    drop(open(written.with_same_values(), HUB, 6));
    written
}

fn fleet() -> Replica<MemoryStore> {
    enrolled(&[("hub-a", HUB), ("hub-b", OTHER_HUB)], &[("acme", "store-17", EDGE)])
}

fn hub(from: &Replica) -> (ValueCapturingStore, Replica<ValueCapturingStore>) {
    let written = ValueCapturingStore::default();
    let mut hub = open(written.with_same_values(), HUB, 5);
    carry(from, &mut hub);
    (written, hub)
}

fn write(hub: &mut Replica, name: &str) {
    let spec = json!({"priority": 1, "selector": {"matchAll": true}});
    put(hub, Kind::Profile, "acme", name, json!({"spec": spec}));
    hub.commit().unwrap();
}

fn profiles() -> Scope {
    Scope::profiles("acme")
}

/// A store in memory that also keeps the last value of each key after its deletion.
#[derive(Debug, Default)]
struct ValueCapturingStore {
    disk: MemoryStore,
    values: Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>,
}

impl ValueCapturingStore {
    fn with_same_values(&self) -> Self {
        Self { disk: self.disk.fork(), values: self.values.clone() }
    }

    fn of(&self, key: &[u8]) -> Vec<u8> {
        self.values.lock().unwrap().get(key).cloned().unwrap_or_else(|| b"MISSING".to_vec())
    }

    fn last(&self, (start, end): keys::KeyRange) -> Vec<u8> {
        let values = self.values.lock().unwrap();
        values.range(start..end).next_back().map_or_else(|| b"MISSING".to_vec(), |(_, value)| value.clone())
    }
}

impl Store for ValueCapturingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.disk.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.disk.scan(start, end, order, visit)
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        let put = batch.changes().filter_map(|(key, value)| Some((key.to_vec(), value?.to_vec())));
        self.values.lock().unwrap().extend(put);
        self.disk.apply(batch)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.disk.flush()
    }

    fn space(&self) -> StoreUsage {
        self.disk.space()
    }
}

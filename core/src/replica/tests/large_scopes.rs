//! The document index and paged listings give the same results as a full scan and a whole scope record.

use super::*;
use crate::replica::integrity::audit::tests::examined;
use crate::replica::integrity::scrub::tests::restore_from_peer;
use crate::replica::storage::catalog::scope::INVALID_SCOPE_RECORD;
use crate::replica::storage::history::LogAccess;
use crate::store::WriteBatch;
use crate::store::keys::{self, KeyRange, ScopeTable};
use crate::testing::random::{Random, seeds};
use crate::testing::{AUTHORITY, boot, key};

/// Enough documents for a paged listing.
const DOCUMENTS: u64 = 130;

type Node = Replica<MemoryStore>;

#[test]
fn histories_and_listings_equal_their_models_through_any_maintenance() {
    let (first_hub, first_peer) = large_fleet();
    for seed in seeds(24) {
        let mut story = Story {
            random: Random::new(seed),
            hub: open(first_hub.store().fork_applied(), HUB_A, 10),
            peer: open(first_peer.store().fork_applied(), HUB_B, 10),
            edge: open(first_peer.store().fork_applied(), EDGE, 10),
            step: 10,
        };
        for _ in 0..30 {
            story.write();
            story.maintain();
            for scope in scopes() {
                let wanted = [0, 1, 2].map(|_| numbered(&scope, story.number()));
                let [indexed, scanned] = [LogAccess::Indexed, LogAccess::FullScan]
                    .map(|access| events(&story.hub, &wanted, access));
                assert_eq!(indexed, scanned, "seed {seed}, step {}", story.step);
            }
        }
        let Story { mut hub, mut peer, .. } = story;
        carry(&peer, &mut hub);
        carry(&hub, &mut peer);
        assert_converged(&hub, &peer);
        assert_listing_is_stored(&mut hub);
    }
}

#[test]
fn lost_and_stale_pages_are_reported_ignored_and_replaced() {
    let (mut hub, _) = large_fleet();
    let [scope, _] = scopes();
    let before = hub.store().fork_applied();
    (0..DOCUMENTS).for_each(|number| write(&mut hub, &numbered(&scope, number), 1));
    hub.commit().unwrap();
    hub.flush_to_segments().unwrap();
    let all: Vec<Document> = (0..DOCUMENTS).map(|number| numbered(&scope, number)).collect();
    let index = ScopeTable::DocumentIndex;
    for (table, reported) in [(index, index.key(&scope, &[])), (ScopeTable::Listing, keys::SCOPE.key(&scope))]
    {
        let page = keys_in(&hub, table.all(&scope)).pop().unwrap();
        overwrite(&mut hub, &page, before.get(&page).unwrap());

        assert_eq!(defects(&hub), [Defect::Damaged { key: reported }]);
        assert_eq!(events(&hub, &all, LogAccess::Indexed), events(&hub, &all, LogAccess::FullScan));

        hub.scrub_scope(&scope).unwrap();
        assert_listing_is_stored(&mut hub);
        assert!(!keys_in(&hub, table.all(&scope)).is_empty());
    }
    assert_eq!(defects(&hub), []);
}

#[test]
fn consistent_index_that_omits_events_is_reported_and_replaced() {
    let (mut hub, _) = large_fleet();
    let [scope, _] = scopes();
    let segment = keys_in(&hub, keys::segments_in(&scope)).remove(2);
    let bytes = hub.store().get(&segment).unwrap();
    overwrite(&mut hub, &segment, None);
    hub.documents.storage.log.drop_index(&scope).unwrap();
    hub.documents.storage.log.extend_index(&scope, 0).unwrap();
    overwrite(&mut hub, &segment, bytes);
    let findings = |hub: &Node| -> Vec<FindingKind> {
        examined(hub, &scope, SCRUB_STEP_BYTES).findings.iter().map(|finding| finding.kind).collect()
    };

    assert_eq!(findings(&hub), [FindingKind::Misplaced]);
    assert_eq!(defects(&hub), [Defect::Damaged { key: ScopeTable::DocumentIndex.key(&scope, &[]) }]);

    hub.scrub_scope(&scope).unwrap();
    assert_eq!(findings(&hub), []);
}

#[test]
fn crash_after_any_batch_of_a_flush_leaves_a_whole_listing() {
    let (mut hub, _) = large_fleet();
    let [scope, _] = scopes();
    let first_page = |hub: &Node| keys_in(hub, ScopeTable::Listing.all(&scope)).remove(0);
    let before = first_page(&hub);
    // The first flush appends to the listing, and the second replaces it.
    for changed in [DOCUMENTS, 3] {
        (0..changed).for_each(|number| write(&mut hub, &numbered(&scope, number), changed));
        hub.commit().unwrap();
        hub.flush_to_segments().unwrap();
        for batches in 0..=hub.store().unflushed() {
            let reopened = open(hub.store().fork_keeping(batches), HUB_A, 20);
            assert!(reopened.damaged_records().is_empty(), "{batches} batches");
            assert_eq!(listing(&reopened, &scope), listing(&hub, &scope), "{batches} batches");
        }
    }
    assert_ne!(first_page(&hub), before);
}

#[test]
fn large_scope_survives_a_downgrade_and_an_upgrade() {
    let (mut hub, _) = large_fleet();
    let [scope, _] = scopes();
    let key = keys::SCOPE.key(&scope);
    // An older release decides by the first byte, and writes a record with the whole listing.
    assert_eq!(hub.store().get(&key).unwrap().unwrap()[..1], INVALID_SCOPE_RECORD);
    let catalog = &hub.storage().catalog;
    let whole = catalog.encode_scope(&scope, catalog.scope(&scope).unwrap().flushed).unwrap();
    hub.documents.storage.log.drop_index(&scope).unwrap();
    for record in [INVALID_SCOPE_RECORD.to_vec(), whole] {
        overwrite(&mut hub, &key, Some(record));
        let mut reopened = open(hub.store().fork_applied(), HUB_A, 20);
        assert_eq!(listing(&reopened, &scope), listing(&hub, &scope));
        assert!(reopened.storage().log.check_index(&scope).unwrap().is_some());
        patch(&mut reopened, "p-1", json!({"metadata": {"labels": {"round": "new"}}}));
        assert_listing_is_stored(&mut reopened);
    }
}

#[test]
fn dirty_states_survive_their_eviction_from_the_cache() {
    let (_, _, mut edge) = fleet();
    let [_, site] = scopes();
    // More than the cache holds, and too few for a flush.
    (0..1_030).for_each(|number| write(&mut edge, &numbered(&site, number), 0));
    let [read, changed] = [1, 2].map(|number| numbered(&site, number));
    let before = edge.state(&read).unwrap().unwrap();
    edge.commit().unwrap();
    let after = edge.storage().catalog.state(&read).unwrap();
    assert!(before == after && !std::sync::Arc::ptr_eq(&before, &after));
    write(&mut edge, &changed, 1);
    edge.commit().unwrap();
    edge.flush_to_segments().unwrap();
    for document in [read, changed] {
        let (version, state) = edge.storage().stored(&document).unwrap().unwrap();
        assert_eq!(Some(version), edge.version(&document));
        assert_eq!(state, *edge.storage().load_by_replay(&document).unwrap());
    }
}

/// A hub under test, and the nodes that write concurrently with it.
struct Story {
    random: Random,
    hub: Node,
    peer: Node,
    edge: Node,
    step: u64,
}

impl Story {
    /// Draws one of a few documents, some of which do not exist at first.
    fn number(&mut self) -> u64 {
        self.random.below(8) * 23
    }

    fn write(&mut self) {
        self.step += 1;
        let [profiles, site] = scopes();
        let [ours, theirs, machine] =
            [&profiles, &profiles, &site].map(|scope| numbered(scope, self.number()));
        write(&mut self.hub, &ours, self.step);
        if !self.peer.authority().is_revoked(&author(HUB_B)) {
            write(&mut self.peer, &theirs, self.step + 1_000);
        }
        write(&mut self.edge, &machine, self.step);
        if self.random.chance(300) {
            self.edge.checkpoint(&machine, 1).unwrap();
        }
        for node in [&mut self.hub, &mut self.peer, &mut self.edge] {
            node.commit().unwrap();
        }
        carry(&self.edge, &mut self.hub);
        if self.random.chance(500) {
            carry(&self.peer, &mut self.hub);
        }
    }

    fn maintain(&mut self) {
        let Self { random, hub, peer, step, .. } = self;
        let scope = random.pick(&scopes()).unwrap().clone();
        match random.below(12) {
            0 => drop(carry(hub, peer)),
            1 | 2 => assert_listing_is_stored(hub),
            3 | 4 => {
                hub.flush_oldest().unwrap();
                let batches = random.below(hub.store().unflushed() as u64 + 1) as usize;
                *hub = open(hub.store().fork_keeping(batches), HUB_A, *step);
            }
            5 => keeping_index(hub, &scope, random.chance(500), |hub| hub.compact().unwrap()),
            6 => keeping_index(hub, &scope, random.chance(500), |hub| {
                carry(hub, peer);
                let lost = random.pick(&keys_in(hub, keys::segments_in(&scope))).unwrap().clone();
                overwrite(hub, &lost, None);
                hub.scrub_scope(&scope).unwrap();
                restore_from_peer(peer, hub, &scope);
                assert_eq!(hub.faults().count(), 0);
            }),
            7 => {
                if let Some(key) = random.pick(&keys_in(hub, ScopeTable::DocumentIndex.all(&scope))) {
                    overwrite(hub, key, random.chance(500).then(|| vec![7; 4]));
                }
            }
            8 if *step > 25 => {
                let mut authority = open(hub.store().fork(), AUTHORITY, *step);
                let revocation = json!({"spec": {"key": author(HUB_B).to_string()}});
                put(&mut authority, Kind::Revocation, "", &format!("r{step}"), revocation);
                authority.commit().unwrap();
                carry(&authority, hub);
                while random.chance(700) && hub.execute_outdated().unwrap() {
                    hub.commit().unwrap();
                }
            }
            _ => hub.documents.storage.log.extend_index(&scope, u64::MAX).unwrap(),
        }
    }
}

/// Runs `work`. If `is_kept`, the scope's index stays as it was, as it does under an older release.
fn keeping_index(node: &mut Node, scope: &Scope, is_kept: bool, work: impl FnOnce(&mut Node)) {
    let (keys, before) = (keys_in(node, ScopeTable::DocumentIndex.all(scope)), node.store().fork_applied());
    work(node);
    if is_kept {
        node.documents.storage.log.drop_index(scope).unwrap();
        keys.iter().for_each(|key| overwrite(node, key, before.get(key).unwrap()));
    }
}

/// Returns two hubs with many profiles and machines. The first is flushed, and has an index for both scopes.
fn large_fleet() -> (Node, Node) {
    let (mut hub, mut peer, mut edge) = fleet();
    let [profiles, site] = scopes();
    for (node, scope) in [(&mut hub, &profiles), (&mut edge, &site)] {
        for number in 0..DOCUMENTS {
            write(node, &numbered(scope, number), 0);
            if number % 5 == 4 {
                node.commit().unwrap();
            }
        }
    }
    carry(&edge, &mut hub);
    carry(&hub, &mut peer);
    peer.flush_to_segments().unwrap();
    hub.flush_to_segments().unwrap();
    hub.documents.storage.log.extend_index(&site, 0).unwrap();
    assert!(hub.storage().log.check_index(&profiles).unwrap().is_some());
    (hub, peer)
}

fn scopes() -> [Scope; 2] {
    [Scope::profiles("acme"), Scope::site("acme", "store-17")]
}

fn numbered(scope: &Scope, number: u64) -> Document {
    if *scope == Scope::profiles("acme") {
        document(Kind::Profile, &format!("p-{number}"))
    } else {
        document(Kind::Machine, &format!("store-17.m{number}"))
    }
}

fn write(node: &mut Replica, document: &Document, round: u64) {
    let mut resource = json!({"spec": {"model": round.to_string()}});
    if document.kind() == Kind::Profile {
        resource = profile();
        resource["spec"]["values"]["note"] = json!(format!("{round:0500}"));
    }
    let labels =
        [json!({}), json!({"round": "a"}), json!({"round": "b"}), json!({"round": "a", "x.io/y": ""})];
    resource["metadata"] = json!({"labels": labels[round as usize % labels.len()]});
    put(node, document.kind(), "acme", document.name(), resource);
}

fn events(node: &Replica, documents: &[Document], access: LogAccess) -> Vec<(u64, crate::ids::EventId)> {
    let histories = node.storage().read_histories(&documents[0].scope(), &documents.iter().collect(), access);
    histories.unwrap().values().flatten().map(|row| (row.position, row.event.id())).collect()
}

fn listing(node: &Replica, scope: &Scope) -> String {
    let state = node.storage().catalog.scope(scope).unwrap();
    let (documents, compacted) =
        (Vec::from_iter(state.documents.iter()), Vec::from_iter(state.compacted.iter()));
    format!("{documents:?} {compacted:?} {:?} {:?}", state.statements, state.vector)
}

fn assert_listing_is_stored(node: &mut Node) {
    node.commit().unwrap();
    node.flush_to_segments().unwrap();
    let reopened = open(node.store().fork_applied(), HUB_A, 999);
    assert!(reopened.damaged_records().is_empty());
    for scope in scopes() {
        assert_eq!(listing(&reopened, &scope), listing(node, &scope));
    }
}

fn defects(node: &Node) -> Vec<Defect> {
    let config = ReplicaConfig { fleet: node.fleet(), key: key(HUB_A), boot: boot(998) };
    check(node.store().fork_applied(), config).unwrap().findings
}

fn keys_in(node: &Node, (start, end): KeyRange) -> Vec<Vec<u8>> {
    let keys = node.store().records().map(|(key, _)| key.to_vec());
    keys.filter(|key| start <= *key && *key < end).collect()
}

fn overwrite(node: &mut Replica, key: &[u8], value: Option<Vec<u8>>) {
    let mut batch = WriteBatch::default();
    match value {
        Some(value) => batch.put(key, value),
        None => batch.delete(key),
    }
    node.documents.storage.log.store_mut().apply(batch).unwrap();
}

//! Fuzzes a replica with arbitrary operations, validly signed by an enrolled hub. The replica applies those that it
//! can.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use driftless_core::event::record::LogRecord;
use driftless_core::event::record::group::EventGroup;
use driftless_core::event::{ChainId, Event, Header, SCHEMA_VERSION};
use driftless_core::name::{Document, Kind};
use driftless_core::store::MemoryStore;
use driftless_core::testing;

/// Index of a hub's test key.
pub(super) const HUB: u16 = 1;
/// Index of the test key of store-1's node.
pub(super) const EDGE: u16 = 3;
/// Maximum number of events built from one input.
const EVENTS_MAX: usize = 8;

/// Returns a store with two hubs and a site enrolled.
pub(super) fn store() -> MemoryStore {
    static STORE: OnceLock<std::sync::Mutex<MemoryStore>> = OnceLock::new();
    let made = STORE.get_or_init(|| {
        let mut replica = testing::enrolled(&[("hub-eu", HUB), ("hub-us", 2)], &[("acme", "store-1", EDGE)]);
        replica.flush_to_segments().expect("memory does not fail");
        replica.flush_store().expect("memory does not fail");
        std::sync::Mutex::new(replica.store().fork())
    });
    made.lock().unwrap_or_else(std::sync::PoisonError::into_inner).fork()
}

/// Returns the header of a hub's first event in a profile.
pub(super) fn header() -> Header {
    Header {
        schema: SCHEMA_VERSION,
        fleet: testing::fleet(),
        document: Document::new(Kind::Profile, "acme", "base").expect("a name of a profile"),
        incarnation: 1,
        chain: ChainId { author: testing::author(HUB), boot: testing::boot(7) },
        author_seq: 1,
        previous: None,
        succeeds: None,
        dependencies: vec![],
        lamport: 1,
        time_ms: 1,
        by: "fuzz".to_owned(),
        reason: String::new(),
        extensions: BTreeMap::new(),
    }
}

/// Builds, signs and merges events. The input is their encoded operations, each prefixed with a two-byte length.
pub(super) fn merging(input: &[u8]) {
    let mut replica = testing::open(store(), 2, 9);
    let mut header = header();
    let mut rest = input;
    for _ in 0..EVENTS_MAX {
        let Some(([high, low], behind)) = rest.split_first_chunk() else { break };
        let length = usize::from(u16::from_be_bytes([*high, *low])).min(behind.len());
        let (operations, behind) = behind.split_at(length);
        rest = behind;
        let Ok(event) = Event::decode(header.clone(), operations) else { continue };
        let id = event.id();
        let event = Arc::new(event);
        let group = EventGroup::sign(&testing::key(HUB), vec![event]);
        // The replica rejects invalid records; an engine would then close the sender's session.
        if replica.merge(&[LogRecord::Group(group).encode()]).is_ok() {
            header.author_seq += 1;
            header.lamport += 1;
            (header.previous, header.dependencies) = (Some(id), vec![id]);
        }
    }
    replica.commit().expect("memory does not fail");
    let base = Document::new(Kind::Profile, "acme", "base").expect("a name of a profile");
    drop(replica.get(&base).expect("memory does not fail"));
    let mut examination = replica.begin_examination(&base.scope());
    while let Some(under_way) = &mut examination {
        under_way.work();
        if let Some(found) = replica.examine_part(under_way, usize::MAX).expect("memory does not fail") {
            assert_eq!(found.findings, [], "the merged replica is sound");
            break;
        }
    }
}

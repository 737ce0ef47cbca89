//! Sets of timestamped event ids, and the size of their difference.

use std::collections::BTreeSet;

use driftless_core::event::record::LogRecord;
use driftless_core::event::record::group::GroupItem;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;
use driftless_core::store::MemoryStore;

/// An event's timestamp in milliseconds, and its id.
pub(super) type TimestampedId = (u64, [u8; 32]);

/// Returns the timestamped ids of all events that the replica stores in `scopes`.
pub(super) fn of(
    replica: &Replica<MemoryStore>,
    scopes: &[Scope],
) -> anyhow::Result<BTreeSet<TimestampedId>> {
    let mut found = BTreeSet::new();
    for scope in scopes {
        for entry in replica.log(scope, 0, usize::MAX)?.entries {
            if let LogRecord::Group(group) = LogRecord::decode(replica.fleet(), &entry.bytes)? {
                found.extend(group.items().iter().filter_map(dated));
            }
        }
    }
    Ok(found)
}

fn dated(item: &GroupItem) -> Option<TimestampedId> {
    match item {
        GroupItem::Event(event) => Some((event.header().time_ms, event.id().0)),
        GroupItem::Missing(_) => None,
    }
}

/// Returns the number of events only in `here`, and the number only in `there`.
pub(super) fn missing(here: &BTreeSet<TimestampedId>, there: &BTreeSet<TimestampedId>) -> [usize; 2] {
    [here.difference(there).count(), there.difference(here).count()]
}

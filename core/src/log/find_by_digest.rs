//! Finds an earlier state of a scope's log from its digest.
//!
//! A peer that has merely fallen behind stores exactly an earlier state of this replica, which its digest identifies.
//! The peer then lacks every later entry.

use std::ops::{ControlFlow, RangeInclusive};

use super::{EventLog, LogEntry};
use crate::event::codec::{BinaryReader, DecodeError};
use crate::event::record::group::lacks_first_event;
use crate::event::record::{TYPE_GAP, TYPE_GROUP};
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::ids::EventId;
use crate::name::Scope;
use crate::store::StoreError;

/// An earlier state of a scope's log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EarlierLogState {
    /// The version vector of that state.
    pub vector: VersionVector,
    /// Position of that state. The log after it holds every later entry.
    pub position: u64,
}

impl EventLog {
    /// Returns the latest earlier state of a scope whose version vector satisfies `is_match`.
    ///
    /// `ours` is the current vector, and `back` limits how many events ago the state may be. Costs a read of those
    /// events.
    ///
    /// Returns `None` if no state matches. The search also stops at:
    ///
    /// - a fork, an epoch fence, or entries that a repair moved
    /// - an entry that lacks its first event, because an earlier entry may contain it
    pub fn earlier(
        &self,
        scope: &Scope,
        ours: &VersionVector,
        back: RangeInclusive<u64>,
        is_match: &mut dyn FnMut(&VersionVector) -> bool,
    ) -> Result<Option<EarlierLogState>, StoreError> {
        let mut then = EarlierLogState { vector: ours.clone(), position: self.durable };
        let mut passed = 0;
        let mut found = back.contains(&0) && is_match(ours);
        if found {
            return Ok(Some(then));
        }
        self.visit_back(scope, &mut |entry| {
            let Ok(before) = head_before(&entry) else { return ControlFlow::Break(()) };
            passed += entry.last_seq - entry.first_seq + 1;
            let is_next = then.vector.seq(&entry.chain) == entry.last_seq && !lacks_first_event(&entry.bytes);
            if passed > *back.end() || !is_next {
                return ControlFlow::Break(());
            }
            then.vector.rewind(&entry.chain, before);
            then.position = entry.first - 1;
            found = back.contains(&passed) && is_match(&then.vector);
            if found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(found.then_some(then))
    }
}

/// Decodes the chain head that precedes an entry. Fails unless the record is a group or a gap.
fn head_before(entry: &LogEntry) -> Result<Option<ChainHead>, DecodeError> {
    let mut reader = BinaryReader::new(&entry.bytes);
    if !matches!(reader.byte("record type")?, TYPE_GROUP | TYPE_GAP) {
        return Err(reader.fault("record type"));
    }
    // The first event of a writer epoch links to the last event of the previous epoch, which is another chain.
    if entry.first_seq <= 1 {
        return Ok(None);
    }
    let _chain = (reader.fixed::<32>("author")?, reader.fixed::<16>("boot")?);
    let _first_seq = reader.varint("first seq")?;
    let _has_previous = reader.byte("previous")?;
    Ok(Some(ChainHead { seq: entry.first_seq - 1, id: EventId(reader.fixed("previous")?) }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::name::Kind;
    use crate::replica::Replica;
    use crate::store::MemoryStore;
    use crate::testing::{carry, enrolled, open, put};

    fn write(hub: &mut Replica<MemoryStore>, value: usize) {
        let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"value": value}});
        put(hub, Kind::Profile, "acme", &format!("p{}", value % 3), json!({"spec": spec}));
    }

    #[test]
    fn every_earlier_state_is_found_by_digest() {
        let scope = Scope::profiles("acme");
        let fleet = enrolled(&[("hub-a", 1), ("hub-b", 2)], &[]);
        let [mut a, mut b] = [1, 2].map(|number| open(MemoryStore::new(), number, u64::from(number)));
        [&mut a, &mut b].into_iter().for_each(|hub| drop(carry(&fleet, hub)));
        let mut states = vec![];
        for value in 0..30 {
            write(&mut a, value);
            if value % 4 == 0 {
                write(&mut b, value);
                b.commit().unwrap();
                carry(&b, &mut a);
            }
            a.commit().unwrap();
            if value == 20 {
                // Earlier entries are then in segments, and later ones belong to chains of another writer epoch.
                a.flush_to_segments().unwrap();
                a.flush_store().unwrap();
                a = open(a.store().fork(), 1, 3);
            }
            states.push((a.vector(&scope), a.position()));
        }
        let now = states.pop().unwrap().0;
        let find =
            |vector: &VersionVector, max| a.earlier(&scope, 0..=max, &mut |then| then == vector).unwrap();
        assert_eq!(find(&now, 0).unwrap().position, a.position());
        for (vector, position) in &states {
            let since = now.events() - vector.events();
            let found = find(vector, since).unwrap();
            let [lacking, told] =
                [*position, found.position].map(|after| a.log(&scope, after, 1 << 20).unwrap());
            assert_eq!(lacking.entries, told.entries, "it lacks the later events");
            assert_eq!((find(vector, since - 1), find(&b.vector(&scope), since)), (None, None));
        }
    }
}

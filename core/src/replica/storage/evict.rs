//! Evicts a scope: deletes all its data from the store.
//!
//! That takes several batches, with a possible crash between any two. The first batch therefore writes a marker, and
//! the last deletes it together with the scope's record. The next start finishes any marked eviction, since the
//! leftovers would otherwise reappear with the scope.
//!
//! Positions are never reused, so the highest assigned one is persisted.

use std::ops::ControlFlow;

use crate::log::delete_range;
use crate::name::Scope;
use crate::replica::storage::{ReplicaStorage, keep_position};
use crate::store::{ScanOrder, Store, StoreError, WriteBatch, keys, scan_around};

impl ReplicaStorage {
    /// Deletes all data of a scope from memory and from the store. The next fsync makes that durable.
    ///
    /// The scope must have no staged entries and none in the shared log.
    pub(in crate::replica) fn forget(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let Some(statements) = self.catalog.forget(scope) else { return Ok(()) };
        self.entries.forget(scope);
        self.trims.forget(scope);
        self.missing.forget(scope);
        self.provisional.forget(scope);
        self.authority.forget_forks(scope);
        statements.iter().for_each(|statement| self.authority.remove(statement));
        let position = self.log.assigned();
        let mut batch = WriteBatch::default();
        batch.put(keys::EVICTION.key(scope), position.to_be_bytes().to_vec());
        self.log.store_mut().apply(batch)?;
        delete(self.log.store_mut(), scope, position)
    }
}

/// Finishes the evictions that were interrupted when the store was closed.
///
/// Returns the high-water mark of log positions, or `None` if the record that held it is damaged.
pub(in crate::replica) fn finish(store: &mut dyn Store) -> Result<Option<u64>, StoreError> {
    let mut marks = vec![];
    let range = keys::EVICTION.all();
    let _last = scan_around(store, range, ScanOrder::Ascending, &mut |key, value| {
        marks.push((key.to_vec(), value.and_then(position)));
        ControlFlow::Continue(())
    })?;
    let mut known = match store.get(keys::POSITION) {
        Ok(value) => value.as_deref().map(position),
        Err(StoreError::Damaged { .. }) => Some(None),
        Err(error) => return Err(error),
    };
    for (key, position) in marks {
        let Some(scope) = keys::EVICTION.scope(&key) else {
            return Err(StoreError::Damaged { key: Some(key), reason: "a scope to forget".to_owned() });
        };
        let known_before = known.unwrap_or(Some(0));
        known = Some(position.zip(known_before).map(|(position, known)| position.max(known)));
        delete(store, &scope, position.or(known_before).unwrap_or(0))?;
    }
    Ok(known.unwrap_or(Some(0)))
}

fn delete(store: &mut dyn Store, scope: &Scope, position: u64) -> Result<(), StoreError> {
    for (start, end) in [keys::documents_in(scope), keys::segments_in(scope)] {
        delete_range(store, start, &end)?;
    }
    let mut batch = WriteBatch::default();
    batch.delete(keys::SCOPE.key(scope));
    batch.delete(keys::VECTOR_BEFORE_QUARANTINE.key(scope));
    batch.delete(keys::EVICTION.key(scope));
    keep_position(&mut batch, position);
    store.apply(batch)
}

fn position(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(value.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use crate::name::{Document, Kind, Scope};
    use crate::replica::{LabelSelector, Replica};
    use crate::store::{MemoryStore, OperationLog, RecordingStore, ScriptedFailures, Store};
    use crate::testing::{carry, enrolled, open, put};

    const HUB: u16 = 1;
    /// More documents than one batch deletes.
    const APPS: usize = 500;

    fn catalog() -> Scope {
        Document::new(Kind::App, "acme", "pos").unwrap().scope()
    }

    fn filled<S: Store>(store: S) -> Replica<S> {
        let mut hub = open(store, HUB, 1);
        carry(&enrolled(&[("hub-eu", HUB)], &[]), &mut hub);
        put(
            &mut hub,
            Kind::Profile,
            "acme",
            "p",
            json!({"spec": {"priority": 1, "selector": {"matchAll": true}}}),
        );
        put(&mut hub, Kind::App, "acme", "pos", json!({"spec": {"channels": {"stable": "1"}}}));
        for release in 0..APPS {
            let digest = format!("sha256:{release:064x}");
            let spec = json!({"spec": {"app": "pos", "version": release.to_string(), "digest": digest}});
            put(&mut hub, Kind::Release, "acme", &format!("pos.{release}"), spec);
        }
        hub.commit().unwrap();
        hub
    }

    #[test]
    fn positions_are_not_reused_after_eviction() {
        let mut hub = filled(MemoryStore::new());
        let before = hub.position();
        hub.forget(&catalog()).unwrap();
        let disk = hub.store().fork();
        assert_eq!(open(disk, HUB, 2).position(), before, "though the newest events left");
    }

    /// Injects a store failure at each batch in turn, at which the node crashes.
    #[test]
    fn crash_during_eviction_leaves_scope_intact_or_gone() {
        let mut whole = 0;
        let mut gone = 0;
        let disk = filled(MemoryStore::new()).store().fork();
        for nth in 1.. {
            let faults = ScriptedFailures { apply: Some(nth), ..ScriptedFailures::default() };
            let store = RecordingStore::with_faults(disk.fork(), OperationLog::default(), faults);
            let mut hub = open(store, HUB, 2);
            let failed = hub.forget(&catalog()).is_err();
            let reopened = open(hub.store().inner().fork_applied(), HUB, 3);
            let documents = reopened.names(Kind::Release, None, &LabelSelector::new()).len();
            let runs = reopened.log(&catalog(), 0, usize::MAX).unwrap().entries.len();
            match documents {
                0 => {
                    assert_eq!(runs, 0, "batch {nth}");
                    assert_eq!(reopened.vector(&catalog()).events(), 0);
                    gone += 1;
                }
                _ => {
                    assert_eq!(reopened.vector(&catalog()).events() as usize, APPS + 1);
                    assert!(runs > 0 && documents == APPS, "batch {nth}");
                    whole += 1;
                }
            }
            if !failed {
                break;
            }
        }
        assert!(whole > 0 && gone > 1, "{whole} {gone}");
    }
}

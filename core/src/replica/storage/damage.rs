//! Tracks the stored records that were unreadable when the replica opened.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crate::log::{has_segments_beyond, last_position};
use crate::name::Scope;
use crate::replica::storage::catalog::scope::{RECORD_VERSION, ScopeState, read_scope, record_version};
use crate::store::{ScanOrder, Store, StoreError, keys, scan_around};

/// The unreadable records found while opening a replica, and what must be rebuilt because of them.
#[derive(Debug, Default)]
pub(in crate::replica) struct Damage {
    pub(in crate::replica) keys: Vec<Vec<u8>>,
    /// Scopes that must be rebuilt from their logs.
    pub(in crate::replica) scopes: Vec<Scope>,
    /// Whether some scope records were written by an older release.
    pub(in crate::replica) is_older: bool,
    /// Whether the high-water mark of log positions may have been lost.
    pub(in crate::replica) is_position_lost: bool,
}

impl Damage {
    pub(in crate::replica) fn note(&mut self, key: &[u8], what: &str) {
        tracing::error!(key = %key.escape_ascii(), "{what} cannot be read and is left out");
        self.keys.push(key.to_vec());
    }

    /// Returns the stored high-water mark of positions, or records its loss and returns 0 if it was unreadable.
    pub(in crate::replica) fn position(&mut self, kept: Option<u64>) -> u64 {
        if kept.is_none() {
            self.note(keys::POSITION, "the last position");
            self.is_position_lost = true;
        }
        kept.unwrap_or(0)
    }

    /// Loads all scope records. A scope whose record is damaged or of an older version starts empty, except for the end
    /// position of its log, and is listed for a rebuild.
    pub(in crate::replica) fn read_scopes(
        &mut self,
        store: &dyn Store,
        prepared: &RecoveryOutcome,
    ) -> Result<BTreeMap<Scope, Box<ScopeState>>, StoreError> {
        let mut scopes = BTreeMap::<Scope, Box<ScopeState>>::new();
        let mut damaged = vec![];
        let mut rebuilt = vec![];
        let mut outcome = Ok(());
        let _last = scan_around(store, keys::SCOPE.all(), ScanOrder::Ascending, &mut |key, value| {
            let Some(value) = value else {
                damaged.push(key.to_vec());
                return ControlFlow::Continue(());
            };
            match read_scope(key, value) {
                Ok((scope, state)) => drop(scopes.insert(scope, Box::new(state))),
                Err(error) if error.is_older_record() => rebuilt.extend(keys::SCOPE.scope(key)),
                Err(error) => outcome = Err(error),
            }
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        outcome?;
        if !rebuilt.is_empty() {
            self.is_older = true;
            tracing::warn!(
                scopes = rebuilt.len(),
                "an older version wrote the records of scopes and documents; they are rebuilt"
            );
        }
        for (scope, state) in &mut scopes {
            if !state.load_pages(store, scope)? {
                damaged.push(keys::SCOPE.key(scope));
            }
        }
        for key in damaged {
            self.note(&key, "the record of a scope");
            rebuilt.extend(keys::SCOPE.scope(&key));
        }
        for scope in &prepared.in_shared_log {
            let settled = scopes.get(scope).map_or(0, |state| state.flushed);
            if !rebuilt.contains(scope) && has_segments_beyond(store, scope, settled)? {
                self.note(
                    &keys::SCOPE.key(scope),
                    "the record of a scope, which is older than its log or gone,",
                );
                rebuilt.push(scope.clone());
            }
        }
        if prepared.rebuilds_all {
            rebuilt.retain(|scope| !scopes.contains_key(scope));
            rebuilt.extend(scopes.keys().cloned());
        }
        for scope in rebuilt {
            let settled = scopes.get(&scope).map_or(0, |state| state.flushed);
            let settled = settled.max(last_position(store, &scope)?);
            let state = ScopeState { flushed: settled, ..ScopeState::default() };
            scopes.insert(scope.clone(), Box::new(state));
            self.scopes.push(scope);
        }
        // Rebuild the fleet scope first, because its enrolments decide who may write in all others.
        self.scopes.sort_by_key(|scope| (*scope != Scope::fleet(), scope.clone()));
        Ok(scopes)
    }
}

/// Returns whether any scope record is damaged or was written by an older release, so that scopes will be rebuilt.
pub(in crate::replica) fn has_scope_to_rebuild(store: &dyn Store) -> Result<bool, StoreError> {
    let mut paged = vec![];
    let flow = scan_around(store, keys::SCOPE.all(), ScanOrder::Ascending, &mut |key, value| {
        let present = keys::SCOPE.scope(key).map_or(RECORD_VERSION, |scope| record_version(&scope));
        if value.and_then(|value| value.first()).is_none_or(|version| *version < present) {
            let Some(Ok(scope)) = value.map(|value| read_scope(key, value)) else {
                return ControlFlow::Break(());
            };
            paged.push(scope);
        }
        ControlFlow::Continue(())
    })?;
    paged.iter().try_fold(flow.is_break(), |found, (scope, state)| {
        Ok(found || state.has_damaged_pages(store, scope)?)
    })
}

/// The results of the recovery that runs before the log is opened.
pub(in crate::replica) struct RecoveryOutcome {
    /// Whether all scopes have to be rebuilt.
    pub(in crate::replica) rebuilds_all: bool,
    /// The highest position assigned so far. New positions start above it.
    pub(in crate::replica) position: u64,
    /// Scopes that have entries in the shared log.
    pub(in crate::replica) in_shared_log: BTreeSet<Scope>,
}

//! Recovery: replays the parts of the log that the stored scope and document records do not reflect yet.

use crate::event::record::LogRecord;
use crate::log::{LogEntry, LogSize, has_segments_beyond, last_position};
use crate::name::Scope;
use crate::replica::documents::DocumentLayer;
use crate::replica::storage::damage::Damage;
use crate::store::StoreError;

/// Maximum number of log bytes read at a time when a scope is rebuilt from its log.
const READ_BYTES: usize = 1 << 20;

impl DocumentLayer {
    /// Restores in-memory state after opening: loads the indexes, rebuilds damaged scopes and replays the shared log.
    pub(in crate::replica) fn resume(
        &mut self,
        damage: &Damage,
        rebuilds_all: bool,
    ) -> Result<(), StoreError> {
        for scope in damage.scopes.iter().filter(|scope| scope.is_entries()) {
            self.storage.clear_entries(scope)?;
        }
        self.storage.index()?;
        self.pinned.schedule_checks(&self.storage, false, |_, _| true);
        self.projection.resume(&self.storage);
        self.rebuild_damaged_scopes(damage, rebuilds_all)?;
        self.storage.build_missing_indexes()?;
        self.replay()
    }

    /// Replays the entries that were committed but not flushed to segments when the replica was last open.
    fn replay(&mut self) -> Result<(), StoreError> {
        let entries: Vec<_> =
            self.storage.log.tail().map(|(scope, entry)| (scope.clone(), entry.clone())).collect();
        for (scope, entry) in entries {
            self.replay_entry(&scope, &entry)?;
            self.storage.catalog.trim_states();
        }
        self.rebuild_documents()?;
        if self.storage.log.assigned() > self.storage.log.position() {
            // The replay assigned positions to rebuilt documents, which must become durable.
            self.storage.log.commit()?;
        }
        self.publish();
        self.forget_changes();
        Ok(())
    }

    fn replay_entry(&mut self, scope: &Scope, entry: &LogEntry) -> Result<(), StoreError> {
        if self.storage.catalog.is_fenced(scope, &entry.chain) {
            return Ok(());
        }
        let record = self.storage.decode(&entry.bytes)?;
        if let LogRecord::Closing(closing) = &record {
            // Apply the fence before the version vector lists it, so that documents that lose events are rebuilt.
            self.apply_epoch_fence(closing, &entry.bytes)?;
        }
        self.storage.catalog.advance(scope, record.chain(), record.last());
        match record {
            LogRecord::Group(group) => {
                for event in group.events() {
                    self.apply_event(event, entry.position(event.header().author_seq))?;
                }
                // The group may contain events that a pinned branch was missing.
                self.pinned
                    .schedule_checks(&self.storage, true, |of, chain| of == scope && *chain == group.chain());
            }
            LogRecord::Fork(fork) => self.record_fork(scope, fork.chain(), fork.place(), entry.last)?,
            LogRecord::Gap(_) => self.storage.trims.note_gap(scope, entry.last),
            LogRecord::Closing(_) => {}
        }
        self.feed.stage_scope(scope);
        Ok(())
    }

    /// Rebuilds the scopes whose metadata record is damaged from their logs.
    fn rebuild_damaged_scopes(&mut self, damage: &Damage, rebuilds_all: bool) -> Result<(), StoreError> {
        for scope in &damage.scopes {
            if scope.is_entries() {
                self.rebuild_entry_scope(scope)?;
                continue;
            }
            let flushed = self.storage.catalog.scope(scope).map_or(0, |state| state.flushed);
            let log_bytes = self.replay_segments(scope, flushed)?;
            self.storage.catalog.note_flushed(scope, flushed, log_bytes);
            self.storage.catalog.note_rebuilt(scope);
            if rebuilds_all || damage.is_older {
                // Finish the rebuilds before the scope's record claims that all of this is applied.
                self.rebuild_documents()?;
                // Write the documents out, so that only one scope's are in memory at a time.
                self.flush_oldest(LogSize::default())?;
            }
        }
        Ok(())
    }

    /// Rebuilds the cleared records of a scope of entries from its segments, in bounded memory.
    ///
    /// The scope's own record is written last, so an interrupted rebuild starts over.
    pub(in crate::replica) fn rebuild_entry_scope(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let flushed = self.storage.catalog.scope(scope).map_or(0, |state| state.flushed);
        self.storage.trims.restart(scope, flushed);
        self.replay_segments(scope, flushed)?;
        self.flush_entries(scope)?;
        self.storage.write_scope(scope, flushed)
    }

    /// Replays a scope's log up to a position, skipping events that are already applied. Returns its size in bytes.
    fn replay_segments(&mut self, scope: &Scope, flushed: u64) -> Result<u64, StoreError> {
        let (mut after, mut bytes) = (0, 0);
        loop {
            let read = self.storage.log.read(scope, after, READ_BYTES)?;
            for entry in read.entries.iter().filter(|entry| entry.last <= flushed) {
                self.replay_entry(scope, entry)?;
                self.limit_dirty_entries(scope)?;
                bytes += entry.bytes.len() as u64;
            }
            after = read.next;
            if read.end {
                return Ok(bytes);
            }
        }
    }

    /// Returns the next scope after `last` that has segments in the store.
    ///
    /// If that scope's metadata record is stale or lost, the scope is first rebuilt from its log.
    pub(in crate::replica) fn recover_next_scope(
        &mut self,
        last: Option<&Scope>,
    ) -> Result<Option<Scope>, StoreError> {
        let Some(scope) = self.storage.log.next_scope_with_segments(last)? else { return Ok(None) };
        let flushed = self.storage.catalog.scope(&scope).map_or(0, |state| state.flushed);
        if has_segments_beyond(self.storage.log.store(), &scope, flushed)? {
            tracing::error!(%scope, "rebuilding a scope from its log, because the record of the scope is stale or lost");
            let flushed = last_position(self.storage.log.store(), &scope)?;
            self.storage.catalog.note_log_end(&scope, flushed);
            self.replay_log(&scope)?;
        }
        Ok(Some(scope))
    }

    /// Replays a scope's whole log, to apply the events that its metadata record does not reflect.
    pub(in crate::replica) fn replay_log(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let flushed = self.storage.catalog.scope(scope).map_or(0, |state| state.flushed);
        self.replay_segments(scope, flushed)?;
        self.storage.catalog.note_rebuilt(scope);
        // Watches never saw these events, so report them at a new position. While more is missing, documents stay
        // unchanged.
        if !self.storage.missing.has_missing(scope) {
            self.storage.position_without_event()?;
            self.rebuild_scope(scope);
        }
        self.rebuild_documents()
    }
}

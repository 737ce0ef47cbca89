//! Recovery: replays the parts of the log that the stored scope and document records do not reflect yet.

use crate::event::record::Record;
use crate::log::{Entry, Size, is_beyond, last_position};
use crate::name::Scope;
use crate::replica::documents::Documents;
use crate::replica::held::damage::Damage;
use crate::store::StoreError;

/// Maximum number of log bytes read at a time when a scope is rebuilt from its log.
const READ_BYTES: usize = 1 << 20;

impl Documents {
    /// Restores in-memory state after opening: loads the indexes, rebuilds damaged scopes and replays the shared log.
    pub(in crate::replica) fn resume(&mut self, damage: &Damage, is_anew: bool) -> Result<(), StoreError> {
        for scope in damage.scopes.iter().filter(|scope| scope.is_entries()) {
            self.held.clear_entries(scope)?;
        }
        self.held.index()?;
        self.named.look_at_forks(&self.held, false, |_, _| true);
        self.projection.resume(&self.held);
        self.relearn(damage, is_anew)?;
        self.replay()
    }

    /// Replays the entries that were committed but not flushed to segments when the replica was last open.
    fn replay(&mut self) -> Result<(), StoreError> {
        let entries: Vec<_> =
            self.held.log.tail().map(|(scope, entry)| (scope.clone(), entry.clone())).collect();
        for (scope, entry) in entries {
            self.replay_entry(&scope, &entry)?;
        }
        self.rebuild_documents()?;
        if self.held.log.assigned() > self.held.log.position() {
            // The replay assigned positions to rebuilt documents, which must become durable.
            self.held.log.commit()?;
        }
        self.publish();
        self.forget_changes();
        Ok(())
    }

    fn replay_entry(&mut self, scope: &Scope, entry: &Entry) -> Result<(), StoreError> {
        if self.held.catalog.is_closed(scope, &entry.chain) {
            return Ok(());
        }
        let record = self.held.decode(&entry.bytes)?;
        if let Record::Closing(closing) = &record {
            // Apply the fence before the version vector lists it, so that documents that lose events are rebuilt.
            self.learn_closing(closing, &entry.bytes)?;
        }
        self.held.catalog.advance(scope, record.chain(), record.last());
        match record {
            Record::Group(group) => {
                for event in group.events() {
                    self.execute(event, entry.position(event.header().author_seq))?;
                }
                // The group may contain events that a pinned branch was missing.
                self.named
                    .look_at_forks(&self.held, true, |of, chain| of == scope && *chain == group.chain());
            }
            Record::Fork(fork) => self.learn_fork(scope, fork.chain(), fork.place(), entry.last)?,
            Record::Gap(_) => self.held.trims.note_gap(scope, entry.last),
            Record::Closing(_) => {}
        }
        self.feed.stage_scope(scope);
        Ok(())
    }

    /// Rebuilds the scopes whose metadata record is damaged from their logs.
    fn relearn(&mut self, damage: &Damage, is_anew: bool) -> Result<(), StoreError> {
        for scope in &damage.scopes {
            if scope.is_entries() {
                self.relearn_entries(scope)?;
                continue;
            }
            let settled = self.held.catalog.scope(scope).map_or(0, |state| state.settled);
            self.replay_settled(scope, settled)?;
            self.held.catalog.note_rebuilt(scope);
            if is_anew || damage.is_older {
                // Finish the rebuilds before the scope's record claims that all of this is applied.
                self.rebuild_documents()?;
                // Write the documents out, so that only one scope's are in memory at a time.
                self.settle_part(Size::default())?;
            }
        }
        Ok(())
    }

    /// Rebuilds the cleared records of a scope of entries from its segments, in bounded memory.
    ///
    /// The scope's own record is written last, so an interrupted rebuild starts over.
    pub(in crate::replica) fn relearn_entries(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let settled = self.held.catalog.scope(scope).map_or(0, |state| state.settled);
        self.held.trims.restart(scope, settled);
        self.replay_settled(scope, settled)?;
        self.flush_entries(scope)?;
        self.held.write_scope(scope, settled)
    }

    /// Replays a scope's log up to a position, skipping events that are already applied.
    fn replay_settled(&mut self, scope: &Scope, settled: u64) -> Result<(), StoreError> {
        let mut after = 0;
        loop {
            let read = self.held.log.read(scope, after, READ_BYTES)?;
            for entry in read.entries.iter().filter(|entry| entry.last <= settled) {
                self.replay_entry(scope, entry)?;
                self.limit_dirty_entries(scope)?;
            }
            after = read.next;
            if read.end {
                return Ok(());
            }
        }
    }

    /// Returns the next scope after `last` that has segments in the store.
    ///
    /// If that scope's metadata record is stale or lost, the scope is first rebuilt from its log.
    pub(in crate::replica) fn list_scope_behind(
        &mut self,
        last: Option<&Scope>,
    ) -> Result<Option<Scope>, StoreError> {
        let Some(scope) = self.held.log.scope_behind(last)? else { return Ok(None) };
        let settled = self.held.catalog.scope(&scope).map_or(0, |state| state.settled);
        if is_beyond(self.held.log.store(), &scope, settled)? {
            tracing::error!(%scope, "rebuilding a scope from its log, because the record of the scope is stale or lost");
            let settled = last_position(self.held.log.store(), &scope)?;
            self.held.catalog.note_log_end(&scope, settled);
            self.replay_log(&scope)?;
        }
        Ok(Some(scope))
    }

    /// Replays a scope's whole log, to apply the events that its metadata record does not reflect.
    pub(in crate::replica) fn replay_log(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let settled = self.held.catalog.scope(scope).map_or(0, |state| state.settled);
        self.replay_settled(scope, settled)?;
        self.held.catalog.note_rebuilt(scope);
        // Watches never saw these events, so report them at a new position. While more is missing, documents stay
        // unchanged.
        if !self.held.missing.has_faults(scope) {
            self.held.position_without_event()?;
            self.rebuild_scope(scope);
        }
        self.rebuild_documents()
    }
}

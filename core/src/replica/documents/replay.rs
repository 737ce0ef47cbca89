//! The replica reads its own log, and executes what no record tells yet.

use crate::event::record::Record;
use crate::log::{Entry, Size, is_beyond, last_position};
use crate::name::Scope;
use crate::replica::documents::Documents;
use crate::replica::held::damage::Damage;
use crate::store::StoreError;

/// The replica reads at most this many bytes of log at a time when it learns a scope again.
const READ_BYTES: usize = 1 << 20;

impl Documents {
    /// The replica reads what its records tell, and executes what none tells yet.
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

    /// The replica executes what it had committed and not settled when it was last open.
    fn replay(&mut self) -> Result<(), StoreError> {
        let entries: Vec<_> =
            self.held.log.tail().map(|(scope, entry)| (scope.clone(), entry.clone())).collect();
        for (scope, entry) in entries {
            self.replay_entry(&scope, &entry)?;
        }
        self.rebuild_documents()?;
        if self.held.log.assigned() > self.held.log.position() {
            // The replica executed documents again under a position of their own.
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
            // Before the vector says so. The replica executes the documents again that lose something.
            self.learn_closing(closing, &entry.bytes)?;
        }
        self.held.catalog.advance(scope, record.chain(), record.last());
        match record {
            Record::Group(group) => {
                for event in group.events() {
                    self.execute(event, entry.position(event.header().author_seq))?;
                }
                // It may have been what was missing of a branch.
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

    /// The replica learns scopes whose record is damaged from their logs.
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
                // Before the record says that all of this is executed.
                self.rebuild_documents()?;
                // Of one scope at a time, what was executed stays in memory.
                self.settle_part(Size::default())?;
            }
        }
        Ok(())
    }

    /// Rebuilds the cleared records of a scope of entries from its settled log, in bounded memory.
    ///
    /// The scope's own record is written last, so an interrupted rebuild starts over.
    pub(in crate::replica) fn relearn_entries(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let settled = self.held.catalog.scope(scope).map_or(0, |state| state.settled);
        self.held.trims.restart(scope, settled);
        self.replay_settled(scope, settled)?;
        self.flush_entries(scope)?;
        self.held.write_scope(scope, settled)
    }

    /// The replica executes what a scope's log holds up to a position, unless it did before.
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

    /// The replica looks at the scope whose log stands next in the store behind that of another.
    ///
    /// It lists the scope if its record vanished.
    pub(in crate::replica) fn list_scope_behind(
        &mut self,
        last: Option<&Scope>,
    ) -> Result<Option<Scope>, StoreError> {
        let Some(scope) = self.held.log.scope_behind(last)? else { return Ok(None) };
        let settled = self.held.catalog.scope(&scope).map_or(0, |state| state.settled);
        if is_beyond(self.held.log.store(), &scope, settled)? {
            tracing::error!(%scope, "the replica learns a scope again from its log, because the record of the scope is older or gone");
            let settled = last_position(self.held.log.store(), &scope)?;
            self.held.catalog.note_log_end(&scope, settled);
            self.replay_log(&scope)?;
        }
        Ok(Some(scope))
    }

    /// The replica learns what the log of a scope holds and its record does not tell. Costs the log.
    pub(in crate::replica) fn replay_log(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let settled = self.held.catalog.scope(scope).map_or(0, |state| state.settled);
        self.replay_settled(scope, settled)?;
        self.held.catalog.note_rebuilt(scope);
        // Watches have passed these events without seeing them. While more is missing, documents stay as they were.
        if !self.held.missing.has_faults(scope) {
            self.held.position_without_event()?;
            self.rebuild_scope(scope);
        }
        self.rebuild_documents()
    }
}

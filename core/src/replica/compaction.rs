//! The replica keeps its store small: it settles its log, and drops what checkpoints cover and boots that have ended.

pub(super) mod boot_retirement;
pub(super) mod policy;

use crate::name::Scope;
use crate::replica::Replica;
use crate::replica::held::settling::SETTLE_SIZE;
use crate::store::{Rewriting, StoreError};

impl Replica {
    /// The replica settles everything that it committed, unless something is staged. A node calls this on an orderly
    /// stop.
    ///
    /// Costs what was committed and not settled.
    pub fn settle(&mut self) -> Result<(), StoreError> {
        let settled = self.documents.settle();
        self.poisoned_by(settled)
    }

    /// Settles everything, and drops every covered event, whether that is worth its cost or not.
    ///
    /// The replica writes the log of each scope again that has any.
    pub fn compact(&mut self) -> Result<(), StoreError> {
        self.settle()?;
        let scopes: Vec<Scope> =
            self.documents.held.catalog.scopes().map(|(scope, _)| scope.clone()).collect();
        scopes.iter().try_for_each(|scope| self.compact_scope(scope))
    }

    /// The replica drops the covered events that a scope's log holds. Those that are not settled stay until
    /// later.
    pub fn compact_scope(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let dropped = self.documents.held.compact_scope(scope);
        self.poisoned_by(dropped)
    }

    /// Settles a part of bounded size if something is left that was committed up to a position. False if not.
    pub fn settle_until(&mut self, position: u64) -> Result<bool, StoreError> {
        let is_left = self.documents.held.log.tail().any(|(_, entry)| entry.last <= position);
        if is_left { self.settle_some() } else { Ok(false) }
    }

    /// Takes one step of writing the store again: see [`Store::rewrite`](crate::store::Store::rewrite).
    pub fn rewrite_store(&mut self, is_wanted: bool) -> Result<Rewriting, StoreError> {
        self.documents.held.log.store_mut().rewrite(is_wanted)
    }

    /// An idle node settles a part of bounded size if the tail is at least as large. Otherwise it drops cached
    /// documents.
    ///
    /// A small tail stays. To settle it would write the records of its scopes and documents, which is a hundred times
    /// as much. The next start reads it in a moment.
    pub fn settle_idle(&mut self) -> Result<bool, StoreError> {
        if self.documents.held.log.tail_size().reaches(SETTLE_SIZE) {
            return self.settle_some();
        }
        self.documents.held.catalog.drop_written_states();
        self.documents.held.entries.drop_caches();
        Ok(false)
    }

    /// Settles the oldest part, of bounded size. A commit does so as well when the tail is long.
    ///
    /// False if there was nothing to settle. The replica then drops cached documents.
    pub fn settle_some(&mut self) -> Result<bool, StoreError> {
        let settled = self.documents.settle_part(SETTLE_SIZE);
        let settled = self.poisoned_by(settled)?;
        if !settled {
            self.documents.held.catalog.drop_written_states();
        }
        Ok(settled)
    }
}

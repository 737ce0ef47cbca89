//! Drops whole scopes, and trims the history of entries.

pub(super) mod decommission;
pub(super) mod trim;

use crate::name::Scope;
use crate::replica::Replica;
use crate::store::StoreError;

impl Replica {
    /// Deletes everything that is held of a scope, which left the interest of this replica.
    pub fn forget(&mut self, scope: &Scope) -> Result<(), StoreError> {
        // The next commit tells of the scopes that grew with this one.
        let committed = self.commit()?;
        committed.scopes.iter().for_each(|scope| self.documents.feed.stage_scope(scope));
        self.settle()?;
        let forgotten = self.admission.forget(&mut self.documents, scope);
        let forgotten = forgotten.and_then(|()| self.flush_store());
        self.poisoned_by(forgotten)
    }
}

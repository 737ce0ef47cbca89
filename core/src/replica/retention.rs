//! Drops whole scopes, and trims the history of entries.

pub(super) mod decommission;
pub(super) mod trim;

use crate::name::Scope;
use crate::replica::Replica;
use crate::store::StoreError;

impl Replica {
    /// Deletes all stored data of a scope that has left this replica's interest.
    pub fn forget(&mut self, scope: &Scope) -> Result<(), StoreError> {
        // Re-stage the scopes that this commit extended, so that the next commit reports them to the caller.
        let committed = self.commit()?;
        committed.scopes.iter().for_each(|scope| self.documents.feed.stage_scope(scope));
        self.flush_to_segments()?;
        let forgotten = self.admission.forget(&mut self.documents, scope);
        let forgotten = forgotten.and_then(|()| self.flush_store());
        self.poison_on_error(forgotten)
    }
}

//! Opens a replica despite damaged records, which fail their checksums.
//!
//! Such a record is skipped and reported, and its content is recovered:
//!
//! | record | recovery |
//! | --- | --- |
//! | log segment | the missing events are requested from peers: [`super::scrub`], [`super::repair`] |
//! | scope | rebuilt from the scope's log |
//! | document | replayed by the next read or scrub |
//! | fleet and tag | rewritten, with a new tag |
//! | position | taken from the log; a new tag signals that positions may be reused |
//! | shared log | later entries are quarantined and merged again: [`crate::replica::merge::quarantine`] |
//! | pending replays | all documents are replayed in the background: [`crate::replica::documents::reexecution`] |
//! | marker of an interrupted operation | the operation is finished or rolled back, according to the other records |
//!
//! All scopes are then scheduled for an early scrub of their segments.
//!
//! Scope and document records written by an older release are not damage, but are rebuilt in the same way, all at once.

use crate::replica::storage::catalog::scope::fleet_record;
use crate::replica::storage::damage::Damage;
use crate::replica::storage::{ReplicaStorage, keep_position};
use crate::replica::{Replica, ReplicaConfig};
use crate::store::{StoreError, WriteBatch, keys};

impl Replica {
    /// Returns the keys of the store records that were unreadable when the replica opened.
    ///
    /// Their content has been rebuilt, or is missing until peers restore it: see [`Replica::faults`].
    pub fn damaged_records(&self) -> &[Vec<u8>] {
        &self.integrity.damaged
    }

    /// Finishes opening after damage: schedules scrubs of all scopes, and draws a new log tag if positions were lost.
    pub(in crate::replica) fn finish_damage_recovery(
        &mut self,
        damage: Damage,
        config: &ReplicaConfig,
    ) -> Result<(), StoreError> {
        if !damage.keys.is_empty() {
            let ReplicaStorage { catalog, missing, .. } = &mut self.documents.storage;
            catalog.scopes().for_each(|(scope, _)| missing.suspect(scope));
        }
        self.integrity.note_damaged(damage.keys);
        if !damage.is_position_lost {
            return Ok(());
        }
        let (tag, record) = fleet_record(config)?;
        self.tag = tag;
        let mut batch = WriteBatch::default();
        batch.put(keys::STORE.to_vec(), record);
        keep_position(&mut batch, self.documents.storage.log.position());
        self.documents.storage.log.store_mut().apply(batch)?;
        self.documents.storage.log.store_mut().flush()
    }
}

#[cfg(test)]
mod tests;

//! Decommissioning of a site by the fleet's authority.
//!
//! The replica signs a tombstone record and merges it like one from a peer. Merging first deletes the scope's data, in
//! several batches. To survive a crash between them, it stores a marker with the record beforehand, from which the next
//! start resumes.
//!
//! If users made changes that the decommissioning hub had not seen, the marker stays, without the record. No
//! acknowledged write is therefore dropped unreported.
//!
//! Keys: `c <scope>`.

use std::collections::BTreeMap;

use crate::authority::site_tombstone::{Decommission, deletion};
use crate::authority::{Enrolment, KeyClaim, site_tombstone};
use crate::event::record::LogRecord;
use crate::event::version_vector::VersionVector;
use crate::event::{
    ChainId, EXTENSION_BYTES_MAX, EXTENSION_DECOMMISSION, Event, Header, NOTE_BYTES_MAX, SCHEMA_VERSION,
};
use crate::ids::Author;
use crate::name::{Kind, Scope};
use crate::replica::Replica;
use crate::replica::merge::MergeError;
use crate::replica::merge::decommissions::{DiscardedChanges, discarded_changes};
use crate::replica::write::{DocumentWrite, WriteError};
use crate::store::StoreError;

impl Replica {
    /// Returns whether the replica stores any data of a site other than its decommission tombstone.
    pub fn holds_site(&self, scope: &Scope) -> bool {
        self.storage().catalog.has_site_events(scope)
    }

    /// Returns the era of a site's scope: the number of times a site of that name was decommissioned.
    pub fn era(&self, scope: &Scope) -> u16 {
        self.storage().catalog.era(scope)
    }

    /// Returns whether a chain belongs to an earlier era of the scope, and so was dropped when that site was
    /// decommissioned.
    pub fn is_past(&self, scope: &Scope, chain: &ChainId) -> bool {
        self.storage().is_of_earlier_era(scope, chain)
    }

    /// Restricts a peer's version vector to the scope's current era. A vector of an earlier era becomes empty.
    pub fn without_past(&self, scope: &Scope, vector: VersionVector) -> VersionVector {
        self.storage().catalog.ignore_earlier_era(scope, vector)
    }

    /// Decommissions a site: deletes all its data, here and on every replica that receives the tombstone, and revokes
    /// its nodes' keys. Requires the authority's key.
    ///
    /// `write` supplies the `Site`, the user, the time and the reason; its `change` is ignored. The tombstone is staged
    /// until [`Replica::commit`]. Returns the number of events that the scope had.
    pub fn decommission(&mut self, write: &DocumentWrite) -> Result<u64, WriteError> {
        self.check_writable()?;
        let author = self.signer_index(Some(self.fleet().into()))?;
        if write.document.kind() != Kind::Site {
            return Err(WriteError::Forbidden(write.document.clone()));
        }
        let note = write.by.len().max(write.reason.len());
        if note > NOTE_BYTES_MAX {
            let what = "bytes of author or reason";
            let limit = NOTE_BYTES_MAX;
            return Err(WriteError::TooLarge { what, limit, found: note });
        }
        let scope = write.document.scope();
        let era = self.documents.storage.catalog.era(&scope);
        let state = self
            .documents
            .storage
            .catalog
            .scope(&scope)
            .filter(|_| self.documents.storage.catalog.has_site_events(&scope));
        let Some(state) = state else { return Err(WriteError::NotFound(write.document.clone())) };
        let keys = state.statements.iter().filter_map(|statement| match &statement.claim {
            KeyClaim::Enrolled(Enrolment::Site { node, .. }) => Some((statement.key, node.clone())),
            KeyClaim::Enrolled(Enrolment::Hub { .. }) | KeyClaim::Revoked(_) => None,
        });
        // An enrolment may name any key. Keys of hubs and of other sites' nodes must not be revoked with this site.
        let is_foreign = |key: &Author| {
            let elsewhere = |what: &Enrolment| !matches!(what, Enrolment::Site { namespace, site, .. } if Scope::site(namespace, site) == scope);
            self.documents.storage.authority.outlives_sites(key)
                || self.documents.storage.authority.counted(key).any(elsewhere)
        };
        let keys: BTreeMap<Author, String> = keys.filter(|(key, _)| !is_foreign(key)).collect();
        let events = state.vector.events();
        let record = Decommission::new(&state.vector, keys).encode();
        if record.len() > EXTENSION_BYTES_MAX {
            let what = "bytes of keys";
            let limit = EXTENSION_BYTES_MAX;
            return Err(WriteError::TooLarge { what, limit, found: record.len() });
        }
        let boot = site_tombstone::epoch_in_era(
            &scope,
            era.saturating_add(1),
            &self.documents.storage.signer.epoch(author),
        );
        let header = Header {
            schema: SCHEMA_VERSION,
            fleet: self.documents.storage.fleet,
            document: write.document.clone(),
            incarnation: 1,
            chain: ChainId { author: self.documents.storage.fleet.into(), boot },
            author_seq: 1,
            previous: None,
            succeeds: None,
            dependencies: vec![],
            lamport: 1,
            time_ms: write.time_ms,
            by: write.by.clone(),
            reason: write.reason.clone(),
            extensions: [(EXTENSION_DECOMMISSION, record)].into_iter().collect(),
        };
        let record = LogRecord::Group(
            self.documents.storage.signer.sign_alone(author, Event::new(header, vec![deletion()])),
        );
        match self.merge(&[record.encode()]) {
            Ok(_) => Ok(events),
            Err(MergeError::Store(error)) => Err(error.into()),
            Err(MergeError::Violation(error)) => {
                unreachable!("a freshly signed tombstone must be valid: {error}")
            }
        }
    }

    /// Returns, by scope, the user changes that were dropped with a site although the decommissioning hub had not seen
    /// them.
    pub fn unknown_when_decommissioned(&self) -> Result<Vec<(Scope, DiscardedChanges)>, StoreError> {
        discarded_changes(self.store())
    }
}

#[cfg(test)]
mod tests;

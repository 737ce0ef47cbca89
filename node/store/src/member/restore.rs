//! Detects that the first store may have been restored from a backup.
//!
//! Such a store may not know of a trim that it made after the backup. Its snapshots would resurrect the keys that this
//! trim dropped, so it must sync with another member before it trims again.

use driftless_core::store::StoreError;

use super::StoreMember;
use crate::Error;

/// The local record with the fingerprint of the directory in which the store last knew itself to be current.
const RECORD: &str = "directory";

impl StoreMember {
    /// Compares the fingerprint of the store's directory with the recorded one.
    pub(crate) fn note_directory(&mut self, fingerprint: Vec<u8>) -> Result<(), StoreError> {
        if self.authority().is_ok() && self.replica.local(RECORD)?.as_ref() != Some(&fingerprint) {
            self.unconfirmed_directory = Some(fingerprint);
        }
        if self.is_alone() { self.confirm_directory() } else { Ok(()) }
    }

    /// Records that the store has received all events of another member, so that it may trim again.
    pub(crate) fn confirm_directory(&mut self) -> Result<(), StoreError> {
        let fingerprint = self.unconfirmed_directory.take();
        fingerprint.map_or(Ok(()), |fingerprint| self.replica.set_local(RECORD, Some(fingerprint)))
    }

    /// Fails while the store may not know of its last trim.
    pub(crate) fn check_trim(&self) -> Result<(), Error> {
        if self.unconfirmed_directory.is_some() && !self.is_alone() { Err(Error::Restored) } else { Ok(()) }
    }

    fn is_alone(&self) -> bool {
        self.roster.names().nth(1).is_none()
    }
}

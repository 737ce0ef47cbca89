//! Verification of revocation proofs, which consist only of events signed by the fleet authority.

use super::{Authority, Claim};
use crate::event::record::Record;
use crate::event::record::group::Group;
use crate::ids::{Author, FleetId};
use crate::name::Scope;

/// Maximum number of records in one proof. Each record can list thousands of sites, so real proofs are far smaller.
pub const PROOF_RECORDS_MAX: usize = 1_024;

/// Returns whether these records prove that the fleet authority revoked a key.
///
/// The records are untrusted. Each must be a group signed by the authority whose events all revoke this key, so that a
/// proof cannot carry other data. A multi-part revocation needs all its parts. More than [`PROOF_RECORDS_MAX`] records
/// are rejected. Costs one signature check per record.
pub fn proves_revocation(fleet: FleetId, key: &Author, records: &[impl AsRef<[u8]>]) -> bool {
    let mut authority = Authority::new(fleet);
    let are_sound = records.len() <= PROOF_RECORDS_MAX
        && records.iter().all(|bytes| match Record::decode(fleet, bytes.as_ref()) {
            Ok(Record::Group(group)) => learn(&mut authority, key, &group),
            Ok(Record::Gap(_) | Record::Fork(_) | Record::Closing(_)) | Err(_) => false,
        });
    are_sound && authority.is_revoked(key)
}

/// Verifies a group and adds its revocations of `key` to `authority`. Returns false if it contains anything else.
fn learn(authority: &mut Authority, key: &Author, group: &Group) -> bool {
    // `statements` yields revocations only for events of the fleet authority.
    *group.scope() == Scope::fleet()
        && group.verify().is_ok()
        && group.events().all(|event| match &authority.statements(event)[..] {
            [said] if said.key == *key && matches!(said.claim, Claim::Revoked(_)) => {
                authority.add(said);
                true
            }
            _ => false,
        })
}

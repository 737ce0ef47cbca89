//! Verification of revocation proofs, which consist only of events signed by the fleet authority.

use super::{Authority, KeyClaim};
use crate::event::record::LogRecord;
use crate::event::record::group::EventGroup;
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
        && records.iter().all(|bytes| match LogRecord::decode(fleet, bytes.as_ref()) {
            Ok(LogRecord::Group(group)) => add_revocation_group(&mut authority, key, &group),
            Ok(LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_)) | Err(_) => false,
        });
    are_sound && authority.is_revoked(key)
}

/// Verifies a group and adds its revocations of `key` to `authority`. Returns false if it contains anything else.
fn add_revocation_group(authority: &mut Authority, key: &Author, group: &EventGroup) -> bool {
    // `statements` yields revocations only for events of the fleet authority.
    *group.scope() == Scope::fleet()
        && group.verify().is_ok()
        && group.events().all(|event| match &authority.statements(event)[..] {
            [statement] if statement.key == *key && matches!(statement.claim, KeyClaim::Revoked(_)) => {
                authority.add(statement);
                true
            }
            _ => false,
        })
}

//! Behaviour of a node whose own key has been revoked.
//!
//! Other nodes ignore everything that it writes. A revoked hub rejects writes and closes its sessions, so that its
//! sites connect to another hub. A revoked edge keeps serving its site, and reports in its status that it is isolated.
//!
//! The node learns of the revocation from the fleet's documents, or from a peer that rejects a session and presents the
//! revocation (see `daemon::links::revocation_notice`). It is signed by the fleet authority, so a peer cannot forge it.

use driftless_core::authority::{Enrolment, proves_revocation};
use driftless_core::event::record::Record;
use driftless_core::store::StoreError;

use crate::held::Held;

/// Prefix of the local record of this node's revocation. The revoked key is appended, so the record does not apply
/// after a key rotation.
const PREFIX: &str = "revoked/";

/// Verifies and stores a revocation that a peer presented. Returns false if it does not revoke this node's key.
pub fn note(held: &mut Held, records: &[Vec<u8>]) -> Result<bool, StoreError> {
    let key = held.author();
    if !proves_revocation(held.fleet(), &key, records) {
        return Ok(false);
    }
    let said = records.iter().find_map(|bytes| said(held, bytes)).unwrap_or_default();
    held.set_local(&format!("{PREFIX}{key}"), Some(said.into_bytes()))?;
    Ok(true)
}

/// Returns an explanation if this node is a revoked hub, which rejects writes and sessions. Costs one store read.
pub fn refuses(held: &Held) -> Result<Option<String>, StoreError> {
    if is_hub(held) { why(held) } else { Ok(None) }
}

fn is_hub(held: &Held) -> bool {
    held.authority().enrolments(&held.author()).any(|enrolment| matches!(enrolment, Enrolment::Hub { .. }))
}

/// Returns a message with next steps if this node's key has been revoked. Costs one store read.
pub fn why(held: &Held) -> Result<Option<String>, StoreError> {
    let key = held.author();
    let shown = held.local(&format!("{PREFIX}{key}"))?;
    let said = match (&shown, held.authority().is_revoked(&key)) {
        (Some(said), _) => String::from_utf8_lossy(said).into_owned(),
        (None, true) => String::new(),
        (None, false) => return Ok(None),
    };
    let at_hub = if is_hub(held) { " A revoked hub takes no changes: use another hub." } else { "" };
    Ok(Some(format!(
        "this node's key was revoked{said}: its writes have no effect elsewhere.{at_hub} To take part again, \
         start the node with a token and an empty data directory"
    )))
}

/// Formats the author, time and reason from an encoded revocation event.
fn said(held: &Held, bytes: &[u8]) -> Option<String> {
    let Record::Group(group) = Record::decode(held.fleet(), bytes).ok()? else { return None };
    let header = group.events().next()?.header().clone();
    let why = if header.reason.is_empty() { String::new() } else { format!(": {}", header.reason) };
    Some(format!(" by {} ({}{why})", header.by, driftless_format::time::rfc3339(header.time_ms)))
}

//! Behaviour of a node whose own key has been revoked.
//!
//! Other nodes ignore everything that it writes. A revoked hub rejects writes and closes its sessions, so that its
//! sites connect to another hub. A revoked edge keeps serving its site, and reports in its status that it is isolated.
//!
//! The node learns of the revocation from the fleet's documents, or from a peer that rejects a session and presents the
//! revocation (see `daemon::links::revocation_notice`). It is signed by the fleet authority, so a peer cannot forge it.

use driftless_core::authority::{Enrolment, proves_revocation};
use driftless_core::event::record::LogRecord;
use driftless_core::store::StoreError;

use crate::node_replica::NodeReplica;

#[doc(hidden)]
pub use crate::compat::own_revocation::*;

/// Prefix of the local record of this node's revocation. The revoked key is appended, so the record does not apply
/// after a key rotation.
const PREFIX: &str = "revoked/";

/// Verifies and stores a revocation that a peer presented. Returns false if it does not revoke this node's key.
pub fn record_revocation(replica: &mut NodeReplica, records: &[Vec<u8>]) -> Result<bool, StoreError> {
    let key = replica.author();
    if !proves_revocation(replica.fleet(), &key, records) {
        return Ok(false);
    }
    let details = records.iter().find_map(|bytes| describe_revocation(replica, bytes)).unwrap_or_default();
    replica.set_local(&format!("{PREFIX}{key}"), Some(details.into_bytes()))?;
    Ok(true)
}

/// Returns an explanation if this node is a revoked hub, which rejects writes and sessions. Costs one store read.
pub fn hub_block_reason(replica: &NodeReplica) -> Result<Option<String>, StoreError> {
    if is_hub(replica) { revocation_message(replica) } else { Ok(None) }
}

fn is_hub(replica: &NodeReplica) -> bool {
    replica
        .authority()
        .enrolments(&replica.author())
        .any(|enrolment| matches!(enrolment, Enrolment::Hub { .. }))
}

/// Returns a message with next steps if this node's key has been revoked. Costs one store read.
pub fn revocation_message(replica: &NodeReplica) -> Result<Option<String>, StoreError> {
    let key = replica.author();
    let shown = replica.local(&format!("{PREFIX}{key}"))?;
    let details = match (&shown, replica.authority().is_revoked(&key)) {
        (Some(details), _) => String::from_utf8_lossy(details).into_owned(),
        (None, true) => String::new(),
        (None, false) => return Ok(None),
    };
    let at_hub = if is_hub(replica) { " A revoked hub refuses writes: use another hub." } else { "" };
    Ok(Some(format!(
        "this node's key was revoked{details}: its writes have no effect elsewhere.{at_hub} To take part again, \
         start the node with a token and an empty data directory"
    )))
}

/// Formats the author, time and reason from an encoded revocation event.
fn describe_revocation(replica: &NodeReplica, bytes: &[u8]) -> Option<String> {
    let LogRecord::Group(group) = LogRecord::decode(replica.fleet(), bytes).ok()? else { return None };
    let header = group.events().next()?.header().clone();
    let why = if header.reason.is_empty() { String::new() } else { format!(": {}", header.reason) };
    Some(format!(" by {} ({}{why})", header.by, driftless_format::time::rfc3339(header.time_ms)))
}

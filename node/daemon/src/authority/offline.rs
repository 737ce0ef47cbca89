//! Offline signing, for a fleet whose authority key is not on this hub: prepares signing requests, and imports the
//! signed results.
//!
//! Pending requests from nodes (hubs that want to join, and nodes that have rotated their key) are stored as small
//! node-local records until the authority signs them. An administrator's requests are prepared immediately and not
//! stored. See [`driftless_identity::SigningRequest`].

use driftless_api::StatusError;
use driftless_core::event::{ChainId, Event};
use driftless_core::ids::{Author, WriterEpoch};
use driftless_core::name::{Document, FLEET_NAMESPACE, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, MergeError};
use driftless_core::store::StoreError;
use driftless_fleet::clock::now_ms;
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::{SIGNED_TOGETHER_MAX, SigningError, SigningRequest, SigningResponse, TokenRecord};
use driftless_model::meta::Resource;
use driftless_model::resources::revocation::RevocationSpec;
use driftless_model::v1::authority::SignedEventsImport;
use driftless_model::{decode, encode};
use rustls_pki_types::CertificateDer;
use serde_json::{Value, json};

use super::refused::RevokeError;
use crate::Runtime;
use crate::credentials::join_tokens;

/// Name prefix of the records of pending signing requests.
const WAITING: &str = "waiting/";
/// Field in a joining hub's pending record that contains the id of its join token.
const TOKEN: &str = "token";
/// Maximum size of a pending record, in bytes.
const WAITING_BYTES_MAX: usize = 96 * 1_024;
/// Maximum total size of the events in one signing request, so that the signed result fits in an API request.
const WAITING_SIGNED_BYTES_MAX: usize = 2 << 20;
/// Name prefix of the records with issuer certificates that the authority signed offline, followed by the key.
const ISSUER: &str = "issuer/";

/// Reason why events signed by the offline authority were not imported.
#[derive(Debug, thiserror::Error)]
enum SignedImportError {
    #[error(transparent)]
    Signing(#[from] SigningError),
    #[error("the signed response was modified in transit: {0}")]
    Merge(#[source] MergeError),
    #[error(
        "this hub lacks events that the signed response depends on: connect it to the hub that made the \
         request, and try again"
    )]
    Early,
    #[error("the signed response cannot be used: {0}")]
    Refused(String),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Builds a signing request for the events of `writes`. The caller must ensure that they fit in one request.
pub(crate) fn draft(replica: &NodeReplica, writes: &[DocumentWrite]) -> Result<Value, RevokeError> {
    let events: Vec<Option<Event>> =
        writes.iter().map(|write| event(replica, write)).collect::<Result<_, _>>()?;
    request(replica, events.into_iter().flatten().collect())
}

fn event(replica: &NodeReplica, write: &DocumentWrite) -> Result<Option<Event>, RevokeError> {
    let mut random = [0; 16];
    getrandom::fill(&mut random)
        .map_err(|_| RevokeError::Request("the system's random number generator failed"))?;
    let chain = ChainId { author: Author(replica.fleet().0), boot: WriterEpoch::of_hub(random) };
    Ok(replica.draft(write, chain)?)
}

fn request(replica: &NodeReplica, events: Vec<Event>) -> Result<Value, RevokeError> {
    if events.is_empty() {
        Err(RevokeError::Request("nothing waits for the fleet's authority"))
    } else {
        Ok(json!(SigningRequest::new(replica.fleet(), events)))
    }
}

/// Builds a signing request for the pending requests of nodes, as many as fit.
fn draft_waiting(replica: &NodeReplica, by: &str) -> Result<Value, RevokeError> {
    let mut events = vec![];
    let mut bytes = 0;
    for write in waiting(replica, by)?.iter().take(SIGNED_TOGETHER_MAX) {
        match event(replica, write) {
            Ok(event) => {
                bytes += event.as_ref().map_or(0, Event::bytes);
                if bytes > WAITING_SIGNED_BYTES_MAX {
                    break;
                }
                events.extend(event);
            }
            Err(error) => {
                tracing::warn!(document = %write.document, %error, "omitting this document from the signing request for the fleet's authority");
            }
        }
    }
    request(replica, events)
}

/// Records a hub's pending request to join. A token allows as many pending hubs as it has uses left, and none once it
/// is revoked.
pub(crate) fn record_pending_join(
    replica: &mut NodeReplica,
    token: &TokenRecord,
    key: &Author,
    mut resource: Value,
) -> Result<(), StoreError> {
    let id = json!(token.id().to_string());
    let own = format!("{WAITING}{key}");
    let mut others = 0;
    for name in replica.local_names(WAITING)?.into_iter().filter(|name| *name != own) {
        others += u32::from(read_pending(replica, &name)?[TOKEN] == id);
    }
    if others >= token.uses_left() {
        tracing::warn!(%key, "this hub was not added to the request to the fleet's authority: as many hubs wait there as the token has uses");
        return Ok(());
    }
    resource[TOKEN] = id;
    record_pending(replica, key, &resource)
}

/// Records a resource about `key`, or one part of it, that awaits the authority's signature.
pub(crate) fn record_pending(
    replica: &mut NodeReplica,
    key: &Author,
    resource: &Value,
) -> Result<(), StoreError> {
    delete_obsolete(replica)?;
    let part = RevocationSpec::of(resource).part.map_or_else(String::new, |part| format!(".{}", part.number));
    let name = format!("{WAITING}{key}{part}");
    let waiting = replica.local_names(WAITING)?;
    let bytes = resource.to_string().into_bytes();
    let is_full = waiting.len() >= SIGNED_TOGETHER_MAX && !waiting.contains(&name);
    if is_full || bytes.len() > WAITING_BYTES_MAX {
        tracing::warn!(%key, "the signing request to the fleet's authority is full: prepare this revocation with `driftless revoke --prepare`");
        return Ok(());
    }
    replica.set_local(&name, Some(bytes))
}

/// Returns the issuer certificate that the authority signed offline for a key.
pub(crate) fn issuer(
    replica: &NodeReplica,
    key: &Author,
) -> Result<Option<CertificateDer<'static>>, StoreError> {
    Ok(replica.local(&format!("{ISSUER}{key}"))?.map(|der| CertificateDer::from(der.to_vec())))
}

impl Runtime {
    /// Returns the signing request for all pending requests on this hub.
    pub(crate) async fn unsigned(&self, by: String) -> Result<Value, StatusError> {
        let drafted = self.owner.read_async(move |node| draft_waiting(&node.replica, &by));
        let drafted = drafted.await.map_err(|error| StatusError::unavailable(error.to_string()))?;
        drafted.map_err(|refused| StatusError::bad_request(refused.to_string()))
    }

    /// Imports the events that the authority signed offline. They are durable when this returns.
    pub(crate) async fn import_signed(&self, answer: Value, by: String) -> Result<Value, StatusError> {
        let answer: SigningResponse = serde_json::from_value(answer).map_err(|error| {
            StatusError::bad_request(format!("not a signed response of the fleet's authority: {error}"))
        })?;
        let taken = self.owner.write_async(move |node| merge_signed(&mut node.replica, &answer));
        match taken.await.map_err(|error| StatusError::unavailable(error.to_string()))? {
            Ok((taken, known)) => {
                tracing::warn!(by, taken, "imported events that the fleet's authority signed offline");
                Ok(encode(&SignedEventsImport { imported: taken, duplicates: known, ..Default::default() }))
            }
            Err(SignedImportError::Store(error) | SignedImportError::Merge(MergeError::Store(error))) => {
                Err(StatusError::internal(error.to_string()))
            }
            Err(error) => Err(StatusError::bad_request(error.to_string())),
        }
    }
}

fn waiting(replica: &NodeReplica, by: &str) -> Result<Vec<DocumentWrite>, RevokeError> {
    let mut writes = vec![];
    for name in replica.local_names(WAITING).map_err(crate::authority::refused::failed)? {
        let mut resource = read_pending(replica, &name).map_err(crate::authority::refused::failed)?;
        if is_obsolete(replica, &name, &resource).map_err(crate::authority::refused::failed)? {
            continue;
        }
        if let Some(fields) = resource.as_object_mut() {
            fields.remove(TOKEN);
        }
        let pending: Resource = decode(&resource);
        let (kind, reason) = if pending.kind == Kind::Hub.name() {
            (Kind::Hub, "it asked to join with a token")
        } else {
            (Kind::Revocation, "its node has a new key")
        };
        let document = Document::new(kind, FLEET_NAMESPACE, &pending.metadata.name)
            .expect("only valid names are recorded");
        writes.push(DocumentWrite::new(document, ChangeRequest::Put(resource), by, now_ms()).because(reason));
    }
    Ok(writes)
}

/// Merges the signed events into the replica. Returns the numbers of new and duplicate events.
fn merge_signed(
    replica: &mut NodeReplica,
    answer: &SigningResponse,
) -> Result<(u64, u64), SignedImportError> {
    let records = answer.records(replica.fleet())?;
    let issuers = answer.issuers()?;
    let merged = replica.merge(&records).map_err(SignedImportError::Merge)?;
    if let Some(refusal) = merged.refused.first() {
        return Err(SignedImportError::Refused(format!("{:?}", refusal.reason)));
    }
    if !merged.wanted.is_empty() {
        return Err(SignedImportError::Early);
    }
    for (key, issuer) in issuers {
        replica.set_local(&format!("{ISSUER}{key}"), Some(issuer.to_vec()))?;
    }
    delete_obsolete(replica)?;
    Ok((merged.accepted, merged.duplicates))
}

/// Reads the pending record `name`.
fn read_pending(replica: &NodeReplica, name: &str) -> Result<Value, StoreError> {
    let bytes = replica.local(name)?.unwrap_or_default();
    serde_json::from_slice(&bytes)
        .map_err(|error| StoreError::Damaged { key: None, reason: format!("{name}: {error}") })
}

/// Returns whether a pending request is obsolete, because it has been signed or its join token was revoked.
fn is_obsolete(replica: &NodeReplica, name: &str, resource: &Value) -> Result<bool, StoreError> {
    let key = name.strip_prefix(WAITING).and_then(|key| key.split('.').next()?.parse().ok());
    let Some(key) = key else { return Ok(true) };
    if decode::<Resource>(resource).kind == Kind::Revocation.name() {
        return Ok(replica.authority().is_revoked(&key));
    }
    let token = resource[TOKEN].as_str().and_then(|id| id.parse().ok());
    let token = token.map(|id| join_tokens::load(replica, id)).transpose()?.flatten();
    Ok(replica.authority().is_enrolled(&key) || token.is_none_or(|token| token.is_revoked()))
}

/// Deletes obsolete pending requests.
fn delete_obsolete(replica: &mut NodeReplica) -> Result<(), StoreError> {
    for name in replica.local_names(WAITING)? {
        if is_obsolete(replica, &name, &read_pending(replica, &name)?)? {
            replica.set_local(&name, None)?;
        }
    }
    Ok(())
}

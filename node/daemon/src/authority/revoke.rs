//! Revokes keys on behalf of the fleet's authority. Only a hub that has the authority's key can do this.
//!
//! A revocation lists the key's events that this hub has stored. Those stay valid on every node, regardless of arrival
//! order, and all other events of the key, earlier or later, are invalidated. For a hub's key it also pins the ids of
//! the last events, so that the key cannot replace them. A node closes its sessions with the key when the revocation
//! arrives.
//!
//! If the key wrote to thousands of sites, the list is split over several documents, which the hub writes together.

use std::collections::BTreeMap;

use driftless_api::StatusError;
use driftless_core::authority::{Enrolment, Heads, RevocationCutoffs, RevocationList};
use driftless_core::ids::Author;
use driftless_core::name::{Document, FLEET_NAMESPACE, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, WriteError};
use driftless_fleet::catch_up;
use driftless_fleet::clock::{now_ms, now_seconds};
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::{Principal, SIGNED_TOGETHER_MAX};
use driftless_model::encode;
use driftless_model::meta::ObjectMeta;
use driftless_model::resources::member::EnrolledKeySpec;
use driftless_model::resources::revocation::{NODE_ANNOTATION, RevocationSpec};
use driftless_model::v1::authority::{RevokeKeysRequest, RevokeKeysResponse, RevokedKeySummary};
use serde_json::{Value, json};

use super::offline;
use super::refused::{RevokeError, failed};
use crate::Runtime;

/// Number of hex digits of a key in the name of its revocation.
const KEY_DIGITS: usize = 16;
/// Maximum number of lists for which a revocation also pins the ids of the last events, enough for about 32,000 sites.
/// More would not fit in one response of an offline authority.
const NAMED_LISTS_MAX: usize = 32;

/// Revocation of one key, before it is written.
pub(crate) struct KeyRevocation {
    pub(crate) key: Author,
    /// Enrolment of the key.
    pub(crate) name: Enrolment,
    /// Events of the key that stay valid, with one list per revocation document.
    pub(crate) lists: Vec<RevocationList>,
    /// Whether certificates and tokens that the key signed stay valid.
    pub(crate) issued_stands: bool,
}

/// The whole spec of a `Revocation`. The replica defines the format of the valid events, including their `part`.
#[derive(serde::Serialize)]
struct SignedRevocationSpec<'a> {
    #[serde(flatten)]
    spec: RevocationSpec,
    #[serde(flatten)]
    list: &'a RevocationList,
    #[serde(skip_serializing_if = "Heads::is_empty")]
    heads: &'a Heads,
}

impl Runtime {
    /// Revokes keys. The revocations are durable when this returns.
    pub(crate) async fn revoke(&self, request: Value, by: String) -> Result<Value, StatusError> {
        let request: RevokeKeysRequest =
            serde_json::from_value(request).map_err(|error| StatusError::bad_request(error.to_string()))?;
        let own = self.identity().author();
        let revoked = self.owner.write_async(move |node| revoke(&mut node.replica, &request, own, &by)).await;
        match revoked.map_err(|error| StatusError::unavailable(error.to_string()))? {
            Ok(response) => Ok(encode(&response)),
            Err(RevokeError::Write(error @ WriteError::Store(_))) => {
                Err(StatusError::internal(error.to_string()))
            }
            Err(refused) => Err(StatusError::bad_request(refused.to_string())),
        }
    }
}

fn revoke(
    replica: &mut NodeReplica,
    request: &RevokeKeysRequest,
    own: Author,
    by: &str,
) -> Result<RevokeKeysResponse, RevokeError> {
    let revocations = requested_revocations(replica, request, own)?;
    // This writes the hub's status, so it runs only once the request can no longer be refused.
    let keep_all_withdrawn = |replica: &mut NodeReplica| {
        revocations.iter().try_for_each(|revocation| keep_withdrawn(replica, revocation, own, by))
    };
    if request.prepare {
        let writes = revocations.iter().map(|revocation| revocation.writes(replica, &request.reason, by));
        let writes: Vec<DocumentWrite> =
            writes.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
        return if writes.len() > SIGNED_TOGETHER_MAX {
            Err(RevokeError::TooMuch(writes.len()))
        } else {
            keep_all_withdrawn(replica)?;
            Ok(RevokeKeysResponse { request: Some(offline::draft(replica, &writes)?), ..Default::default() })
        };
    }
    if !revocations.is_empty() && !holds_authority(replica) {
        return Err(RevokeError::NoAuthority);
    }
    keep_all_withdrawn(replica)?;
    let mut revoked = vec![];
    for revocation in &revocations {
        let stands: u64 = revocation.lists.iter().map(RevocationList::events).sum();
        let writes = revocation.writes(replica, &request.reason, by)?;
        let document = writes.first().map(|write| write.document.name().to_owned());
        writes.into_iter().try_for_each(|write| sign(replica, write))?;
        revoked.push(RevokedKeySummary {
            node: revocation.node(),
            revocation: document,
            valid_events: stands,
            ..Default::default()
        });
    }
    Ok(RevokeKeysResponse { revoked: Some(revoked), ..Default::default() })
}

/// Copies a revoked hub's token revocations into this hub's status, because the tokens would otherwise become valid
/// again.
fn keep_withdrawn(
    replica: &mut NodeReplica,
    revocation: &KeyRevocation,
    own: Author,
    by: &str,
) -> Result<(), RevokeError> {
    let Enrolment::Hub { name } = &revocation.name else { return Ok(()) };
    let own = replica.authority().counted(&own).find_map(|enrolment| match enrolment {
        Enrolment::Hub { name } => Some(name.clone()),
        Enrolment::Site { .. } => None,
    });
    let Some(own) = own else { return Ok(()) };
    let left = crate::credentials::people::withdraw_for(replica, &own, name, by);
    // The hub must be revocable even if it lists more token revocations than fit.
    match left.map_err(|error| RevokeError::Tokens(error.to_string()))? {
        0 => {}
        left => {
            tracing::warn!(
                hub = name,
                left,
                "access tokens that the revoked hub had revoked may be valid again"
            )
        }
    }
    Ok(())
}

/// Revokes a node's former key after rotation. A hub without the authority's key records a pending request instead, and
/// returns `NoAuthority`.
pub(crate) fn write(
    replica: &mut NodeReplica,
    revocation: &KeyRevocation,
    by: &str,
) -> Result<(), RevokeError> {
    let writes = revocation.writes(replica, "the node has a new key", by)?;
    if holds_authority(replica) {
        return writes.into_iter().try_for_each(|write| sign(replica, write));
    }
    for write in writes {
        if let ChangeRequest::Put(resource) = &write.change {
            offline::record_pending(replica, &revocation.key, resource).map_err(failed)?;
        }
    }
    Err(RevokeError::NoAuthority)
}

fn sign(replica: &mut NodeReplica, mut write: DocumentWrite) -> Result<(), RevokeError> {
    tracing::warn!(document = %write.document, by = write.by, "a key is revoked");
    write.author = Some(Author(replica.fleet().0));
    replica.write(write)?;
    Ok(())
}

/// Returns whether this node has the key of the fleet's authority.
pub(crate) fn holds_authority(replica: &NodeReplica) -> bool {
    let authority = Author(replica.fleet().0);
    replica.authors().any(|author| author == authority)
}

/// Builds the revocations for the keys that a request selects.
fn requested_revocations(
    replica: &NodeReplica,
    request: &RevokeKeysRequest,
    own: Author,
) -> Result<Vec<KeyRevocation>, RevokeError> {
    if [&request.hub, &request.site, &request.key].into_iter().flatten().count() != 1 {
        return Err(RevokeError::Request("specify whose keys to revoke: one of hub, site and key"));
    }
    // A revocation preserves the events that this node has stored, and a restored node does not have all of them yet.
    if let Some(why) = catch_up::write_block_reason(replica)
        .map_err(WriteError::from)?
        .filter(|_| !request.invalidate_all_events)
    {
        return Err(RevokeError::Restored(why));
    }
    let authority = replica.authority();
    let enrolled = authority.enrolled();
    // An explicitly named key may be revoked again, to invalidate more of its events and all credentials that it
    // issued.
    let is_open = |key: &Author| request.key.is_some() || !authority.is_revoked(key);
    let meant = enrolled.filter(|(key, enrolment)| selects(request, key, enrolment) && is_open(key));
    let keys: BTreeMap<Author, Enrolment> = meant.map(|(key, enrolment)| (*key, enrolment.clone())).collect();
    if keys.is_empty() && !request.if_any {
        return Err(RevokeError::NoSuchKey);
    }
    if keys.contains_key(&own) {
        return Err(RevokeError::Oneself);
    }
    let revocations = keys.into_iter().map(|(key, name)| {
        let stands = if request.invalidate_all_events {
            RevocationCutoffs::default()
        } else {
            replica.written_by(&key)
        };
        KeyRevocation { key, name, lists: stands.lists(), issued_stands: false }
    });
    Ok(revocations.collect())
}

/// Returns whether a request selects this key and enrolment.
fn selects(request: &RevokeKeysRequest, key: &Author, enrolment: &Enrolment) -> bool {
    match enrolment {
        _ if request.key.is_some() => request.key.as_deref() == Some(key.to_string().as_str()),
        Enrolment::Hub { name } => request.hub.as_ref() == Some(name),
        Enrolment::Site { namespace, site, node } => {
            request.site.as_ref() == Some(site)
                && request.namespace.as_deref().unwrap_or("default") == namespace
                && request.node.as_ref().is_none_or(|requested| requested == node)
        }
    }
}

/// Returns the time in the name of a revocation document, in Unix seconds; see [`KeyRevocation::writes`].
pub(crate) fn revoked_at(name: &str) -> u64 {
    name.rsplit_once('-').and_then(|(_, seconds)| seconds.parse().ok()).unwrap_or_default()
}

/// Returns the namespace and the site of the node that a revocation names, or `None` for a hub.
///
/// An edge has no other source for this, because it does not replicate the enrolments of other sites.
pub(crate) fn revoked_site(revocation: &ObjectMeta) -> Option<(&str, &str)> {
    let (namespace, node) = revocation.annotations.get(NODE_ANNOTATION)?.split_once('/')?;
    Some((namespace, node.split_once('.')?.0))
}

/// Returns the key that is currently enrolled for a hub or node name.
pub(crate) fn holder(replica: &NodeReplica, name: &Enrolment) -> Option<Author> {
    let document = match name {
        Enrolment::Hub { name } => Document::new(Kind::Hub, FLEET_NAMESPACE, name),
        Enrolment::Site { namespace, site, node } => {
            Document::new(Kind::Member, namespace, &format!("{site}.{node}"))
        }
    };
    // A store failure yields no key here, and stops the node soon after.
    let view = replica.get(&document.ok()?).ok()??;
    EnrolledKeySpec::of(&view.resource).key.parse().ok()
}

impl KeyRevocation {
    /// Returns the principal whose key it is.
    pub(crate) fn holder(&self) -> Principal {
        match self.name.clone() {
            Enrolment::Hub { name } => Principal::Hub { name },
            Enrolment::Site { namespace, site, node } => Principal::Node { namespace, site, node },
        }
    }

    /// Returns the node's display name: `HUB` or `NAMESPACE/SITE.NODE`.
    fn node(&self) -> String {
        match &self.name {
            Enrolment::Hub { name } => name.clone(),
            Enrolment::Site { namespace, site, node } => format!("{namespace}/{site}.{node}"),
        }
    }

    /// Returns the writes that revoke the key, one for each list.
    fn writes(
        &self,
        replica: &NodeReplica,
        reason: &str,
        by: &str,
    ) -> Result<Vec<DocumentWrite>, RevokeError> {
        let key = self.key.to_string();
        let mut seconds = now_seconds();
        let documents = |seconds: u64| -> Vec<Document> {
            let first = format!("{}-{seconds}", key.get(..KEY_DIGITS).unwrap_or(&key));
            let name = |list: &RevocationList| match &list.part {
                Some(part) if part.number > 1 => format!("{first}.{}", part.number),
                _ => first.clone(),
            };
            let document = |name: &str| Document::new(Kind::Revocation, FLEET_NAMESPACE, name);
            self.lists.iter().map(|list| document(&name(list)).expect("digits, a hyphen and a dot")).collect()
        };
        // Changing an existing revocation would not revoke the key again, so the name has to be new.
        while replica.get(&documents(seconds)[0]).map_err(failed)?.is_some() {
            seconds += 1;
        }
        let writes = documents(seconds).into_iter().zip(&self.lists).map(|(document, list)| {
            let heads = if self.lists.len() <= NAMED_LISTS_MAX {
                replica.heads_that_stand(&self.key, list).map_err(failed)?
            } else {
                Heads::new()
            };
            let resource = self.resource(document.name(), list, &heads);
            Ok(DocumentWrite::new(document, ChangeRequest::Put(resource), by, now_ms()).because(reason))
        });
        writes.collect()
    }

    fn resource(&self, name: &str, list: &RevocationList, heads: &Heads) -> Value {
        let spec = RevocationSpec {
            key: self.key.to_string(),
            issued_credentials_valid: self.issued_stands,
            part: None,
        };
        json!({
            "apiVersion": "driftless.dev/v1",
            "kind": "Revocation",
            "metadata": {"name": name, "annotations": {NODE_ANNOTATION: self.node()}},
            "spec": SignedRevocationSpec { spec, list, heads },
        })
    }
}

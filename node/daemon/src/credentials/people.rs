//! Tracks the credentials of users and service accounts, with their last use, and revokes their access.
//!
//! The list of known credentials is one node-local record that is never replicated. It contains those that this hub
//! issued, and those of other hubs that were used here.
//!
//! Revocations are published in this hub's `HubStatus`, both by credential id and by user name. Revoking a name rejects
//! all its credentials issued up to that time, including any that the hub has never seen. Names are hashed, because
//! every site replicates the status.
//!
//! Two namespaces can each have a user of the same name, so a revocation applies either to the name fleet-wide, or only
//! to its credentials with access to one namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use driftless_api::{CredentialOperation, Right, StatusError};
use driftless_core::ids::{Author, FleetId};
use driftless_core::name::{Document, FLEET_NAMESPACE, Kind, is_label};
use driftless_core::replica::{ChangeRequest, DocumentWrite, WriteError};
use driftless_core::store::StoreError;
use driftless_fleet::clock::{now_ms, now_seconds};
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::caller::namespace_of_role;
use driftless_identity::{ACCESS_SECONDS_MAX, ADMIN_NAME, IssuedCredential, TokenId, spooled_records};
use driftless_model::encode;
use driftless_model::resources::hub_status::RevokedCredentialLists;
use driftless_model::v1::access::{CredentialList, CredentialState, CredentialSummary, RevokedAccess};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::sleep;

use super::access_tokens::{self, WITHDRAWN_MAX, WithdrawError, withdraw_some};
use super::hub_status::{revoked_users_in, status_of};
use super::withdrawn_in;
use crate::Runtime;

/// Interval at which a hub polls for notes about certificates that were issued directly from its data directory.
const NOTE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a failure to import those notes.
const NOTE_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Interval at which last-use times are persisted, and hence the most that a restart loses.
const PERSIST_INTERVAL_MS: u64 = 10 * 60 * 1_000;
/// Maximum number of known credentials. Beyond it, the least recently used is evicted.
const REMEMBERED_MAX: usize = 4_096;
/// Name of the node-local record with the list of known credentials.
pub(crate) const RECORD: &str = "people";
/// Maximum number of revoked users that a hub lists. Every node stores about 60 bytes for each.
const REVOKED_USERS_MAX: usize = 1_000;
/// Number of hex digits in the hash of a name.
const TAG_DIGITS: usize = 16;

/// Entry in a hub's list of known credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownCredential {
    #[serde(flatten)]
    pub(crate) issued: IssuedCredential,
    /// Name of the issuing hub. `issuer` is its key at the time of issue, in hex.
    pub(crate) hub: String,
    pub(crate) issuer: String,
    /// Time of the last use at this node, in milliseconds since 1970.
    pub(crate) used: Option<u64>,
}

impl KnownCredential {
    pub(crate) fn new(issued: IssuedCredential, hub: String, issuer: &Author) -> Self {
        Self { issued, hub, issuer: issuer.to_string(), used: None }
    }
}

/// All credentials of users and service accounts that this node knows of.
#[derive(Debug, Default)]
pub(crate) struct CredentialRegistry {
    memory: Mutex<CredentialRegistryState>,
    /// Certificate notes that cannot be read or removed. The lock also serialises imports of notes.
    skipped_notes: tokio::sync::Mutex<BTreeSet<PathBuf>>,
}

#[derive(Debug, Default)]
struct CredentialRegistryState {
    rows: BTreeMap<TokenId, KnownCredential>,
    persisted_ms: u64,
}

impl CredentialRegistry {
    fn with<T>(&self, with: impl FnOnce(&mut CredentialRegistryState) -> T) -> T {
        with(&mut self.memory.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records that a credential was used.
    pub(crate) fn used(&self, id: TokenId, row: impl FnOnce() -> KnownCredential) {
        let used = Some(now_ms());
        self.with(|memory| match memory.rows.get_mut(&id) {
            Some(known) => known.used = used,
            None => memory.insert(id, KnownCredential { used, ..row() }),
        });
    }
}

impl CredentialRegistryState {
    fn encode(&self) -> String {
        let rows = self.rows.iter().map(|(id, row)| (id.to_string(), row));
        serde_json::to_string(&rows.collect::<BTreeMap<_, _>>()).expect("strings and numbers are valid JSON")
    }

    fn insert(&mut self, id: TokenId, row: KnownCredential) {
        let now = now_seconds();
        self.rows.retain(|_, known| known.issued.expires > now);
        if self.rows.len() >= REMEMBERED_MAX {
            let last_ms = |row: &KnownCredential| row.used.or(Some(row.issued.issued?.saturating_mul(1_000)));
            let oldest = self.rows.iter().min_by_key(|(_, known)| last_ms(known));
            if let Some(oldest) = oldest.map(|(id, _)| *id) {
                self.rows.remove(&oldest);
            }
        }
        let used = self.rows.get(&id).and_then(|known| known.used);
        self.rows.insert(id, KnownCredential { used: row.used.or(used), ..row });
    }
}

/// Returns the hash that identifies a name, without revealing it, in documents that every site replicates.
pub(crate) fn tag(fleet: &FleetId, name: &str) -> String {
    let mut hasher = blake3::Hasher::new_derive_key("driftless person v1");
    hasher.update(&fleet.0).update(name.as_bytes());
    hasher.finalize().to_hex()[..TAG_DIGITS].to_owned()
}

/// Returns the hash that identifies a name's credentials with a role in `namespace`, or with a fleet-wide role for
/// `None`.
pub(crate) fn role_tag(fleet: &FleetId, name: &str, namespace: Option<&str>) -> String {
    tag(fleet, &format!("{name}@{}", namespace.unwrap_or_default()))
}

/// Publishes revocations by name in this hub's status. Each is a name hash and the time up to which issued credentials
/// are rejected.
fn revoke_names(
    replica: &mut NodeReplica,
    hub: &str,
    by: &str,
    ended: impl IntoIterator<Item = (String, u64)>,
) -> Result<(), WriteError> {
    let mut status = crate::credentials::hub_status::status(replica, hub)?;
    let mut revoked = RevokedCredentialLists::of(&status);
    let people = &mut revoked.by_user;
    for (tag, until) in ended {
        let known = people.entry(tag).or_default();
        *known = until.max(*known);
    }
    while people.len() > REVOKED_USERS_MAX {
        tracing::warn!(
            REVOKED_USERS_MAX,
            "the list of revoked users is full; the oldest entry is dropped, and its old credentials become \
             valid again"
        );
        let first = people.iter().min_by_key(|(_, until)| **until).map(|(tag, _)| tag.clone());
        first.map(|tag| people.remove(&tag));
    }
    revoked.write_to(&mut status);
    let document = Document::new(Kind::HubStatus, FLEET_NAMESPACE, hub).expect("a hub's name is a label");
    replica.write(DocumentWrite::new(document, ChangeRequest::Put(status), by, now_ms())).map(|_| ())
}

/// Copies the user revocations from `former`, the status of a hub that is being revoked, into this hub's status.
pub(crate) fn take_over(
    replica: &mut NodeReplica,
    hub: &str,
    former: &Value,
    by: &str,
) -> Result<(), WriteError> {
    let now = now_seconds();
    let ended: Vec<_> = revoked_users_in(former)
        .take(REVOKED_USERS_MAX / 2)
        .map(|(tag, until)| (tag, until.min(now)))
        .collect();
    if ended.is_empty() { Ok(()) } else { revoke_names(replica, hub, by, ended) }
}

/// Returns whether `later` roles are a downgrade of `earlier` ones: they grant some of the earlier rights, but not all.
/// Roles in other namespaces and additional rights are not a downgrade.
fn is_lowered(earlier: &[String], later: &[String]) -> bool {
    type Role<'a> = (Right, Option<&'a str>);
    fn role(text: &str) -> Option<Role<'_>> {
        let (name, namespace) = text.split_once('@').map_or((text, None), |(name, at)| (name, Some(at)));
        Some((Right::of_role(name)?, namespace))
    }
    let later: Vec<Role<'_>> = later.iter().filter_map(|text| role(text)).collect();
    earlier.iter().filter_map(|text| role(text)).any(|(right, namespace)| {
        let covers = |(other, at): &Role<'_>| *other >= right && (at.is_none() || *at == namespace);
        let is_less = |(other, at): &Role<'_>| {
            *other <= right && (at.is_none() || namespace.is_none() || *at == namespace)
        };
        !later.iter().any(covers) && later.iter().any(is_less)
    })
}

/// Background task that imports certificates issued from the hub's data directory, and periodically persists last-use
/// times.
pub(crate) async fn watch(runtime: Runtime) {
    loop {
        let is_complete = runtime.import_notes().await;
        let is_due =
            runtime.credential_usage().with(|memory| now_ms() >= memory.persisted_ms + PERSIST_INTERVAL_MS);
        if is_due && let Err(error) = runtime.persist_credentials().await {
            tracing::warn!(%error, "cannot persist the last-use times of credentials");
        }
        sleep(if is_complete { NOTE_POLL_INTERVAL } else { NOTE_RETRY_INTERVAL }).await;
    }
}

type CredentialListError = Box<dyn std::error::Error + Send + Sync>;

/// Adds certificates to the list from their notes, and revokes earlier ones that gave the same users more rights.
async fn import_certificate_notes(runtime: &Runtime) -> Result<(), CredentialListError> {
    let mut skipped = runtime.credential_usage().skipped_notes.lock().await;
    let waiting = spooled_records(&runtime.renewals().data_dir, &mut skipped)?;
    if waiting.is_empty() {
        return Ok(());
    }
    let identity = runtime.identity();
    let hub = identity.display_name();
    let by = identity.principal().to_string();
    let less = runtime.credential_usage().with(|memory| {
        let mut less = vec![];
        for (_, id, issued) in &waiting {
            memory.insert(*id, KnownCredential::new(issued.clone(), hub.clone(), &identity.author()));
            less.extend(memory.rows.iter().filter(|(_, row)| replaces(issued, &row.issued)).map(
                |(id, row)| {
                    tracing::warn!(user = issued.user, "an earlier certificate with more rights was revoked");
                    (*id, row.issued.expires)
                },
            ));
        }
        less
    });
    if !less.is_empty() {
        let ended = runtime
            .owner
            .write_async(move |node| access_tokens::revoke_all(&mut node.replica, &hub, less, &by));
        ended.await??;
    }
    runtime.persist_credentials().await?;
    for (path, ..) in waiting {
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(path = %path.display(), %error, "the hub has listed the certificate of this note, but cannot remove the note");
            skipped.insert(path);
        }
    }
    Ok(())
}

/// Returns whether the certificate `later` supersedes `earlier` by downgrading the same user. Local operators never
/// match, because all hubs use the same name for theirs.
fn replaces(later: &IssuedCredential, earlier: &IssuedCredential) -> bool {
    let is_certificate = |issued: &IssuedCredential| issued.kind == "Certificate";
    later.user == earlier.user
        && later.user != ADMIN_NAME
        && is_certificate(later)
        && is_certificate(earlier)
        && earlier.issued <= later.issued
        && is_lowered(&earlier.roles, &later.roles)
}

/// Loads the persisted list of known credentials. A corrupt list is logged and replaced by an empty one.
pub(crate) fn load(replica: &NodeReplica) -> Result<CredentialRegistry, StoreError> {
    let bytes = replica.local(RECORD)?;
    let rows =
        bytes.map(|bytes| serde_json::from_slice::<BTreeMap<String, KnownCredential>>(&bytes)).transpose();
    let rows = rows.unwrap_or_else(|error| {
        tracing::error!(%error, "the list of known credentials cannot be read; starting with an empty one");
        None
    });
    let rows = rows.into_iter().flatten().filter_map(|(id, row)| Some((id.parse().ok()?, row))).collect();
    Ok(CredentialRegistry {
        memory: Mutex::new(CredentialRegistryState { rows, persisted_ms: now_ms() }),
        ..CredentialRegistry::default()
    })
}

impl Runtime {
    /// Adds newly issued certificates from the data directory to the list. Returns whether that succeeded.
    async fn import_notes(&self) -> bool {
        let taken = import_certificate_notes(self).await;
        if let Err(error) = &taken {
            tracing::warn!(%error, "cannot import the notes about certificates issued by this hub; the list of credentials is \
                 incomplete");
        }
        taken.is_ok()
    }

    /// Returns the current list of known credentials, serialised as in its record.
    pub(crate) async fn encode_people(&self) -> String {
        self.import_notes().await;
        self.credential_usage().with(|memory| memory.encode())
    }

    /// Persists the list of known credentials. It is durable when this returns.
    async fn persist_credentials(&self) -> Result<(), CredentialListError> {
        let rows = self.credential_usage().with(|memory| {
            memory.persisted_ms = now_ms();
            memory.encode().into_bytes()
        });
        let kept = self.owner.write_async(move |node| match node.replica.local(RECORD)? {
            Some(known) if *known == *rows => Ok(()),
            _ => node.replica.set_local(RECORD, Some(rows)),
        });
        Ok(kept.await??)
    }

    /// Serves the operations of `/v1/access`.
    pub(crate) async fn manage_people(&self, operation: CredentialOperation) -> Result<Value, StatusError> {
        match operation {
            CredentialOperation::List => self.list_people().await,
            CredentialOperation::Revoke { name, by } => self.revoke_user(name, by).await,
        }
    }

    /// Returns every unexpired credential that this node knows of, including revoked ones.
    async fn credentials_known(&self) -> Result<BTreeMap<TokenId, KnownCredential>, StatusError> {
        self.import_notes().await;
        let identity = self.identity();
        let minted = self.owner.read_async(|node| access_tokens::issued(&node.replica)).await;
        let minted = minted.map_err(|error| StatusError::unavailable(error.to_string()))?;
        let minted = minted.map_err(|error| StatusError::internal(error.to_string()))?;
        let mut rows = self.credential_usage().with(|memory| memory.rows.clone());
        for (id, issued) in minted {
            rows.entry(id)
                .or_insert_with(|| KnownCredential::new(issued, identity.display_name(), &identity.author()));
        }
        let now = now_seconds();
        rows.retain(|_, row| row.issued.expires > now);
        Ok(rows)
    }

    async fn list_people(&self) -> Result<Value, StatusError> {
        let rows = self.credentials_known().await?;
        let credentials = self.credentials();
        let summaries = rows.into_iter().map(|(id, row)| {
            let state = if credentials.accepts(&id, &row) {
                CredentialState::Usable
            } else {
                CredentialState::Revoked
            };
            let IssuedCredential { kind, user, roles, issued, expires } = row.issued;
            CredentialSummary {
                id: id.to_string(),
                kind,
                user,
                roles,
                issued,
                expires,
                hub: row.hub,
                issuer: row.issuer,
                used: row.used,
                state,
                ..Default::default()
            }
        });
        let node = self.identity().display_name();
        Ok(encode(&CredentialList { node, credentials: summaries.collect(), ..Default::default() }))
    }

    /// Revokes all credentials of `NAME`, or for `NAME@NAMESPACE` those that give access to the namespace.
    async fn revoke_user(&self, user: String, by: String) -> Result<Value, StatusError> {
        let (name, namespace) = user.split_once('@').map_or((&*user, None), |(name, at)| (name, Some(at)));
        if !is_label(name) || !namespace.is_none_or(is_label) {
            return Err(StatusError::bad_request(format!(
                "{user:?} is not a valid name of a user or service account"
            )));
        }
        if !self.identity().is_hub() {
            return Err(StatusError::bad_request(
                "only hubs revoke access, and this node is an edge: use a hub",
            ));
        }
        let hub = self.identity().display_name();
        let now = now_seconds();
        tracing::warn!(by, name, namespace, "revoking the access of a user or service account");
        // Each known credential is also revoked by its id. This covers issuers with wrong clocks, and nodes
        // of the first release, which check only ids.
        let mut known = self.credentials_known().await?;
        let is_meant = |role: &String| {
            namespace.is_none() || namespace_of_role(role).is_none_or(|at| Some(at) == namespace)
        };
        known.retain(|_, row| row.issued.user == name && row.issued.roles.iter().any(is_meant));
        let count = known.len();
        let fleet = self.identity().fleet;
        let tags = match namespace {
            Some(_) => vec![role_tag(&fleet, name, namespace), role_tag(&fleet, name, None)],
            None => vec![tag(&fleet, name)],
        };
        // Revoke by name first, so that a list of ids that other users have filled cannot prevent the revocation.
        let ended = self.owner.write_async(move |node| {
            revoke_names(&mut node.replica, &hub, &by, tags.into_iter().map(|tag| (tag, now)))?;
            let known = known.into_iter().map(|(id, row)| (id, row.issued.expires));
            withdraw_some(&mut node.replica, &hub, known, WITHDRAWN_MAX, &by)
        });
        let ended = ended.await.map_err(|error| StatusError::unavailable(error.to_string()))?;
        let left = ended.map_err(|error| StatusError::internal(error.to_string()))?;
        if left > 0 {
            return Err(StatusError::internal(format!(
                "{user} is revoked by name, but nodes of older releases may still accept {left} credentials: {}",
                WithdrawError::TooMany
            )));
        }
        // Wait for the next second, so that credentials issued after this returns are valid.
        while now_seconds() <= now {
            sleep(Duration::from_millis(20)).await;
        }
        Ok(encode(&RevokedAccess {
            name: name.to_owned(),
            namespace: namespace.map(str::to_owned),
            state: CredentialState::Revoked,
            credentials: count as u64,
            ..Default::default()
        }))
    }
}

/// Copies the token and user revocations of the hub `former`, which is being revoked, into this hub's status. Its
/// revoked credentials would otherwise become valid again.
///
/// Returns the number of tokens that did not fit. At most half of the list's capacity is used, so that this hub can
/// still revoke others.
pub(crate) fn withdraw_for(
    replica: &mut NodeReplica,
    hub: &str,
    former: &str,
    by: &str,
) -> Result<usize, WithdrawError> {
    let Some(status) = replica.get(&status_of(former))? else { return Ok(0) };
    let now = now_seconds();
    let valid = withdrawn_in(&status.resource).filter(|(_, expires)| *expires > now);
    // No token is valid for more than a year, whatever its entry claims.
    let tokens = valid.map(|(id, expires)| (id, expires.min(now + ACCESS_SECONDS_MAX)));
    let left = withdraw_some(replica, hub, tokens, WITHDRAWN_MAX / 2, by)?;
    take_over(replica, hub, &status.resource, by)?;
    Ok(left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fewer_rights_in_same_namespace_are_a_downgrade() {
        let roles = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        for (earlier, later) in [
            ("operator", "viewer"),
            ("operator", "operator@acme"),
            ("operator", "viewer@acme"),
            ("operator@acme", "viewer"),
            ("operator@acme", "viewer@acme operator@umbrella"),
            ("viewer operator@acme", "viewer"),
            ("admin", "operator"),
        ] {
            assert!(is_lowered(&roles(earlier), &roles(later)), "{earlier} to {later}");
        }
        for (earlier, later) in [
            ("operator", "operator"),
            ("operator", "admin"),
            ("operator@acme", "operator"),
            ("operator@acme", "operator@umbrella"),
            ("viewer", "operator@acme"),
            ("viewer@acme", "viewer operator@umbrella"),
            ("root", "viewer"),
        ] {
            assert!(!is_lowered(&roles(earlier), &roles(later)), "{earlier} to {later}");
        }
    }

    #[test]
    fn downgraded_certificate_revokes_earlier_ones_of_same_user() {
        let issued = |user: &str, kind: &str, role: &str, at| IssuedCredential {
            kind: kind.to_owned(),
            user: user.to_owned(),
            roles: vec![role.to_owned()],
            issued: Some(at),
            expires: u64::MAX,
        };
        let later = issued("mia", "Certificate", "viewer", 7);
        assert!(replaces(&later, &issued("mia", "Certificate", "operator", 7)));
        for other in [
            issued("ann", "Certificate", "operator", 7),
            issued("mia", "Certificate", "operator", 8),
            issued("mia", "Token", "operator", 7),
        ] {
            assert!(!replaces(&later, &other), "{other:?}");
        }
        let hubs_own = issued(ADMIN_NAME, "Certificate", "admin", 7);
        assert!(!replaces(&issued(ADMIN_NAME, "Certificate", "viewer", 7), &hubs_own));
    }
}

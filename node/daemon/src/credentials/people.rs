//! People and programs with credentials: their names, the last use of each credential, and the end of their
//! access.
//!
//! This hub's list is one record of its own, which is never replicated. It holds credentials that this hub
//! issued, and those of other hubs that were used here.
//!
//! Facts for all nodes are in this hub's `HubStatus`. It lists the ids of revoked credentials. It also lists
//! people whose access was revoked, and refuses their credentials issued up to that time. This covers
//! credentials that the hub has never seen. Names are stored as hashes, because every site holds them.
//!
//! Two namespaces can each have a user of one name. A revocation is therefore either for the name in the whole fleet,
//! or for the credentials of that name that give access to one namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use driftless_api::{PeopleOperation, Right, StatusError};
use driftless_core::ids::{Author, FleetId};
use driftless_core::name::{Document, FLEET_NAMESPACE, Kind, is_label};
use driftless_core::replica::{ChangeRequest, Write, WriteError};
use driftless_core::store::StoreError;
use driftless_fleet::clock::{now_ms, now_seconds};
use driftless_fleet::held::Held;
use driftless_identity::caller::namespace_of_role;
use driftless_identity::{ACCESS_SECONDS_MAX, ADMIN_NAME, Issued, TokenId, notes};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::access_tokens::{self, WITHDRAWN_MAX, WithdrawError, withdraw_some};
use super::hub_status::{ended_in, status_of};
use super::withdrawn_in;
use crate::Runtime;

/// Interval at which a hub looks for certificates that were made from its data directory.
const LOOK: Duration = Duration::from_secs(1);
/// Pause after a failure to take one up.
const LOOK_AGAIN: Duration = Duration::from_secs(60);
/// Interval at which the times of last use are stored. A restart loses no more than this.
const KEPT_EVERY_MS: u64 = 10 * 60 * 1_000;
/// Maximum number of remembered credentials. Beyond it, the one that was unused for longest is dropped.
const REMEMBERED_MAX: usize = 4_096;
/// Name of the record that holds the list.
pub(crate) const RECORD: &str = "people";
/// Maximum number of people whose access a hub lists as revoked. Every node stores some 60 bytes for each.
const ENDED_MAX: usize = 1_000;
/// Number of digits of the hash of a name.
const TAG_DIGITS: usize = 16;

/// Record of a credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Row {
    #[serde(flatten)]
    pub(crate) issued: Issued,
    /// Name of the issuing hub; the next field is its key at that time, in hex.
    pub(crate) hub: String,
    pub(crate) issuer: String,
    /// Time of the last use at this node, in milliseconds since 1970.
    pub(crate) used: Option<u64>,
}

impl Row {
    pub(crate) fn new(issued: Issued, hub: String, issuer: &Author) -> Self {
        Self { issued, hub, issuer: issuer.to_string(), used: None }
    }
}

/// Every credential of people and programs that this node knows.
#[derive(Debug, Default)]
pub(crate) struct People {
    memory: Mutex<Memory>,
    /// Notes of certificates that cannot be read or removed. A task holds the lock while it imports notes.
    skipped_notes: tokio::sync::Mutex<BTreeSet<PathBuf>>,
}

#[derive(Debug, Default)]
struct Memory {
    rows: BTreeMap<TokenId, Row>,
    kept_ms: u64,
}

impl People {
    fn with<T>(&self, with: impl FnOnce(&mut Memory) -> T) -> T {
        with(&mut self.memory.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records that a credential was used.
    pub(crate) fn used(&self, id: TokenId, row: impl FnOnce() -> Row) {
        let used = Some(now_ms());
        self.with(|memory| match memory.rows.get_mut(&id) {
            Some(known) => known.used = used,
            None => memory.insert(id, Row { used, ..row() }),
        });
    }
}

impl Memory {
    fn encode(&self) -> String {
        let rows = self.rows.iter().map(|(id, row)| (id.to_string(), row));
        serde_json::to_string(&rows.collect::<BTreeMap<_, _>>()).expect("strings and numbers are valid JSON")
    }

    fn insert(&mut self, id: TokenId, row: Row) {
        let now = now_seconds();
        self.rows.retain(|_, known| known.issued.expires > now);
        if self.rows.len() >= REMEMBERED_MAX {
            let last_ms = |row: &Row| row.used.or(Some(row.issued.issued?.saturating_mul(1_000)));
            let oldest = self.rows.iter().min_by_key(|(_, known)| last_ms(known));
            if let Some(oldest) = oldest.map(|(id, _)| *id) {
                self.rows.remove(&oldest);
            }
        }
        let used = self.rows.get(&id).and_then(|known| known.used);
        self.rows.insert(id, Row { used: row.used.or(used), ..row });
    }
}

/// Returns the hash that stands for a name in documents that every site holds.
pub(crate) fn tag(fleet: &FleetId, name: &str) -> String {
    let mut hasher = blake3::Hasher::new_derive_key("driftless person v1");
    hasher.update(&fleet.0).update(name.as_bytes());
    hasher.finalize().to_hex()[..TAG_DIGITS].to_owned()
}

/// Returns the hash that stands for a name's credentials with a role in a namespace, or with a fleet-wide role.
pub(crate) fn role_tag(fleet: &FleetId, name: &str, namespace: Option<&str>) -> String {
    tag(fleet, &format!("{name}@{}", namespace.unwrap_or_default()))
}

/// Records in this hub's status that credentials of some people are refused if issued up to a time.
fn end(
    replica: &mut Held,
    hub: &str,
    by: &str,
    ended: impl IntoIterator<Item = (String, u64)>,
) -> Result<(), WriteError> {
    let mut status = crate::credentials::hub_status::status(replica, hub)?;
    let mut people: BTreeMap<String, u64> = ended_in(&status).collect();
    for (tag, until) in ended {
        let known = people.entry(tag).or_default();
        *known = until.max(*known);
    }
    while people.len() > ENDED_MAX {
        tracing::warn!(
            ENDED_MAX,
            "the list of people without access is full, so the first of them may use old credentials again"
        );
        let first = people.iter().min_by_key(|(_, until)| **until).map(|(tag, _)| tag.clone());
        first.map(|tag| people.remove(&tag));
    }
    status["spec"]["people"] = json!(people);
    let document = Document::new(Kind::HubStatus, FLEET_NAMESPACE, hub).expect("a hub's name is a label");
    replica.write(Write::new(document, ChangeRequest::Put(status), by, now_ms())).map(|_| ())
}

/// Takes over the revocations of people's access from a hub whose own status may no longer count.
pub(crate) fn take_over(replica: &mut Held, hub: &str, former: &Value, by: &str) -> Result<(), WriteError> {
    let now = now_seconds();
    let ended: Vec<_> =
        ended_in(former).take(ENDED_MAX / 2).map(|(tag, until)| (tag, until.min(now))).collect();
    if ended.is_empty() { Ok(()) } else { end(replica, hub, by, ended) }
}

/// Returns whether later roles reduce earlier ones: they give some of the earlier rights, but not all. Roles
/// for other namespaces, and additional rights, reduce nothing.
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

/// Takes up certificates that are made from a hub's data directory, and stores the times of last use.
pub(crate) async fn watch(runtime: Runtime) {
    loop {
        let is_complete = runtime.import_notes().await;
        let is_due = runtime.people().with(|memory| now_ms() >= memory.kept_ms + KEPT_EVERY_MS);
        if is_due && let Err(error) = runtime.keep_people().await {
            tracing::warn!(%error, "the times at which credentials were last used were not stored");
        }
        sleep(if is_complete { LOOK } else { LOOK_AGAIN }).await;
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Lists certificates from their notes, and revokes earlier ones that gave their holders more rights.
async fn take_up(runtime: &Runtime) -> Result<(), Failure> {
    let mut skipped = runtime.people().skipped_notes.lock().await;
    let waiting = notes(&runtime.renewals().data_dir, &mut skipped)?;
    if waiting.is_empty() {
        return Ok(());
    }
    let identity = runtime.identity();
    let hub = identity.display_name();
    let by = identity.principal().to_string();
    let less = runtime.people().with(|memory| {
        let mut less = vec![];
        for (_, id, issued) in &waiting {
            memory.insert(*id, Row::new(issued.clone(), hub.clone(), &identity.author()));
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
        let ended =
            runtime.owner.write_async(move |node| access_tokens::end(&mut node.replica, &hub, less, &by));
        ended.await??;
    }
    runtime.keep_people().await?;
    for (path, ..) in waiting {
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(path = %path.display(), %error, "the hub has listed the certificate of this note, but cannot remove the note");
            skipped.insert(path);
        }
    }
    Ok(())
}

/// Returns whether a certificate revokes an earlier one of its holder. Local operators never match, because
/// every hub uses one name for its own.
fn replaces(later: &Issued, earlier: &Issued) -> bool {
    let is_certificate = |issued: &Issued| issued.kind == "Certificate";
    later.user == earlier.user
        && later.user != ADMIN_NAME
        && is_certificate(later)
        && is_certificate(earlier)
        && earlier.issued <= later.issued
        && is_lowered(&earlier.roles, &later.roles)
}

/// Reads the list of an earlier run. The node also starts without a valid list.
pub(crate) fn remembered(replica: &Held) -> Result<People, StoreError> {
    let bytes = replica.local(RECORD)?;
    let rows = bytes.map(|bytes| serde_json::from_slice::<BTreeMap<String, Row>>(&bytes)).transpose();
    let rows = rows.unwrap_or_else(|error| {
        tracing::error!(%error, "the list of people with access cannot be read and begins again");
        None
    });
    let rows = rows.into_iter().flatten().filter_map(|(id, row)| Some((id.parse().ok()?, row))).collect();
    Ok(People { memory: Mutex::new(Memory { rows, kept_ms: now_ms() }), ..People::default() })
}

impl Runtime {
    /// Adds the certificates that were just issued from the data directory to the list. Returns whether the list
    /// is complete.
    async fn import_notes(&self) -> bool {
        let taken = take_up(self).await;
        if let Err(error) = &taken {
            tracing::warn!(%error, "the list of people with certificates of this hub is not complete yet");
        }
        taken.is_ok()
    }

    /// Returns the current list in the format of its record.
    pub(crate) async fn encode_people(&self) -> String {
        self.import_notes().await;
        self.people().with(|memory| memory.encode())
    }

    /// Stores the list. It is durable when this returns.
    async fn keep_people(&self) -> Result<(), Failure> {
        let rows = self.people().with(|memory| {
            memory.kept_ms = now_ms();
            memory.encode().into_bytes()
        });
        let kept = self.owner.write_async(move |node| match node.replica.local(RECORD)? {
            Some(known) if *known == *rows => Ok(()),
            _ => node.replica.set_local(RECORD, Some(rows)),
        });
        Ok(kept.await??)
    }

    /// Answers for `/v1/access`.
    pub(crate) async fn manage_people(&self, operation: PeopleOperation) -> Result<Value, StatusError> {
        match operation {
            PeopleOperation::List => self.list_people().await,
            PeopleOperation::Revoke { name, by } => self.revoke_person(name, by).await,
        }
    }

    /// Returns every valid credential that this node knows.
    async fn credentials_known(&self) -> Result<BTreeMap<TokenId, Row>, StatusError> {
        self.import_notes().await;
        let identity = self.identity();
        let minted = self.owner.read_async(|node| access_tokens::issued(&node.replica)).await;
        let minted = minted.map_err(|error| StatusError::unavailable(error.to_string()))?;
        let minted = minted.map_err(|error| StatusError::internal(error.to_string()))?;
        let mut rows = self.people().with(|memory| memory.rows.clone());
        for (id, issued) in minted {
            rows.entry(id).or_insert_with(|| Row::new(issued, identity.display_name(), &identity.author()));
        }
        let now = now_seconds();
        rows.retain(|_, row| row.issued.expires > now);
        Ok(rows)
    }

    async fn list_people(&self) -> Result<Value, StatusError> {
        let rows = self.credentials_known().await?;
        let credentials = self.credentials();
        let rows = rows.iter().map(|(id, row)| {
            let mut shown = json!(row);
            shown["id"] = json!(id.to_string());
            shown["state"] = json!(if credentials.takes(id, row) { "Usable" } else { "Revoked" });
            shown
        });
        Ok(json!({"node": self.identity().display_name(), "credentials": rows.collect::<Vec<_>>()}))
    }

    /// Revokes all credentials of `NAME`, or for `NAME@NAMESPACE` those that give access to the namespace.
    async fn revoke_person(&self, user: String, by: String) -> Result<Value, StatusError> {
        let (name, namespace) = user.split_once('@').map_or((&*user, None), |(name, at)| (name, Some(at)));
        if !is_label(name) || !namespace.is_none_or(is_label) {
            return Err(StatusError::bad_request(format!("{user:?} is no name of a person or program")));
        }
        if !self.identity().is_hub() {
            return Err(StatusError::bad_request("hubs end access, and this node is an edge: ask a hub"));
        }
        let hub = self.identity().display_name();
        let now = now_seconds();
        tracing::warn!(by, name, namespace, "the access of a person or a program ends");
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
        // The name comes first, so that a list of ids that other users have filled cannot prevent a revocation.
        let ended = self.owner.write_async(move |node| {
            end(&mut node.replica, &hub, &by, tags.into_iter().map(|tag| (tag, now)))?;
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
        // Credentials that are issued from the next second on are valid.
        while now_seconds() <= now {
            sleep(Duration::from_millis(20)).await;
        }
        Ok(json!({"name": name, "namespace": namespace, "state": "Revoked", "credentials": count}))
    }
}

/// Takes over the revocations of a hub whose own status may no longer count. Otherwise, its revoked
/// credentials would be valid again.
///
/// Returns the number of tokens that did not fit. At most half of the room is used, so that this hub can
/// revoke more.
pub(crate) fn withdraw_for(
    replica: &mut Held,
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
    fn roles_are_lowered_by_less_of_the_same_and_by_nothing_else() {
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
    fn a_certificate_ends_earlier_ones_of_the_same_person() {
        let issued = |user: &str, kind: &str, role: &str, at| Issued {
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

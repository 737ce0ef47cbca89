//! Revocations that have no `Revocation` document, published for the edges of other sites.
//!
//! A node's key also becomes invalid when its site is decommissioned, or when its enrolment is invalidated by the
//! revocation of the hub that wrote it. Both facts are in the site's own scope, which other sites do not replicate.
//! Hubs therefore list such keys in their `HubStatus` until the certificates of those nodes have expired. Any hub can
//! derive the list from its replica, so it needs no authority key and also covers sites that an older release
//! decommissioned.

use std::collections::BTreeMap;
use std::time::Duration;

use driftless_core::authority::Enrolment;
use driftless_core::ids::Author;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, WriteError};
use driftless_core::store::StoreError;
use driftless_fleet::clock::{now_ms, now_seconds};
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::LEAF_LIFETIME;
use driftless_model::meta::RawResource;
use driftless_model::meta::ResourceMut;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::hub_status::{REVOKED_NODES, status, status_of};
use super::{Credentials, site_tag};
use crate::Runtime;

/// Maximum number of keys in one hub's status, at about 65 bytes each. Other hubs list the rest.
const LISTED_MAX: usize = 1_000;
/// Number of hex digits by which an entry names a key.
const KEY_DIGITS: usize = 16;
/// Lifetime of an entry: that of a certificate, plus 30 days in which a partitioned hub may have renewed it.
const LISTED_SECONDS: u64 = LEAF_LIFETIME.as_secs() + 30 * 24 * 60 * 60;
/// Minimum time between two scans of the enrolments.
const SCAN_EVERY: Duration = Duration::from_secs(1);

/// Entry in a hub's list of implied revocations, keyed by [`key_prefix`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(String, u64)", into = "(String, u64)")]
pub(super) struct ImpliedRevocation {
    /// The [`site_tag`] of the node's site.
    pub(super) site_tag: String,
    /// Time of the revocation, in Unix seconds.
    pub(super) revoked_at: u64,
}

type ImpliedRevocations = BTreeMap<String, ImpliedRevocation>;

/// Keeps the implied revocations in this hub's status up to date, until the node stops.
pub(crate) async fn publish(runtime: Runtime) {
    let mut changes = runtime.credentials_watch();
    let mut derived = ImpliedRevocations::new();
    let mut unlisted_before = 0;
    loop {
        let credentials = changes.borrow_and_update().clone();
        let identity = runtime.identity();
        let updated = runtime.owner.write_async(move |node| {
            let (hub, by) = (identity.display_name(), identity.principal().to_string());
            let unlisted = derive(&node.replica, &credentials, &mut derived)
                .map_err(WriteError::from)
                .and_then(|()| list(&mut node.replica, &credentials, &derived, (&hub, &by)));
            (derived, unlisted)
        });
        let Ok((known, unlisted)) = updated.await else { return };
        derived = known;
        match unlisted {
            Ok(unlisted) if std::mem::replace(&mut unlisted_before, unlisted) < unlisted => tracing::warn!(
                unlisted,
                LISTED_MAX,
                "this hub's list of decommissioned nodes is full; unless another hub lists the rest, edges of other sites accept their certificates until they expire"
            ),
            // A hub that has just joined may write once its enrolment arrives.
            Ok(_) | Err(WriteError::Forbidden(_)) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot publish the list of decommissioned nodes to edges yet")
            }
        }
        sleep(SCAN_EVERY).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the entries in a hub's status.
pub(super) fn listed_in(status: &Value) -> ImpliedRevocations {
    ImpliedRevocations::deserialize(&RawResource::new(status).spec()[REVOKED_NODES]).unwrap_or_default()
}

/// Returns the name of a key in the list.
pub(super) fn key_prefix(key: &Author) -> String {
    key.to_string()[..KEY_DIGITS].to_owned()
}

/// Adds the implied revocations that `derived` lacks. Each new one costs a read of its site's log.
fn derive(
    replica: &NodeReplica,
    credentials: &Credentials,
    derived: &mut ImpliedRevocations,
) -> Result<(), StoreError> {
    let authority = replica.authority();
    for key in credentials.revoked.keys() {
        if derived.contains_key(&key_prefix(key)) {
            continue;
        }
        for enrolment in authority.enrolments(key) {
            let Enrolment::Site { namespace, site, .. } = enrolment else { continue };
            let Ok(document) = Document::new(Kind::Site, namespace, site) else { continue };
            let revoked_at = if authority.is_ended(key, &document.scope()) {
                decommissioned_at(replica, &document)?
            } else if authority.is_disowned(key) {
                credentials.hub_revoked_at
            } else {
                continue;
            };
            let site_tag = site_tag(&credentials.fleet, (namespace, site));
            derived.insert(key_prefix(key), ImpliedRevocation { site_tag, revoked_at });
        }
    }
    Ok(())
}

/// Returns the time of a site's tombstone in Unix seconds, or the current time if the log has lost it.
fn decommissioned_at(replica: &NodeReplica, site: &Document) -> Result<u64, StoreError> {
    let history = replica.history(site)?;
    let tombstones = history.iter().filter(|entry| replica.authority().decommission(&entry.event).is_some());
    Ok(tombstones.map(|entry| entry.event.header().time_ms / 1_000).max().unwrap_or_else(now_seconds))
}

/// Adds the entries that no hub lists to this hub's status, and drops expired ones. Returns the number that
/// did not fit.
fn list(
    replica: &mut NodeReplica,
    credentials: &Credentials,
    derived: &ImpliedRevocations,
    (hub, by): (&str, &str),
) -> Result<usize, WriteError> {
    let now = now_seconds();
    let is_current = |entry: &ImpliedRevocation| entry.revoked_at.saturating_add(LISTED_SECONDS) > now;
    let mut status = status(replica, hub)?;
    let before = listed_in(&status);
    let mut listed = before.clone();
    listed.retain(|_, entry| is_current(entry));
    let mut missing = derived.iter().filter(|(key, entry)| {
        is_current(entry) && !credentials.implied.contains(*key) && !before.contains_key(*key)
    });
    let added = missing.by_ref().take(LISTED_MAX.saturating_sub(listed.len()));
    listed.extend(added.map(|(key, entry)| (key.clone(), entry.clone())));
    if listed != before {
        ResourceMut::new(&mut status).spec()[REVOKED_NODES] = json!(listed);
        replica.write(DocumentWrite::new(status_of(hub), ChangeRequest::Put(status), by, now_ms()))?;
    }
    Ok(missing.count())
}

impl From<(String, u64)> for ImpliedRevocation {
    fn from((site_tag, revoked_at): (String, u64)) -> Self {
        Self { site_tag, revoked_at }
    }
}

// An array is one register of the document, while an object would be two.
impl From<ImpliedRevocation> for (String, u64) {
    fn from(entry: ImpliedRevocation) -> Self {
        (entry.site_tag, entry.revoked_at)
    }
}

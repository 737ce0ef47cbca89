//! Reads and maintains the lists of revoked credentials in a `HubStatus`.

use driftless_core::name::{Document, FLEET_NAMESPACE, Kind};
use driftless_core::store::StoreError;
use driftless_fleet::clock::now_seconds;
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::ACCESS_SECONDS_MAX;
use driftless_model::meta::RawResource;
use driftless_model::meta::ResourceMut;
use driftless_model::resources::hub_status::RevokedCredentialLists;
use serde_json::{Value, json};

use super::withdrawn_in;

/// Field of the status that lists implied revocations of nodes.
pub(super) const REVOKED_NODES: &str = "revokedNodes";

/// Returns the revoked users in a hub's status, as the hash of the name and the Unix time in seconds up to which issued
/// credentials are rejected.
pub(crate) fn revoked_users_in(status: &Value) -> impl Iterator<Item = (String, u64)> {
    RevokedCredentialLists::of(status).by_user.into_iter()
}

/// Returns a hub's current status, without entries about expired credentials.
pub(crate) fn status(replica: &NodeReplica, hub: &str) -> Result<Value, StoreError> {
    let status = replica.get(&status_of(hub))?.map(|view| (*view.resource).clone());
    with_access(replica, hub, status.unwrap_or_else(|| {
        json!({"apiVersion": driftless_api::GROUP_VERSION, "kind": "HubStatus", "metadata": {"name": hub}, "spec": {}})
    }))
}

/// Copies the entries that are still relevant from a hub's stored status into `status`: revoked tokens, revoked nodes
/// and revoked users.
pub(crate) fn with_access(replica: &NodeReplica, hub: &str, mut status: Value) -> Result<Value, StoreError> {
    let known = replica.get(&status_of(hub))?;
    let stored = known.as_ref().map_or(&Value::Null, |view| &*view.resource);
    let now = now_seconds();
    let tokens = withdrawn_in(stored).filter(|(_, expires)| *expires > now);
    // A user's entry is needed until every credential that it rejects has expired.
    let users = revoked_users_in(stored).filter(|(_, until)| until.saturating_add(ACCESS_SECONDS_MAX) > now);
    let by_id = tokens.map(|(id, expires)| (id.to_string(), expires)).collect();
    RevokedCredentialLists { by_id, by_user: users.collect() }.write_to(&mut status);
    if let Some(nodes) = RawResource::new(stored).spec().get(REVOKED_NODES) {
        ResourceMut::new(&mut status).spec()[REVOKED_NODES] = nodes.clone();
    }
    Ok(status)
}

pub(super) fn status_of(hub: &str) -> Document {
    Document::new(Kind::HubStatus, FLEET_NAMESPACE, hub).expect("a hub's name is a label")
}

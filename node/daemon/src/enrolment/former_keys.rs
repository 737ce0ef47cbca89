//! Revocation of this node's former keys after a key rotation.
//!
//! A former key is any other key enrolled under the node's name. Only the node knows where that key's chains end, so it
//! sends their last sequence numbers to a hub with the authority key, which signs the revocation. Until then the former
//! key stays valid, and the node keeps retrying.

use std::time::Duration;

use driftless_core::authority::{Enrolment, RevocationList};
use driftless_core::ids::Author;
use driftless_core::store::StoreError;
use driftless_fleet::catch_up;
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::{JoinRefused, RetireRequest};
use tokio::time::sleep;

use super::exchange;
use crate::Runtime;
use crate::authority::refused::RevokeError;
use crate::authority::revoke::{self, KeyRevocation};

/// Initial and maximum backoff between revocation requests.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3_600));

/// A former key of the node, and the events that it wrote.
type FormerKey = (Author, Vec<RevocationList>);

/// Requests the revocation of each former key of this node, retrying until none is left. The `given` hub addresses are
/// tried first.
pub(crate) async fn revoke_former_keys(runtime: Runtime, given: Vec<String>) {
    let mut positions = runtime.positions();
    let mut pause = BACKOFF.0;
    loop {
        let Ok(former) = runtime.owner.read_async(|node| former_keys(&node.replica)).await else { return };
        let former = match former {
            Ok(Some(former)) => former,
            // This node has not received its enrolment yet.
            Ok(None) if positions.changed().await.is_ok() => continue,
            // A store failure stops the node anyway.
            Ok(None) | Err(_) => return,
        };
        let Some((key, lists)) = former.into_iter().next() else { return };
        match runtime.revoke_own_former_key(key, lists, &given).await {
            Ok(()) => {
                tracing::warn!(%key, "this node's former key is revoked; its earlier writes stay valid");
                pause = BACKOFF.0;
            }
            Err(why) => {
                tracing::warn!(
                    %key, %why,
                    "this node's former key is still valid, and only a hub with the fleet's authority can \
                     revoke it; trying again"
                );
                sleep(pause).await;
                pause = (pause * 2).min(BACKOFF.1);
            }
        }
    }
}

/// Returns this node's unrevoked former keys with their events, or `None` while the node has not received its enrolment
/// or may be missing some of its own events.
fn former_keys(replica: &NodeReplica) -> Result<Option<Vec<FormerKey>>, StoreError> {
    let own = replica.author();
    let authority = replica.authority();
    let names: Vec<&Enrolment> = authority.counted(&own).collect();
    if names.is_empty() || catch_up::write_block_reason(replica)?.is_some() {
        return Ok(None);
    }
    // If the fleet's documents name another key for this node, that key is a successor and must not be revoked.
    if !names.iter().any(|name| revoke::holder(replica, name) == Some(own)) {
        return Ok(Some(vec![]));
    }
    let same = authority.enrolled().filter(|(key, name)| **key != own && names.contains(name));
    let former = same.map(|(key, _)| *key).filter(|key| !authority.is_revoked(key));
    Ok(Some(former.map(|key| (key, replica.written_by(&key).lists())).collect()))
}

/// Returns the name under which both keys are enrolled, provided that `node_key` is its current key. This prevents the
/// holder of the former key from revoking the new one.
fn shared_name(replica: &NodeReplica, node_key: &Author, former: &Author) -> Option<Enrolment> {
    let authority = replica.authority();
    let mut names = authority.counted(node_key).filter(|_| !authority.is_revoked(node_key));
    let name = names.find(|name| authority.enrolments(former).any(|other| other == *name))?;
    (revoke::holder(replica, name) == Some(*node_key)).then(|| name.clone())
}

impl Runtime {
    async fn revoke_own_former_key(
        &self,
        former: Author,
        lists: Vec<RevocationList>,
        given: &[String],
    ) -> Result<(), String> {
        let identity = self.identity();
        if identity.is_hub() {
            let issued_stands = !identity.stolen_keys.contains(&former);
            match self.revoke_former_key(identity.author(), former, lists.clone(), issued_stands).await {
                // Another hub may hold the authority's key.
                Err(JoinRefused::AuthorityNotHere { .. }) => {}
                retired => return retired.map_err(|refused| refused.to_string()),
            }
        }
        exchange::request_key_revocation(self, former, &lists, given)
            .await
            .map_err(|failure| failure.to_string())
    }

    /// Revokes another node's former key, after verifying that the requester has the new key.
    pub(crate) async fn serve_key_revocation(
        &self,
        request: RetireRequest,
        exporter: &driftless_identity::JoinExporter,
    ) -> Result<(), JoinRefused> {
        request.verify(exporter)?;
        self.revoke_former_key(request.node_key, request.former, vec![request.list], request.issued_stands)
            .await
    }

    async fn revoke_former_key(
        &self,
        node_key: Author,
        former: Author,
        mut lists: Vec<RevocationList>,
        issued_stands: bool,
    ) -> Result<(), JoinRefused> {
        let hub = self.identity().display_name();
        let retired = self.owner.write_async(move |node| {
            let replica = &mut node.replica;
            let Some(name) = shared_name(replica, &node_key, &former) else {
                return Err(JoinRefused::NotEnrolled { hub });
            };
            if replica.authority().is_revoked(&former) {
                return Ok(());
            }
            for part in lists.iter_mut().filter_map(|list| list.part.as_mut()) {
                // An edge writes to one scope, so its list never needs several parts. Accepting parts could leave
                // incomplete ones in the fleet's documents for ever.
                if matches!(name, Enrolment::Site { .. }) {
                    let detail =
                        "the former key has too many chains: revoke it with `driftless revoke --key`";
                    return Err(JoinRefused::Malformed { detail: detail.to_owned() });
                }
                *part = part.said_by(&node_key);
            }
            let revocation = KeyRevocation { key: former, name, lists, issued_stands };
            let by = revocation.holder().to_string();
            revoke::write(replica, &revocation, &by).map_err(|refused| match refused {
                RevokeError::NoAuthority => JoinRefused::AuthorityNotHere { hub },
                refused => JoinRefused::Issue { detail: refused.to_string() },
            })
        });
        retired.await.unwrap_or_else(|stopped| Err(JoinRefused::Issue { detail: stopped.to_string() }))
    }
}

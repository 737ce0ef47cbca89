//! Decommissions sites on behalf of the fleet's authority. Only a hub that has the authority's key can do this.
//!
//! Every node deletes its data for the site, and the keys of the site's nodes are revoked. The site's own nodes keep
//! their data on disk. Changes that operators made on a partitioned hub are dropped too, and that hub reports them.

use driftless_api::{Backend as _, StatusError};
use driftless_core::ids::Author;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DiscardedChanges, DocumentWrite, WriteError};
use driftless_fleet::catch_up;
use driftless_fleet::clock::now_ms;
use driftless_fleet::node_replica::NodeReplica;
use driftless_model::encode;
use driftless_model::v1::authority::{DecommissionRequest, DecommissionResponse, DecommissionedSite};
use driftless_model::v1::status::NodeCondition;
use serde_json::Value;

use crate::Runtime;
use crate::owner::DaemonNode;

/// How long a hub reports dropped changes that the decommissioning hub did not have, in milliseconds.
const REPORT_DROPPED_FOR_MS: u64 = 30 * 24 * 60 * 60 * 1_000;
/// Maximum number of dropped changes listed in a condition. The hub's log lists more.
const NAMED_MAX: usize = 8;

/// Reason why no site was decommissioned.
#[derive(Debug, thiserror::Error)]
enum DecommissionError {
    #[error(
        "this hub does not hold the fleet's authority: decommission at the hub that does, or import it here"
    )]
    NoAuthority,
    #[error("{0}")]
    Restored(&'static str),
    #[error("this hub holds no events of {0}: there is nothing to decommission")]
    Nothing(Document),
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl Runtime {
    /// Decommissions the requested sites, all or none. The change is durable when this returns.
    pub(crate) async fn decommission(&self, request: Value, by: String) -> Result<Value, StatusError> {
        let bad = |error: &dyn std::fmt::Display| StatusError::bad_request(error.to_string());
        let request: DecommissionRequest = serde_json::from_value(request).map_err(|error| bad(&error))?;
        let namespace = request.namespace.as_deref().unwrap_or("default");
        let sites = request.sites.iter().map(|site| Document::new(Kind::Site, namespace, site));
        let sites = sites.collect::<Result<Vec<Document>, _>>().map_err(|error| bad(&error))?;
        let is_online = |site: &&Document| {
            matches!(self.presence(site.namespace(), site.name()).phase(now_ms()), "Fresh" | "Stale")
        };
        if let Some(site) = sites.iter().find(is_online).filter(|_| !request.online) {
            return Err(bad(&format_args!(
                "{site} was seen a moment ago: stop its nodes and wait half a minute, or add --online; its \
                 nodes then keep their data, and get no more updates"
            )));
        }
        let DecommissionRequest { reason, dry_run, .. } = request;
        let done = self
            .owner
            .write_async(move |node| decommission(&mut node.replica, &sites, (&by, &reason), dry_run))
            .await;
        match done.map_err(|error| StatusError::unavailable(error.to_string()))? {
            Ok(decommissioned) => Ok(encode(&DecommissionResponse { decommissioned, ..Default::default() })),
            Err(DecommissionError::Write(error @ WriteError::Store(_))) => {
                Err(StatusError::internal(error.to_string()))
            }
            Err(refused) => Err(bad(&refused)),
        }
    }
}

fn decommission(
    replica: &mut NodeReplica,
    sites: &[Document],
    (by, reason): (&str, &str),
    is_dry_run: bool,
) -> Result<Vec<DecommissionedSite>, DecommissionError> {
    let authority = Author(replica.fleet().0);
    if !replica.authors().any(|author| author == authority) {
        return Err(DecommissionError::NoAuthority);
    }
    // A restored node that is still catching up would report events that it has not fetched yet as unknown.
    if let Some(why) = catch_up::write_block_reason(replica).map_err(WriteError::from)? {
        return Err(DecommissionError::Restored(why));
    }
    if let Some(site) = sites.iter().find(|site| !replica.holds_site(&site.scope())) {
        return Err(DecommissionError::Nothing(site.clone()));
    }
    let mut done = vec![];
    for site in sites {
        let write = DocumentWrite::new(site.clone(), ChangeRequest::Delete, by, now_ms()).because(reason);
        let name = format!("{}/{}", site.namespace(), site.name());
        if is_dry_run {
            done.push(DecommissionedSite { site: name, ..Default::default() });
        // A site that is listed twice is already gone the second time.
        } else if replica.holds_site(&site.scope()) {
            let events = Some(replica.decommission(&write)?);
            done.push(DecommissionedSite { site: name, events, ..Default::default() });
        }
    }
    Ok(done)
}

/// Returns conditions about local changes that were dropped with a site although the decommissioning hub did not have
/// them.
pub(crate) fn conditions(node: &DaemonNode) -> Vec<NodeCondition> {
    let unknown = node.replica.unknown_when_decommissioned().unwrap_or_else(|error| {
        tracing::error!(%error, "the list of changes that were dropped with decommissioned sites cannot be read");
        vec![]
    });
    let is_recent =
        |unknown: &DiscardedChanges| now_ms().saturating_sub(unknown.time_ms) < REPORT_DROPPED_FOR_MS;
    let rows = unknown.into_iter().filter(|(_, unknown)| is_recent(unknown)).map(|(scope, unknown)| {
        let named = unknown.changes.iter().take(NAMED_MAX);
        let named: Vec<String> =
            named.map(|change| format!("{} by {}", change.document, change.by)).collect();
        let message = format!(
            "{} changes that users made here were dropped with {scope}, and the hub that decommissioned \
                 it did not have them. The newest: {}. Make them again where they still matter",
            unknown.count,
            named.join(", ")
        );
        NodeCondition {
            scope: Some(scope.to_string()),
            changes: Some(unknown.count),
            ..NodeCondition::new("ChangesDecommissioned", message)
        }
    });
    rows.collect()
}

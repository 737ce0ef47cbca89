//! The node-local records with which the state of rollouts survives a restart.

use driftless_control::Stopping;
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{AgentNode, write};

/// Key of the node-local record of a configuration on trial.
pub(super) const TRIAL: &str = "rollout-trial";
/// Key of the node-local record of the attribution of problems. It is absent while the node has no problem.
pub(super) const PROBLEMS: &str = "rollout-problems";
/// Key of the node-local record of the reverted changes that an override hides. It is absent while there are none.
pub(super) const OVERRIDDEN: &str = "rollout-overridden";

pub(super) fn load<T: DeserializeOwned>(held: &NodeReplica, key: &str) -> Result<Option<T>, StoreError> {
    let damaged =
        |error| StoreError::Damaged { key: None, reason: format!("the record {key} is invalid: {error}") };
    held.local(key)?.map(|bytes| serde_json::from_slice(&bytes).map_err(damaged)).transpose()
}

pub(super) fn or_empty<T: Default>(loaded: Result<T, StoreError>) -> T {
    loaded
        .inspect_err(|error| tracing::error!(%error, "the state of rollouts cannot be read"))
        .unwrap_or_default()
}

/// Writes a node-local record durably, or removes it.
pub(super) async fn store<T: Serialize + Sync>(
    node: &dyn AgentNode,
    key: &'static str,
    record: Option<&T>,
) -> Result<Result<(), StoreError>, Stopping> {
    let bytes = record.map(|record| driftless_model::encode(record).to_string().into_bytes());
    write(node, move |held| held.set_local(key, bytes)).await
}

pub(super) async fn store_or_warn<T: Serialize + Sync>(
    node: &dyn AgentNode,
    key: &'static str,
    record: Option<&T>,
) -> Result<(), Stopping> {
    if let Err(error) = store(node, key, record).await? {
        tracing::warn!(%error, key, "the state of rollouts cannot be stored, and will not survive a restart");
    }
    Ok(())
}

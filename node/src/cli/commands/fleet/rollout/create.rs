//! Creates a `Rollout`, and reports whether it began.

use std::collections::BTreeMap;

use driftless_core::name::Kind;
use driftless_fleet::hubs::content::UNDER_REPLICATED;
use driftless_model::decode;
use driftless_model::resources::rollout::{
    CHANGE_CAUSE, REPLACES, RolloutResource, RolloutResourceSpec, RolloutStatusPhase,
};
use driftless_model::v1::rollouts::RolloutProgressRequest;
use serde_json::json;

use super::own_hub;
use crate::cli::arguments::Intent;
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;

/// A `Rollout` to create.
pub(super) struct NewRollout {
    spec: RolloutResourceSpec,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<&'static str, String>,
}

impl NewRollout {
    /// Prepares a rollout that aborts `replaced`. The hub does so only if the new one can start.
    pub(super) fn replacing<'a>(
        spec: RolloutResourceSpec,
        replaced: impl Iterator<Item = &'a RolloutResource>,
    ) -> Self {
        let names: Vec<&str> = replaced.map(|rollout| rollout.metadata.name.as_str()).collect();
        let annotations = (!names.is_empty()).then(|| (REPLACES, names.join(","))).into_iter().collect();
        Self { spec, labels: BTreeMap::new(), annotations }
    }

    /// Creates the rollout with the connected hub as its coordinator, and returns a line for the operator.
    ///
    /// If anything but a copy of its content keeps it from starting, deletes it so that it does not start later.
    pub(super) async fn create(
        mut self,
        session: &CliSession,
        namespace: &str,
        intent: &Intent,
    ) -> Result<String, CliError> {
        self.spec.coordinator = Some(own_hub(session).await?);
        self.annotations.extend(intent.reason.clone().map(|reason| (CHANGE_CAUSE, reason)));
        let subject = self.spec.subject.clone().unwrap_or_default();
        let prefix = format!("{}-", subject.name);
        let metadata =
            json!({"generateName": prefix, "labels": self.labels, "annotations": self.annotations});
        let rollouts = CliResourceType::of_kind(Kind::Rollout);
        let wanted = json!({"metadata": metadata, "spec": self.spec});
        let created = session.post(&intent.on(rollouts.path(Some(namespace), None)), &wanted).await?;
        let created: RolloutResource = decode(&created);
        let name = &created.metadata.name;
        if intent.dry_run().is_some() || created.status.is_some_and(|status| !status.id.is_empty()) {
            return Ok(format!("{} started{}", rollouts.reported(name), intent.suffix()));
        }
        if starts_by_itself(session, namespace, name).await? {
            return Ok(format!(
                "{} created; it starts once a second hub has the content",
                rollouts.reported(name)
            ));
        }
        // The reason was already printed as a warning from the hub's response.
        session.delete(&rollouts.path(Some(namespace), Some(name))).await?;
        Err(CliError::Refused(format!("no rollout of {subject} began; the sites keep what they run")))
    }
}

/// Returns whether a rollout that did not start at once waits only for a copy of its content, or no longer waits.
async fn starts_by_itself(session: &CliSession, namespace: &str, name: &str) -> Result<bool, CliError> {
    let request = RolloutProgressRequest { namespace: namespace.to_owned(), name: name.to_owned() };
    let progress = session.call(&request).await?.body;
    Ok(progress.phase != RolloutStatusPhase::Pending
        || progress.waiting.is_none_or(|wait| wait.reason == UNDER_REPLICATED))
}

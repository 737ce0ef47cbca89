//! Finds the rollouts that have stopped by themselves and need an operator.
//!
//! The log, Kubernetes Events, `/v1/status` and the metrics all report what this module finds. A stop is derived from
//! the replicated `Rollout` and its subject, so every hub reports it, and nothing is written for it.
//!
//! | phase | begins when | ends when |
//! | --- | --- | --- |
//! | `Paused` | the failure budget is exceeded | the rollout leaves the phase |
//! | `Blocked` | a rival rollout or another base arrives | the rollout leaves the phase |
//! | `Undone` | the budget is exceeded with `onFailure: Rollback` | another rollout or base replaces it, or the subject is written back to the base |
//!
//! Deleting the `Rollout` or its subject ends any stop. An operator's own pause, abort or undo is not a stop.

mod log;

use std::collections::BTreeMap;

use driftless_core::document::{DocumentState, Stamp};
use driftless_core::name::{Document, Kind};
use driftless_core::replica::View;
use driftless_core::resolve::moves::RolloutMoves;
use driftless_core::resolve::revision;
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_fleet::rollout::{Rollout, RolloutIntent, RolloutPhase};
use driftless_format::time::rfc3339;
use driftless_model::decode;
use driftless_model::meta::ObjectMeta;
use driftless_model::resources::rollout::{RolloutFailurePolicy, RolloutStatus, RolloutSubject};
use driftless_model::v1::status::StoppedRolloutSummary;

use crate::Control;
use crate::documents::DOCUMENTS_PER_READ;
use crate::error::StatusError;
use crate::resource_version::LAST_APPLIED;

/// The phases in which a rollout can be stopped.
pub const STOPPED_PHASES: [RolloutPhase; 3] =
    [RolloutPhase::Paused, RolloutPhase::Blocked, RolloutPhase::Undone];

/// A rollout that has stopped by itself.
#[derive(Debug, Clone)]
pub struct RolloutStop {
    /// The `Rollout`.
    pub rollout: View,
    /// The profile or app, if it exists.
    pub subject: Option<View>,
    /// One of [`STOPPED_PHASES`].
    pub phase: RolloutPhase,
    /// The cause, in full.
    pub message: String,
    /// An identifier in hex, which differs if a resumed rollout stops again.
    pub id: String,
    /// The time of the stop by the clock of the hub that wrote it, in Unix milliseconds.
    pub since_ms: u64,
    /// The subject as the spec names it.
    named_subject: RolloutSubject,
    /// Whether the rollout undid itself, and an operator has since dealt with that.
    is_resolved: bool,
}

/// What one read of a rollout found.
enum RolloutCheck {
    Stopped(Box<RolloutStop>),
    /// The rollout is not stopped, but a change of its subject alone may block it.
    InProgress,
    /// The rollout cannot stop unless it changes: it is pending, over, deleted or damaged.
    Inactive,
}

/// Returns the stops that still need an operator, in one namespace or in all, newest first.
pub async fn unresolved(control: &Control, namespace: Option<&str>) -> Result<Vec<RolloutStop>, StatusError> {
    let namespace = namespace.map(str::to_owned);
    let names = control.read(move |held| held.names(Kind::Rollout, namespace.as_deref(), &BTreeMap::new()));
    let checks = check_all(control, names.await?).await?;
    let mut stops: Vec<RolloutStop> = checks
        .into_iter()
        .filter_map(|(_, check)| match check {
            RolloutCheck::Stopped(stop) if !stop.is_resolved => Some(*stop),
            _ => None,
        })
        .collect();
    stops.sort_by_key(|stop| std::cmp::Reverse(stop.since_ms));
    Ok(stops)
}

impl RolloutStop {
    /// Returns the stop as `/v1/status` shows it.
    pub fn summary(&self) -> StoppedRolloutSummary {
        StoppedRolloutSummary {
            namespace: self.rollout.document.namespace().to_owned(),
            name: self.rollout.document.name().to_owned(),
            subject: self.named_subject.to_string(),
            phase: self.phase.into(),
            since: rfc3339(self.since_ms),
            message: self.message.clone(),
            ..Default::default()
        }
    }
}

async fn check_all(
    control: &Control,
    rollouts: Vec<Document>,
) -> Result<Vec<(Document, RolloutCheck)>, StatusError> {
    let mut checks = Vec::with_capacity(rollouts.len());
    for rollouts in rollouts.chunks(DOCUMENTS_PER_READ).map(<[Document]>::to_vec) {
        let own = control.clone();
        let read = control.read(move |held| {
            let checked = |document: Document| {
                let found = check(&own, held, &document)?;
                Ok((document, found))
            };
            rollouts.into_iter().map(checked).collect::<Result<Vec<_>, StoreError>>()
        });
        checks.extend(read.await?.map_err(StatusError::internal)?);
    }
    Ok(checks)
}

fn check(control: &Control, held: &NodeReplica, document: &Document) -> Result<RolloutCheck, StoreError> {
    let Some(view) = control.damaged().skip(document, held.get(document))?.flatten() else {
        return Ok(RolloutCheck::Inactive);
    };
    let status: RolloutStatus = decode(view.status());
    // Most rollouts are history, and their subjects need not be read.
    if !status.phase.is_in_progress() && status.failure.is_empty() {
        return Ok(RolloutCheck::Inactive);
    }
    match Rollout::of(held, view).and_then(|rollout| check_with_subject(held, rollout)) {
        // A damaged subject must not hide the other rollouts. Readers of the subject report the damage.
        Err(StoreError::Damaged { key: Some(_), .. }) => Ok(RolloutCheck::InProgress),
        checked => checked,
    }
}

fn check_with_subject(held: &NodeReplica, rollout: Rollout) -> Result<RolloutCheck, StoreError> {
    let (phase, spec) = (rollout.phase(), rollout.stored_spec());
    let undoes_itself = spec.on_failure == Some(RolloutFailurePolicy::Rollback);
    let failure = Some(rollout.status().failure.clone()).filter(|failure| !failure.is_empty());
    let message = match phase {
        RolloutPhase::Blocked => rollout.obstacle(held)?.map(|wait| wait.message),
        RolloutPhase::Paused => failure,
        RolloutPhase::Undone if undoes_itself => failure,
        _ => None,
    };
    let Some(message) = message else {
        // The subject of an app's rollout replicates separately, and may not have its first step yet.
        let is_in_progress = rollout.status().phase.is_in_progress();
        return Ok(if is_in_progress { RolloutCheck::InProgress } else { RolloutCheck::Inactive });
    };
    let state = held.state(&rollout.view.document)?;
    let of_subject = rollout.subject.as_ref().map(|view| held.state(&view.document)).transpose()?.flatten();
    // A block is not written anywhere, so it is as old as the newest of the steps that cause it.
    let written = match phase {
        RolloutPhase::Blocked => of_subject.as_deref().and_then(|state| last_write(state, "/status/moves/")),
        _ => state.as_deref().and_then(|state| last_write(state, "/spec/state")),
    };
    let event = written.filter(|_| phase != RolloutPhase::Blocked).map(|(stamp, _)| stamp.id.to_string());
    let uid = ObjectMeta::of(&rollout.view.resource).uid.unwrap_or_default();
    let id = blake3::hash(format!("{uid} {} {message}", event.unwrap_or_default()).as_bytes()).to_hex();
    Ok(RolloutCheck::Stopped(Box::new(RolloutStop {
        is_resolved: phase == RolloutPhase::Undone
            && of_subject.as_deref().is_none_or(|state| is_undo_resolved(&rollout, state)),
        id: id[..16].to_owned(),
        since_ms: written.map_or(0, |(_, time_ms)| time_ms),
        named_subject: spec.subject.unwrap_or_default(),
        phase,
        message,
        rollout: rollout.view,
        subject: rollout.subject,
    })))
}

/// Returns whether the subject has moved on from the target of a rollout that undid itself. `state` is the subject's.
fn is_undo_resolved(rollout: &Rollout, state: &DocumentState) -> bool {
    let Some((subject, undone)) = rollout.subject.as_ref().zip(rollout.moved()) else { return true };
    let moves = RolloutMoves::of(&subject.resource);
    if moves.all().iter().any(|other| other.slot == undone.slot && other.number > undone.number) {
        return true;
    }
    let undo = last_write(state, &format!("/status/moves/{}/", undone.rollout)).map(|(stamp, _)| stamp);
    let intent = RolloutIntent::of(subject.document.kind(), &subject.resource);
    match subject.document.kind() {
        _ if intent.strategy.is_some() => {
            intent.target(&undone.slot).is_none_or(|newest| !intent.is_same(newest, &undone.to))
        }
        // The undo has already returned the channel to the base, so only a manifest shows the operator's intent.
        Kind::App => last_write(state, LAST_APPLIED).map(|(stamp, _)| stamp) > undo,
        _ => state.last() > undo && revision(subject.spec()).starts_with(&undone.from),
    }
}

/// Returns the stamp and the time of the newest value among the registers whose paths begin with `prefix`.
fn last_write(state: &DocumentState, prefix: &str) -> Option<(Stamp, u64)> {
    let registers = state.registers().filter(|(path, _)| path.starts_with(prefix));
    let stamp = registers.filter_map(|(_, values)| Some(values.first()?.stamp)).max()?;
    Some((stamp, state.origin(&stamp.id).map_or(state.latest_ms(), |origin| origin.time_ms)))
}

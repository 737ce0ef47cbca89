//! Live progress of rollouts, computed from site reports on each request and never stored.

mod counting;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use axum::{Extension, Json};
use driftless_control::change_state::rollouts_in;
use driftless_control::documents::readable;
use driftless_control::error::{StatusError, named};
use driftless_control::rollouts::{linked_hubs, read, waits};
use driftless_core::name::{Document, Kind};
use driftless_core::resolve::moves::RolloutMoves;
use driftless_fleet::hubs::content::LOST;
use driftless_fleet::rollout::{Rollout, RolloutPhase};
use driftless_model::resources::rollout::{RolloutResource, RolloutStatusPhase, RolloutSubject};
use driftless_model::v1::change_state::{ChangeObstacle, ChangeObstacleReason};
use driftless_model::v1::rollouts::{OpenRollout, RolloutWaitReason};
use driftless_model::{decode, encode};
use serde_json::Value;

use crate::{Api, Caller};

/// `GET /v1/rollouts/{namespace}/{name}`.
pub(crate) async fn of_one(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path((namespace, name)): Path<(String, String)>,
) -> Result<Response, StatusError> {
    let document = readable(&api, &caller, "Rollout", Some(&namespace), &name)?;
    let rollout = read(&api, &document).await?.ok_or_else(|| StatusError::not_found(named(&document)))?;
    let own = Arc::clone(&rollout);
    let obstacle = api.read(move |held| own.obstacle(held)).await?.map_err(StatusError::internal)?;
    let wait =
        obstacle.or_else(|| waits(&api).get(&document).filter(|_| rollout.running().is_some()).cloned());
    let mut progress = counting::progress(&api, &rollout).await?;
    progress.waiting = wait.map(|wait| RolloutWaitReason {
        reason: wait.reason.to_owned(),
        message: wait.message,
        left_ms: wait.left_ms,
        ..Default::default()
    });
    progress.notes.extend(notes(&api, &rollout).await?);
    if let Some(winner) = concurrent_winner(&api, &rollout).await? {
        progress.has_lost = true;
        progress.notes.push(format!(
            "rollout {winner} finished concurrently at another hub, and sites do not run {}; see `driftless conflicts list`",
            progress.to
        ));
    }
    Ok(api.warn_of_damage(&caller, Some(&namespace), Some(Kind::Site), Json(encode(&progress))))
}

/// Returns the result of [`unfinished`] as JSON.
pub(crate) async fn open(api: &Api) -> Result<Vec<Value>, StatusError> {
    Ok(unfinished(api).await?.iter().map(encode).collect())
}

/// Returns the unfinished rollouts of all namespaces.
pub(crate) async fn unfinished(api: &Api) -> Result<Vec<OpenRollout>, StatusError> {
    let names = api.read(|held| held.names(Kind::Rollout, None, &BTreeMap::new())).await?;
    let open = api.undamaged_views(names).await?.into_iter().filter_map(|view| {
        let status =
            decode::<RolloutResource>(&view.resource).status.filter(|status| status.phase.is_open())?;
        Some(OpenRollout {
            namespace: view.document.namespace().to_owned(),
            name: view.document.name().to_owned(),
            phase: status.phase,
            wave: status.wave,
            ..Default::default()
        })
    });
    Ok(open.collect())
}

/// Appends to an obstacle's message why its rollout has stopped or cannot begin, if the rollout says so.
pub(crate) async fn add_cause(
    api: &Api,
    namespace: &str,
    obstacle: &mut ChangeObstacle,
) -> Result<(), StatusError> {
    let document =
        obstacle.rollout.as_ref().and_then(|name| Document::new(Kind::Rollout, namespace, name).ok());
    let Some(document) = document else { return Ok(()) };
    let Some(rollout) = read(api, &document).await? else {
        obstacle.message.push_str("; the Rollout resource does not exist at this node");
        return Ok(());
    };
    let failure = Some(rollout.status().failure.clone()).filter(|failure| !failure.is_empty());
    let wait = api.read(move |held| rollout.obstacle(held)).await?.map_err(StatusError::internal)?;
    // Content that no hub stores does not come back by itself.
    if wait.as_ref().is_some_and(|wait| wait.reason == LOST) {
        obstacle.reason = ChangeObstacleReason::RolloutBlocked;
    }
    let approval = || waits(api).get(&document).filter(|wait| wait.reason == "Approval").cloned();
    let wait = wait.or_else(|| approval().filter(|_| !obstacle.reason.needs_operator()));
    if let Some(cause) = wait.map(|wait| wait.message).or(failure) {
        obstacle.message = format!("{}: {cause}", obstacle.message);
    }
    Ok(())
}

/// Returns the name of a rollout that finished from the same base as this finished one, if this one's target has lost.
///
/// A target that a later rollout started from has not lost, because it was the base until then.
async fn concurrent_winner(api: &Api, rollout: &Rollout) -> Result<Option<String>, StatusError> {
    let (own, document) = (rollout.status(), &rollout.view.document);
    let is_replaced = rollout
        .subject
        .as_ref()
        .is_some_and(|subject| RolloutMoves::of(&subject.resource).base(rollout.programme.slot()) != own.to);
    if rollout.phase() != RolloutPhase::Finished || !is_replaced {
        return Ok(None);
    }
    let slot_of = |subject: Option<RolloutSubject>| {
        subject.map(|subject| (subject.kind, subject.name, subject.channel))
    };
    let slot = slot_of(rollout.stored_spec().subject);
    let mut winner = None;
    for RolloutResource { metadata, spec, status, .. } in rollouts_in(api, document.namespace()).await? {
        let Some(other) = status.filter(|other| other.id != own.id && slot_of(spec.subject) == slot) else {
            continue;
        };
        if other.from == own.to {
            return Ok(None);
        }
        if other.from == own.from && other.to != own.to && other.phase == RolloutStatusPhase::Finished {
            winner = Some(metadata.name);
        }
    }
    Ok(winner)
}

/// Returns operator-facing notes on a rollout, such as its failure reason or an unreachable coordinator.
async fn notes(api: &Api, rollout: &Rollout) -> Result<Vec<String>, StatusError> {
    let status = rollout.status();
    let mut notes = vec![];
    if !status.failure.is_empty() {
        notes.push(status.failure.clone());
    }
    if status.coordinated_apart {
        notes.push(
            "two hubs coordinated this rollout during a partition; the budgets were enforced separately on each side".to_owned(),
        );
    }
    let own = &api.local().node;
    if api.local().site.is_some() {
        notes.push("an edge counts only its own site".to_owned());
    } else if !rollout.phase().is_over() {
        let linked = linked_hubs(api).await?;
        let is_away = |hub: &&String| *hub != own && !linked.contains(*hub);
        let coordinator = &rollout.programme.coordinator;
        if is_away(&coordinator) {
            notes.push(format!(
                "the coordinator {coordinator} does not answer; `rollout takeover` continues the rollout at this hub"
            ));
        } else if coordinator != own {
            notes.push(format!(
                "hub {coordinator} is the coordinator; query it to see what the rollout is waiting for"
            ));
        }
        if let Some(hub) = rollout.programme.previous_coordinator.as_ref().filter(is_away) {
            notes
                .push(format!("hub {hub} may still coordinate its side of the partition; the budgets then apply separately on each side"));
        }
    }
    Ok(notes)
}

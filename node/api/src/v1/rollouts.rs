//! Live progress of rollouts, computed from site reports on each request and never stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use axum::{Extension, Json};
use driftless_control::documents::readable;
use driftless_control::error::{StatusError, named};
use driftless_control::rollouts::{linked_hubs, read, waits, with_sites};
use driftless_control::write::site_limits::SITES_NAMED_MAX;
use driftless_core::name::Kind;
use driftless_fleet::rollout::{Rollout, RolloutPhase, RolloutSite, SiteRolloutProgress};
use driftless_model::resources::rollout::RolloutResource;
use driftless_model::v1::rollouts::{
    OpenRollout, RolloutProgress, RolloutSiteCounts, RolloutSiteFailure, RolloutWaitReason,
};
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
    let mut progress = with_sites(&api, &rollout, |rollout, sites, _| counted(rollout, sites)).await?;
    progress.waiting = wait.map(|wait| RolloutWaitReason {
        reason: wait.reason.to_owned(),
        message: wait.message,
        left_ms: wait.left_ms,
        ..Default::default()
    });
    progress.notes = notes(&api, &rollout).await?;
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

fn counted(rollout: &Rollout, sites: &[RolloutSite<'_>]) -> RolloutProgress {
    let phase = rollout.phase();
    let mut counts = RolloutSiteCounts::default();
    let mut failures = vec![];
    let mut admitted = 0;
    for site in sites.iter().filter(|site| site.is_affected) {
        let is_admitted = match phase {
            RolloutPhase::Finished => true,
            RolloutPhase::Running => rollout.moved().is_some_and(|moved| site.is_admitted(moved)),
            _ => site.has_taken_up,
        };
        admitted += usize::from(is_admitted);
        counts.total += 1;
        let count = match &site.progress {
            SiteRolloutProgress::Older => &mut counts.older,
            _ if !is_admitted => &mut counts.not_admitted,
            SiteRolloutProgress::Healthy if site.has_taken_up || phase.is_over() => &mut counts.updated,
            _ if !site.is_online => &mut counts.offline,
            SiteRolloutProgress::Healthy | SiteRolloutProgress::Updating => &mut counts.updating,
            SiteRolloutProgress::Held => &mut counts.held,
            SiteRolloutProgress::OutsideWindow => &mut counts.outside_window,
            SiteRolloutProgress::Prefetching => &mut counts.prefetching,
            SiteRolloutProgress::Failed(why) => {
                if failures.len() < SITES_NAMED_MAX {
                    failures.push(RolloutSiteFailure {
                        site: site.subject.name().to_owned(),
                        message: why.clone(),
                        ..Default::default()
                    });
                }
                &mut counts.failed
            }
        };
        *count += 1;
    }
    let status = rollout.status();
    RolloutProgress {
        name: rollout.view.document.name().to_owned(),
        subject: rollout.stored_spec().subject,
        from: status.from.clone(),
        to: status.to.clone(),
        phase: phase.into(),
        coordinator: rollout.programme.coordinator.clone(),
        wave: rollout.wave().or(status.wave.as_deref()).unwrap_or_default().to_owned(),
        waves: rollout.programme.wave_names().map(str::to_owned).collect(),
        sites: counts,
        max_failed: rollout.programme.failures_max(admitted),
        failures,
        ..Default::default()
    }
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

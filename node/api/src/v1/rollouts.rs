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
use serde_json::{Value, json};

use crate::{Api, Caller};

/// Rollout states of a site. Each affected site is in exactly one.
const STATES: [&str; 9] = [
    "updated",
    "updating",
    "failed",
    "offline",
    "held",
    "outsideWindow",
    "prefetching",
    "older",
    "notAdmitted",
];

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
    let mut answer = with_sites(&api, &rollout, |rollout, sites, _| counted(rollout, sites)).await?;
    answer["waiting"] = json!(
        wait.map(|wait| json!({"reason": wait.reason, "message": wait.message, "leftMs": wait.left_ms}))
    );
    answer["notes"] = json!(notes(&api, &rollout).await?);
    Ok(api.warn_of_damage(&caller, Some(&namespace), Some(Kind::Site), Json(answer)))
}

/// Returns the namespace, name, phase and wave of each unfinished rollout.
pub(crate) async fn open(api: &Api) -> Result<Vec<Value>, StatusError> {
    let names = api.read(|held| held.names(Kind::Rollout, None, &BTreeMap::new())).await?;
    let open = api.undamaged_views(names).await?.into_iter().filter_map(|view| {
        let status = &view.resource["status"];
        let phase = RolloutPhase::OPEN.into_iter().find(|phase| status["phase"] == json!(phase))?;
        Some(json!({"namespace": view.document.namespace(), "name": view.document.name(), "phase": phase, "wave": status["wave"]}))
    });
    Ok(open.collect())
}

fn counted(rollout: &Rollout, sites: &[RolloutSite<'_>]) -> Value {
    let phase = rollout.phase();
    let mut counts = BTreeMap::from(STATES.map(|state| (state, 0)));
    let mut failures = vec![];
    let mut admitted = 0;
    for site in sites.iter().filter(|site| site.is_affected) {
        let is_admitted = match phase {
            RolloutPhase::Finished => true,
            RolloutPhase::Running => rollout.moved().is_some_and(|moved| site.is_admitted(moved)),
            _ => site.has_taken_up,
        };
        admitted += usize::from(is_admitted);
        let state = match &site.progress {
            SiteRolloutProgress::Older => "older",
            _ if !is_admitted => "notAdmitted",
            SiteRolloutProgress::Healthy if site.has_taken_up || phase.is_over() => "updated",
            _ if !site.is_online => "offline",
            SiteRolloutProgress::Healthy | SiteRolloutProgress::Updating => "updating",
            SiteRolloutProgress::Held => "held",
            SiteRolloutProgress::OutsideWindow => "outsideWindow",
            SiteRolloutProgress::Prefetching => "prefetching",
            SiteRolloutProgress::Failed(why) => {
                if failures.len() < SITES_NAMED_MAX {
                    failures.push(json!({"site": site.subject.name(), "message": why}));
                }
                "failed"
            }
        };
        *counts.entry(state).or_default() += 1;
    }
    counts.insert("total", counts.values().sum::<usize>());
    json!({
        "name": rollout.view.document.name(),
        "subject": rollout.view.resource["spec"]["subject"],
        "from": rollout.status_field("from"),
        "to": rollout.status_field("to"),
        "phase": phase,
        "coordinator": rollout.programme.coordinator,
        "wave": rollout.wave().unwrap_or(rollout.status_field("wave")),
        "waves": rollout.programme.wave_names().collect::<Vec<_>>(),
        "sites": counts,
        "maxFailed": rollout.programme.failures_max(admitted),
        "failures": failures,
    })
}

/// Returns operator-facing notes on a rollout, such as its failure reason or an unreachable coordinator.
async fn notes(api: &Api, rollout: &Rollout) -> Result<Vec<String>, StatusError> {
    let mut notes: Vec<String> = Some(rollout.status_field("failure"))
        .filter(|why| !why.is_empty())
        .map(str::to_owned)
        .into_iter()
        .collect();
    if rollout.view.resource["status"]["coordinatedApart"] == true {
        notes.push(
            "two hubs coordinated this rollout while they were apart; the budgets held for each".to_owned(),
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
                "the coordinator {coordinator} does not answer; `rollout takeover` goes on at this hub"
            ));
        } else if coordinator != own {
            notes.push(format!("hub {coordinator} coordinates, and knows what the rollout waits for"));
        }
        if let Some(hub) = rollout.programme.previous_coordinator.as_ref().filter(is_away) {
            notes
                .push(format!("hub {hub} may still coordinate its side; the budgets then hold for each hub"));
        }
    }
    Ok(notes)
}

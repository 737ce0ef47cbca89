//! `GET /v1/progress` reports how far recent changes have propagated, using all reachable hubs.
//!
//! A change is one write to a document of a kind that operators manage. The node tracks the newest [`RECENT_MAX`];
//! after a restart it starts with the last change of that many documents.
//!
//! A change counts as durable at a site once a hub knows that the site has stored it. Whether the site has applied it
//! is decided by [`driftless_control::change_state`]. Sites that only an unreachable hub could report on count as
//! unknown, never as done.

pub(crate) mod activity;
mod counting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};

use axum::Json;
use axum::extract::{Extension, Path, State};
use axum::http::Uri;
use driftless_control::change_state::checks_of;
use driftless_control::documents::readable;
use driftless_control::error::StatusError;
use driftless_control::recent_changes::RECENT_MAX;
use driftless_control::selector::ListLabelSelector;
use driftless_control::trace::{ChangeName, find_readable};
use driftless_core::event::Event;
use driftless_format::time::rfc3339;
use driftless_model::encode;
use driftless_model::v1::change_state::{ChangeObstacle, ChangeState, ChangeStateCounts};
use driftless_model::v1::progress::{
    ChangeProgress, ChangeProgressQuery, PropagationCounts, RecentProgress, RecentProgressRequest,
};
use serde_json::Value;

use crate::http::metric::{Metric, MetricKind};
use crate::http::request;
use crate::v1::rollouts;
use crate::{Api, Caller};

/// Default number of changes per response.
const LIMIT_DEFAULT: usize = 10;
/// Time for which the progress of recent changes is cached, in milliseconds.
const CACHE_TTL_MS: u64 = 1_000;
/// The last count of the newest changes, with the time at which it was made.
pub(crate) type CachedProgress = Option<(u64, Arc<Vec<CountedChange>>)>;

/// Propagation progress of one change.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct CountedChange {
    event: Arc<Event>,
    /// Site counts by region. The empty name is the total over all regions.
    regions: BTreeMap<String, PropagationCounts>,
    /// Hubs that did not respond.
    silent: Vec<String>,
    states: ChangeStateCounts,
    obstacle: Option<ChangeObstacle>,
    /// Whether the change is one to the content of a profile.
    is_of_profile_content: bool,
}

/// `GET /v1/progress`.
pub(crate) async fn recent(State(api): State<Api>, uri: Uri) -> Result<Json<Value>, StatusError> {
    let query: RecentProgressRequest = request::query(&uri)?;
    let changes = api.change_progress(query.limit.unwrap_or(LIMIT_DEFAULT)).await?;
    Ok(Json(encode(&RecentProgress {
        node: api.local().node.clone(),
        as_of: rfc3339(api.now_ms()),
        changes,
        ..Default::default()
    })))
}

/// `GET /v1/progress/{event}`.
pub(crate) async fn of_event(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path(event): Path<String>,
    uri: Uri,
) -> Result<Json<Value>, StatusError> {
    one(&api, &caller, &ChangeName::Event(event), &uri).await
}

/// `GET /v1/progress/{kind}/{name}`.
pub(crate) async fn of_fleet_wide(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path((kind, name)): Path<(String, String)>,
    uri: Uri,
) -> Result<Json<Value>, StatusError> {
    let document = readable(&api, &caller, &kind, None, &name)?;
    one(&api, &caller, &ChangeName::Last(document), &uri).await
}

/// `GET /v1/progress/{kind}/{namespace}/{name}`.
pub(crate) async fn of_namespaced(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path((kind, namespace, name)): Path<(String, String, String)>,
    uri: Uri,
) -> Result<Json<Value>, StatusError> {
    let document = readable(&api, &caller, &kind, Some(&namespace), &name)?;
    one(&api, &caller, &ChangeName::Last(document), &uri).await
}

async fn one(api: &Api, caller: &Caller, change: &ChangeName, uri: &Uri) -> Result<Json<Value>, StatusError> {
    let query: ChangeProgressQuery = request::query(uri)?;
    let selector = ListLabelSelector::parse(query.label_selector.as_deref().unwrap_or_default());
    let selector = selector.map_err(|error| StatusError::bad_request(error.to_string()))?;
    let versions = parse_channels(query.channels.as_deref().unwrap_or_default())?;
    let change = find_readable(api, caller, change).await?;
    let check = change.check(api, &versions).await?;
    let counted = counting::count(api, vec![(Arc::clone(&change.event), check)], selector).await?;
    let Some(mut progress) = counted.first().map(|counted| counted.at(api.now_ms())) else {
        return Ok(Json(Value::Null));
    };
    if let Some(obstacle) = &mut progress.obstacle {
        rollouts::add_cause(api, change.document().namespace(), obstacle).await?;
    }
    progress.rollouts_since_edit = change.rollouts_since_edit;
    Ok(Json(encode(&progress)))
}

/// Parses `CHANNEL=VERSION` pairs that are separated by commas.
fn parse_channels(text: &str) -> Result<BTreeMap<String, String>, StatusError> {
    let pair = |pair: &str| match pair.split_once('=') {
        Some((channel, version)) => Ok((channel.to_owned(), version.to_owned())),
        None => Err(StatusError::bad_request(format!("channels: {pair:?} is not CHANNEL=VERSION"))),
    };
    text.split_terminator(',').map(pair).collect()
}

/// Counts the sites of each of these events.
async fn count(api: &Api, events: Vec<Arc<Event>>) -> Result<Vec<CountedChange>, StatusError> {
    let checks = checks_of(api, events.clone()).await?;
    counting::count(api, events.into_iter().zip(checks).collect(), ListLabelSelector::default()).await
}

/// Returns the sites of each profile by state, for the last of its edits among `changes`, which are newest first.
fn profile_sites(changes: &[CountedChange]) -> Metric {
    let mut seen = BTreeSet::new();
    let mut samples = vec![];
    for change in changes.iter().filter(|change| change.is_of_profile_content) {
        let profile = &change.event.header().document;
        if seen.insert(profile) {
            let labels =
                [("namespace", profile.namespace().to_owned()), ("profile", profile.name().to_owned())];
            samples.extend(change.states.0.iter().map(|(state, sites)| {
                ([&labels[..], &[("state", state.to_string())]].concat(), *sites as f64)
            }));
        }
    }
    Metric {
        name: "driftless_profile_change_sites",
        help: "Sites by their state with respect to a profile's last edit, if that is among the newest 256 changes.",
        kind: MetricKind::Gauge,
        samples,
    }
}

impl Api {
    /// Returns the progress of up to `limit` recent changes (at most [`RECENT_MAX`]), newest first.
    ///
    /// It queries every other hub once, unless the result is cached from the last second.
    pub async fn change_progress(&self, limit: usize) -> Result<Vec<ChangeProgress>, StatusError> {
        let now_ms = self.now_ms();
        let progress = self.recent_progress(limit).await?;
        Ok(progress.iter().take(limit).map(|progress| progress.at(now_ms)).collect())
    }

    /// Returns the result of [`Api::change_progress`] as JSON.
    pub async fn progress(&self, limit: usize) -> Result<Vec<Value>, StatusError> {
        Ok(self.change_progress(limit).await?.iter().map(encode).collect())
    }

    /// Returns the progress of the newest changes that a caller may read, in the format of [`Api::progress`].
    pub(crate) async fn readable_progress(
        &self,
        caller: &Caller,
        limit: usize,
    ) -> Result<Vec<Value>, StatusError> {
        let events = self.recent_changes().await?.into_iter().map(|entry| entry.event);
        let readable =
            events.filter(|event| caller.may_read_document(self.local(), &event.header().document).is_ok());
        Ok(activity::shared_count(self, readable.take(limit).collect()).await?.iter().map(encode).collect())
    }

    async fn recent_progress(&self, limit: usize) -> Result<Arc<Vec<CountedChange>>, StatusError> {
        let now_ms = self.now_ms();
        let entries = self.recent_changes().await?;
        let wanted = entries.len().min(limit);
        let newest = entries.first().map(|entry| entry.event.id());
        if let Some((at_ms, report)) = self.cached_progress().clone()
            && now_ms.saturating_sub(at_ms) < CACHE_TTL_MS
            && report.len() >= wanted
            && report.first().map(|progress| progress.event.id()) == newest
        {
            return Ok(report);
        }
        let events = entries.into_iter().take(limit).map(|entry| entry.event).collect();
        let report = Arc::new(count(self, events).await?);
        *self.cached_progress() = Some((now_ms, Arc::clone(&report)));
        Ok(report)
    }

    fn cached_progress(&self) -> MutexGuard<'_, CachedProgress> {
        self.0.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns metrics about sites that lack the newest changes.
    pub(crate) async fn progress_metrics(&self) -> Result<Vec<Metric>, StatusError> {
        let now_ms = self.now_ms();
        let progress = self.recent_progress(RECENT_MAX).await?;
        let durable: fn(&CountedChange) -> usize = |change| change.all().durable;
        let complete: fn(&CountedChange) -> usize = |change| change.states.sum(ChangeState::is_complete);
        let mut pending = vec![];
        let mut oldest = vec![];
        let mut ages = vec![];
        let mut sites = vec![];
        for (stage, reached) in [("durable", durable), ("applied", complete)] {
            let label = vec![("stage", stage.to_owned())];
            let lacking = progress.iter().filter(|progress| reached(progress) < progress.all().interested);
            let written_ms = lacking.clone().map(|progress| progress.event.header().time_ms).min();
            let age_ms = written_ms.map_or(0, |written_ms| now_ms.saturating_sub(written_ms));
            pending.push((label.clone(), lacking.count() as f64));
            ages.push((label.clone(), age_ms as f64 / 1_000.0));
            oldest.extend(written_ms.map(|written_ms| (label.clone(), written_ms as f64 / 1_000.0)));
        }
        if let Some(newest) = progress.first() {
            let PropagationCounts { durable, applied, interested, unknown_sites, .. } = newest.all();
            for (stage, count) in [
                ("durable", durable),
                ("applied", applied),
                ("interested", interested),
                ("unknown", unknown_sites),
            ] {
                sites.push((vec![("stage", stage.to_owned())], count as f64));
            }
        }
        let gauge = |name, help, samples| Metric { name, help, kind: MetricKind::Gauge, samples };
        Ok(vec![
            gauge(
                "driftless_changes_pending",
                "Of the newest 256 changes, those that some site has not stored (durable) or applied (applied).",
                pending,
            ),
            gauge(
                "driftless_changes_pending_oldest_timestamp_seconds",
                "Time at which the oldest pending change was written, if there is one.",
                oldest,
            ),
            gauge(
                "driftless_changes_pending_age_seconds",
                "Age of the oldest pending change, or 0. \
                 Prefer driftless_changes_pending_oldest_timestamp_seconds.",
                ages,
            ),
            gauge(
                "driftless_newest_change_sites",
                "Sites that the newest change affects (interested), and those that have stored it (durable), \
                 have applied it (applied), or cannot be queried (unknown).",
                sites,
            ),
            profile_sites(&progress),
        ])
    }
}

fn age_ms(event: &Event, now_ms: u64) -> u64 {
    now_ms.saturating_sub(event.header().time_ms)
}

impl CountedChange {
    fn all(&self) -> PropagationCounts {
        self.regions.get("").cloned().unwrap_or_default()
    }

    /// Returns the progress with the age that the change has at `now_ms`.
    fn at(&self, now_ms: u64) -> ChangeProgress {
        let header = self.event.header();
        let document = &header.document;
        let mut regions = self.regions.clone();
        let counts = regions.remove("").unwrap_or_default();
        ChangeProgress {
            event: self.event.id().to_string(),
            kind: document.kind().name().to_owned(),
            namespace: document.namespace().to_owned(),
            name: document.name().to_owned(),
            by: header.by.clone(),
            reason: header.reason.clone(),
            time: rfc3339(header.time_ms),
            age_ms: age_ms(&self.event, now_ms),
            regions,
            silent: self.silent.clone(),
            states: self.states.clone(),
            obstacle: self.obstacle.clone(),
            rollouts_since_edit: vec![],
            counts,
        }
    }
}

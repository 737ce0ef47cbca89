//! `GET /v1/progress` reports how far recent changes have propagated, using all reachable hubs.
//!
//! A change is one write to a document of a kind that operators manage. The node tracks the newest [`RECENT_MAX`];
//! after a restart it starts with the last change of that many documents.
//!
//! A change counts as durable at a site once a hub knows that the site has stored it, and as applied when the site also
//! reports that it runs its desired configuration. Sites that only an unreachable hub could report on count as unknown,
//! never as done.

pub(crate) mod activity;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};

use axum::Json;
use axum::extract::{Extension, Path, State};
use axum::http::Uri;
use driftless_control::documents::readable;
use driftless_control::error::StatusError;
use driftless_control::read_model::resolved_sites::every_site;
use driftless_control::recent_changes::RECENT_MAX;
use driftless_control::selection::ChangeSelection;
use driftless_control::selector::ListLabelSelector;
use driftless_control::trace::{ChangeName, find_readable};
use driftless_core::event::Event;
use driftless_core::name::{Kind, Scope, ScopeKind};
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use driftless_model::encode;
use driftless_model::v1::progress::{
    ChangeProgress, ChangeProgressQuery, PropagationCounts, RecentProgress, RecentProgressRequest,
};
use driftless_sync::proto::{EventBits, EventLocator};
use serde_json::Value;

use crate::http::metric::{Metric, MetricKind};
use crate::http::request;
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
    let event = find_readable(api, caller, change).await?.event;
    let progress = count(api, vec![event], &selector).await?;
    Ok(Json(progress.first().map_or(Value::Null, |progress| encode(&progress.at(api.now_ms())))))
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
        let report = Arc::new(count(self, events, &ListLabelSelector::default()).await?);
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
        let durable: fn(&PropagationCounts) -> usize = |count| count.durable;
        let applied: fn(&PropagationCounts) -> usize = |count| count.applied;
        let mut pending = vec![];
        let mut oldest = vec![];
        let mut ages = vec![];
        let mut sites = vec![];
        for (stage, reached) in [("durable", durable), ("applied", applied)] {
            let label = vec![("stage", stage.to_owned())];
            let lacking = progress.iter().filter(|progress| {
                let all = progress.all();
                reached(&all) < all.interested
            });
            let written_ms = lacking.clone().map(|progress| progress.event.header().time_ms).min();
            let age_ms = written_ms.map_or(0, |written_ms| now_ms.saturating_sub(written_ms));
            pending.push((label.clone(), lacking.count() as f64));
            ages.push((label.clone(), age_ms as f64 / 1_000.0));
            oldest.extend(written_ms.map(|written_ms| (label.clone(), written_ms as f64 / 1_000.0)));
            if let Some(newest) = progress.first() {
                sites.push((label, reached(&newest.all()) as f64));
            }
        }
        if let Some(newest) = progress.first() {
            for (stage, count) in
                [("interested", newest.all().interested), ("unknown", newest.all().unknown_sites)]
            {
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
        ])
    }
}

/// What all hubs report about one site, with one bit per queried event.
#[derive(Default)]
struct SiteDeliveryBits {
    wants: EventBits,
    stored: EventBits,
    connected: bool,
}

/// Counts, for each event, the propagation stages of the sites that it affects and that match `selector`.
async fn count(
    api: &Api,
    events: Vec<Arc<Event>>,
    selector: &ListLabelSelector,
) -> Result<Vec<CountedChange>, StatusError> {
    let place = |event: &Arc<Event>| {
        let header = event.header();
        EventLocator { scope: header.document.scope(), chain: header.chain, seq: header.author_seq }
    };
    let positions: Vec<EventLocator> = events.iter().take(RECENT_MAX).map(place).collect();
    let report = api.backend().reach(positions.clone()).await?;
    let silent: Vec<String> =
        report.iter().filter(|report| report.said.is_err()).map(|report| report.hub.name.clone()).collect();
    let mut by_site: BTreeMap<(String, String), SiteDeliveryBits> = BTreeMap::new();
    for reach in report.into_iter().filter_map(|report| report.said.ok()).flatten() {
        let site = by_site.entry(reach.site).or_default();
        site.connected |= reach.connected;
        site.wants = site.wants.union(&reach.wants);
        site.stored = site.stored.union(&reach.holds);
    }
    let own = events.clone();
    let selections = api.read(move |held| own.iter().map(|event| ChangeSelection::of(held, event)).collect());
    let selections: Result<Vec<Option<ChangeSelection>>, StoreError> = selections.await?;
    let selections = selections.map_err(StatusError::internal)?;
    let tests: Vec<_> =
        selections.iter().map(|selection| selection.as_ref().map(ChangeSelection::predicate)).collect();
    let mut counts: Vec<BTreeMap<String, PropagationCounts>> =
        vec![BTreeMap::from([(String::new(), PropagationCounts::default())]); positions.len()];
    for namespace in namespaces(api, &positions).await? {
        for site in every_site(api, &namespace).await?.values() {
            if !selector.matches(&site.facts.resource) && !site.outcome.has_unknown_labels() {
                continue;
            }
            let name = (site.facts.document.namespace().to_owned(), site.facts.document.name().to_owned());
            let report = by_site.get(&name);
            let runs = site.is_applied() == Some(true);
            for (at, place) in positions.iter().enumerate() {
                if !concerns(&place.scope, &name, report.is_some_and(|report| report.wants.get(at)))
                    || tests[at].as_ref().is_some_and(|is_selected| !is_selected(site))
                {
                    continue;
                }
                let is_stored = report.is_some_and(|report| report.stored.get(at));
                let is_known = is_stored
                    || report.is_some_and(|report| report.connected)
                    || (report.is_some() && silent.is_empty());
                // The empty name is the total, in which a site without a region must count only once.
                let region = Some(site.region()).filter(|region| !region.is_empty());
                for region in std::iter::once(String::new()).chain(region) {
                    let count = counts[at].entry(region).or_default();
                    count.interested += 1;
                    count.durable += usize::from(is_stored);
                    count.applied += usize::from(is_stored && runs);
                    count.unknown_sites += usize::from(!is_known);
                }
            }
        }
    }
    let progress = |(event, regions)| CountedChange { event, regions, silent: silent.clone() };
    Ok(events.into_iter().zip(counts).map(progress).collect())
}

/// Returns whether a change in `scope` is replicated to a site. For the catalog this depends on `wants`, because only
/// the site's hub knows which apps it is interested in.
fn concerns(scope: &Scope, site: &(String, String), wants: bool) -> bool {
    match scope.kind() {
        ScopeKind::Fleet => true,
        ScopeKind::Entries { .. } | ScopeKind::Quotas { .. } => false,
        ScopeKind::Profiles { namespace } => namespace == site.0,
        ScopeKind::Site { namespace, site: own } => namespace == site.0 && own == site.1,
        ScopeKind::Catalog { namespace, .. } => namespace == site.0 && wants,
    }
}

async fn namespaces(api: &Api, positions: &[EventLocator]) -> Result<BTreeSet<String>, StatusError> {
    let mut namespaces = BTreeSet::new();
    for place in positions {
        match place.scope.namespace() {
            None => {
                let of_sites = |held: &NodeReplica| held.names(Kind::Site, None, &BTreeMap::new());
                let sites = api.read(of_sites).await?;
                namespaces.extend(sites.iter().map(|site| site.namespace().to_owned()));
                break;
            }
            Some(namespace) => {
                namespaces.insert(namespace.to_owned());
            }
        }
    }
    Ok(namespaces)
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
            counts,
        }
    }
}

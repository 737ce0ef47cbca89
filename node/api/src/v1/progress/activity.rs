//! `GET /v1/activity`: the open rollouts of a namespace, and the propagation progress of its newest changes by users.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::Uri;
use axum::{Extension, Json};
use driftless_control::authorization::check_reading_in;
use driftless_control::error::StatusError;
use driftless_core::event::Event;
use driftless_core::ids::EventId;
use driftless_model::encode;
use driftless_model::v1::progress::{ChangeProgress, NamespaceActivity, NamespaceActivityRequest};
use serde_json::Value;
use tokio::time::Instant;

use super::{CACHE_TTL_MS, count};
use crate::http::request;
use crate::v1::rollouts;
use crate::{Api, Caller};

/// Maximum number of changes, and of rollouts, per response.
const SHOWN_MAX: usize = 8;

/// Cache of the last progress count, shared by all open web UI pages.
#[derive(Default)]
pub(crate) struct LastCount(tokio::sync::Mutex<Option<CachedActivity>>);

/// Time of a progress count, the events that it covers, and the result for each.
type CachedActivity = (Instant, Vec<EventId>, Vec<ChangeProgress>);

pub(crate) async fn activity(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Json<Value>, StatusError> {
    let namespace = request::query::<NamespaceActivityRequest>(&uri)?
        .namespace
        .unwrap_or_else(|| api.local().namespace.clone());
    check_reading_in(&caller, Some(&namespace))?;
    let is_shown = |event: &Arc<Event>| {
        let document = &event.header().document;
        document.namespace() == namespace && caller.may_read_document(api.local(), document).is_ok()
    };
    let open = rollouts::unfinished(&api).await?.into_iter().filter(|open| open.namespace == namespace);
    let rollouts = open.map(|open| open.name).take(SHOWN_MAX).collect();
    let events: Vec<Arc<Event>> = api
        .recent_changes()
        .await?
        .into_iter()
        .map(|entry| entry.event)
        .filter(is_shown)
        .take(SHOWN_MAX)
        .collect();
    let changes = shared_count(&api, events).await?;
    Ok(Json(encode(&NamespaceActivity { rollouts, changes, ..Default::default() })))
}

/// Returns the progress of these events. Requests for the same events within a second share one count.
pub(super) async fn shared_count(
    api: &Api,
    events: Vec<Arc<Event>>,
) -> Result<Vec<ChangeProgress>, StatusError> {
    let mut last = api.0.activity.0.lock().await;
    let ids: Vec<EventId> = events.iter().map(|event| event.id()).collect();
    let changes = match &*last {
        Some((at, known, changes)) if *known == ids && at.elapsed() < Duration::from_millis(CACHE_TTL_MS) => {
            changes.clone()
        }
        _ => {
            let begun = Instant::now();
            let counted = count(api, events).await?;
            let changes: Vec<ChangeProgress> =
                counted.iter().map(|progress| progress.at(api.now_ms())).collect();
            // An unresponsive hub makes counting slow. Date a slow result from its end, so that waiting requests reuse
            // it.
            let at = if begun.elapsed() > Duration::from_millis(CACHE_TTL_MS / 2) {
                Instant::now()
            } else {
                begun
            };
            *last = Some((at, ids, changes.clone()));
            changes
        }
    };
    Ok(changes)
}

impl Api {
    /// Returns the time of the newest change that came from a hub.
    pub(crate) async fn newest_change_ms(&self) -> Result<Option<u64>, StatusError> {
        let changes = self.recent_changes().await?;
        let headers = changes.iter().map(|entry| entry.event.header());
        Ok(headers.filter(|header| !header.document.is_site_written()).map(|header| header.time_ms).max())
    }
}

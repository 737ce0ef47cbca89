//! `GET /v1/changes?since=N` is a long poll for the documents that changed after a log position.
//!
//! The response lists only names, and clients fetch the documents that they need. `since` is the `position` of an
//! earlier response, or the `resourceVersion` of a list. As with watches, versions from another replica are rejected.

use std::time::Duration;

use axum::Json;
use axum::extract::{Extension, State};
use axum::http::Uri;
use driftless_control::error::StatusError;
use driftless_control::feed::changes::VersionExpired;
use driftless_control::feed::expired;
use driftless_fleet::follower::ChangeCursor;
use driftless_format::time::parse_duration;
use driftless_model::encode;
use driftless_model::v1::changes::{ChangedDocumentName, ChangesRequest, ChangesResponse};
use serde_json::Value;

use crate::Api;
use crate::http::request;
use crate::http::server::RequestStop;

/// Maximum duration of a long poll.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// Default duration of a long poll, in milliseconds.
const WAIT_DEFAULT_MS: u64 = 30_000;
/// Maximum number of changes per response.
const CHANGES_MAX: usize = 1_000;

/// Responds as soon as there are changes, or with an empty list when the long poll times out.
pub(crate) async fn changes(
    State(api): State<Api>,
    stop: Option<Extension<RequestStop>>,
    uri: Uri,
) -> Result<Json<Value>, StatusError> {
    let query: ChangesRequest = request::query(&uri)?;
    let wait = wait(query.wait.as_deref(), WAIT_DEFAULT_MS)?;
    let limit = query.limit.unwrap_or(CHANGES_MAX).clamp(1, CHANGES_MAX);
    let since = match api.feeds().versions().parse(&query.since) {
        Ok(Some(number)) => Some(api.feeds().position_of(number).ok_or_else(|| expired(VersionExpired))?),
        _ => api.versions().parse(&query.since)?,
    };
    let mut positions = api.backend().positions();
    let since = since.unwrap_or(*positions.borrow());
    if *positions.borrow() <= since {
        let _permit = waiter(&api)?;
        let grown = async { drop(positions.wait_for(|position| *position > since).await) };
        wait_for(grown, wait, stop).await?;
    }
    let mut follower = ChangeCursor::after(since);
    // Clients keep the position as a cursor, so it must be durable here.
    let read = api.read(move |held| (follower.changes(held, limit), follower.position()));
    let (changes, last) = read.await?;
    let changes = changes.map_err(|error| StatusError::expired(error.to_string()))?;
    let changes = changes.iter().map(|change| ChangedDocumentName {
        kind: change.document.kind().name().to_owned(),
        namespace: change.document.namespace().to_owned(),
        name: change.document.name().to_owned(),
        deleted: change.deleted,
        created: change.created,
        resource_version: api.versions().format(change.position),
        ..Default::default()
    });
    let position = api.versions().format(last);
    Ok(Json(encode(&ChangesResponse { changes: changes.collect(), position, ..Default::default() })))
}

/// Waits until `change` completes, the client's timeout expires or the node stops. In each case the caller then
/// responds with the current state.
pub(crate) async fn wait_for(
    change: impl Future<Output = ()>,
    wait: Duration,
    stop: Option<Extension<RequestStop>>,
) -> Result<(), StatusError> {
    let mut stop = stop.map(|Extension(stop)| stop);
    tokio::select! {
        () = change => {}
        () = tokio::time::sleep(wait) => {}
        () = RequestStop::stopped(&mut stop) => {}
    }
    RequestStop::check(stop.as_ref())
}

/// Parses the client's timeout.
pub(crate) fn wait(text: Option<&str>, default_ms: u64) -> Result<Duration, StatusError> {
    let ms = match text {
        None => default_ms,
        Some(text) => parse_duration(text).ok_or_else(|| {
            StatusError::bad_request(format!("wait: {text:?} is not a duration such as 60s"))
        })?,
    };
    Ok(Duration::from_millis(ms).min(WAIT_MAX))
}

/// Acquires a permit for a watch or long poll, or fails with 429.
pub(crate) fn waiter(api: &Api) -> Result<tokio::sync::OwnedSemaphorePermit, StatusError> {
    std::sync::Arc::clone(&api.0.waiters).try_acquire_owned().map_err(|_| {
        StatusError::too_many_requests(
            "too many requests: the limit is 1024 concurrent watches and long polls",
        )
    })
}

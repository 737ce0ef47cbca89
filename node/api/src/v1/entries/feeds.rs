//! Reads of logs and change feeds from a cursor, with long polling.

use std::time::{Duration, SystemTime};

use axum::Json;
use axum::extract::Extension;
use axum::http::Uri;
use driftless_control::error::StatusError;
use driftless_control::threads::blocking;
use driftless_format::time::rfc3339;
use driftless_store::{Commit, Cursor, EntryChange, Error, FieldChange, LogEvent, Space};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::messages::{FeedChange, FeedCommit, FeedField, FeedPage, FieldWrite, LogPage, LoggedEvent};
use super::{PageBudget, SiteRequest, status_of};
use crate::http::request;
use crate::http::server::RequestStop;
use crate::v1::changes::{wait, wait_for, waiter};

/// Minimum interval between two reads of one long poll, which would otherwise wake on every commit of a busy hub.
const REREAD_AFTER: Duration = Duration::from_millis(25);

#[derive(Deserialize)]
struct CursorQuery {
    #[serde(default)]
    cursor: String,
    wait: Option<String>,
}

/// Serves the events of a log after a cursor.
pub(crate) async fn log(
    site: SiteRequest,
    stop: Option<Extension<RequestStop>>,
    uri: Uri,
) -> Result<Json<LogPage>, StatusError> {
    let name = site.path.log.clone();
    let read = move |space: &Space, cursor, mut budget: PageBudget| {
        let mut source = space.log::<Value>(&name).read(cursor);
        let (mut events, mut withdrawn) = (vec![], false);
        while budget.is_left() && !withdrawn {
            match source.next() {
                None => break,
                Some(Err(Error::Withdrawn(_))) => withdrawn = true,
                Some(event) => events.push(budget.spend(logged_event(event?))),
            }
        }
        let empty_until = (events.is_empty() && !withdrawn).then(|| source.cursor());
        Ok((LogPage { events, cursor: source.cursor().to_string(), withdrawn }, empty_until))
    };
    long_poll(&site, stop, &uri, read).await.map(Json)
}

/// Serves the commits of a space after a cursor.
pub(crate) async fn commits(
    site: SiteRequest,
    stop: Option<Extension<RequestStop>>,
    uri: Uri,
) -> Result<Json<FeedPage>, StatusError> {
    let read = |space: &Space, cursor, mut budget: PageBudget| {
        let (mut source, mut commits) = (space.changes(cursor), vec![]);
        while budget.is_left() {
            let Some(commit) = source.next() else { break };
            commits.push(budget.spend(feed_commit(commit?)));
        }
        let empty_until = commits.is_empty().then(|| source.cursor());
        Ok((FeedPage { commits, cursor: source.cursor().to_string() }, empty_until))
    };
    long_poll(&site, stop, &uri, read).await.map(Json)
}

/// Calls `read` until it yields a non-empty page or the long poll times out. For an empty page, `read` also returns the
/// cursor that it reached.
async fn long_poll<P: Send + 'static>(
    site: &SiteRequest,
    stop: Option<Extension<RequestStop>>,
    uri: &Uri,
    read: impl Fn(&Space, Cursor, PageBudget) -> Result<(P, Option<Cursor>), Error> + Clone + Send + 'static,
) -> Result<P, StatusError> {
    let query: CursorQuery = request::query(uri)?;
    let deadline = Instant::now() + wait(query.wait.as_deref(), 0)?;
    let space = site.store().await?.space(&site.path.space);
    let mut cursor = start(&space, &query.cursor).await?;
    let mut positions = site.api.backend().positions();
    loop {
        positions.mark_unchanged();
        let (read, space, budget) = (read.clone(), space.clone(), site.page_budget());
        let (page, empty_until) = blocking(move || read(&space, cursor, budget)).await?.map_err(status_of)?;
        let left = deadline.saturating_duration_since(Instant::now());
        let Some(reached) = empty_until.filter(|_| !left.is_zero()) else { return Ok(page) };
        cursor = reached;
        let _permit = waiter(&site.api)?;
        let mut has_changed = false;
        let change = async { has_changed = tokio::join!(positions.changed(), sleep(REREAD_AFTER)).0.is_ok() };
        wait_for(change, left, stop.clone()).await?;
        if !has_changed {
            return Ok(page);
        }
    }
}

async fn start(space: &Space, cursor: &str) -> Result<Cursor, StatusError> {
    let space = space.clone();
    let cursor = match cursor {
        "" | "start" => Ok(Cursor::START),
        "latest" => blocking(move || space.latest()).await?,
        cursor => cursor.parse(),
    };
    cursor.map_err(status_of)
}

fn logged_event(event: LogEvent<Value>) -> LoggedEvent {
    let LogEvent { id, value, by, reason, time, cursor, .. } = event;
    LoggedEvent { id, value, by, reason, time: timestamp(time), cursor: cursor.to_string() }
}

fn feed_commit(commit: Commit) -> FeedCommit {
    let Commit { by, reason, time, changes, is_withdrawn, cursor, .. } = commit;
    let change = |(key, change)| match change {
        EntryChange::Appended(value) => FeedChange::Append { key, value },
        EntryChange::Deleted => FeedChange::Delete { key },
        EntryChange::Written(fields) => {
            FeedChange::Write { key, fields: fields.into_iter().map(feed_field).collect() }
        }
        _ => FeedChange::Write { key, fields: vec![] },
    };
    let changes = changes.into_iter().map(change).collect();
    FeedCommit {
        by,
        reason,
        time: timestamp(time),
        changes,
        withdrawn: is_withdrawn,
        cursor: cursor.to_string(),
    }
}

fn feed_field((field, change): (String, FieldChange)) -> FeedField {
    let write = match change {
        FieldChange::Set(value) => FieldWrite::Set(value),
        FieldChange::Removed => FieldWrite::Remove,
        FieldChange::Counted => FieldWrite::Count,
        _ => FieldWrite::Edit,
    };
    FeedField { field, write }
}

fn timestamp(time: SystemTime) -> String {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    rfc3339(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

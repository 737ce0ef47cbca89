//! Kubernetes watches, streamed as JSON lines.
//!
//! A watch is a cursor into a feed and keeps no copy of the resources, so watches are cheap and a slow client delays no
//! other. A client that falls too far behind gets an `ERROR` event with code 410, and must relist.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use driftless_control::error::StatusError;
use driftless_control::feed::changes::{EventType, FeedObject, VersionExpired};
use driftless_control::feed::object::FeedKey;
use driftless_control::feed::{Feed, ReadConsistency, STATUSES_EVERY, expired};
use driftless_core::name::Document;
use driftless_model::encode;
use driftless_model::resources::watch_event::{ResourceWatchEvent, ResourceWatchEventType};
use serde::Serialize;
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, watch as signal};
use tokio::time::{Instant, sleep_until};

use super::filter::ListFilter;
use super::lists::{PART_BYTES, candidates, large, shown_as_table};
use super::table::{RowObject, table};
use crate::Api;
use crate::http::request::{ListQuery, is_true};
use crate::http::server::RequestStop;

/// Maximum duration of a watch, after which clients reconnect.
const WATCH_MAX: Duration = Duration::from_secs(3_600);
/// Interval between `BOOKMARK` events.
const BOOKMARK_EVERY: Duration = Duration::from_secs(30);

/// Serves a watch request.
pub(crate) async fn watch(
    api: Api,
    feed: Arc<Feed>,
    filter: ListFilter,
    query: &ListQuery,
    as_table: bool,
    stop: Option<RequestStop>,
) -> Result<Response, StatusError> {
    let permit = Arc::clone(&api.0.waiters).try_acquire_owned().map_err(|_| {
        StatusError::too_many_requests(
            "too many requests: the limit is 1024 concurrent watches and long polls",
        )
    })?;
    let only = filter.only_document();
    feed.is_watched.fetch_or(only.is_none(), std::sync::atomic::Ordering::Relaxed);
    let sends_initial = is_true(query.send_initial_events.as_deref());
    let start = api.feeds().versions().parse(&query.resource_version);
    // As in Kubernetes, a timeout of 0 means the server's default.
    let lasts = query.timeout_seconds.filter(|seconds| *seconds > 0).map_or(WATCH_MAX, Duration::from_secs);
    let mut watcher = ResourceWatcher {
        durable: api.node().positions(),
        feed_updates: feed.subscribe(),
        after: 0,
        initial: Vec::new(),
        created: None,
        needs_initial_bookmark: false,
        ends_at: Instant::now() + lasts.min(WATCH_MAX),
        bookmark_at: Instant::now() + BOOKMARK_EVERY,
        bookmarks: is_true(query.allow_watch_bookmarks.as_deref()),
        as_table,
        rows: query.rows(),
        failure: None,
        is_over: false,
        stop,
        only,
        status_due: Instant::now(),
        feed,
        filter,
        api,
        _permit: permit,
    };
    match start {
        Ok(Some(start)) if !sends_initial => watcher.resume(start).await?,
        Ok(_) => watcher.begin(sends_initial || query.send_initial_events.is_none()).await?,
        // Clients expect 410 as an event in the stream. Many never relist after an HTTP error.
        Err(error) if error.reason() == "Expired" => {
            let is_resumed = !sends_initial && watcher.follow_large_list(&query.resource_version).await?;
            watcher.failure = (!is_resumed).then_some(error);
        }
        Err(error) => return Err(error),
    }
    watcher.needs_initial_bookmark = sends_initial && watcher.bookmarks;
    let parts = futures_util::stream::unfold(watcher, async |mut watcher| {
        let lines = watcher.next().await?;
        Some((Ok::<_, std::convert::Infallible>(Bytes::from(lines)), watcher))
    });
    Ok(([(header::CONTENT_TYPE, "application/json")], Body::from_stream(parts)).into_response())
}

struct ResourceWatcher {
    api: Api,
    feed: Arc<Feed>,
    filter: ListFilter,
    durable: signal::Receiver<u64>,
    feed_updates: signal::Receiver<u64>,
    /// Number of the last change that has been processed for the client.
    after: u64,
    /// Initial objects still to be sent, newest first (they are popped from the end).
    initial: Vec<Arc<FeedObject>>,
    /// When resuming after an uncached list, the initial objects that were created since; the others are sent as
    /// `MODIFIED`.
    created: Option<BTreeSet<FeedKey>>,
    /// Whether the `initial-events-end` bookmark is still to be sent.
    needs_initial_bookmark: bool,
    ends_at: Instant,
    bookmark_at: Instant,
    bookmarks: bool,
    as_table: bool,
    rows: RowObject,
    /// The document that the client watches by name, in which case no other is read.
    only: Option<Document>,
    /// Time at which the status of `only` is next refreshed.
    status_due: Instant,
    /// Error to send as the first and only event, if the watch cannot start.
    failure: Option<StatusError>,
    is_over: bool,
    stop: Option<RequestStop>,
    _permit: OwnedSemaphorePermit,
}

/// The metadata of a bookmark, which has no name.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BookmarkMetadata {
    resource_version: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<&'static str, &'static str>,
}

impl ResourceWatcher {
    /// Starts at the feed's current version, and queues the current objects if `wants_initial` is set.
    async fn begin(&mut self, wants_initial: bool) -> Result<(), StatusError> {
        self.catch_up(ReadConsistency::Statuses).await?;
        let changes = self.feed.changes();
        self.after = changes.last();
        if !wants_initial {
            return Ok(());
        }
        let selected = candidates(&changes, self.only.as_ref(), None)
            .filter(|object| self.filter.lists_object(&self.feed, object));
        self.initial = selected.cloned().collect();
        // Send in ascending version order, because the client may resume from any version that it has seen.
        self.initial.sort_by_key(|object| std::cmp::Reverse(object.number));
        Ok(())
    }

    /// Starts after a version of the feed, or makes the client list again if the feed lacks events since then.
    async fn resume(&mut self, version: u64) -> Result<(), StatusError> {
        self.after = version;
        self.catch_up(ReadConsistency::Documents).await?;
        let is_watched = |document: &Document| self.filter.is_about(document);
        if !self.feed.can_resume(&self.api, version, self.only.as_ref(), is_watched).await? {
            self.failure = Some(expired(VersionExpired));
        }
        Ok(())
    }

    /// Updates the watched objects, and returns the time at which their statuses are next due.
    async fn catch_up(&mut self, need: ReadConsistency) -> Result<Option<Instant>, StatusError> {
        let Some(document) = &self.only else { return self.feed.catch_up(&self.api, need).await };
        let is_due = Instant::now() >= self.status_due;
        self.feed.one(&self.api, document, if is_due { ReadConsistency::Statuses } else { need }).await?;
        if is_due {
            self.status_due = Instant::now() + STATUSES_EVERY;
        }
        Ok(self.feed.has_statuses().then_some(self.status_due))
    }

    /// Resumes from the version of a list that bypassed the feed. Returns false if the client must relist.
    ///
    /// The watch first sends the objects written since, and every site, because its status may have changed. It cannot
    /// report deletions, so any deletion forces a relist.
    async fn follow_large_list(&mut self, version: &str) -> Result<bool, StatusError> {
        let Ok(Some(position)) = self.api.versions().parse(version) else { return Ok(false) };
        if !large::is_large(&self.api, &self.feed).await? {
            return Ok(false);
        }
        self.begin(true).await?;
        let filter = self.filter.clone();
        let changed = self.api.read(move |held| {
            let changes = held.changes(position, usize::MAX).ok()?.into_iter();
            Some(changes.filter(|change| filter.is_about(&change.document)).collect::<Vec<_>>())
        });
        let Some(changes) = changed.await? else { return Ok(false) };
        let mut changed: BTreeSet<FeedKey> =
            changes.iter().map(|change| FeedKey::of(&change.document)).collect();
        self.initial.retain(|object| changed.remove(&object.name) || object.state.status.is_some());
        self.created = Some(
            changes
                .iter()
                .filter(|change| change.created)
                .map(|change| FeedKey::of(&change.document))
                .collect(),
        );
        Ok(changed.is_empty())
    }

    /// Returns the next lines, or `None` at the end of the watch.
    async fn next(&mut self) -> Option<String> {
        let mut lines = String::new();
        while lines.is_empty() {
            if self.is_over {
                return None;
            }
            if let Err(error) = self.step(&mut lines).await {
                lines.push_str(&ResourceWatchEvent::line(ResourceWatchEventType::Error, error.to_json()));
                self.is_over = true;
            }
        }
        Some(lines)
    }

    /// Appends pending events to `lines`, or waits until there may be some.
    async fn step(&mut self, lines: &mut String) -> Result<(), StatusError> {
        RequestStop::check(self.stop.as_ref())?;
        self.failure.take().map_or(Ok(()), Err)?;
        while lines.len() < PART_BYTES {
            let Some(object) = self.initial.pop() else { break };
            let is_new = self.created.as_ref().is_none_or(|created| created.contains(&object.name));
            self.write(
                lines,
                if is_new { EventType::Added } else { EventType::Modified },
                &object,
                object.number,
            );
        }
        if self.initial.is_empty() && std::mem::take(&mut self.needs_initial_bookmark) {
            self.bookmark(lines, BTreeMap::from([("k8s.io/initial-events-end", "true")]));
        }
        if lines.is_empty() {
            self.take_changes(lines)?;
        }
        if !lines.is_empty() {
            return Ok(());
        }
        self.durable.mark_unchanged();
        self.feed_updates.mark_unchanged();
        let poll_at = self.catch_up(ReadConsistency::Documents).await?;
        self.take_changes(lines)?;
        if !lines.is_empty() {
            return Ok(());
        }
        let bookmark_at = self.bookmarks.then_some(self.bookmark_at);
        let wake_at = [Some(self.ends_at), bookmark_at, poll_at].into_iter().flatten().min();
        tokio::select! {
            changed = self.durable.changed() => {
                // The node is stopping, so end the watch cleanly and let the client relist elsewhere.
                self.is_over |= changed.is_err();
            }
            _ = self.feed_updates.changed() => {}
            () = RequestStop::stopped(&mut self.stop) => self.is_over = true,
            () = sleep_until(wake_at.unwrap_or(self.ends_at)) => {}
        }
        let now = Instant::now();
        self.is_over |= now >= self.ends_at;
        if self.bookmarks && now >= self.bookmark_at {
            self.bookmark_at = now + BOOKMARK_EVERY;
            self.bookmark(lines, BTreeMap::new());
        }
        Ok(())
    }

    /// Appends the next changes that match the client's filter to `lines`, up to one chunk.
    fn take_changes(&mut self, lines: &mut String) -> Result<(), StatusError> {
        while lines.len() < PART_BYTES {
            // The object is rendered after the feed's lock is released.
            let next = self.feed.changes().after(self.after).map_err(expired)?.find_map(|change| {
                self.after = change.number;
                let (event, object) = change.event(|object| self.filter.lists_object(&self.feed, object))?;
                Some((event, Arc::clone(object)))
            });
            let Some((event, object)) = next else { break };
            self.write(lines, event, &object, self.after);
        }
        Ok(())
    }

    fn write(&self, lines: &mut String, event: EventType, object: &FeedObject, number: u64) {
        let version = self.api.feeds().versions().format(number);
        if self.as_table {
            let table = shown_as_table(&self.api, &self.feed, object, version, self.rows);
            lines.push_str(&ResourceWatchEvent::line(event.name().into(), table));
            return;
        }
        lines.extend([r#"{"type":""#, event.name(), r#"","object":"#]);
        object.state.write_to(lines, self.feed.opening(), &version);
        lines.push_str("}\n");
    }

    fn bookmark(&self, lines: &mut String, annotations: BTreeMap<&'static str, &'static str>) {
        let resource_version = self.api.feeds().versions().format(self.after);
        let metadata = encode(&BookmarkMetadata { resource_version, annotations });
        let subject = self.feed.subject();
        let object = if self.as_table {
            // Go's decoder reads the version from the table's own metadata.
            table(subject, &[], metadata, self.rows, 0)
        } else {
            json!({"apiVersion": subject.api_version(), "kind": subject.name(), "metadata": metadata})
        };
        lines.push_str(&ResourceWatchEvent::line(ResourceWatchEventType::Bookmark, object));
    }
}

//! Paginated lists of a feed's objects, as JSON or as a `Table`.

pub(super) mod large;

use std::sync::Arc;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use driftless_control::error::{ResourceName, StatusCause, StatusError};
use driftless_control::feed::ResourceType;
use driftless_control::feed::changes::FeedObject;
use driftless_control::feed::object::FeedKey;
use driftless_control::feed::{Feed, ReadConsistency};
use driftless_control::read_model::presence::with_times;
use driftless_control::resource_version::ResourceVersionCodec;
use driftless_control::threads::blocking;
use driftless_core::name::{Document, Kind};
use driftless_model::encode;
use driftless_model::meta::ListMeta;
use serde_json::Value;

use super::filter::ListFilter;
use super::table::{RowObject, table};
use crate::Api;
use crate::http::request::{ListQuery, is_true};

/// Buffer size at which a chunk of a streamed response is sent, in bytes.
pub(super) const PART_BYTES: usize = 64 << 10;

/// Lists the current objects that a filter selects.
///
/// With a `limit`, the response has a `continue` token that contains the version of the first page and the last name on
/// this one. Pages are not a consistent snapshot: each shows the current state, and a watch from the first page's
/// version delivers the changes in between. Another node can therefore serve the next page, but a watch there must
/// relist.
pub(super) async fn list(
    api: &Api,
    feed: Arc<Feed>,
    filter: &ListFilter,
    query: &ListQuery,
    wants_table: bool,
) -> Result<Response, StatusError> {
    let versions = api.feeds().versions();
    // The current state satisfies any version of this feed, unless the client requests an exact match.
    let wanted = versions.parse(&query.resource_version)?;
    let exactly = wanted.filter(|_| query.resource_version_match == "Exact");
    let from = ContinueToken::parse(&query.continued)?;
    // As in Kubernetes, `resourceVersion=0` ignores the limit and returns a single page. Informers start this way.
    let is_any = query.resource_version == "0" && from.is_none();
    let limit = query.limit.filter(|limit| *limit > 0 && !is_any);
    let limit = limit.and_then(|limit| usize::try_from(limit).ok());
    if let Some(limit) = limit.filter(|_| exactly.is_none() && filter.site().is_none())
        && large::should_bypass_feed(api, &feed, from.as_ref()).await?
    {
        return large::page(api, feed, filter, from, limit, wants_table.then(|| query.rows())).await;
    }
    feed.catch_up(api, need(api, filter.site()).await).await?;
    let limit = limit.unwrap_or(usize::MAX);
    let after = from.as_ref().map(|from| &from.after);
    let mut objects = Vec::new();
    let mut left = 0;
    let last = {
        let changes = feed.changes();
        for object in changes.objects(after).filter(|object| filter.lists_object(&feed, object)) {
            if objects.len() < limit {
                objects.push(Arc::clone(object));
            } else {
                left += 1;
            }
        }
        changes.last()
    };
    if exactly.is_some_and(|exactly| exactly != last) {
        return Err(StatusError::expired(
            "lists serve only the latest resourceVersion; list again without this version",
        ));
    }
    let version = from.map_or_else(|| versions.format(last), |from| from.version);
    let mut metadata = ListMeta::at_version(version.clone());
    if let Some(last) = objects.last().filter(|_| left > 0) {
        metadata.continue_token = ContinueToken { version, after: last.name.clone() }.to_text();
        metadata.remaining_item_count = (!filter.has_selector()).then_some(left);
    }
    let metadata = encode(&metadata);
    if !wants_table {
        return Ok(json_list(&feed, versions, &metadata, objects));
    }
    let rows = query.rows();
    let api = api.clone();
    // Rendering thousands of rows takes milliseconds, so it runs on a blocking thread to avoid delaying other requests.
    let table = blocking(move || {
        let resource = |object: &Arc<FeedObject>| object.to_json(&feed, &versions.format(object.number));
        let resources = objects.iter().map(resource).collect();
        shown_as_table(&api, feed.subject(), resources, metadata, rows)
    });
    Ok(Json(table.await?).into_response())
}

/// Rejects incompatible combinations of list and watch parameters, as Kubernetes does.
pub(super) fn check_options(query: &ListQuery) -> Result<(), StatusError> {
    const MATCH: &str = "resourceVersionMatch";
    let version = query.resource_version.as_str();
    let matching = query.resource_version_match.as_str();
    let sends = query.send_initial_events.is_some();
    let is_known = matches!(matching, "" | "Exact" | "NotOlderThan");
    let has_match = !matching.is_empty();
    let refusals = if is_true(query.watch.as_deref()) {
        vec![
            (sends && matching != "NotOlderThan", MATCH, "sendInitialEvents needs NotOlderThan"),
            (!sends && has_match, MATCH, "a watch accepts it only with sendInitialEvents"),
        ]
    } else {
        vec![
            (!is_known, MATCH, "supported values: \"Exact\", \"NotOlderThan\""),
            (has_match && version.is_empty(), MATCH, "it needs a resourceVersion"),
            (has_match && !query.continued.is_empty(), MATCH, "it cannot be combined with continue"),
            (matching == "Exact" && version == "0", MATCH, "no list has exactly the version 0"),
            (sends, "sendInitialEvents", "only watches accept it"),
        ]
    };
    let cause =
        |(_, field, why): (bool, &str, &str)| StatusCause { field: field.into(), message: why.into() };
    let causes: Vec<StatusCause> = refusals.into_iter().filter(|(applies, ..)| *applies).map(cause).collect();
    if !causes.is_empty() {
        return Err(StatusError::invalid(ResourceName { plural: "", kind: "ListOptions", name: "" }, causes));
    }
    if !query.continued.is_empty() && !matches!(version, "" | "0") {
        return Err(StatusError::bad_request("resourceVersion cannot be combined with continue"));
    }
    Ok(())
}

/// Renders a response with one object.
pub(super) fn one(
    api: &Api,
    feed: &Feed,
    object: &FeedObject,
    query: &ListQuery,
    wants_table: bool,
) -> Response {
    let version = api.feeds().versions().format(object.number);
    if wants_table {
        let metadata = encode(&ListMeta::at_version(version.clone()));
        let resources = vec![object.to_json(feed, &version)];
        return Json(shown_as_table(api, feed.subject(), resources, metadata, query.rows())).into_response();
    }
    let mut text = String::new();
    object.state.write_to(&mut text, &feed.opening(), &version);
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}

/// Returns the consistency required for reading one site, or several for `None`.
///
/// A client may poll one site until its `Synced` condition is true, so that site's presence must reflect all durable
/// events.
pub(super) async fn need(api: &Api, site: Option<Document>) -> ReadConsistency {
    let Some(site) = site else { return ReadConsistency::Statuses };
    api.backend().look_again().await;
    ReadConsistency::Site(site)
}

/// Renders resources of a feed as a table.
pub(super) fn shown_as_table(
    api: &Api,
    subject: ResourceType,
    resources: Vec<Value>,
    metadata: Value,
    rows: RowObject,
) -> Value {
    let resources: Vec<Value> = match subject {
        ResourceType::Documents(Kind::Site) => {
            resources.into_iter().map(|site| with_times(api, site)).collect()
        }
        _ => resources,
    };
    table(subject, &resources, metadata, rows, api.now_ms())
}

/// Streams a JSON list in chunks, so that a long list is never fully serialised in memory.
fn json_list(
    feed: &Feed,
    versions: ResourceVersionCodec,
    metadata: &Value,
    objects: Vec<Arc<FeedObject>>,
) -> Response {
    let opening = feed.opening();
    let mut text = list_opening(feed, metadata);
    let mut objects = objects.into_iter().peekable();
    let mut is_over = false;
    let parts = std::iter::from_fn(move || {
        if is_over {
            return None;
        }
        while text.len() < PART_BYTES {
            let Some(object) = objects.next() else { break };
            object.write_to(&mut text, &opening, versions);
            if objects.peek().is_some() {
                text.push(',');
            }
        }
        is_over = objects.peek().is_none();
        if is_over {
            text.push_str("]}");
        }
        Some(Ok::<_, std::convert::Infallible>(Bytes::from(std::mem::take(&mut text))))
    });
    let body = Body::from_stream(futures_util::stream::iter(parts));
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Returns the JSON of a list up to its first item.
fn list_opening(feed: &Feed, metadata: &Value) -> String {
    let (api_version, kind) = (feed.subject().api_version(), feed.subject().name());
    format!(r#"{{"kind":"{kind}List","apiVersion":"{api_version}","metadata":{metadata},"items":["#)
}

/// Decoded `continue` token: where the next page of a list starts.
struct ContinueToken {
    /// Version of the first page.
    version: String,
    after: FeedKey,
}

impl ContinueToken {
    /// Parses a token, which may come from another node. Returns `None` for an empty string.
    fn parse(token: &str) -> Result<Option<Self>, StatusError> {
        if token.is_empty() {
            return Ok(None);
        }
        let parts: Vec<&str> = token.split('/').collect();
        match parts[..] {
            [version, namespace, name] if version.parse::<u64>().is_ok() => {
                Ok(Some(Self { version: version.to_owned(), after: FeedKey::new(namespace, name) }))
            }
            _ => Err(StatusError::bad_request("continue key is not valid: list again from the start")),
        }
    }

    fn to_text(&self) -> String {
        format!("{}/{}/{}", self.version, self.after.namespace, self.after.name)
    }
}

//! Paginated lists of a feed's objects, as JSON or as a `Table`.

mod body;
pub(super) mod large;

use std::sync::Arc;

use axum::Json;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use driftless_control::error::{ResourceName, StatusCause, StatusError};
use driftless_control::feed::changes::{FeedObject, FeedState};
use driftless_control::feed::object::FeedKey;
use driftless_control::feed::{Feed, ReadConsistency};
use driftless_core::name::{Document, Kind};
use driftless_model::encode;
use driftless_model::meta::ListMeta;
use serde_json::Value;

use self::body::ListBody;
use super::filter::ListFilter;
use super::table::{RowObject, RowSource, table_of_rows};
use crate::Api;
use crate::http::request::{ListQuery, is_true, wants_table};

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
    headers: &HeaderMap,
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
    let body = ListBody::new(api, Arc::clone(&feed), wants_table(headers).then(|| query.rows()));
    let only = filter.only_document();
    let may_bypass = (limit.is_some() || body.rows.is_some()) && exactly.is_none() && only.is_none();
    // kubectl fetches all pages, but only five a second. Kubernetes lets a server ignore the limit.
    let limit = limit.filter(|_| body.rows.is_none() || !is_kubectl(headers));
    if may_bypass && large::should_bypass_feed(api, &feed, from.as_ref()).await? {
        return large::list(body, filter.clone(), from, limit).await;
    }
    match &only {
        Some(document) => drop(current(api, &feed, document).await?),
        None => drop(feed.catch_up(api, ReadConsistency::Statuses).await?),
    }
    let limit = limit.unwrap_or(usize::MAX);
    let after = from.as_ref().map(|from| &from.after);
    let mut objects = Vec::new();
    let mut left = 0;
    let last = {
        let changes = feed.changes();
        for object in
            candidates(&changes, only.as_ref(), after).filter(|object| filter.lists_object(&feed, object))
        {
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
    Ok(body.respond(objects, metadata))
}

/// Returns the objects that sort after `after`: all of them, or `only` that of one document.
pub(super) fn candidates<'a>(
    changes: &'a FeedState,
    only: Option<&Document>,
    after: Option<&FeedKey>,
) -> impl Iterator<Item = &'a Arc<FeedObject>> {
    let one = only.and_then(|document| changes.object(&FeedKey::of(document)));
    let all = only.is_none().then(|| changes.objects(after));
    one.filter(|object| after < Some(&object.name)).into_iter().chain(all.into_iter().flatten())
}

fn is_kubectl(headers: &HeaderMap) -> bool {
    headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"kubectl"))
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
        return Json(shown_as_table(api, feed, object, version, query.rows())).into_response();
    }
    let mut text = String::new();
    object.state.write_to(&mut text, feed.opening(), &version);
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}

/// Returns one object with its current status.
pub(super) async fn current(
    api: &Api,
    feed: &Arc<Feed>,
    document: &Document,
) -> Result<Option<Arc<FeedObject>>, StatusError> {
    // A client may poll one site until its `Synced` condition is true, so its presence must reflect all durable events.
    if document.kind() == Kind::Site {
        api.backend().refresh_presence_of(document.scope()).await;
    }
    feed.one(api, document, ReadConsistency::Statuses).await
}

/// Renders one object of a feed as a table.
pub(super) fn shown_as_table(
    api: &Api,
    feed: &Feed,
    object: &FeedObject,
    version: String,
    rows: RowObject,
) -> Value {
    let sources = vec![RowSource::of(api, feed, object, &version, rows)];
    encode(&table_of_rows(feed.subject(), sources, ListMeta::at_version(version), rows, api.now_ms()))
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

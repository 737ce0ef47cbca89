//! Uncached list pages, read directly from the replica, for kinds with very many documents.
//!
//! A feed keeps every object of its kind with its status, which takes a gigabyte for 100,000 sites, too much to spend
//! on a list alone. These pages carry log versions, from which a watch can resume. Once a kind has been watched, its
//! lists come from its feed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Json;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use driftless_control::error::StatusError;
use driftless_control::feed::Feed;
use driftless_control::feed::ResourceType;
use driftless_control::feed::object::render_stored;
use driftless_control::feed::object::{EncodedResource, FeedKey, FeedObjectState, text_of};
use driftless_control::read_model::sites::statuses_of_page;
use driftless_control::threads::blocking;
use driftless_core::name::Kind;
use driftless_core::replica::View;
use driftless_model::encode;
use driftless_model::meta::ListMeta;
use driftless_model::meta::MetadataField;
use driftless_model::meta::MetadataMut;
use driftless_model::meta::ResourceField;
use driftless_model::meta::ResourceMut;
use serde_json::Value;

use super::{ContinueToken, list_opening, shown_as_table};
use crate::Api;
use crate::kubernetes::filter::ListFilter;
use crate::kubernetes::table::RowObject;

/// Maximum number of documents of a kind for which a list populates a feed. A hub is designed for 10,000 sites.
const FEED_DOCUMENTS_MAX: usize = 20_000;
/// Maximum number of objects per page. Kubernetes allows a server to return fewer than the client's limit.
const PAGE_MAX: usize = 500;

/// Returns whether a page should be read from the replica instead of the feed. A list that started on the replica
/// continues there.
pub(super) async fn should_bypass_feed(
    api: &Api,
    feed: &Feed,
    from: Option<&ContinueToken>,
) -> Result<bool, StatusError> {
    let is_continuation = from.is_some_and(|from| matches!(api.versions().parse(&from.version), Ok(Some(_))));
    Ok((is_continuation || !feed.is_watched.load(Ordering::Relaxed)) && is_large(api, feed).await?)
}

/// Returns whether a kind has too many documents for a feed. Profiles always use a feed, because their status requires
/// one.
pub(in crate::kubernetes) async fn is_large(api: &Api, feed: &Feed) -> Result<bool, StatusError> {
    match feed.subject() {
        ResourceType::Documents(Kind::Profile) | ResourceType::Namespaces => Ok(false),
        ResourceType::Documents(kind) => {
            Ok(api.read_briefly(move |held| held.count(kind)).await? > FEED_DOCUMENTS_MAX)
        }
    }
}

/// Serves one page from the replica: as a `Table` if `rows` is set, and otherwise as JSON.
pub(super) async fn page(
    api: &Api,
    feed: Arc<Feed>,
    filter: &ListFilter,
    from: Option<ContinueToken>,
    limit: usize,
    rows: Option<RowObject>,
) -> Result<Response, StatusError> {
    let version = api.versions().format(*api.backend().positions().borrow());
    let mut from = from.unwrap_or(ContinueToken { version, after: FeedKey::new("", "") });
    let mut metadata = ListMeta::at_version(from.version.clone());
    let mut found: Vec<View> = vec![];
    let mut is_sparse = false;
    loop {
        let (own, after, wanted) = (filter.clone(), from.after.clone(), limit.min(PAGE_MAX));
        let mut names = api
            .read(move |held| own.names_after(held, (&after.namespace, &after.name), PAGE_MAX, is_sparse))
            .await?;
        let Some(last) = names.last() else { break };
        from.after = FeedKey::of(last);
        names.retain(|document| filter.is_about(document));
        found.extend(
            api.undamaged_views(names).await?.into_iter().filter(|view| filter.selects(&view.resource)),
        );
        is_sparse |= found.len() * 2 < PAGE_MAX;
        if found.len() >= wanted {
            found.truncate(wanted);
            from.after = FeedKey::of(&found[wanted - 1].document);
            metadata.continue_token = from.to_text();
            break;
        }
    }
    let metadata = encode(&metadata);
    let statuses = statuses_of_page(api, &found).await?;
    let (api, objects) = (api.clone(), found.into_iter().zip(statuses).collect());
    blocking(move || match rows {
        None => as_json(&api, &feed, &metadata, objects),
        Some(rows) => as_table(&api, &feed, metadata, objects, rows),
    })
    .await
}

/// Documents, each with the status that the node computes for it.
type ViewsWithStatus = Vec<(View, Option<Value>)>;

fn as_json(api: &Api, feed: &Feed, metadata: &Value, objects: ViewsWithStatus) -> Response {
    let opening = feed.opening();
    let text = |(view, status): &(View, Option<Value>)| {
        let written = Arc::new(EncodedResource::of(view, status.is_some()));
        let state = FeedObjectState {
            position: view.version,
            written,
            status: status.as_ref().map(|status| text_of(status).into()),
        };
        let mut text = String::new();
        state.write_to(&mut text, &opening, &api.versions().format(view.version));
        text
    };
    let items =
        api.threads().spread(&objects, |objects| objects.iter().map(text).collect::<Vec<_>>()).concat();
    let text = format!("{}{}]}}", list_opening(feed, metadata), items.join(","));
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}

fn as_table(api: &Api, feed: &Feed, metadata: Value, objects: ViewsWithStatus, rows: RowObject) -> Response {
    let resources = objects.into_iter().map(|(view, status)| {
        let mut resource = match rows {
            // Table cells use none of the metadata that differs between the stored and the served form.
            RowObject::None => Arc::unwrap_or_clone(view.resource),
            // `managedFields` would make up half of each row, and no table shows it.
            RowObject::Metadata => {
                let mut resource = driftless_control::metadata::to_served_with_ownership(&view.resource).0;
                MetadataMut::of(&mut resource)
                    .set(MetadataField::ResourceVersion, api.versions().format(view.version));
                resource
            }
            RowObject::Whole => render_stored(api, &view),
        };
        if let Some(status) = status {
            ResourceMut::new(&mut resource).set(ResourceField::Status, status);
        }
        resource
    });
    Json(shown_as_table(api, feed.subject(), resources.collect(), metadata, rows)).into_response()
}

//! Read-only namespaces: the node's own, and all that contain documents.
//!
//! Namespaces are not stored as documents. The node derives them so that clients that list them first do not fail.

use axum::Json;
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use driftless_control::authorization::check_reading_in;
use driftless_control::error::{ResourceName, StatusError};
use driftless_control::feed::ReadConsistency;
use driftless_control::feed::ResourceType;
use driftless_control::feed::object::FeedKey;
use driftless_control::feed::source::namespace;
use driftless_core::name::is_label;
use serde_json::json;

use super::filter::ListFilter;
use super::table::table;
use super::{lists, watch};
use crate::http::request::{self, ListQuery, is_true, wants_table};
use crate::http::server::RequestStop;
use crate::{Api, Caller};

/// `GET /api/v1/namespaces`: a list, or a watch.
pub(crate) async fn list(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    stop: Option<Extension<RequestStop>>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, StatusError> {
    let query: ListQuery = request::query(&uri)?;
    lists::check_options(&query)?;
    let filter = ListFilter::of_namespaces(&api, caller, &query)?;
    let feed = api.feed(ResourceType::Namespaces);
    let wants_table = wants_table(&headers);
    if is_true(query.watch.as_deref()) {
        return watch::watch(api, feed, filter, &query, wants_table, stop.map(|Extension(stop)| stop)).await;
    }
    lists::list(&api, feed, &filter, &query, &headers).await
}

/// `GET /api/v1/namespaces/{name}`. Every valid name is a namespace, because writing into it creates it.
pub(crate) async fn read(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, StatusError> {
    let query: ListQuery = request::query(&uri)?;
    check_reading_in(&caller, Some(&name))?;
    if !is_label(&name) {
        return Err(StatusError::not_found(ResourceName {
            plural: "namespaces",
            kind: "Namespace",
            name: &name,
        }));
    }
    let feed = api.feed(ResourceType::Namespaces);
    feed.catch_up(&api, ReadConsistency::Documents).await?;
    if let Some(object) = feed.changes().object(&FeedKey::new("", &name)) {
        return Ok(lists::one(&api, &feed, object, &query, wants_table(&headers)));
    }
    let found = namespace(&name);
    if wants_table(&headers) {
        let rows = table(ResourceType::Namespaces, &[found], json!({}), query.rows(), api.now_ms());
        return Ok(Json(rows).into_response());
    }
    Ok(Json(found).into_response())
}

/// Rejects writes to namespaces with an explanation, because Kubernetes users tend to create a namespace first.
pub(crate) async fn not_written() -> StatusError {
    StatusError::method_not_allowed(
        "clients cannot create or delete a namespace: it exists while it holds a resource. Create or delete \
         its resources instead",
    )
}

//! Read-only namespaces: the node's own, and all that contain documents.
//!
//! Namespaces are not stored as documents. The node derives them so that clients that list them first do not fail.

use axum::Json;
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use driftless_control::authorization::check_reading_in;
use driftless_control::error::{Named, StatusError};
use driftless_control::feed::Need;
use driftless_control::feed::Subject;
use driftless_control::feed::object::Name;
use driftless_control::feed::source::namespace;
use driftless_core::name::is_label;
use serde_json::json;

use super::filter::Filter;
use super::table::table;
use super::{lists, watch};
use crate::http::request::{self, ListQuery, is_true, wants_table};
use crate::http::server::Stop;
use crate::{Api, Caller};

/// `GET /api/v1/namespaces`: a list, or a watch.
pub(crate) async fn list(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    stop: Option<Extension<Stop>>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, StatusError> {
    let query: ListQuery = request::query(&uri)?;
    lists::check_options(&query)?;
    let filter = Filter::of_namespaces(&api, caller, &query)?;
    let feed = api.feed(Subject::Namespaces);
    let wants_table = wants_table(&headers);
    if is_true(query.watch.as_deref()) {
        return watch::watch(api, feed, filter, &query, wants_table, stop.map(|Extension(stop)| stop)).await;
    }
    lists::list(&api, feed, &filter, &query, wants_table).await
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
        return Err(StatusError::not_found(Named { plural: "namespaces", kind: "Namespace", name: &name }));
    }
    let feed = api.feed(Subject::Namespaces);
    feed.catch_up(&api, Need::Documents).await?;
    if let Some(object) = feed.changes().object(&Name::new("", &name)) {
        return Ok(lists::one(&api, &feed, object, &query, wants_table(&headers)));
    }
    let found = namespace(&name);
    if wants_table(&headers) {
        let rows = table(Subject::Namespaces, &[found], json!({}), query.rows(), api.now_ms());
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

//! `GET /v1/config` serves an edge's active configuration to applications at the site.
//!
//! The ETag is the `configHash`. With `If-None-Match` and `?wait=60s` it is a long poll, which returns when the
//! configuration changes, or with 304 on timeout.

use axum::extract::{Extension, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use driftless_control::authorization::check_reading_site;
use driftless_control::error::StatusError;
use driftless_core::name::{Document, Kind};
use driftless_model::decode;
use driftless_model::resources::site_status::ConfigHashView;
use serde::Deserialize;
use serde_json::Value;

use crate::http::request;
use crate::http::server::RequestStop;
use crate::v1::changes::{wait, wait_for, waiter};
use crate::{Api, Caller};

#[derive(Deserialize)]
struct ConfigQuery {
    wait: Option<String>,
}

/// Serves the active configuration.
pub(crate) async fn config(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    stop: Option<Extension<RequestStop>>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, StatusError> {
    let query: ConfigQuery = request::query(&uri)?;
    let wait = wait(query.wait.as_deref(), 0)?;
    let Some(mut active) = api.backend().active() else {
        return Err(StatusError::bad_request(
            "this node is a hub and runs no configuration; ask an edge, or POST /v1/resolve for what a site should run",
        ));
    };
    let own = api.local().site.as_ref();
    if let Some(site) = own.and_then(|(namespace, site)| Document::new(Kind::Site, namespace, site).ok()) {
        check_reading_site(&api, &caller, &site)?;
    }
    let is_modified = |active: &Option<std::sync::Arc<Value>>| match active {
        Some(active) => !request::matches_if_none_match(&headers, hash_of(active)),
        None => false,
    };
    if !wait.is_zero() && !is_modified(&active.borrow()) {
        let _permit = waiter(&api)?;
        let modified = async { drop(active.wait_for(|active| is_modified(active)).await) };
        wait_for(modified, wait, stop).await?;
    }
    let current = active.borrow().clone();
    let Some(current) = current else {
        return Err(StatusError::unavailable(
            "this edge has no active configuration yet; see its site's conditions",
        ));
    };
    let etag = HeaderValue::from_str(&format!("\"{}\"", hash_of(&current))).map_err(StatusError::internal)?;
    Ok(if is_modified(&Some(std::sync::Arc::clone(&current))) {
        ([(header::ETAG, etag)], axum::Json(&*current)).into_response()
    } else {
        (StatusCode::NOT_MODIFIED, [(header::ETAG, etag)]).into_response()
    })
}

fn hash_of(active: &Value) -> &str {
    decode::<ConfigHashView<'_>>(active).config_hash.unwrap_or_default()
}

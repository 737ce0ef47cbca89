//! `GET /v1/trace/…` shows how far a change has propagated, hop by hop, and why it stopped.
//!
//! `/v1/trace/{event}` traces an event. `/v1/trace/{kind}/{namespace}/{name}` traces the last effective event
//! of a document. `?site=` limits the response to one site.

use crate::http::request;
use crate::{Api, Caller};
use axum::Json;
use axum::extract::{Extension, Path, State as Shared};
use axum::http::Uri;
use driftless_control::authorization::check_reading_site;
use driftless_control::documents::readable;
use driftless_control::error::StatusError;
use driftless_control::trace::{ChangeName, find_readable};
use driftless_core::name::{Document, Kind};
use driftless_model::encode;
use driftless_model::v1::trace::ChangeTraceQuery;
use serde_json::Value;

type TraceResult = Result<Json<Value>, StatusError>;

/// `GET /v1/trace/{event}`.
pub(crate) async fn of_event(
    Shared(api): Shared<Api>,
    Extension(caller): Extension<Caller>,
    Path(event): Path<String>,
    uri: Uri,
) -> TraceResult {
    serve_trace(&api, &caller, &ChangeName::Event(event), &uri).await
}

/// `GET /v1/trace/{kind}/{name}`.
pub(crate) async fn of_fleet_wide(
    Shared(api): Shared<Api>,
    Extension(caller): Extension<Caller>,
    Path((kind, name)): Path<(String, String)>,
    uri: Uri,
) -> TraceResult {
    let document = readable(&api, &caller, &kind, None, &name)?;
    serve_trace(&api, &caller, &ChangeName::Last(document), &uri).await
}

/// `GET /v1/trace/{kind}/{namespace}/{name}`.
pub(crate) async fn of_namespaced(
    Shared(api): Shared<Api>,
    Extension(caller): Extension<Caller>,
    Path((kind, namespace, name)): Path<(String, String, String)>,
    uri: Uri,
) -> TraceResult {
    let document = readable(&api, &caller, &kind, Some(&namespace), &name)?;
    serve_trace(&api, &caller, &ChangeName::Last(document), &uri).await
}

async fn serve_trace(api: &Api, caller: &Caller, change: &ChangeName, uri: &Uri) -> TraceResult {
    let query: ChangeTraceQuery = request::query(uri)?;
    let subject = find_readable(api, caller, change).await?;
    let requested = query.site.map(|site| api.requested_site(&subject, query.namespace.as_deref(), &site));
    // A caller that belongs to another site sees only that site.
    let only =
        requested.or_else(|| caller.site.clone().filter(|site| Some(site) != api.local().site.as_ref()));
    if let Some((namespace, site)) = &only {
        let site = Document::new(Kind::Site, namespace, site)
            .map_err(|error| StatusError::bad_request(format!("site: {error}")))?;
        check_reading_site(api, caller, &site)?;
    }
    api.trace_subject(&subject, only).await.map(|trace| Json(encode(&trace)))
}

//! `format=automerge` returns a document with its history as an Automerge file.

use axum::http::{Uri, header};
use axum::response::{IntoResponse as _, Response};
use driftless_control::error::{StatusError, named};
use driftless_control::metadata;
use driftless_control::threads::blocking;
use driftless_core::document::view;
use driftless_core::export::{AutomergeExport, ExportError, replay};
use driftless_core::name::Document;
use driftless_core::replica::HistoryEntry;
use serde::Deserialize;

use crate::Api;
use crate::http::request;

#[derive(Deserialize)]
struct FormatQuery {
    format: Option<ResponseFormat>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum ResponseFormat {
    Json,
    Automerge,
}

/// Returns whether a request asks for an Automerge file.
pub(crate) fn is_requested(uri: &Uri) -> Result<bool, StatusError> {
    Ok(request::query::<FormatQuery>(uri)?.format == Some(ResponseFormat::Automerge))
}

/// Wraps an Automerge file in a response.
pub(crate) fn response(file: Vec<u8>) -> Response {
    ([(header::CONTENT_TYPE, "application/octet-stream")], file).into_response()
}

/// Exports a document that the caller may read.
pub(super) async fn export(api: &Api, document: Document) -> Result<Response, StatusError> {
    let requested = document.clone();
    let history = api.read(move |held| held.history(&requested)).await?.map_err(StatusError::internal)?;
    if history.is_empty() {
        return Err(StatusError::not_found(named(&document)));
    }
    blocking(move || file(&document, &history)).await?.map(response).map_err(StatusError::internal)
}

fn file(document: &Document, history: &[HistoryEntry]) -> Result<Vec<u8>, ExportError> {
    let mut export = AutomergeExport::new();
    replay(history, &mut |header, state| {
        let resource =
            state.is_live().then(|| metadata::to_served_with_ownership(&view::resource(document, state)).0);
        export.add(header, resource.as_ref())
    })?;
    Ok(export.finish())
}

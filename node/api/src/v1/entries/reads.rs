//! Reads of single entries, and lists by prefix.

use std::ops::Bound;

use axum::Json;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use driftless_control::error::StatusError;
use driftless_store::Error;
use serde::Deserialize;

use super::messages::{EntryPage, KeyValue};
use super::{SiteRequest, table_of};
use crate::http::request;
use crate::v1::automerge;

#[derive(Deserialize)]
struct EntryListQuery {
    #[serde(default)]
    prefix: String,
    /// Last key of the previous page.
    #[serde(rename = "continue")]
    after: Option<String>,
}

/// Serves a page of the entries whose keys begin with a prefix.
pub(crate) async fn list(site: SiteRequest, uri: Uri) -> Result<Json<EntryPage>, StatusError> {
    let EntryListQuery { prefix, after } = request::query(&uri)?;
    let mut budget = site.page_budget();
    let page = site.with_store(move |store| {
        let start = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut entries: Vec<KeyValue> = vec![];
        for entry in store.range(&prefix, (start, Bound::Unbounded)) {
            if !budget.is_left() {
                return Ok(EntryPage { next: entries.last().map(|last| last.key.clone()), entries });
            }
            let (key, value) = entry?;
            entries.push(budget.spend(KeyValue { key, value, version: None }));
        }
        Ok(EntryPage { entries, next: None })
    });
    page.await.map(Json)
}

/// Serves an entry, or its history as an Automerge file.
pub(crate) async fn get(site: SiteRequest, uri: Uri, headers: HeaderMap) -> Result<Response, StatusError> {
    let key = site.path.key.clone();
    if automerge::is_requested(&uri)? {
        return site.with_store(move |store| store.export_automerge(&key)).await.map(automerge::response);
    }
    let entry = site.with_store(move |store| {
        let found = match table_of(store, &key) {
            Some((table, key)) => {
                table.get_versioned(key)?.map(|(value, version)| (value, Some(version.to_string())))
            }
            None => store.get(&key)?.map(|value| (value, None)),
        };
        let (value, version) = found.ok_or_else(|| Error::NotFound(key.clone()))?;
        Ok(KeyValue { key, value, version })
    });
    let entry = entry.await?;
    let etag = entry.version.as_ref().map(|version| [(header::ETAG, format!("\"{version}\""))]);
    if entry.version.as_ref().is_some_and(|version| request::matches_if_none_match(&headers, version)) {
        return Ok((StatusCode::NOT_MODIFIED, etag, ()).into_response());
    }
    Ok((etag, Json(entry)).into_response())
}

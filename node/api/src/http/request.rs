//! Parses the parts of a request: query, body and media types. Anything malformed yields a Kubernetes `Status` error.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::Query;
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use driftless_control::error::{ResourceName, StatusError};
use driftless_control::read_model::statuses::StatusEffort;
use driftless_control::write::site_limits::MaxSites;
use driftless_control::write::warnings::WarningCode;
use driftless_core::event::BatchId;
use driftless_core::name::Document;
use driftless_model::kinds::ServedKind;
use futures_util::StreamExt as _;
use hyper::body::Body as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::SemaphorePermit;

use crate::kubernetes::table::RowObject;
use crate::{Api, BODY_BYTES_MAX};

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum body size of a large query, in bytes. Ten thousand sites with labels and variables take a few MiB.
const LARGE_BYTES_MAX: usize = 16 << 20;

/// Fallback handler for unknown paths (404).
pub(crate) async fn no_such_path(uri: Uri) -> StatusError {
    StatusError::no_such_path(uri.path())
}

/// Fallback handler for methods that a path does not support (405).
pub(crate) async fn method_not_allowed(method: Method) -> StatusError {
    StatusError::method_not_allowed(format!("{method} is not allowed on this path"))
}

/// Parses the query of a request.
pub(crate) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, StatusError> {
    match Query::<T>::try_from_uri(uri) {
        Ok(Query(query)) => Ok(query),
        Err(error) => Err(StatusError::bad_request(error.body_text())),
    }
}

#[derive(Deserialize)]
struct NamespaceQuery {
    namespace: Option<String>,
}

/// Returns the namespace in a query, if it names one.
pub(crate) fn namespace(uri: &Uri) -> Result<Option<String>, StatusError> {
    let NamespaceQuery { namespace } = query(uri)?;
    Ok(namespace.filter(|namespace| !namespace.is_empty()))
}

/// Reads a request body, enforcing the size limit and the timeout.
pub(crate) async fn body(body: Body) -> Result<Bytes, StatusError> {
    body_within(body, BODY_BYTES_MAX).await
}

async fn body_within(body: Body, bytes_max: usize) -> Result<Bytes, StatusError> {
    match tokio::time::timeout(BODY_TIMEOUT, within_limit(body, bytes_max)).await {
        Ok(Ok(Some(bytes))) => Ok(bytes),
        Ok(Ok(None)) => {
            let mib = bytes_max >> 20;
            Err(StatusError::too_large(&format!("a request body holds at most {mib} MiB")))
        }
        Ok(Err(error)) => Err(StatusError::bad_request(format!("body could not be read: {error}"))),
        Err(_) => Err(StatusError::bad_request("body did not arrive within 60 s")),
    }
}

/// Reads a body, or returns `None` if it is too large.
async fn within_limit(body: Body, bytes_max: usize) -> Result<Option<Bytes>, axum::Error> {
    let mut frames = body.into_data_stream();
    let mut kept = Vec::new();
    while let Some(frame) = frames.next().await {
        let frame = frame?;
        if kept.len() + frame.len() > bytes_max {
            return Ok(None);
        }
        if kept.is_empty() && frames.is_end_stream() {
            return Ok(Some(frame));
        }
        kept.extend_from_slice(&frame);
    }
    Ok(Some(kept.into()))
}

/// Reads a body as JSON. A missing body is null.
pub(crate) async fn json(headers: &HeaderMap, raw: Body) -> Result<Value, StatusError> {
    let bytes = body(raw).await?;
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    match media_type(headers) {
        "" | "application/json" => parse(&bytes),
        other => Err(StatusError::unsupported_media_type(other, "application/json")),
    }
}

/// Returns the bearer token of a request.
pub(crate) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

/// Reads a JSON request body that may exceed the normal size limit, such as one that lists every document of a hub.
///
/// To bound memory, only one oversized request is processed at a time: the next waits until the returned permit is
/// dropped.
pub(crate) async fn large_json<'a>(
    api: &'a Api,
    headers: &HeaderMap,
    raw: Body,
) -> Result<(Value, Option<SemaphorePermit<'a>>), StatusError> {
    if raw.size_hint().lower() <= BODY_BYTES_MAX as u64 {
        return Ok((json(headers, raw).await?, None));
    }
    let permit = api.0.large_queries.acquire().await.map_err(StatusError::internal)?;
    Ok((parse(&body_within(raw, LARGE_BYTES_MAX).await?)?, Some(permit)))
}

/// Parses JSON.
pub(crate) fn parse(bytes: &[u8]) -> Result<Value, StatusError> {
    serde_json::from_slice(bytes)
        .map_err(|error| StatusError::bad_request(format!("body is not valid JSON: {error}")))
}

/// Returns the media type of a request's body, without parameters.
pub(crate) fn media_type(headers: &HeaderMap) -> &str {
    let value = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    value.split(';').next().unwrap_or_default().trim()
}

/// Returns whether the request's `If-None-Match` header matches the ETag `tag` (RFC 9110, section 13.1.2).
pub(crate) fn matches_if_none_match(headers: &HeaderMap, tag: &str) -> bool {
    let values = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    let mut held = values.flat_map(|value| value.split(',')).map(str::trim);
    held.any(|held| held == "*" || held.trim_start_matches("W/").trim_matches('"') == tag)
}

/// Returns whether the client wants a `Table`. The first supported media type decides.
pub(crate) fn wants_table(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    for alternative in accept.split(',') {
        let mut parameters = alternative.split(';').map(str::trim);
        match parameters.next() {
            Some("application/json" | "*/*" | "application/*") => {}
            _ => continue,
        }
        let table_of_v1 = parameters.fold((false, false, true), |(table, v1, group), parameter| {
            match parameter.split_once('=') {
                Some(("as", form)) => (form == "Table", v1, group),
                Some(("v", version)) => (table, version == "v1", group),
                Some(("g", name)) => (table, v1, name == "meta.k8s.io"),
                _ => (table, v1, group),
            }
        });
        match table_of_v1 {
            (true, true, true) => return true,
            // The client accepts plain JSON. A `Table` of an unknown version is skipped.
            (false, _, _) => return false,
            _ => {}
        }
    }
    false
}

/// Parameters of list and watch requests.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ListQuery {
    pub(crate) label_selector: String,
    pub(crate) field_selector: String,
    pub(crate) watch: Option<String>,
    pub(crate) resource_version: String,
    pub(crate) resource_version_match: String,
    pub(crate) allow_watch_bookmarks: Option<String>,
    pub(crate) send_initial_events: Option<String>,
    pub(crate) timeout_seconds: Option<u64>,
    pub(crate) include_object: Option<String>,
    /// A parameter of Driftless: a moment, as [`driftless_control::as_of::moment`] reads it. The default is
    /// now.
    pub(crate) at: Option<String>,
    pub(crate) limit: Option<i64>,
    #[serde(rename = "continue")]
    pub(crate) continued: String,
}

impl ListQuery {
    pub(crate) fn rows(&self) -> RowObject {
        RowObject::parse(self.include_object.as_deref())
    }
}

/// Returns whether a query parameter is true, in the spellings that Go clients use.
pub(crate) fn is_true(parameter: Option<&str>) -> bool {
    matches!(parameter, Some("true" | "1" | "True" | "t" | "T"))
}

/// Parameters of write requests.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct WriteQuery {
    dry_run: Option<String>,
    /// Driftless extension: reason for the write, recorded in the event.
    pub(crate) reason: String,
    /// Driftless extension: maximum number of sites that the write may affect.
    max_sites: Option<String>,
    /// Driftless extension: permission to affect this many sites despite a lower namespace limit. It sets no limit
    /// itself.
    permit_sites: Option<String>,
    /// Driftless extension: whether the response waits until all sites of a profile are counted.
    count_sites: Option<String>,
    /// Driftless extension: batch id of 16 hex digits, shared by all writes of one command.
    batch: Option<String>,
    /// Driftless extension: a warning to suppress.
    pub(crate) ignore_warning: Option<WarningCode>,
}

impl WriteQuery {
    pub(crate) fn max_sites(&self) -> Result<Option<MaxSites>, StatusError> {
        MaxSites::parse(self.max_sites.as_deref(), self.permit_sites.as_deref())
    }

    /// Returns how much the status in the response may cost. A write with `maxSites` has visited every site anyway.
    pub(crate) fn status_effort(&self) -> StatusEffort {
        let is_counted = self.max_sites.is_some() || is_true(self.count_sites.as_deref());
        if is_counted { StatusEffort::Counted } else { StatusEffort::Bounded }
    }

    pub(crate) fn batch(&self) -> Result<Option<BatchId>, StatusError> {
        let parse = |text: &str| {
            let is_hex =
                text.len() == 2 * size_of::<BatchId>() && text.bytes().all(|digit| digit.is_ascii_hexdigit());
            let number = u64::from_str_radix(text, 16).ok().filter(|_| is_hex);
            number
                .map(u64::to_be_bytes)
                .ok_or_else(|| StatusError::bad_request("batch: expected 16 hex digits"))
        };
        self.batch.as_deref().map(parse).transpose()
    }

    /// Makes the request a dry run, as the options in the body of a deletion can ask.
    pub(crate) fn set_dry_run(&mut self) {
        self.dry_run = Some("All".to_owned());
    }

    pub(crate) fn dry_run(&self) -> Result<bool, StatusError> {
        match self.dry_run.as_deref() {
            None | Some("") => Ok(false),
            Some("All") => Ok(true),
            Some(other) => {
                Err(StatusError::bad_request(format!("dryRun: {other:?} is not supported, only \"All\"")))
            }
        }
    }
}

/// Kind and namespace that a request path addresses.
#[derive(Debug, Clone)]
pub(crate) struct ResourceTarget {
    pub(crate) served: &'static ServedKind,
    /// Namespace; `None` for all namespaces, or for a fleet-wide kind.
    pub(crate) namespace: Option<String>,
}

/// The parts of a path that name a resource.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ResourcePath {
    plural: String,
    namespace: Option<String>,
    name: Option<String>,
}

impl ResourcePath {
    /// Resolves the path's kind and namespace. Fails for an unknown kind, or a namespace on a fleet-wide kind.
    pub(crate) fn target(&self) -> Result<ResourceTarget, StatusError> {
        let missing = || StatusError::no_such_path(&format!("{}/{}", crate::GROUP_VERSION, self.plural));
        let served = ServedKind::by_plural(&self.plural).ok_or_else(missing)?;
        if !served.namespaced() && self.namespace.is_some() {
            return Err(missing());
        }
        Ok(ResourceTarget { served, namespace: self.namespace.clone() })
    }

    /// Returns the resource that the path names.
    pub(crate) fn document(&self, api: &Api) -> Result<(ResourceTarget, Document), StatusError> {
        let mut target = self.target()?;
        let name = self.name.as_deref().unwrap_or_default();
        if target.served.namespaced() && target.namespace.is_none() {
            target.namespace = Some(api.local().namespace.clone());
        }
        let namespace = target.namespace.as_deref().unwrap_or_default();
        let named = target.named(name);
        match Document::new(target.served.kind, namespace, name) {
            Ok(document) => Ok((target, document)),
            // No resource can have an invalid name.
            Err(_) => Err(StatusError::not_found(named)),
        }
    }
}

impl ResourceTarget {
    pub(crate) fn named<'a>(&self, name: &'a str) -> ResourceName<'a> {
        ResourceName { plural: self.served.plural, kind: self.served.kind.name(), name }
    }
}

/// Returns a JSON response with status 201.
pub(crate) fn created(value: Value) -> Response {
    (axum::http::StatusCode::CREATED, axum::Json(value)).into_response()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn accepts(value: &str) -> bool {
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, value.parse().unwrap());
        wants_table(&headers)
    }

    #[test]
    fn table_is_served_only_for_supported_accept_version() {
        assert!(accepts(
            "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json"
        ));
        assert!(accepts(
            "application/json;as=Table;v=v1beta1;g=meta.k8s.io, application/json;g=meta.k8s.io;v=v1;as=Table"
        ));
        assert!(!accepts("application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json"));
        assert!(!accepts("application/json"));
        assert!(!accepts("application/json, application/json;as=Table;v=v1;g=meta.k8s.io"));
        assert!(!accepts(""));
    }

    #[test]
    fn malformed_queries_are_bad_requests() {
        let uri = |text: &'static str| Uri::from_static(text);
        let list: ListQuery =
            query(&uri("/x?labelSelector=a%3Db&watch=true&timeoutSeconds=5&unknown=1")).unwrap();
        assert_eq!((list.label_selector.as_str(), list.timeout_seconds), ("a=b", Some(5)));
        assert!(is_true(list.watch.as_deref()));
        assert_eq!(query::<ListQuery>(&uri("/x?timeoutSeconds=soon")).unwrap_err().reason(), "BadRequest");
        let write: WriteQuery = query(&uri("/x?dryRun=Some")).unwrap();
        assert!(write.dry_run().is_err());
    }
}

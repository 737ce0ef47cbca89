//! Requests by method and path, for the routes that have no type in `driftless-model`.

use std::time::Duration;

use hyper::Method;
use hyper::body::Bytes;
use serde_json::Value;

use crate::error::WRITE_OUTCOME_UNKNOWN;

/// An HTTP request to a node's API.
#[derive(Debug, Clone)]
pub struct ClientRequest<'a> {
    pub(crate) method: Method,
    pub(crate) path: &'a str,
    pub(crate) body: Option<(&'static str, Bytes)>,
    pub(crate) as_table: bool,
    pub(crate) timeout: Option<Duration>,
}

impl<'a> ClientRequest<'a> {
    /// Creates a GET request.
    pub fn get(path: &'a str) -> Self {
        Self { method: Method::GET, path, body: None, as_table: false, timeout: Some(RESPONSE_TIMEOUT) }
    }

    /// Creates a request with a JSON body.
    pub fn send(method: Method, path: &'a str, body: &Value) -> Self {
        Self::send_as(method, path, "application/json", body)
    }

    /// Creates a request with a JSON body of the given media type, such as a patch.
    pub fn send_as(method: Method, path: &'a str, media_type: &'static str, body: &Value) -> Self {
        let body = Some((media_type, Bytes::from(body.to_string())));
        Self { method, body, ..Self::get(path) }
    }

    /// Creates a PUT request with a raw body.
    pub fn put(path: &'a str, media_type: &'static str, bytes: Vec<u8>) -> Self {
        Self { method: Method::PUT, body: Some((media_type, bytes.into())), ..Self::get(path) }
    }

    /// Creates a HEAD request.
    pub fn head(path: &'a str) -> Self {
        Self { method: Method::HEAD, ..Self::get(path) }
    }

    /// Creates a DELETE request.
    pub fn delete(path: &'a str) -> Self {
        Self { method: Method::DELETE, ..Self::get(path) }
    }

    /// Sets whether to request the response as a Kubernetes Table.
    pub fn as_table(self, as_table: bool) -> Self {
        Self { as_table, ..self }
    }

    /// Sets the timeout for the response.
    pub fn within(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    pub(crate) fn outcome_hint(&self) -> &'static str {
        if self.method.is_safe() { "" } else { WRITE_OUTCOME_UNKNOWN }
    }
}

/// Default timeout for a complete response.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

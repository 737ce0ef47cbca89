//! Responses of a node: JSON on success, or a Kubernetes `Status` with the reason for an error.

use std::fmt;

use driftless_model::decode;
use hyper::header::WARNING;
use hyper::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::Value;

use crate::ClientError;

/// A successful response from a node's API.
#[derive(Debug, Clone)]
pub struct ClientResponse {
    /// The HTTP status. The code 201 means that the node created the resource.
    pub status: StatusCode,
    /// The headers, which tell how recent the node's data is.
    pub headers: HeaderMap,
    /// The body.
    pub value: Value,
}

/// An error response from a node's API, parsed from its Kubernetes `Status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientErrorStatus {
    /// The HTTP status.
    pub code: u16,
    /// The `meta/v1` status reason, such as `NotFound`; empty if the body was not a `Status`.
    pub reason: String,
    /// The human-readable message.
    pub message: String,
}

impl ClientResponse {
    /// Parses a response. Any non-success status becomes an error.
    pub(crate) fn read(
        server: &str,
        status: StatusCode,
        headers: HeaderMap,
        bytes: &[u8],
    ) -> Result<Self, ClientError> {
        if !status.is_success() {
            return Err(ClientError::Refused(Box::new(ClientErrorStatus::read(status, bytes))));
        }
        let value = if bytes.is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(bytes)
                .map_err(|error| ClientError::NotJson { server: server.to_owned(), why: error.to_string() })?
        };
        Ok(Self { status, headers, value })
    }
}

impl ClientErrorStatus {
    /// Parses an error response, even if its body is not a `Status`.
    pub(crate) fn read(status: StatusCode, bytes: &[u8]) -> Self {
        let body: ErrorResponseBody = decode(&serde_json::from_slice(bytes).unwrap_or_default());
        let of_registry = body.errors.into_iter().next().map(|error| error.message);
        let shown = || String::from_utf8_lossy(bytes).chars().take(500).collect::<String>();
        let message = body.message.or(of_registry).filter(|message| !message.is_empty());
        Self {
            code: status.as_u16(),
            reason: body.reason,
            message: message.unwrap_or_else(|| format!("{status}: {}", shown().trim())),
        }
    }
}

/// The body of an error response: a Kubernetes `Status`, or the error list of the OCI distribution specification.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorResponseBody {
    reason: String,
    message: Option<String>,
    errors: Vec<OciErrorEntry>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OciErrorEntry {
    message: String,
}

impl fmt::Display for ClientErrorStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason.as_str() {
            "" => write!(f, "Error from server: {}", self.message),
            reason => write!(f, "Error from server ({reason}): {}", self.message),
        }
    }
}

/// Calls `take` with the text of each `Warning` header (RFC 7234, code 299), as Kubernetes servers send them.
pub(crate) fn warnings(headers: &HeaderMap, take: &mut dyn FnMut(&str)) {
    for value in headers.get_all(WARNING) {
        let text = String::from_utf8_lossy(value.as_bytes());
        let quoted = text.split_once('"').and_then(|(_, rest)| rest.rsplit_once('"'));
        take(&unescaped(quoted.map_or(&text, |(text, _)| text)));
    }
}

/// Decodes a quoted string. A backslash makes the next character literal.
fn unescaped(text: &str) -> String {
    let mut is_escaped = false;
    let is_text = |character: &char| {
        is_escaped = *character == '\\' && !is_escaped;
        !is_escaped
    };
    text.chars().filter(is_text).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn error_status_is_formatted_as_in_kubectl() {
        let body =
            br#"{"kind":"Status","message":"profiles.driftless.dev \"x\" not found","reason":"NotFound"}"#;
        let refusal = ClientErrorStatus::read(StatusCode::NOT_FOUND, body);
        assert_eq!(
            refusal.to_string(),
            "Error from server (NotFound): profiles.driftless.dev \"x\" not found"
        );
        let odd = ClientErrorStatus::read(StatusCode::BAD_GATEWAY, b"<html>");
        assert_eq!(odd.to_string(), "Error from server: 502 Bad Gateway: <html>");
    }

    #[test]
    fn warnings_lose_their_quotes() {
        let mut headers = HeaderMap::new();
        let value = hyper::header::HeaderValue::from_bytes("299 - \"say \\\"ä\\\" \\\\ \"".as_bytes());
        headers.insert(WARNING, value.unwrap());
        let mut said = Vec::new();
        warnings(&headers, &mut |text| said.push(text.to_owned()));
        assert_eq!(said, ["say \"ä\" \\ "]);
    }
}

//! Content negotiation for the Kubernetes API: JSON or YAML, and full objects or metadata only.

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use driftless_control::error::StatusError;
use driftless_format::yaml::to_yaml;
use driftless_model::meta::RawMetadata;
use driftless_model::meta::RawResource;
use futures_util::TryStreamExt as _;
use serde_json::{Value, json};

/// Representation of a response, negotiated from the `Accept` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Representation {
    /// JSON; the handler chooses between resources and a `Table`.
    Json,
    Yaml,
    /// `PartialObjectMetadata`: resources without spec and status.
    Metadata,
}

impl Representation {
    /// Returns the representation that the client prefers, or 406 if it accepts none. Paths outside the Kubernetes API
    /// negotiate their own formats.
    pub(super) fn negotiate(request: &Request) -> Result<Self, StatusError> {
        if request.uri().path().starts_with("/api") {
            Self::parse(request.headers()).ok_or_else(StatusError::not_acceptable)
        } else {
            Ok(Self::Json)
        }
    }

    /// Returns the first supported representation in order of descending `q` weight, or `None` if the client accepts
    /// none.
    fn parse(headers: &HeaderMap) -> Option<Self> {
        if headers.get_all(header::ACCEPT).iter().all(|value| value == "application/json") {
            return Some(Self::Json);
        }
        let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let mut alternatives: Vec<(f32, Option<Self>)> =
            values.flat_map(|value| value.split(',')).filter_map(alternative).collect();
        if alternatives.is_empty() {
            return Some(Self::Json);
        }
        // The sort is stable, so equal weights keep the client's order.
        alternatives.sort_by(|(one, _), (other, _)| other.total_cmp(one));
        alternatives.into_iter().find_map(|(_, form)| form)
    }

    /// Converts a JSON response to this representation. Watches stream JSON lines, so they cannot be YAML.
    pub(super) async fn write(self, response: Response, is_watch: bool) -> Response {
        let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|value| {
            value.to_str().is_ok_and(|media_type| media_type.starts_with("application/json"))
        });
        if self == Self::Json || !is_json {
            return response;
        }
        let (mut parts, body) = response.into_parts();
        if is_watch && parts.status.is_success() {
            return match self {
                Self::Metadata => {
                    let events = body.into_data_stream().map_ok(metadata_of_events);
                    Response::from_parts(parts, Body::from_stream(events))
                }
                Self::Json | Self::Yaml => StatusError::not_acceptable().into_response(),
            };
        }
        let bytes = match to_bytes(body, usize::MAX).await {
            Ok(bytes) => bytes,
            Err(error) => return StatusError::internal(error).into_response(),
        };
        // A response to HEAD has no body.
        let Ok(value) = serde_json::from_slice::<Value>(&bytes) else {
            return Response::from_parts(parts, Body::from(bytes));
        };
        parts.headers.remove(header::CONTENT_LENGTH);
        let text = if self == Self::Yaml {
            parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/yaml"));
            to_yaml(&value)
        } else {
            metadata_of(&value).to_string()
        };
        Response::from_parts(parts, Body::from(text))
    }
}

/// Parses one media range of an `Accept` header into its weight and representation. The latter is `None` if it is
/// unsupported or has weight 0.
fn alternative(text: &str) -> Option<(f32, Option<Representation>)> {
    let mut parts = text.split(';').map(str::trim);
    let media_type = parts.next().filter(|media_type| !media_type.is_empty())?.to_ascii_lowercase();
    let parts: Vec<&str> = parts.collect();
    let parameter = |name: &str| parts.iter().find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
    let form = match (media_type.as_str(), parameter("as")) {
        ("application/json" | "application/*" | "*/*", None | Some("APIGroupDiscoveryList")) => {
            Some(Representation::Json)
        }
        ("application/yaml", None) => Some(Representation::Yaml),
        ("application/json", Some(kind)) if parameter("v") == Some("v1") => match kind {
            "Table" => Some(Representation::Json),
            "PartialObjectMetadata" | "PartialObjectMetadataList" => Some(Representation::Metadata),
            _ => None,
        },
        _ => None,
    };
    let weight = parameter("q").map_or(1.0, |q| q.parse().unwrap_or(0.0));
    Some((weight, form.filter(|_| weight > 0.0)))
}

/// Strips a resource or list down to its metadata. A `Status` error is returned unchanged.
fn metadata_of(value: &Value) -> Value {
    let partial = |kind: &str, value: &Value| json!({"kind": kind, "apiVersion": "meta.k8s.io/v1", "metadata": RawMetadata::of(value).json()});
    match value["items"].as_array() {
        Some(items) => {
            let mut list = partial("PartialObjectMetadataList", value);
            list["items"] = items.iter().map(|item| partial("PartialObjectMetadata", item)).collect();
            list
        }
        None if RawResource::new(value).kind() == Some("Status") => value.clone(),
        None => partial("PartialObjectMetadata", value),
    }
}

/// Applies `metadata_of` to watch events, one per line. Each chunk of a watch body ends at a line boundary.
fn metadata_of_events(lines: Bytes) -> Bytes {
    let lines = lines.split_inclusive(|byte| *byte == b'\n').map(|line| {
        let Ok(mut event) = serde_json::from_slice::<Value>(line) else { return line.to_vec() };
        event["object"] = metadata_of(&event["object"]);
        format!("{event}\n").into_bytes()
    });
    lines.collect::<Vec<Vec<u8>>>().concat().into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn accept_header_selects_preferred_representation() {
        let form = |accept: &'static str| {
            Representation::parse(&HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(accept))]))
        };
        assert_eq!(Representation::parse(&HeaderMap::new()), Some(Representation::Json));
        // kubectl, curl, a browser
        assert_eq!(form("application/vnd.kubernetes.protobuf,application/json"), Some(Representation::Json));
        assert_eq!(
            form("application/json;as=Table;v=v1;g=meta.k8s.io,application/json"),
            Some(Representation::Json)
        );
        assert_eq!(form("*/*"), Some(Representation::Json));
        assert_eq!(form("text/html,application/xml;q=0.9,*/*;q=0.8"), Some(Representation::Json));
        assert_eq!(form("application/yaml"), Some(Representation::Yaml));
        assert_eq!(form("application/json;q=0.5, application/yaml"), Some(Representation::Yaml));
        assert_eq!(form("application/vnd.kubernetes.protobuf"), None);
        assert_eq!(form("application/json;q=0"), None);
        assert_eq!(form("application/json;as=Table;v=v9;g=meta.k8s.io"), None);
        let metadata = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
        assert_eq!(form(metadata), Some(Representation::Metadata));
    }
}

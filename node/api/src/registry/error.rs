//! Errors in the format of the OCI distribution specification.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use driftless_content::blobs::BlobError;
use driftless_control::error::StatusError;
use serde_json::json;

/// Error response of the OCI registry.
#[derive(Debug)]
pub(super) struct Error {
    status: StatusCode,
    /// Error code from the OCI distribution specification, such as `BLOB_UNKNOWN`.
    code: &'static str,
    message: String,
}

impl Error {
    pub(super) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into() }
    }

    pub(super) fn invalid(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, message)
    }

    pub(super) fn unknown(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, code, message)
    }

    pub(super) fn method() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", "this path does not support the method")
    }
}

impl From<StatusError> for Error {
    fn from(error: StatusError) -> Self {
        let status = error.code();
        let code = match status {
            StatusCode::UNAUTHORIZED => "UNAUTHORIZED",
            StatusCode::FORBIDDEN => "DENIED",
            StatusCode::BAD_REQUEST => "UNSUPPORTED",
            _ => "UNAVAILABLE",
        };
        Self::new(status, code, error.to_json()["message"].as_str().unwrap_or_default())
    }
}

impl From<BlobError> for Error {
    fn from(error: BlobError) -> Self {
        let (status, code) = match error {
            BlobError::Missing => (StatusCode::NOT_FOUND, "BLOB_UNKNOWN"),
            BlobError::Wrong(_) => (StatusCode::BAD_REQUEST, "DIGEST_INVALID"),
            BlobError::NoRoom(_) => (StatusCode::INSUFFICIENT_STORAGE, "DENIED"),
            BlobError::Disk(_) => (StatusCode::INTERNAL_SERVER_ERROR, "UNAVAILABLE"),
        };
        Self::new(status, code, error.to_string())
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let body = Json(json!({"errors": [{"code": self.code, "message": self.message}]}));
        let mut response = (self.status, body).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            // A `Bearer` challenge would make clients look for a token service.
            let challenge = HeaderValue::from_static("Basic realm=\"driftless\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

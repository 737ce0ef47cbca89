//! Kubernetes' `Status`: the body of every error response, and of the response to a completed deletion.

use serde::{Deserialize, Serialize};

use crate::UnknownFields;

/// The result of a request that returns no resource.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ApiStatus {
    /// The constant `v1`.
    pub api_version: String,
    /// The constant `Status`.
    pub kind: String,
    /// An empty map, which Kubernetes clients expect.
    pub metadata: UnknownFields,
    /// Whether the request succeeded.
    pub status: ApiStatusOutcome,
    /// The cause of a failure as a sentence, for users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The cause of a failure as one word such as `NotFound`, for programs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The HTTP status code of a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<u16>,
    /// The resource and the fields that the result is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<ApiStatusDetails>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl ApiStatus {
    /// Creates a status with the constant fields filled in.
    pub fn new(status: ApiStatusOutcome, details: Option<ApiStatusDetails>) -> Self {
        Self { api_version: "v1".to_owned(), kind: "Status".to_owned(), status, details, ..Self::default() }
    }
}

open_enum! {
    /// Whether a request succeeded.
    pub enum ApiStatusOutcome {
        /// The request was carried out.
        Success,
        /// The request was rejected, or failed.
        Failure,
    }
}

/// The subject of an [`ApiStatus`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ApiStatusDetails {
    /// The name of the resource.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The API group of the resource.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The resource's plural, or its kind if the reason is `Invalid`, as in Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The incarnation that a deletion removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// The individual problems behind a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub causes: Option<Vec<ApiStatusCause>>,
    /// The time after which a retry may succeed, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_seconds: Option<u32>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// One problem with one field of a request.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ApiStatusCause {
    /// The class of the problem, such as `FieldValueInvalid`.
    pub reason: String,
    /// The path of the field, such as `spec.priority`; empty for the whole resource.
    pub field: String,
    /// The problem in words.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

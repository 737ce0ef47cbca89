//! Kubernetes API discovery and OpenAPI: the kinds that a node serves, and the schemas of their fields.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// A request for the resource types of one API group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiResourceListRequest {
    /// `GET /api/v1`: the core group, whose Events and Namespaces a node derives.
    Core,
    /// `GET /apis/driftless.dev/v1`.
    Driftless,
}

impl ApiRequest for ApiResourceListRequest {
    type Response = ApiResourceList;

    fn path(&self) -> RequestPath {
        RequestPath::new(match self {
            Self::Core => "/api/v1",
            Self::Driftless => "/apis/driftless.dev/v1",
        })
    }
}

/// The resource types of one version of an API group.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ApiResourceList {
    /// `APIResourceList`.
    pub kind: String,
    /// The version of this list's own format, `v1`.
    pub api_version: String,
    /// The `apiVersion` of the listed types, such as `driftless.dev/v1`.
    pub group_version: String,
    /// The resource types.
    pub resources: Vec<ApiResourceEntry>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// One resource type in an [`ApiResourceList`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ApiResourceEntry {
    /// The plural name, as it appears in paths.
    pub name: String,
    /// The singular name, in lower case.
    pub singular_name: String,
    /// Whether the resources belong to a namespace.
    pub namespaced: bool,
    /// The name of the kind, such as `Profile`.
    pub kind: String,
    /// The supported verbs, such as `list`.
    pub verbs: Vec<String>,
    /// The abbreviations that clients accept for the name.
    pub short_names: Vec<String>,
    /// The names that select several types at once, such as `all`; `None` in the core group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub categories: Option<Vec<String>>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// `GET /openapi/v3/apis/driftless.dev/v1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OpenApiRequest;

impl ApiRequest for OpenApiRequest {
    type Response = OpenApiDocument;

    fn path(&self) -> RequestPath {
        RequestPath::new("/openapi/v3/apis/driftless.dev/v1")
    }
}

/// The schemas of an OpenAPI v3 document. Its paths are not read.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct OpenApiDocument {
    /// The definitions that the paths refer to.
    pub components: OpenApiComponents,
}

/// The named definitions of an OpenAPI v3 document.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct OpenApiComponents {
    /// The schemas by name, such as `dev.driftless.v1.Profile`.
    pub schemas: BTreeMap<String, OpenApiSchema>,
}

/// The OpenAPI v3 schema of a kind or field, with the extensions of Kubernetes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OpenApiSchema {
    /// The JSON type, such as `object`; `None` if any type is allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r#type: Option<String>,
    /// The meaning, for users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The allowed values of a string.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r#enum: Option<Vec<String>>,
    /// The smallest allowed value of an integer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minimum: Option<i64>,
    /// The largest allowed value of an integer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maximum: Option<i64>,
    /// The schema of the elements of an array.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<Box<OpenApiSchema>>,
    /// The fields of an object, by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties: Option<BTreeMap<String, OpenApiSchema>>,
    /// The fields that an object must have. OpenAPI forbids an empty list, so that is omitted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub required: Vec<String>,
    /// The schema of the values of a map.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub additional_properties: Option<Box<OpenApiSchema>>,
    /// The named schema that this one stands for, as `#/components/schemas/NAME`.
    #[serde(rename = "$ref", skip_serializing_if = "Option::is_none")]
    pub reference: Option<String>,
    /// Schemas that all apply. Kubernetes wraps a reference in this list in order to give it a description.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub all_of: Vec<OpenApiSchema>,
    /// Whether fields that the schema does not list are allowed.
    #[serde(rename = "x-kubernetes-preserve-unknown-fields", skip_serializing_if = "std::ops::Not::not")]
    pub preserves_unknown_fields: bool,
    /// The kinds that this schema describes; empty for the schema of a field.
    #[serde(rename = "x-kubernetes-group-version-kind", skip_serializing_if = "Vec::is_empty")]
    pub kinds: Vec<OpenApiKind>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The group, version and kind that an OpenAPI schema or operation belongs to.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OpenApiKind {
    /// The API group, such as `driftless.dev`.
    pub group: String,
    /// The version within the group, such as `v1`.
    pub version: String,
    /// The name of the kind, such as `Profile`.
    pub kind: String,
}

//! OpenAPI documents, which `kubectl apply`, `diff` and `explain` read first.
//!
//! kubectl up to 1.28 reads version 2 in protobuf, see [`v2`]. Version 3 is JSON, made from the tables of
//! fields that validate resources. Client generators read either version.

mod described;
mod paths;
mod swagger;
mod v2;

use axum::Json;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use driftless_control::kinds::{SERVED, ServedKind};
use driftless_core::schema::kinds;
use driftless_core::schema::shape::{Field, FieldShape};
use serde_json::{Map, Value, json};

use crate::GROUP;

/// Content type of the protobuf response, as Kubernetes returns it. Go cannot parse the type in the request, which
/// contains an "@".
const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// Schema name of the Kubernetes `Status` type, which errors and deletions return.
const STATUS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";

/// `GET /openapi/v2`.
pub(crate) async fn v2(headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if accept.contains("protobuf") {
        ([(header::CONTENT_TYPE, PROTOBUF)], v2::document()).into_response()
    } else {
        Json(swagger::of(&document())).into_response()
    }
}

/// `GET /openapi/v3`.
pub(crate) async fn index() -> Json<Value> {
    let url = "/openapi/v3/apis/driftless.dev/v1";
    Json(json!({"paths": {"apis/driftless.dev/v1": {"serverRelativeURL": url}}}))
}

/// `GET /openapi/v3/apis/driftless.dev/v1`.
pub(crate) async fn group() -> Json<Value> {
    Json(document())
}

fn document() -> Value {
    let mut schemas = schemas();
    for served in SERVED {
        schemas[list_name(served)] = list_schema(served);
    }
    schemas[STATUS] = json!({
        "type": "object",
        "description": "Status is the outcome of a request that returns no resource.",
        "x-kubernetes-preserve-unknown-fields": true,
        "properties": {
            "kind": {"type": "string"},
            "apiVersion": {"type": "string"},
            "status": {"type": "string", "enum": ["Success", "Failure"]},
            "message": {"type": "string"},
            "reason": {"type": "string"},
            "code": {"type": "integer"},
        },
    });
    json!({
        "openapi": "3.0.0",
        "info": {"title": "Driftless", "version": "v1"},
        "paths": paths::paths(),
        "components": {"schemas": schemas},
    })
}

/// Returns the schema of every kind, by name.
pub fn schemas() -> Value {
    SERVED.iter().map(|served| (schema_name(served), schema(served))).collect::<Map<String, Value>>().into()
}

fn group_version_kind(served: &ServedKind) -> Value {
    json!({"group": GROUP, "version": "v1", "kind": served.kind.name()})
}

fn schema_name(served: &ServedKind) -> String {
    format!("dev.driftless.v1.{}", served.kind.name())
}

fn list_name(served: &ServedKind) -> String {
    format!("{}List", schema_name(served))
}

fn list_schema(served: &ServedKind) -> Value {
    json!({
        "type": "object",
        "required": ["items"],
        "properties": {
            "kind": {"type": "string"},
            "apiVersion": {"type": "string"},
            "metadata": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
            "items": {
                "type": "array",
                "items": {"$ref": format!("#/components/schemas/{}", schema_name(served))},
            },
        },
    })
}

/// Returns the schema of a kind, with the fields that validation reads.
fn schema(served: &ServedKind) -> Value {
    let mut schema = match kinds::by_name(served.kind.name()) {
        Some(kind) => fields_schema(kind.fields),
        // Kinds that only daemons write are described, but not validated.
        None => {
            json!({"type": "object", "properties": {"spec": open(described::spec(served.kind), "Facts that the node writes.")},
            "x-kubernetes-preserve-unknown-fields": true})
        }
    };
    let status = described::status(served.kind);
    if !status.is_empty() {
        schema["properties"]["status"] =
            open(status, "Reported and computed by nodes. The API ignores it in writes.");
    }
    schema["description"] = json!(served.about);
    schema["x-kubernetes-group-version-kind"] = json!([group_version_kind(served)]);
    schema
}

/// Builds the schema of an object that has `fields` and also allows unknown ones.
fn open(fields: &[Field], about: &str) -> Value {
    let mut schema = fields_schema(fields);
    schema["description"] = json!(about);
    schema["x-kubernetes-preserve-unknown-fields"] = json!(true);
    schema
}

fn fields_schema(fields: &[Field]) -> Value {
    let described = fields.iter().map(|field| {
        let mut schema = shape_schema(&field.shape);
        schema["description"] = json!(field.doc);
        (field.name.to_owned(), schema)
    });
    let properties: Map<String, Value> = described.collect();
    let required: Vec<&str> = fields.iter().filter(|field| field.required).map(|field| field.name).collect();
    let mut schema = json!({"type": "object", "properties": properties});
    // OpenAPI forbids an empty list here.
    if !required.is_empty() {
        schema["required"] = json!(required);
    }
    schema
}

fn shape_schema(shape: &FieldShape) -> Value {
    match shape {
        FieldShape::Text | FieldShape::Checked(_) => json!({"type": "string"}),
        FieldShape::Word(words) => json!({"type": "string", "enum": words}),
        FieldShape::Boolean => json!({"type": "boolean"}),
        FieldShape::Integer(min, max) => json!({"type": "integer", "minimum": min, "maximum": max}),
        FieldShape::Number => json!({"type": "number"}),
        FieldShape::List(item) => json!({"type": "array", "items": shape_schema(item)}),
        FieldShape::Map(item) => json!({"type": "object", "additionalProperties": shape_schema(item)}),
        FieldShape::Labels | FieldShape::PathMap => {
            json!({"type": "object", "additionalProperties": {"type": "string"}})
        }
        FieldShape::Fields(fields) => fields_schema(fields),
        FieldShape::Paths => json!({"type": "array", "items": {"type": "string"}}),
        FieldShape::Selector => selector_schema(),
        FieldShape::Tree => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
        FieldShape::Scalar | FieldShape::Value(_) | FieldShape::Open => {
            json!({"x-kubernetes-preserve-unknown-fields": true})
        }
    }
}

fn selector_schema() -> Value {
    let terms = json!({"type": "array", "items": {"type": "object", "properties": {
        "key": {"type": "string", "description": "The key of the label or fact."},
        "operator": {
            "type": "string",
            "enum": ["In", "NotIn", "Exists", "DoesNotExist"],
            "description": "The comparison, as in Kubernetes.",
        },
        "values": {
            "type": "array",
            "items": {"type": "string"},
            "description": "At least one value for In and NotIn, none for the others.",
        },
    }}});
    let described = |mut schema: Value, about: &str| {
        schema["description"] = json!(about);
        schema
    };
    json!({"type": "object", "properties": {
        "matchAll": described(json!({"type": "boolean"}), "true: every site. No other term may stand beside it."),
        "matchLabels": described(
            json!({"type": "object", "additionalProperties": {"type": "string"}}),
            "Labels that a site must have, all of them.",
        ),
        "matchExpressions": described(terms.clone(), "Requirements on labels, all of which hold."),
        "claims": described(terms, "Requirements on facts that the site reports."),
    }})
}

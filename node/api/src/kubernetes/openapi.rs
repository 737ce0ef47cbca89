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
use driftless_core::schema::kinds;
use driftless_core::schema::shape::{Field, FieldShape};
use driftless_model::encode;
use driftless_model::kinds::{SERVED, ServedKind};
use driftless_model::v1::discovery::{OpenApiKind, OpenApiSchema};
use serde_json::{Map, Value, json};

use super::discovery::owned;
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
    SERVED
        .iter()
        .map(|served| (schema_name(served), encode(&schema(served))))
        .collect::<Map<String, Value>>()
        .into()
}

fn group_version_kind(served: &ServedKind) -> OpenApiKind {
    OpenApiKind { group: GROUP.to_owned(), version: "v1".to_owned(), kind: served.kind.name().to_owned() }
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
fn schema(served: &ServedKind) -> OpenApiSchema {
    let mut schema = match kinds::by_name(served.kind.name()) {
        Some(kind) => fields_schema(kind.fields),
        // Kinds that only daemons write are described, but not validated.
        None => {
            let spec = open(fields_schema(described::spec(served.kind)));
            open(object([("spec", spec, "Fields that nodes write.")]))
        }
    };
    let status = described::status(served.kind);
    if !status.is_empty() {
        let about = "Reported and computed by nodes. The API ignores it in writes.";
        let status = with_description(open(fields_schema(status)), about);
        schema.properties.get_or_insert_default().insert("status".to_owned(), status);
    }
    OpenApiSchema { kinds: vec![group_version_kind(served)], ..with_description(schema, served.about) }
}

fn fields_schema(fields: &[Field]) -> OpenApiSchema {
    OpenApiSchema {
        required: fields.iter().filter(|field| field.required).map(|field| field.name.to_owned()).collect(),
        ..object(fields.iter().map(|field| (field.name, shape_schema(&field.shape), field.doc)))
    }
}

fn shape_schema(shape: &FieldShape) -> OpenApiSchema {
    match shape {
        FieldShape::Text | FieldShape::Checked(_) => of_type("string"),
        FieldShape::Word(words) => one_of(words),
        FieldShape::Boolean => of_type("boolean"),
        FieldShape::Integer(min, max) => {
            OpenApiSchema { minimum: Some(*min), maximum: Some(*max), ..of_type("integer") }
        }
        FieldShape::Number => of_type("number"),
        FieldShape::List(item) => array_of(shape_schema(item)),
        FieldShape::Map(item) => map_of(shape_schema(item)),
        FieldShape::Labels | FieldShape::PathMap => map_of(of_type("string")),
        FieldShape::Fields(fields) => fields_schema(fields),
        FieldShape::Paths => array_of(of_type("string")),
        FieldShape::Selector => selector_schema(),
        FieldShape::Tree => open(of_type("object")),
        FieldShape::Scalar | FieldShape::Value(_) | FieldShape::Open => open(OpenApiSchema::default()),
    }
}

fn selector_schema() -> OpenApiSchema {
    let terms = array_of(object([
        ("key", of_type("string"), "The key of the label or fact."),
        ("operator", one_of(&["In", "NotIn", "Exists", "DoesNotExist"]), "The comparison, as in Kubernetes."),
        ("values", array_of(of_type("string")), "At least one value for In and NotIn, none for the others."),
    ]));
    object([
        ("matchAll", of_type("boolean"), "true: every site. No other term may stand beside it."),
        ("matchLabels", map_of(of_type("string")), "Labels that a site must have, all of them."),
        ("matchExpressions", terms.clone(), "Requirements on labels, all of which hold."),
        ("claims", terms, "Requirements on facts that the site reports."),
    ])
}

/// Builds the schema of an object from the name, schema and description of each field.
fn object<'a>(fields: impl IntoIterator<Item = (&'a str, OpenApiSchema, &'a str)>) -> OpenApiSchema {
    let fields =
        fields.into_iter().map(|(name, schema, about)| (name.to_owned(), with_description(schema, about)));
    OpenApiSchema { properties: Some(fields.collect()), ..of_type("object") }
}

fn array_of(items: OpenApiSchema) -> OpenApiSchema {
    OpenApiSchema { items: Some(items.into()), ..of_type("array") }
}

fn map_of(values: OpenApiSchema) -> OpenApiSchema {
    OpenApiSchema { additional_properties: Some(values.into()), ..of_type("object") }
}

fn one_of(words: &[&str]) -> OpenApiSchema {
    OpenApiSchema { r#enum: Some(owned(words)), ..of_type("string") }
}

fn of_type(name: &str) -> OpenApiSchema {
    OpenApiSchema { r#type: Some(name.to_owned()), ..OpenApiSchema::default() }
}

/// Makes a schema allow unknown fields.
fn open(schema: OpenApiSchema) -> OpenApiSchema {
    OpenApiSchema { preserves_unknown_fields: true, ..schema }
}

fn with_description(schema: OpenApiSchema, about: &str) -> OpenApiSchema {
    OpenApiSchema { description: Some(about.to_owned()), ..schema }
}

//! OpenAPI path items: the operations on each resource.
//!
//! kubectl looks for `patch` with the parameters `dryRun` and `fieldValidation`, and uses `get` to find the schema for
//! `explain`.

use driftless_model::encode;
use driftless_model::kinds::{SERVED, ServedKind};
use driftless_model::v1::discovery::OpenApiKind;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{group_version_kind, list_name, schema_name};
use crate::GROUP_VERSION;

/// Parameters of lists.
const LISTS: &[(&str, &str)] = &[
    ("labelSelector", "string"),
    ("fieldSelector", "string"),
    ("limit", "integer"),
    ("continue", "string"),
    ("resourceVersion", "string"),
    ("resourceVersionMatch", "string"),
    ("watch", "boolean"),
    ("allowWatchBookmarks", "boolean"),
    ("sendInitialEvents", "boolean"),
    ("timeoutSeconds", "integer"),
    ("at", "string"),
];
/// Parameters of writes.
const WRITES: &[(&str, &str)] = &[
    ("dryRun", "string"),
    ("fieldValidation", "string"),
    ("fieldManager", "string"),
    ("reason", "string"),
    ("maxSites", "string"),
];

/// Returns every path with its operations.
pub(super) fn paths() -> Map<String, Value> {
    SERVED.iter().flat_map(of_kind).map(|(path, item)| (path, encode(&item))).collect()
}

fn of_kind(served: &'static ServedKind) -> Vec<(String, OpenApiPathItem)> {
    let root = format!("/apis/{GROUP_VERSION}");
    let plural = served.plural;
    if !served.namespaced() {
        let scope = OperationBuilder { served, name: "", parameters: vec![] };
        let one = format!("{root}/{plural}/{{name}}");
        return vec![(format!("{root}/{plural}"), scope.collection()), (one, scope.resource())];
    }
    let everywhere = OperationBuilder { served, name: "AllNamespaces", parameters: vec![] };
    let scope = OperationBuilder { served, name: "Namespaced", parameters: vec![in_path("namespace")] };
    let collection = format!("{root}/namespaces/{{namespace}}/{plural}");
    vec![
        (
            format!("{root}/{plural}"),
            OpenApiPathItem { get: everywhere.list(), ..OpenApiPathItem::default() },
        ),
        (collection.clone(), scope.collection()),
        (format!("{collection}/{{name}}"), scope.resource()),
    ]
}

/// The operations on one path. Only writable kinds have more than `get`.
#[derive(Default, Serialize)]
struct OpenApiPathItem {
    parameters: Vec<Value>,
    get: OpenApiOperation,
    #[serde(skip_serializing_if = "Option::is_none")]
    post: Option<OpenApiOperation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    put: Option<OpenApiOperation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch: Option<OpenApiOperation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delete: Option<OpenApiOperation>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct OpenApiOperation {
    operation_id: String,
    parameters: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_body: Option<Value>,
    /// The responses by status code.
    responses: Value,
    #[serde(rename = "x-kubernetes-action")]
    action: String,
    #[serde(rename = "x-kubernetes-group-version-kind")]
    kind: OpenApiKind,
}

impl OpenApiOperation {
    /// Adds a required request body, with a schema for each media type.
    fn with_body(self, schemas: &[(&str, &Value)]) -> Self {
        let content =
            schemas.iter().map(|(media_type, schema)| ((*media_type).to_owned(), json!({"schema": schema})));
        let body = json!({"required": true, "content": content.collect::<Map<String, Value>>()});
        Self { request_body: Some(body), ..self }
    }
}

/// Builder of the OpenAPI operations of a kind, within one namespace or across all.
struct OperationBuilder {
    served: &'static ServedKind,
    /// Infix of the operation ids, such as `Namespaced`.
    name: &'static str,
    /// Parameters of the path.
    parameters: Vec<Value>,
}

impl OperationBuilder {
    fn collection(&self) -> OpenApiPathItem {
        let resource = self.reference();
        let create = || {
            self.operation("create", "post", WRITES, 201, &resource)
                .with_body(&[("application/json", &resource)])
        };
        OpenApiPathItem {
            parameters: self.parameters.clone(),
            get: self.list(),
            post: self.served.writable.then(create),
            ..OpenApiPathItem::default()
        }
    }

    fn resource(&self) -> OpenApiPathItem {
        let mut parameters = self.parameters.clone();
        parameters.push(in_path("name"));
        let resource = self.reference();
        let get = self.operation("read", "get", &[("at", "string")], 200, &resource);
        let mut item = OpenApiPathItem { parameters, get, ..OpenApiPathItem::default() };
        if self.served.writable {
            let replace = self.operation("replace", "put", WRITES, 200, &resource);
            item.put = Some(replace.with_body(&[("application/json", &resource)]));
            let parameters = [WRITES, &[("force", "boolean")]].concat();
            let object = json!({"type": "object"});
            item.patch = Some(self.operation("patch", "patch", &parameters, 200, &resource).with_body(&[
                ("application/merge-patch+json", &object),
                ("application/apply-patch+yaml", &object),
                ("application/json-patch+json", &json_patch()),
            ]));
            item.delete = Some(self.operation("delete", "delete", WRITES, 200, &reference(super::STATUS)));
        }
        item
    }

    fn list(&self) -> OpenApiOperation {
        self.operation("list", "list", LISTS, 200, &reference(&list_name(self.served)))
    }

    fn reference(&self) -> Value {
        reference(&schema_name(self.served))
    }

    fn operation(
        &self,
        verb: &str,
        action: &str,
        parameters: &[(&str, &str)],
        code: u16,
        response: &Value,
    ) -> OpenApiOperation {
        let parameter = |(name, value_type): &(&str, &str)| json!({"name": name, "in": "query", "required": false, "schema": {"type": value_type}});
        let json_of = |schema: &Value| json!({"application/json": {"schema": schema}});
        OpenApiOperation {
            operation_id: format!("{verb}DriftlessV1{}{}", self.name, self.served.kind.name()),
            parameters: parameters.iter().map(parameter).collect(),
            request_body: None,
            responses: json!({
                code.to_string(): {"description": "OK", "content": json_of(response)},
                "default": {"description": "A refusal", "content": json_of(&reference(super::STATUS))},
            }),
            action: action.to_owned(),
            kind: group_version_kind(self.served),
        }
    }
}

fn reference(schema: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{schema}")})
}

fn in_path(name: &str) -> Value {
    json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}})
}

/// Returns the schema of a JSON Patch: RFC 6902.
fn json_patch() -> Value {
    json!({"type": "array", "items": {
        "type": "object",
        "required": ["op", "path"],
        "properties": {
            "op": {"type": "string", "enum": ["add", "remove", "replace", "move", "copy", "test"]},
            "path": {"type": "string"},
            "from": {"type": "string"},
            "value": {},
        },
    }})
}

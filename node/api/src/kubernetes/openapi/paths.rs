//! OpenAPI path items: the operations on each resource.
//!
//! kubectl looks for `patch` with the parameters `dryRun` and `fieldValidation`, and uses `get` to find the schema for
//! `explain`.

use driftless_control::kinds::{SERVED, ServedKind};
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
    SERVED.iter().flat_map(of_kind).collect()
}

fn of_kind(served: &'static ServedKind) -> Vec<(String, Value)> {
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
        (format!("{root}/{plural}"), json!({"parameters": [], "get": everywhere.list()})),
        (collection.clone(), scope.collection()),
        (format!("{collection}/{{name}}"), scope.resource()),
    ]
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
    fn collection(&self) -> Value {
        let mut item = json!({"parameters": self.parameters, "get": self.list()});
        if self.served.writable {
            item["post"] = self.operation("create", "post", WRITES, 201, &self.reference());
            item["post"]["requestBody"] = body(&["application/json"], &self.reference());
        }
        item
    }

    fn resource(&self) -> Value {
        let mut parameters = self.parameters.clone();
        parameters.push(in_path("name"));
        let resource = self.reference();
        let mut item = json!({"parameters": parameters, "get": self.operation("read", "get", &[("at", "string")], 200, &resource)});
        if self.served.writable {
            item["put"] = self.operation("replace", "put", WRITES, 200, &resource);
            item["put"]["requestBody"] = body(&["application/json"], &resource);
            let parameters = [WRITES, &[("force", "boolean")]].concat();
            item["patch"] = self.operation("patch", "patch", &parameters, 200, &resource);
            let objects = ["application/merge-patch+json", "application/apply-patch+yaml"];
            let mut patches = body(&objects, &json!({"type": "object"}));
            patches["content"]["application/json-patch+json"] = json!({"schema": json_patch()});
            item["patch"]["requestBody"] = patches;
            item["delete"] = self.operation("delete", "delete", WRITES, 200, &reference(super::STATUS));
        }
        item
    }

    fn list(&self) -> Value {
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
        answer: &Value,
    ) -> Value {
        let parameter = |(name, value_type): &(&str, &str)| json!({"name": name, "in": "query", "required": false, "schema": {"type": value_type}});
        let json_of = |schema: &Value| json!({"application/json": {"schema": schema}});
        json!({
            "operationId": format!("{verb}DriftlessV1{}{}", self.name, self.served.kind.name()),
            "parameters": parameters.iter().map(parameter).collect::<Vec<Value>>(),
            "responses": {
                code.to_string(): {"description": "OK", "content": json_of(answer)},
                "default": {"description": "A refusal", "content": json_of(&reference(super::STATUS))},
            },
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind": group_version_kind(self.served),
        })
    }
}

fn reference(schema: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{schema}")})
}

fn in_path(name: &str) -> Value {
    json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}})
}

fn body(media_types: &[&str], schema: &Value) -> Value {
    let content = media_types.iter().map(|media_type| ((*media_type).to_owned(), json!({"schema": schema})));
    json!({"required": true, "content": content.collect::<Map<String, Value>>()})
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

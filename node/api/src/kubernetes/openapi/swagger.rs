//! OpenAPI version 2 as JSON, made from the document of version 3.

use serde_json::{Map, Value, json};

/// Converts an OpenAPI v3 document to OpenAPI v2 (Swagger).
pub(super) fn of(document: &Value) -> Value {
    let mut paths = document["paths"].clone();
    for item in paths.as_object_mut().into_iter().flat_map(Map::values_mut) {
        for (method, part) in item.as_object_mut().into_iter().flatten() {
            if method == "parameters" {
                plain_types(part);
            } else {
                operation(part);
            }
        }
    }
    let mut swagger = json!({
        "swagger": "2.0",
        "info": document["info"],
        "paths": paths,
        "definitions": document["components"]["schemas"],
    });
    use_definitions(&mut swagger);
    swagger
}

fn operation(operation: &mut Value) {
    plain_types(&mut operation["parameters"]);
    if let Some(body) = operation.as_object_mut().and_then(|fields| fields.remove("requestBody")) {
        let content = body["content"].as_object().cloned().unwrap_or_default();
        let mut schemas = content.values().map(|content| &content["schema"]);
        // Version 2 has one schema for all media types, and an empty one allows everything.
        let schema = schemas.next().filter(|_| schemas.next().is_none()).cloned().unwrap_or(json!({}));
        operation["consumes"] = content.keys().cloned().collect();
        if let Some(parameters) = operation["parameters"].as_array_mut() {
            parameters.push(json!({"name": "body", "in": "body", "required": true, "schema": schema}));
        }
    }
    operation["produces"] = json!(["application/json"]);
    for answer in operation["responses"].as_object_mut().into_iter().flat_map(Map::values_mut) {
        let schema = answer["content"]["application/json"]["schema"].take();
        *answer = json!({"description": answer["description"], "schema": schema});
    }
}

/// Moves the type of each parameter out of its schema.
fn plain_types(parameters: &mut Value) {
    for parameter in parameters.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        if let Some(schema) = parameter.remove("schema") {
            parameter.insert("type".to_owned(), schema["type"].clone());
        }
    }
}

/// Changes references to schemas into references to definitions.
fn use_definitions(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (key, field) in fields {
                match field.as_str().and_then(|text| text.strip_prefix("#/components/schemas/")) {
                    Some(name) if key == "$ref" => *field = json!(format!("#/definitions/{name}")),
                    _ => use_definitions(field),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(use_definitions),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

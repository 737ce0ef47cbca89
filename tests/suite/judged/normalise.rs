//! Normalises responses to the parts that clients rely on, so that they can be compared across servers and runs.
//!
//! Human-readable messages and timestamps are dropped. For resource versions and uids, only their presence is kept.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::server::ConformanceResponse;

/// Maximum number of characters kept of a body that is not JSON.
const TEXT_CHARS_MAX: usize = 40;
/// Annotation on the bookmark that follows a watch's initial events. Other bookmarks are sent on a timer, and so are
/// not compared.
const FIRST_EVENTS_END: &str = "k8s.io/initial-events-end";

/// Normalises a response to the parts that clients rely on.
pub(super) fn response(answer: &ConformanceResponse) -> Value {
    let mut shown = match serde_json::from_slice::<Value>(&answer.body) {
        Ok(value) => document(&value),
        Err(_) => text(&answer.body),
    };
    shown.insert("code".into(), json!(answer.code.as_u16()));
    let media_type = answer.headers.get("content-type").and_then(|value| value.to_str().ok());
    let media_type = media_type.unwrap_or("none").split(';').next().unwrap_or_default().trim();
    if media_type != "application/json" {
        shown.insert("type".into(), json!(media_type));
    }
    let warnings = answer.headers.get_all("warning");
    let warnings = warnings.iter().filter_map(|value| value.to_str().ok());
    // Servers also send other warnings, which differ between them and are not compared.
    let fields =
        warnings.filter(|text| text.contains("unknown field") || text.contains("duplicate field")).count();
    if fields > 0 && answer.code.is_success() {
        shown.insert("warnings".into(), json!(fields));
    }
    Value::Object(shown)
}

/// Normalises a watch event, or returns `None` for a periodic bookmark.
pub(super) fn event(event: &Value) -> Option<Value> {
    let object = &event["object"];
    match event["type"].as_str() {
        None => Some(Value::Object(document(event))),
        Some("BOOKMARK") => {
            let is_end = object["metadata"]["annotations"][FIRST_EVENTS_END] == "true";
            is_end.then(|| json!({"type": "BOOKMARK", "kind": object["kind"]}))
        }
        Some(kind) => {
            let mut shown = document(object);
            // Field managers are already compared in the response to the write.
            shown.remove("managers");
            shown.insert("type".into(), json!(kind));
            Some(Value::Object(shown))
        }
    }
}

fn text(body: &[u8]) -> Map<String, Value> {
    let text: String = String::from_utf8_lossy(body).trim().chars().take(TEXT_CHARS_MAX).collect();
    let mut shown = Map::new();
    if !text.is_empty() {
        shown.insert("text".into(), json!(text));
    }
    shown
}

fn document(value: &Value) -> Map<String, Value> {
    let kind = value["kind"].as_str().unwrap_or_default();
    let mut shown = match kind {
        "Status" => status(value),
        "Table" => table(value),
        "APIResourceList" => resources(value),
        "APIGroup" | "APIGroupList" | "APIVersions" | "APIGroupDiscoveryList" => groups(value),
        _ if value["spec"]["resourceAttributes"].is_object() || kind.starts_with("Self") => review(value),
        _ if value["items"].is_array() => list(value),
        _ if value["metadata"].is_object() => object(value),
        _ => keys(value),
    };
    if !kind.is_empty() {
        shown.insert("kind".into(), json!(kind));
    }
    shown
}

/// Normalises a `Status`: an error, or the result of an operation that returns no object. Field paths in causes are
/// truncated, because servers differ in their precision.
fn status(value: &Value) -> Map<String, Value> {
    let details = &value["details"];
    let causes = details["causes"].as_array().into_iter().flatten();
    let fields = causes.filter_map(|cause| cause["field"].as_str()).filter_map(part);
    let fields: BTreeSet<String> = fields.collect();
    let is_about_one = ["NotFound", "AlreadyExists", "Conflict"].map(Value::from).contains(&value["reason"]);
    let name = if is_about_one { details["name"].clone() } else { Value::Null };
    some([("reason", value["reason"].clone()), ("name", name), ("fields", json!(fields))])
}

/// Returns the first two segments of a field path: `metadata.labels` for `metadata.labels["a b"]`.
fn part(field: &str) -> Option<String> {
    let words = field.trim_start_matches('.').split(['.', '[']).take(2);
    let part = words.collect::<Vec<_>>().join(".");
    (!part.is_empty() && part != "<nil>").then_some(part)
}

fn object(value: &Value) -> Map<String, Value> {
    let metadata = &value["metadata"];
    let name = match metadata["generateName"].as_str() {
        Some(prefix) if metadata["name"].as_str().is_some_and(|name| name.len() > prefix.len()) => {
            json!(format!("{prefix}*"))
        }
        _ => metadata["name"].clone(),
    };
    let owners = metadata["ownerReferences"].as_array().into_iter().flatten();
    let owners: Vec<&Value> = owners.map(|owner| &owner["name"]).collect();
    let lacks = ["uid", "resourceVersion", "creationTimestamp"];
    let lacks: Vec<&str> = lacks.into_iter().filter(|field| metadata[field].is_null()).collect();
    let mut shown = some([
        ("name", name),
        ("namespace", metadata["namespace"].clone()),
        ("labels", metadata["labels"].clone()),
        ("annotations", metadata["annotations"].clone()),
        ("generation", metadata["generation"].clone()),
        ("finalizers", metadata["finalizers"].clone()),
        ("owners", json!(owners)),
        ("managers", managers(metadata)),
        ("lacks", json!(lacks)),
        ("spec", value["spec"].clone()),
    ]);
    if !metadata["deletionTimestamp"].is_null() {
        shown.insert("deleting".into(), json!(true));
    }
    shown
}

/// Normalises `managedFields`: all managers, and the fields owned by those that use server-side apply.
fn managers(metadata: &Value) -> Value {
    let entries = metadata["managedFields"].as_array().into_iter().flatten();
    let entries = entries.map(|entry| {
        let text = |field: &str| entry[field].as_str().unwrap_or_default();
        let name = format!("{} {} {}", text("manager"), text("operation"), text("subresource"));
        let owned = if text("operation") == "Apply" { entry["fieldsV1"].clone() } else { json!(true) };
        (name.trim().to_owned(), owned)
    });
    Value::Object(entries.collect())
}

fn list(value: &Value) -> Map<String, Value> {
    let metadata = &value["metadata"];
    let items = value["items"].as_array().into_iter().flatten();
    let names: Vec<&Value> = items.map(|item| &item["metadata"]["name"]).collect();
    let lacks = if metadata["resourceVersion"].is_null() { vec!["resourceVersion"] } else { vec![] };
    let mut shown = some([("remaining", metadata["remainingItemCount"].clone()), ("lacks", json!(lacks))]);
    shown.insert("names".into(), json!(names));
    if metadata["continue"].as_str().is_some_and(|token| !token.is_empty()) {
        shown.insert("continues".into(), json!(true));
    }
    shown
}

fn table(value: &Value) -> Map<String, Value> {
    let rows = value["rows"].as_array().into_iter().flatten();
    let rows: Vec<Value> = rows
        .map(|row| json!([row["cells"][0], row["object"]["kind"], row["object"]["spec"].is_object()]))
        .collect();
    let first = &value["columnDefinitions"][0];
    some([("rows", json!(rows)), ("first", first["name"].clone()), ("format", first["format"].clone())])
}

/// Normalises a group's resource discovery list, in which subresources are separate entries.
fn resources(value: &Value) -> Map<String, Value> {
    let entries = value["resources"].as_array().into_iter().flatten();
    let entries = entries.map(|entry| {
        let mut shown = some(
            ["kind", "namespaced", "singularName", "shortNames", "categories"]
                .map(|field| (field, entry[field].clone())),
        );
        shown.insert("verbs".into(), sorted(&entry["verbs"]));
        (entry["name"].as_str().unwrap_or_default().to_owned(), Value::Object(shown))
    });
    some([("groupVersion", value["groupVersion"].clone()), ("resources", Value::Object(entries.collect()))])
}

/// Normalises API group discovery to Driftless's group, the only one that both servers have.
fn groups(value: &Value) -> Map<String, Value> {
    let own = "driftless.dev";
    let groups = value["groups"].as_array().or(value["items"].as_array()).into_iter().flatten();
    let named = |group: &&Value| group["name"] == own || group["metadata"]["name"] == own;
    let group = groups.chain([value]).find(named).cloned().unwrap_or_default();
    let mut versions = group["versions"].clone();
    for version in versions.as_array_mut().into_iter().flatten() {
        let resources = version["resources"].as_array().into_iter().flatten();
        let resources: BTreeSet<String> = resources
            .map(|resource| {
                format!("{} {} {}", resource["resource"], resource["scope"], sorted(&resource["verbs"]))
            })
            .collect();
        version["resources"] = json!(resources);
    }
    some([
        ("versions", versions),
        ("preferred", group["preferredVersion"].clone()),
        ("core", value["versions"].clone()),
    ])
}

fn review(value: &Value) -> Map<String, Value> {
    let status = &value["status"];
    let rules = status["resourceRules"].as_array().map(|rules| !rules.is_empty());
    let user = status["userInfo"]["username"].as_str().map(|name| !name.is_empty());
    some([("allowed", status["allowed"].clone()), ("rules", json!(rules)), ("user", json!(user))])
}

fn keys(value: &Value) -> Map<String, Value> {
    let keys: Option<Vec<&String>> = value.as_object().map(|object| object.keys().collect());
    some([("keys", json!(keys))])
}

fn sorted(words: &Value) -> Value {
    let words = words.as_array().into_iter().flatten();
    json!(words.filter_map(Value::as_str).collect::<BTreeSet<_>>())
}

/// Builds a map from the fields that are neither null nor empty.
fn some<const N: usize>(fields: [(&str, Value); N]) -> Map<String, Value> {
    let is_present = |value: &Value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => true,
    };
    let fields = fields.into_iter().filter(|(_, value)| is_present(value));
    fields.map(|(name, value)| (name.to_owned(), value)).collect()
}

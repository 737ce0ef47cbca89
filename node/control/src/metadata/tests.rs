//! Tests that metadata round-trips between the served and the stored form.
#![allow(clippy::unwrap_used)]

use driftless_core::event::VALUE_BYTES_MAX;

use super::*;

fn resource(metadata: Value) -> Value {
    json!({"apiVersion": "driftless.dev/v1", "kind": "App", "metadata": metadata, "spec": {"description": "x"}})
}

fn annotations(stored: &Value) -> &Map<String, Value> {
    stored["metadata"]["annotations"].as_object().unwrap()
}

#[test]
fn controller_metadata_round_trips_through_annotations() {
    let whole = resource(json!({
        "name": "a",
        "annotations": {"note": "n"},
        "finalizers": ["b.com/y", "a.com/x"],
        "ownerReferences": [{"apiVersion": "v1", "kind": "Site", "name": "s", "uid": "7"}],
        "generateName": "a-",
        "deletionTimestamp": "2026-11-22T14:00:00Z",
        "deletionGracePeriodSeconds": 0,
        "managedFields": [{
            "manager": "one",
            "operation": "Update",
            "apiVersion": "driftless.dev/v1",
            "time": "2026-11-22T14:00:00Z",
            "fieldsType": "FieldsV1",
            "fieldsV1": {"f:spec": {"f:description": {}}},
        }],
    }));
    let stored = stored(whole.clone(), None);
    let mut fields: Vec<&str> = stored["metadata"].as_object().unwrap().keys().map(String::as_str).collect();
    fields.sort_unstable();
    assert_eq!(fields, ["annotations", "name"], "older nodes keep these fields");
    assert!(annotations(&stored).values().all(Value::is_string));
    assert_eq!(to_served(&stored), whole);
}

#[test]
fn removing_finalizer_changes_no_other_annotation() {
    let of = |finalizers: Value| resource(json!({"finalizers": finalizers}));
    let before = stored(of(json!(["a", "b", "c"])), None);
    let after = stored(of(json!(["b", "c", "d"])), Some(&before));
    let kept = annotations(&after).iter().filter(|(key, text)| annotations(&before).get(*key) == Some(text));
    assert_eq!(kept.count(), 2);
    assert_eq!(to_served(&after)["metadata"]["finalizers"], json!(["b", "c", "d"]));
    let turned = stored(of(json!(["c", "b"])), Some(&before));
    assert_eq!(to_served(&turned)["metadata"]["finalizers"], json!(["c", "b"]));
}

#[test]
fn concurrently_added_finalizers_both_survive() {
    let before = stored(resource(json!({"finalizers": ["a"]})), None);
    let here = stored(resource(json!({"finalizers": ["a", "b"]})), Some(&before));
    let there = stored(resource(json!({"finalizers": ["a", "c"]})), Some(&before));
    let mut merged = here.clone();
    merged["metadata"]["annotations"].as_object_mut().unwrap().extend(annotations(&there).clone());
    let finalizers = to_served(&merged)["metadata"]["finalizers"].clone();
    assert_eq!(finalizers.as_array().unwrap().len(), 3, "{finalizers}");
}

#[test]
fn long_annotations_are_stored_in_parts() {
    let last = "kubectl.kubernetes.io/last-applied-configuration";
    let text: String = (0..20_000).map(|number| format!("\"{}\"", number * 7_919 % 100_003)).collect();
    let whole = resource(json!({"annotations": {last: text, "short": "x"}}));
    let stored = stored(whole.clone(), None);
    assert!(annotations(&stored).len() > 2);
    assert!(annotations(&stored).values().all(|text| text.to_string().len() <= VALUE_BYTES_MAX));
    assert_eq!(to_served(&stored), whole);
    // While a chunk is missing, the whole annotation is hidden.
    let mut partial = stored.clone();
    let part = annotations(&stored).keys().find(|key| is_reserved(key)).unwrap();
    partial["metadata"]["annotations"].as_object_mut().unwrap().remove(part);
    assert_eq!(to_served(&partial)["metadata"]["annotations"], json!({"short": "x"}));
}

/// Converts a resource to its stored form, with the ownership in its `managedFields`.
fn stored(resource: Value, before: Option<&Value>) -> Value {
    let owners = Ownership::from_json(&resource["metadata"]["managedFields"]).unwrap_or_default();
    to_stored(resource, &owners, before)
}

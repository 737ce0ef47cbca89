//! Tests of writes as Kubernetes clients make them: finalizers, server-side apply and options.

use super::{TestResponse, *};

const BASE: &str = "/apis/driftless.dev/v1/namespaces/acme/profiles/store-base";
const MERGE: &str = "application/merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";
const APPLY: &str = "application/apply-patch+yaml";

async fn patch(rig: &ApiHarness, patch: Value) -> TestResponse {
    rig.send_json(Method::PATCH, BASE, MERGE, &patch).await
}

async fn apply(rig: &ApiHarness, query: &str, values: Value) -> TestResponse {
    let mut profile = store_base();
    profile["spec"]["values"] = values;
    rig.send_json(Method::PATCH, &format!("{BASE}?{query}"), APPLY, &profile).await
}

async fn delete(rig: &ApiHarness, path: &str) -> TestResponse {
    rig.send_json(Method::DELETE, path, "application/json", &json!({})).await
}

fn profile_with_finalizers() -> Value {
    let mut profile = store_base();
    profile["metadata"]["finalizers"] = json!(["example.com/one", "example.com/two"]);
    profile
}

#[tokio::test]
async fn finalizers_block_deletion_until_all_are_removed() {
    let rig = ApiHarness::hub();
    let created = rig.create("profiles", &profile_with_finalizers()).await;
    assert_eq!(created["metadata"]["finalizers"], profile_with_finalizers()["metadata"]["finalizers"]);

    let marked = delete(&rig, BASE).await.json();
    assert_eq!((&marked["kind"], &marked["metadata"]["generation"]), (&json!("Profile"), &json!(2)));
    assert_eq!(marked["metadata"]["deletionTimestamp"], "2026-11-22T14:00:00Z");
    rig.bench.pass(5_000);
    let again = delete(&rig, BASE).await.json();
    assert_eq!(again["metadata"]["deletionTimestamp"], marked["metadata"]["deletionTimestamp"]);
    assert_eq!(again["spec"], created["spec"], "sites run it until the deletion is complete");

    let more = json!({"metadata": {"finalizers": ["example.com/one", "example.com/three"]}});
    let refused = patch(&rig, more).await;
    assert_eq!(refused.json()["details"]["causes"][0]["field"], "metadata.finalizers", "{}", refused.text);
    let one = patch(&rig, json!({"metadata": {"finalizers": ["example.com/two"]}})).await.json();
    assert!(one["metadata"]["deletionTimestamp"].is_string());
    let last = json!([{"op": "remove", "path": "/metadata/finalizers/0"}]);
    let gone = rig.send_json(Method::PATCH, BASE, JSON_PATCH, &last).await.json();
    assert_eq!((&gone["kind"], &gone["metadata"]["finalizers"]), (&json!("Profile"), &Value::Null));
    assert_eq!(rig.get(BASE).await.status, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn reserved_annotations_are_hidden_and_rejected() {
    let rig = ApiHarness::hub();
    rig.create("profiles", &profile_with_finalizers()).await;
    let history = rig.get("/v1/history/Profile/acme/store-base").await.text;
    let blame = rig.get("/v1/blame/Profile/acme/store-base").await.text;
    for text in [rig.get(BASE).await.text, history, blame, rig.get(PROFILES).await.text] {
        assert!(!text.contains("meta.driftless.dev"), "{text}");
    }
    for key in ["meta.driftless.dev/deletion", "a b"] {
        let refused = patch(&rig, json!({"metadata": {"annotations": {key: "now"}}})).await;
        assert_eq!(refused.reason(), "Invalid", "{key}: {}", refused.text);
    }
}

#[tokio::test]
async fn an_applied_field_belongs_to_its_manager() {
    let rig = ApiHarness::hub();
    let created = apply(&rig, "fieldManager=one", json!({"port": 1, "list": [1]})).await;
    assert_eq!(created.status, StatusCode::CREATED, "{}", created.text);
    assert_eq!(apply(&rig, "", json!({})).await.json()["details"]["kind"], "PatchOptions");

    let refused = apply(&rig, "fieldManager=two", json!({"port": 2})).await;
    let cause = json!({
        "reason": "FieldManagerConflict",
        "message": "conflict with \"one\"",
        "field": ".spec.values.port",
    });
    assert_eq!(
        (refused.status, &refused.json()["details"]["causes"]),
        (StatusCode::CONFLICT, &json!([cause]))
    );
    let message = "Apply failed with 1 conflict: conflict with \"one\": .spec.values.port";
    assert_eq!(refused.json()["message"], message);

    let dry = apply(&rig, "fieldManager=two&force=true&dryRun=All", json!({"port": 2})).await.json();
    assert_eq!(dry["spec"]["values"]["port"], 2);
    assert_eq!(rig.get(BASE).await.json()["spec"]["values"]["port"], 1);

    let forced = apply(&rig, "fieldManager=two&force=true", json!({"port": 2})).await.json();
    assert_eq!(forced["spec"]["values"], json!({"port": 2, "list": [1]}));
    let managers: Vec<&Value> = forced["metadata"]["managedFields"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["manager"])
        .collect();
    assert_eq!(managers, ["one", "two"]);
    // A field that nobody applies any more is removed.
    let left = apply(&rig, "fieldManager=one", json!({})).await.json();
    assert_eq!(left["spec"]["values"], json!({"port": 2}));
    // The same configuration again changes nothing.
    let again = apply(&rig, "fieldManager=one", json!({})).await.json();
    assert_eq!(again["metadata"]["resourceVersion"], left["metadata"]["resourceVersion"]);
}

#[tokio::test]
async fn field_managers_add_little_to_small_change() {
    let rig = ApiHarness::hub();
    rig.create("profiles", &store_base()).await;
    let operations = async || {
        let document = Document::new(Kind::Profile, "acme", "store-base").unwrap();
        let history = rig.api.read(move |held| held.history(&document).unwrap()).await.unwrap();
        history.last().unwrap().event.operations().len()
    };
    let raise = async |priority: u8| {
        let patch = json!({"spec": {"priority": priority}});
        let answer = rig.send_json(Method::PATCH, &format!("{BASE}?fieldManager=two"), MERGE, &patch).await;
        assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
    };
    raise(1).await;
    assert_eq!(operations().await, 2, "the value, and the fields of the new manager");
    rig.bench.pass(60_000);
    raise(2).await;
    assert_eq!(operations().await, 1, "the value alone");
}

#[tokio::test]
async fn json_patch_honours_resource_version() {
    let rig = ApiHarness::hub();
    let old = rig.create("profiles", &store_base()).await["metadata"]["resourceVersion"].clone();
    let say = async |first: Value| {
        let raise = json!({"op": "replace", "path": "/spec/priority", "value": 7});
        rig.send_json(Method::PATCH, BASE, JSON_PATCH, &json!([first, raise])).await
    };
    let test = |version: &Value| json!({"op": "test", "path": "/metadata/resourceVersion", "value": version});
    assert_eq!(say(test(&old)).await.status, StatusCode::OK);
    assert_eq!(say(test(&old)).await.reason(), "Invalid");
    let add = json!({"op": "add", "path": "/metadata/resourceVersion", "value": old});
    assert_eq!(say(add).await.reason(), "Conflict");
    let equal = json!({"op": "test", "path": "/spec/priority", "value": 7.0});
    assert_eq!(say(equal).await.status, StatusCode::OK);
}

#[tokio::test]
async fn generate_name_appends_random_suffix() {
    let rig = ApiHarness::hub();
    let mut profile = store_base();
    profile["metadata"] = json!({"generateName": "web-"});
    let one = rig.create("profiles", &profile).await;
    let two = rig.create("profiles", &profile).await;
    let name = one["metadata"]["name"].as_str().unwrap();
    assert!(name.starts_with("web-") && name.len() == 9, "{name}");
    assert_ne!(one["metadata"]["name"], two["metadata"]["name"]);
    assert_eq!(one["metadata"]["generateName"], "web-");
}

#[tokio::test]
async fn a_collection_is_deleted_by_selector() {
    let rig = ApiHarness::hub();
    for (name, country) in [("store-1", "nl"), ("store-2", "be"), ("store-3", "nl")] {
        rig.create("sites", &site(name, country)).await;
    }
    let all = "/apis/driftless.dev/v1/namespaces/acme/sites";
    let dry = delete(&rig, &format!("{all}?labelSelector=country%3Dnl&dryRun=All")).await.json();
    assert_eq!((&dry["kind"], dry["items"].as_array().unwrap().len()), (&json!("SiteList"), 2));
    assert_eq!(rig.get(all).await.json()["items"].as_array().unwrap().len(), 3);
    delete(&rig, &format!("{all}?labelSelector=country%3Dnl")).await;
    let left = rig.get(all).await.json();
    assert_eq!(left["items"][0]["metadata"]["name"], "store-2");
    assert_eq!(left["items"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn field_validation_controls_unknown_and_duplicate_fields() {
    let rig = ApiHarness::hub();
    let text = r#"{"metadata": {"name": "x"}, "spec": {"priority": 1, "priority": 2, "prio": 3, "selector": {"matchAll": true}}}"#;
    let say = async |validation: &str| {
        let path = format!("{PROFILES}?dryRun=All&fieldValidation={validation}");
        rig.fetch(Request::post(path).body(Body::from(text)).unwrap()).await
    };
    let strict = say("Strict").await;
    assert_eq!(strict.status, StatusCode::BAD_REQUEST);
    assert!(strict.text.contains("duplicate field"), "{}", strict.text);
    let told = say("Warn").await;
    assert_eq!(told.json()["spec"], json!({"priority": 2, "selector": {"matchAll": true}}));
    let warnings: Vec<&str> =
        told.headers.get_all(header::WARNING).iter().map(|warning| warning.to_str().unwrap()).collect();
    assert!(warnings.iter().any(|warning| warning.contains("spec.prio")), "{warnings:?}");
    assert!(warnings.iter().any(|warning| warning.contains("spec.priority")), "{warnings:?}");
    let silent = say("Ignore").await;
    assert_eq!((silent.status, silent.headers.contains_key(header::WARNING)), (StatusCode::CREATED, false));
    assert_eq!(say("").await.reason(), "Invalid", "without the option, a typing error is refused");
    assert_eq!(say("Hard").await.json()["details"]["kind"], "CreateOptions");
}

#[tokio::test]
async fn all_writes_take_yaml() {
    let rig = ApiHarness::hub();
    let text = "metadata: {name: store-base}\nspec:\n  priority: 1\n  selector: {matchAll: true}\n";
    let say = async |method: Method, path: &str, media_type: &str, text: &str| {
        let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, media_type);
        rig.fetch(request.body(Body::from(text.to_owned())).unwrap()).await
    };
    assert_eq!(say(Method::POST, PROFILES, "application/yaml", text).await.status, StatusCode::CREATED);
    let more = text.replace("priority: 1", "priority: 5");
    assert_eq!(say(Method::PUT, BASE, "application/yaml", &more).await.json()["spec"]["priority"], 5);
    let whole = format!(
        "apiVersion: driftless.dev/v1\nkind: Profile\n{}",
        text.replace("priority: 1", "priority: 6")
    );
    let path = format!("{BASE}?fieldManager=one&force=1");
    assert_eq!(say(Method::PATCH, &path, APPLY, &whole).await.json()["spec"]["priority"], 6);
}

#[tokio::test]
async fn objects_are_rejected_for_sites_on_first_release() {
    let rig = ApiHarness::hub();
    for (name, country, condition) in
        [("old-1", "nl", "Applied"), ("old-2", "nl", "Applied"), ("new", "de", "Healthy")]
    {
        rig.create("sites", &site(name, country)).await;
        report(&rig, name, json!({"conditions": [{"type": condition}]})).await;
    }
    rig.create("profiles", &store_base()).await;
    let objects = json!({"Namespace/pos": {"apiVersion": "v1"}});
    let message = |answer: TestResponse| answer.json()["message"].as_str().unwrap_or_default().to_owned();
    let refused = message(patch(&rig, json!({"spec": {"objects": objects}})).await);
    assert!(
        refused
            .contains("cannot resolve it: old-1 (0.1.0), old-2 (0.1.0) lack the capability cluster-objects"),
        "{refused}"
    );
    let in_germany = json!({"objects": objects, "selector": {"matchLabels": {"country": "de"}}});
    assert_eq!(patch(&rig, json!({"spec": in_germany})).await.json()["spec"]["objects"], objects);
    let moved = json!({"metadata": {"labels": {"country": "de"}}});
    let refused = message(
        rig.send_json(Method::PATCH, &PROFILES.replace("profiles", "sites/old-1"), MERGE, &moved).await,
    );
    assert!(refused.contains("\"store-base\" would bring spec.objects"), "{refused}");
    let exception = json!({"metadata": {"name": "old-2.more"}, "spec": {"objects": objects, "reason": "r", "permanent": true}});
    assert!(
        message(rig.post(&PROFILES.replace("profiles", "overrides"), &exception).await)
            .contains("cannot resolve it: old-2 (0.1.0) lacks")
    );
}

#[tokio::test]
async fn ignore_warning_suppresses_warning_by_code() {
    let rig = ApiHarness::hub();
    rig.create("sites", &json!({"metadata": {"name": "depot"}})).await;
    for (query, warnings) in [("", 1), ("&ignoreWarning=NothingMatched", 0)] {
        let answer = rig.post(&format!("{PROFILES}?dryRun=All{query}"), &store_base()).await;
        assert_eq!(answer.status, StatusCode::CREATED, "{}", answer.text);
        assert_eq!(answer.headers.get_all(header::WARNING).iter().count(), warnings, "{:?}", answer.headers);
    }
}

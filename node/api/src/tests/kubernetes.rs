//! Tests of the API that kubectl uses.

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite};

use super::*;

#[tokio::test]
async fn profile_supports_create_read_update_delete() {
    let rig = ApiHarness::hub();
    let created = rig.create("profiles", &store_base()).await;
    let path = format!("{PROFILES}/store-base");
    assert_eq!(created["metadata"]["generation"], 1);
    assert!(created["metadata"]["uid"].is_string());
    assert_eq!(rig.get(&path).await.json(), created);

    let patch = json!({"spec": {"values": {"pos": {"replicas": 4}}}, "metadata": {"labels": {"team": null}}});
    let patched = rig.send_json(Method::PATCH, &path, "application/merge-patch+json", &patch).await.json();
    assert_eq!(patched["spec"]["values"]["pos"], json!({"version": "2.3.1", "replicas": 4}));
    assert_eq!(patched["metadata"]["labels"], json!({}));
    assert_ne!(patched["metadata"]["resourceVersion"], created["metadata"]["resourceVersion"]);

    let patch = json!([{"op": "test", "path": "/spec/priority", "value": 200}, {"op": "replace", "path": "/spec/priority", "value": 300}]);
    let patched = rig.send_json(Method::PATCH, &path, "application/json-patch+json", &patch).await.json();
    assert_eq!(patched["spec"]["priority"], 300);

    let deleted = rig.send_json(Method::DELETE, &path, "application/json", &json!({})).await.json();
    assert_eq!(
        (&deleted["status"], &deleted["details"]["uid"]),
        (&json!("Success"), &created["metadata"]["uid"])
    );
    let gone = rig.get(&path).await;
    assert_eq!((gone.status, gone.reason()), (StatusCode::NOT_FOUND, "NotFound".into()));
    let again = rig.create("profiles", &store_base()).await;
    assert_ne!(again["metadata"]["uid"], created["metadata"]["uid"]);
}

#[tokio::test]
async fn writes_are_attributed_to_the_caller_with_a_reason() {
    let rig = ApiHarness::hub();
    rig.post(&format!("{PROFILES}?reason=INC-42"), &store_base()).await;
    let history = rig.get("/v1/history/Profile/acme/store-base").await.json();
    let entry = &history["entries"][0];
    assert_eq!((&entry["by"], &entry["reason"]), (&json!("user/mia"), &json!("INC-42")));
    assert_eq!(entry["timeMs"], NOON_MS);
    assert_eq!(entry["effect"], "Effective");
    let paths: Vec<&str> =
        entry["operations"].as_array().unwrap().iter().filter_map(|op| op["path"].as_str()).collect();
    assert!(paths.contains(&"/spec/values/pos/replicas"), "{paths:?}");
}

#[tokio::test]
async fn stale_resource_version_conflicts() {
    let rig = ApiHarness::hub();
    let mut mine = rig.create("profiles", &store_base()).await;
    let path = format!("{PROFILES}/store-base");
    let patch = json!({"spec": {"priority": 250}});
    rig.send_json(Method::PATCH, &path, "application/merge-patch+json", &patch).await;
    mine["spec"]["priority"] = json!(300);
    let refused = rig.send_json(Method::PUT, &path, "application/json", &mine).await;
    assert_eq!((refused.status, refused.reason()), (StatusCode::CONFLICT, "Conflict".into()));

    let stale = json!({"metadata": {"resourceVersion": mine["metadata"]["resourceVersion"]}, "spec": {"priority": 1}});
    let refused = rig.send_json(Method::PATCH, &path, "application/merge-patch+json", &stale).await;
    assert_eq!(refused.reason(), "Conflict");
    let stale = json!({"preconditions": {"resourceVersion": mine["metadata"]["resourceVersion"]}});
    assert_eq!(rig.send_json(Method::DELETE, &path, "application/json", &stale).await.reason(), "Conflict");

    mine["metadata"]["resourceVersion"] = rig.get(&path).await.json()["metadata"]["resourceVersion"].clone();
    let replaced = rig.send_json(Method::PUT, &path, "application/json", &mine).await;
    assert_eq!(replaced.json()["spec"]["priority"], 300);
    // Versions of another replica cannot be compared.
    mine["metadata"]["resourceVersion"] = json!("7");
    assert_eq!(rig.send_json(Method::PUT, &path, "application/json", &mine).await.reason(), "Conflict");
}

#[tokio::test]
async fn errors_have_kubernetes_reasons() {
    let rig = ApiHarness::hub();
    rig.create("profiles", &store_base()).await;
    let path = format!("{PROFILES}/store-base");
    let body = store_base();
    assert_eq!(rig.post(PROFILES, &body).await.reason(), "AlreadyExists");
    let missing = format!("{PROFILES}/missing");
    let mut missing_body = store_base();
    missing_body["metadata"]["name"] = json!("missing");
    assert_eq!(
        rig.send_json(Method::PUT, &missing, "application/json", &missing_body).await.reason(),
        "NotFound"
    );
    assert_eq!(rig.send_json(Method::PUT, &missing, "application/json", &body).await.reason(), "NotFound");
    let mut renamed = store_base();
    renamed["metadata"]["name"] = json!("other");
    assert_eq!(rig.send_json(Method::PUT, &path, "application/json", &renamed).await.reason(), "BadRequest");
    let strategic = "application/strategic-merge-patch+json";
    let refused = rig.send_json(Method::PATCH, &path, strategic, &body).await;
    assert_eq!((refused.status.as_u16(), refused.reason()), (415, "UnsupportedMediaType".into()));
    assert_eq!(rig.send_json(Method::POST, PROFILES, "text/csv", &body).await.status.as_u16(), 415);
    let nonsense = Request::post(PROFILES).body(Body::from("{\"kind\":")).unwrap();
    assert_eq!(rig.fetch(nonsense).await.reason(), "BadRequest");
    assert_eq!(rig.get("/apis/driftless.dev/v1/namespaces/acme/pods").await.status, StatusCode::NOT_FOUND);
    assert_eq!(rig.get("/nothing").await.reason(), "NotFound");
    assert_eq!(
        rig.send_json(Method::POST, "/version", "application/json", &json!({})).await.reason(),
        "MethodNotAllowed"
    );
    let huge = Request::post(PROFILES).body(Body::from(vec![b' '; BODY_BYTES_MAX + 1])).unwrap();
    let huge = rig.fetch(huge).await;
    assert_eq!((huge.status.as_u16(), huge.reason()), (413, "RequestEntityTooLarge".into()));
    let nameless = rig.post(PROFILES, &json!({"spec": {}})).await;
    assert_eq!(
        (nameless.status.as_u16(), nameless.json()["details"]["causes"][0]["field"].clone()),
        (422, json!("metadata.name"))
    );
}

#[tokio::test]
async fn lists_are_selected_by_label_field_and_namespace() {
    let rig = ApiHarness::hub();
    for (name, country) in [("store-1", "nl"), ("store-2", "be"), ("store-3", "de")] {
        rig.create("sites", &site(name, country)).await;
    }
    rig.post("/apis/driftless.dev/v1/namespaces/other/sites", &site("store-4", "nl")).await;
    let names = async |query: &str| -> Vec<String> {
        let answer = rig.get(&format!("/apis/driftless.dev/v1/{query}")).await;
        assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
        let list = answer.json();
        assert_eq!(list["kind"], "SiteList");
        let name = |item: &Value| item["metadata"]["name"].as_str().unwrap().to_owned();
        list["items"].as_array().unwrap().iter().map(name).collect()
    };
    assert_eq!(names("sites").await, ["store-1", "store-2", "store-3", "store-4"]);
    assert_eq!(names("sites?labelSelector=country%3Dnl").await, ["store-1", "store-4"]);
    assert_eq!(names("sites?labelSelector=country%20notin%20(nl,be)").await, ["store-3"]);
    assert_eq!(names("namespaces/acme/sites?fieldSelector=metadata.name%3Dstore-2").await, ["store-2"]);
    assert_eq!(names("sites?fieldSelector=metadata.namespace!%3Dacme").await, ["store-4"]);
    assert_eq!(rig.get("/apis/driftless.dev/v1/sites?labelSelector=((").await.reason(), "BadRequest");
    assert_eq!(rig.get("/apis/driftless.dev/v1/sites?continue=abc").await.reason(), "BadRequest");
    let namespaces = rig.get("/api/v1/namespaces").await.json();
    assert_eq!(namespaces["items"].as_array().unwrap().len(), 3);
    let created = rig.post("/api/v1/namespaces", &json!({"metadata": {"name": "new"}})).await;
    assert!(
        created.reason() == "MethodNotAllowed" && created.text.contains("while it holds a resource"),
        "{}",
        created.text
    );
}

#[tokio::test]
async fn list_paginates_with_continue_token() {
    let rig = ApiHarness::hub();
    for number in 0..5 {
        let country = if number == 1 { "be" } else { "nl" };
        rig.create("sites", &site(&format!("store-{number}"), country)).await;
    }
    let page = async |query: &str, token: &str| {
        let token = token.replace('/', "%2F");
        let path = format!("/apis/driftless.dev/v1/sites?limit=2&{query}&continue={token}");
        let page = rig.get(&path).await.json();
        let name = |item: &Value| item["metadata"]["name"].as_str().unwrap().to_owned();
        let names: Vec<String> = page["items"].as_array().unwrap().iter().map(name).collect();
        (names.join(" "), page["metadata"].clone())
    };
    let (names, first) = page("", "").await;
    assert_eq!((names.as_str(), &first["remainingItemCount"]), ("store-0 store-1", &json!(3)));
    // Changes in between are shown, or follow in a watch from the version of the first page.
    rig.create("sites", &site("store-0a", "nl")).await;
    let (names, second) = page("", first["continue"].as_str().unwrap()).await;
    assert_eq!((names.as_str(), &second["resourceVersion"]), ("store-2 store-3", &first["resourceVersion"]));
    let (names, last) = page("", second["continue"].as_str().unwrap()).await;
    assert_eq!((names.as_str(), &last["continue"]), ("store-4", &Value::Null));
    let mut selected = vec![];
    let mut token = String::new();
    loop {
        let (names, metadata) = page("labelSelector=country!%3Dbe", &token).await;
        selected.push(names);
        match metadata["continue"].as_str() {
            Some(next) => token = next.to_owned(),
            None => break,
        }
    }
    assert_eq!(selected, ["store-0 store-0a", "store-2 store-3", "store-4"]);
}

#[tokio::test]
async fn batch_get_returns_resources_as_stored() {
    let mut rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    let named = |kind: &str, name: &str| json!({"kind": kind, "namespace": "acme", "name": name});
    let question =
        json!({"resources": [named("Profile", "x"), named("Site", "store-1"), named("Site", "No_Name")]});
    let found = rig.post("/v1/resources", &question).await.json()["resources"].clone();
    assert_eq!((&found[0], &found[2]), (&Value::Null, &Value::Null));
    let whole = rig.get("/apis/driftless.dev/v1/namespaces/acme/sites/store-1").await.json();
    assert_eq!((&found[1]["metadata"], &found[1]["spec"]), (&whole["metadata"], &whole["spec"]));
    assert_eq!((&found[1]["status"], whole["status"].is_object()), (&Value::Null, true));
    let nonsense = json!({"resources": [named("Pod", "x")]});
    assert_eq!(rig.post("/v1/resources", &nonsense).await.reason(), "BadRequest");
    rig.caller = Some(Caller { name: "user/eve".into(), roles: vec!["viewer@other".into()], site: None });
    assert_eq!(rig.post("/v1/resources", &question).await.reason(), "Forbidden");
}

#[tokio::test]
async fn table_shows_missing_values_as_unknown() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-17", "nl")).await;
    let table = rig.get_table("/apis/driftless.dev/v1/namespaces/acme/sites").await;
    assert_eq!(table["kind"], "Table");
    assert_eq!(
        table["rows"][0]["cells"].as_array().unwrap()[..5],
        [json!("store-17"), json!("eu"), json!("Unknown"), json!("Unknown"), json!("Unknown")]
    );
    assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    assert!(table["metadata"]["resourceVersion"].is_string());
}

#[tokio::test]
async fn dry_run_validates_and_writes_nothing() {
    let rig = ApiHarness::hub();
    let dry = rig.post(&format!("{PROFILES}?dryRun=All"), &store_base()).await;
    assert_eq!(dry.status, StatusCode::CREATED, "{}", dry.text);
    assert_eq!(rig.get(&format!("{PROFILES}/store-base")).await.status, StatusCode::NOT_FOUND);
    rig.create("profiles", &store_base()).await;
    let path = format!("{PROFILES}/store-base?dryRun=All");
    let dry = rig
        .send_json(Method::PATCH, &path, "application/merge-patch+json", &json!({"spec": {"priority": 1}}))
        .await;
    assert_eq!(dry.json()["spec"]["priority"], 1);
    assert_eq!(rig.get(&format!("{PROFILES}/store-base")).await.json()["spec"]["priority"], 200);
    assert_eq!(
        rig.send_json(Method::DELETE, &path, "application/json", &json!({})).await.status,
        StatusCode::OK
    );
    assert_eq!(rig.get(&format!("{PROFILES}/store-base")).await.status, StatusCode::OK);
}

#[tokio::test]
async fn edge_rejects_profile_write_and_names_hub() {
    let rig = ApiHarness::of(TestBackend::edge("acme", "store-17"));
    let hub = Document::new(Kind::Hub, "", "hub-eu-1").unwrap();
    let resource = write::with_identity(&hub, json!({"spec": {"key": "00".repeat(32), "region": "eu"}}));
    let write = DocumentWrite::new(hub, ChangeRequest::Put(resource), "authority", NOON_MS);
    rig.bench.write(Box::new(move |held| drop(held.write(write).unwrap()))).await.unwrap();
    let refused = rig.post(PROFILES, &store_base()).await;
    assert_eq!((refused.status, refused.reason()), (StatusCode::FORBIDDEN, "Forbidden".into()));
    assert!(refused.text.contains("write it at the hub hub-eu-1"), "{}", refused.text);
    let members = "/apis/driftless.dev/v1/namespaces/acme/members";
    assert_eq!(
        ApiHarness::hub().post(members, &json!({"metadata": {"name": "store-17.a"}})).await.reason(),
        "Forbidden"
    );
}

#[tokio::test]
async fn release_is_immutable_except_yanked_and_deprecated() {
    let rig = ApiHarness::hub();
    let spec = json!({"app": "pos", "version": "2.4.0", "digest": format!("sha256:{}", "ab".repeat(32))});
    rig.create("releases", &json!({"metadata": {"name": "pos.1"}, "spec": spec})).await;
    let path = "/apis/driftless.dev/v1/namespaces/acme/releases/pos.1";
    let change = json!({"spec": {"version": "2.4.1"}});
    let refused = rig.send_json(Method::PATCH, path, "application/merge-patch+json", &change).await;
    assert_eq!(refused.json()["details"]["causes"][0]["field"], "spec.version");
    let yank = json!({"spec": {"yanked": true}});
    let yanked = rig.send_json(Method::PATCH, path, "application/merge-patch+json", &yank).await;
    assert_eq!(yanked.json()["spec"]["yanked"], true);
}

#[tokio::test]
async fn discovery_names_every_kind_that_is_routed() {
    let rig = ApiHarness::hub();
    assert_eq!(rig.get("/apis").await.json()["groups"][0]["name"], "driftless.dev");
    let list = rig.get("/apis/driftless.dev/v1").await.json();
    for resource in list["resources"].as_array().unwrap() {
        let path = format!("/apis/driftless.dev/v1/{}", resource["name"].as_str().unwrap());
        assert_eq!(rig.get(&path).await.status, StatusCode::OK, "{path}");
    }
    let index = rig.get("/openapi/v3").await.json();
    let url = index["paths"]["apis/driftless.dev/v1"]["serverRelativeURL"].as_str().unwrap();
    let document = rig.get(url).await.json();
    let profile = &document["paths"]["/apis/driftless.dev/v1/namespaces/{namespace}/profiles/{name}"];
    assert_eq!(profile["patch"]["parameters"][1]["name"], "fieldValidation");
    let schema = &document["components"]["schemas"]["dev.driftless.v1.Profile"];
    let priority = &schema["properties"]["spec"]["properties"]["priority"];
    assert_eq!((&priority["type"], &priority["maximum"]), (&json!("integer"), &json!(1000)));
}

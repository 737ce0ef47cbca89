//! Tests of `revert` with `all`, which reverts all writes of one command.

use super::*;

const PROFILES: &str = "/apis/driftless.dev/v1/namespaces/acme/profiles";
const BATCH: &str = "00112233aabbccdd";

async fn set(rig: &ApiHarness, query: &str, values: Value) -> String {
    patch(rig, &format!("x&{query}"), json!({"spec": {"values": values}})).await
}

async fn create(rig: &ApiHarness, name: &str, query: &str) -> TestResponse {
    let mut profile = store_base();
    profile["metadata"]["name"] = json!(name);
    rig.post(&format!("{PROFILES}?{query}"), &profile).await
}

#[tokio::test]
async fn batch_revert_undoes_all_writes_to_one_resource() {
    let rig = ApiHarness::hub();
    let batch = format!("batch={BATCH}");
    create(&rig, "store-base", &batch).await;
    set(&rig, &batch, json!({"a": 1})).await;
    let event = set(&rig, &batch, json!({"a": 2})).await;
    let done = revert(&rig, &event, "all=true").await.json();
    assert_eq!(done["items"].as_array().unwrap().len(), 3, "{done}");
    assert_eq!(rig.get(BASE).await.status, StatusCode::NOT_FOUND, "{done}");
}

#[tokio::test]
async fn batch_revert_keeps_writes_of_other_commands() {
    let rig = ApiHarness::hub();
    let batch = format!("batch={BATCH}");
    create(&rig, "store-base", "").await;
    create(&rig, "other", "batch=ffffffffffffffff").await;
    create(&rig, "gone", &batch).await;
    let event = set(&rig, &batch, json!({"a": 1, "b": 1})).await;
    set(&rig, "", json!({"b": 2})).await;
    rig.send_json(Method::DELETE, &format!("{PROFILES}/gone"), "application/json", &json!({})).await;
    let done = revert(&rig, &event, "all=true").await.json();
    assert_eq!((&values(&rig).await["a"], &values(&rig).await["b"]), (&Value::Null, &json!(2)));
    assert_eq!(done["items"][0]["left"][0]["path"], "/spec/values/b", "{done}");
    assert!(done["items"][1]["refused"].as_str().unwrap().contains("was deleted"), "{done}");
    assert_eq!(rig.get(&format!("{PROFILES}/other")).await.status, StatusCode::OK);
}

#[tokio::test]
async fn write_without_batch_is_reverted_alone() {
    let rig = ApiHarness::hub();
    create(&rig, "store-base", "").await;
    set(&rig, "", json!({"a": 1})).await;
    let event = set(&rig, "", json!({"b": 1})).await;
    revert(&rig, &event, "all=true").await;
    assert_eq!((&values(&rig).await["a"], &values(&rig).await["b"]), (&json!(1), &Value::Null));
    for wrong in ["batch=1", "batch=%2B0112233aabbccdd", "permitSites=25%25"] {
        assert_eq!(create(&rig, "other", wrong).await.status, StatusCode::BAD_REQUEST, "{wrong}");
    }
}

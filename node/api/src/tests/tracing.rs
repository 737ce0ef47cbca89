//! Tests of traces and progress at a single node.

use super::*;

#[tokio::test]
async fn trace_rejects_unknown_event_and_malformed_id() {
    let rig = ApiHarness::hub();
    rig.create("profiles", &store_base()).await;
    for (path, status) in [
        ("/v1/trace/profiles/acme/store-base", StatusCode::OK),
        ("/v1/trace/profiles/acme/nothing", StatusCode::NOT_FOUND),
        ("/v1/trace/0123456789abcdef", StatusCode::NOT_FOUND),
        ("/v1/trace/0123", StatusCode::BAD_REQUEST),
        ("/v1/trace/nothing-that-is-hex", StatusCode::BAD_REQUEST),
        ("/v1/trace/profiles/acme/store-base?site=nowhere", StatusCode::NOT_FOUND),
        ("/v1/progress", StatusCode::OK),
        ("/v1/progress/profiles/acme/store-base?labelSelector=a%20b%20c", StatusCode::BAD_REQUEST),
        ("/metrics", StatusCode::OK),
    ] {
        assert_eq!(rig.get(path).await.status, status, "{path}");
    }
    let whole =
        rig.get("/v1/trace/profiles/acme/store-base").await.json()["event"].as_str().unwrap().to_owned();
    assert_eq!(rig.get(&format!("/v1/trace/{}", &whole[..12])).await.json()["event"], whole);
    let text = rig.get("/metrics").await.text;
    assert!(text.contains("driftless_changes_pending{stage=\"durable\"} 0"), "{text}");
}

#[tokio::test]
async fn site_without_region_counts_once_in_progress() {
    let rig = ApiHarness::hub();
    rig.create("sites", &json!({"metadata": {"name": "store-17"}})).await;
    let progress = rig.get("/v1/progress/sites/acme/store-17").await.json();
    let progress: driftless_model::v1::progress::ChangeProgress = driftless_model::decode(&progress);
    assert_eq!((progress.counts.interested, progress.regions.len()), (1, 0));
}

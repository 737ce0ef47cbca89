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

//! Tests of events, as `kubectl describe` and `kubectl get events` ask for them.

use std::time::Duration;

use super::*;
use crate::tests::verbs::two_hubs;

const EVENTS: &str = "/api/v1/namespaces/acme/events";
const BASE: &str = "/apis/driftless.dev/v1/namespaces/acme/profiles/store-base";

/// Returns type, reason and message of the events at a path.
async fn events(rig: &ApiHarness, path: &str) -> Vec<String> {
    let answer = rig.get(path).await;
    assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
    let line = |event: &Value| {
        let text = |key: &str| event[key].as_str().unwrap().to_owned();
        format!("{} {} {}", text("type"), text("reason"), text("message"))
    };
    answer.json()["items"].as_array().unwrap().iter().map(line).collect()
}

/// Returns the path with which `kubectl describe` asks for the events of a resource.
fn of_resource(kind: &str, resource: &Value) -> String {
    let metadata = &resource["metadata"];
    let text = |key: &str| metadata[key].as_str().unwrap();
    format!(
        "{EVENTS}?fieldSelector=involvedObject.kind%3D{kind}%2CinvolvedObject.name%3D{}%2CinvolvedObject.namespace%3D{}%2CinvolvedObject.uid%3D{}",
        text("name"),
        text("namespace"),
        text("uid"),
    )
}

async fn patch(rig: &ApiHarness, reason: &str, spec: Value) {
    let path = format!("{BASE}?reason={reason}");
    let answer =
        rig.send_json(Method::PATCH, &path, "application/merge-patch+json", &json!({"spec": spec})).await;
    assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
}

#[tokio::test]
async fn events_show_author_and_reason_of_changes() {
    let rig = ApiHarness::hub();
    let profile = rig.create("profiles", &store_base()).await;
    rig.create("sites", &site("store-17", "nl")).await;
    rig.bench.pass(1_000);
    patch(&rig, "INC-42", json!({"priority": 300})).await;
    let expected =
        ["Normal Created user/mia created it", "Normal Changed user/mia changed spec.priority: INC-42"];
    assert_eq!(events(&rig, &of_resource("Profile", &profile)).await, expected);
    assert_eq!(events(&rig, EVENTS).await.len(), 3);
    assert_eq!(events(&rig, &format!("{EVENTS}?fieldSelector=reason%3DChanged")).await, expected[1..]);
    assert_eq!(events(&rig, &of_resource("Pod", &profile)).await, [""; 0]);
    assert_eq!(events(&rig, "/api/v1/namespaces/other/events").await, [""; 0]);
    assert_eq!(rig.get(&format!("{EVENTS}?fieldSelector=spec.x%3D1")).await.reason(), "BadRequest");

    let table = rig.get_table(EVENTS).await;
    let cells = table["rows"][2]["cells"].as_array().unwrap();
    assert_eq!(cells[..4], [json!("0s"), json!("Normal"), json!("Changed"), json!("profile/store-base")]);
    assert_eq!(cells.len(), table["columnDefinitions"].as_array().unwrap().len());
    let name = table["rows"][2]["object"]["metadata"]["name"].as_str().unwrap();
    assert_eq!(rig.get(&format!("{EVENTS}/{name}")).await.json()["reason"], "Changed");

    rig.send_json(Method::DELETE, BASE, "application/json", &json!({})).await;
    assert!(events(&rig, EVENTS).await.contains(&"Normal Deleted user/mia deleted it".to_owned()));
}

#[tokio::test]
async fn conflicts_and_failing_sites_are_warning_events() {
    let [first, second] = two_hubs().await;
    let profile = first.create("profiles", &store_base()).await;
    second.bench.merge_from(&first.bench);
    patch(&first, "one", json!({"priority": 301})).await;
    patch(&second, "two", json!({"priority": 302})).await;
    first.bench.merge_from(&second.bench);
    let shown = events(&first, &of_resource("Profile", &profile)).await;
    let conflict = shown.iter().find(|line| line.starts_with("Warning Conflict spec.priority: ")).unwrap();
    assert!(conflict.contains("301 of user/mia") && conflict.contains("302 of user/mia"), "{conflict}");

    patch(&first, "three", json!({"values": {"pos": {"version": "${absent}"}}})).await;
    let site = first.create("sites", &site("store-17", "nl")).await;
    for path in [EVENTS.to_owned(), of_resource("Site", &site)] {
        let shown = events(&first, &path).await;
        assert!(
            shown.iter().any(|line| line.starts_with("Warning Failed ") && line.contains("absent")),
            "{shown:?}"
        );
    }
}

#[tokio::test]
async fn events_require_read_access_to_resource() {
    let mut rig = ApiHarness::hub();
    rig.create("profiles", &store_base()).await;
    rig.caller = Some(Caller { name: "user/eve".into(), roles: vec!["viewer@other".into()], site: None });
    assert_eq!(rig.get(EVENTS).await.reason(), "Forbidden");
    assert_eq!(rig.get("/api/v1/events").await.reason(), "Forbidden");
    rig.caller = Some(Caller { name: "user/bob".into(), roles: vec!["viewer@acme".into()], site: None });
    assert_eq!(events(&rig, EVENTS).await.len(), 1);
}

#[tokio::test]
async fn event_watch_resumes_from_list_version() {
    let rig = ApiHarness::hub();
    rig.create("profiles", &store_base()).await;
    let version = rig.get(EVENTS).await.json()["metadata"]["resourceVersion"].clone();
    let path = format!("{EVENTS}?watch=true&resourceVersion={}", version.as_str().unwrap());
    let mut watch = rig.send(Request::get(path).body(Body::empty()).unwrap()).await.into_body();
    rig.bench.pass(1_000);
    patch(&rig, "INC-42", json!({"priority": 300})).await;
    let frame = tokio::time::timeout(Duration::from_secs(20), watch.frame()).await.unwrap();
    let event: Value = serde_json::from_slice(&frame.unwrap().unwrap().into_data().unwrap()).unwrap();
    assert_eq!((&event["type"], &event["object"]["reason"]), (&json!("ADDED"), &json!("Changed")));
}

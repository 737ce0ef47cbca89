//! Tests that the several events of a 200 KiB write appear as one change throughout the API.

use std::collections::BTreeSet;

use crate::tests::*;

const BASE: &str = "/apis/driftless.dev/v1/namespaces/acme/profiles/store-base";

/// 20 values of 10 KiB.
fn values(text: &str) -> Value {
    (0..20).map(|number| (format!("part-{number:02}"), json!(text.repeat(10_240 / text.len())))).collect()
}

async fn patch(rig: &ApiHarness, reason: &str, values: Value) {
    rig.bench.pass(1_000);
    let path = format!("{BASE}?reason={reason}");
    let patch = json!({"spec": {"values": values}});
    let answer = rig.send_json(Method::PATCH, &path, "application/merge-patch+json", &patch).await;
    assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
}

/// The events and reasons of a list of changes.
fn changes(list: &Value) -> Vec<(String, String)> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    list.as_array().unwrap().iter().map(|change| (text(&change["event"]), text(&change["reason"]))).collect()
}

#[tokio::test]
async fn large_write_is_listed_and_reverted_as_one_change() {
    let rig = ApiHarness::hub();
    let mut profile = store_base();
    profile["spec"]["values"] = values("old");
    rig.create("profiles", &profile).await;
    patch(&rig, "catalogue", values("new")).await;
    let history = rig.get("/v1/history/profiles/acme/store-base").await.json();
    let mut listed = changes(&history["entries"]);
    assert_eq!(listed.iter().map(|(_, reason)| reason.as_str()).collect::<Vec<_>>(), ["", "catalogue"]);
    assert_eq!(history["entries"][1]["operations"].as_array().unwrap().len(), 20);
    let event = listed[1].0.clone();
    listed.reverse();
    assert_eq!(changes(&rig.get("/v1/audit?kind=Profile").await.json()["items"]), listed);
    assert_eq!(changes(&rig.get("/v1/progress").await.json()["changes"])[0], listed[0]);

    let blame = rig.get("/v1/blame/profiles/acme/store-base").await.json();
    let is_part = |value: &&Value| value["path"].as_str().unwrap().contains("/part-");
    let setters = blame["values"].as_array().unwrap().iter().filter(is_part);
    assert_eq!(
        setters.map(|value| value["event"].as_str().unwrap()).collect::<BTreeSet<_>>(),
        [&*event].into()
    );

    // The id of any of its events identifies the change.
    let document = Document::new(Kind::Profile, "acme", "store-base").unwrap();
    let events = rig.api.read(move |held| held.history(&document).unwrap()).await.unwrap();
    let parts: Vec<String> = events
        .iter()
        .filter(|entry| entry.event.header().reason == "catalogue")
        .map(|entry| entry.event.id().to_string())
        .collect();
    assert!(parts.len() > 2, "{parts:?}");
    for part in &parts {
        let trace = rig.get(&format!("/v1/trace/{part}")).await.json();
        assert_eq!((&trace["event"], &trace["effect"]), (&json!(event), &json!("Effective")), "{trace}");
    }

    rig.bench.pass(1_000);
    let past = rig.get(&format!("{BASE}?at={event}")).await.json();
    assert_eq!(past["spec"]["values"], values("new"));
    let reverted = rig.post(&format!("/v1/revert/{}", parts[1]), &Value::Null).await.json();
    assert_eq!((reverted["changed"].as_array().unwrap().len(), &reverted["left"]), (20, &json!([])));
    assert_eq!(rig.get(BASE).await.json()["spec"]["values"], values("old"));
    let history = rig.get("/v1/history/profiles/acme/store-base").await.json();
    assert_eq!(history["entries"][2]["event"], reverted["event"]);
    assert_eq!(history["entries"].as_array().unwrap().len(), 3);
}

//! Tests of watches, line by line.

use std::collections::BTreeMap;
use std::time::Duration;

use driftless_core::replica::{ChangeRequest, DocumentWrite};
use driftless_core::testing::random::{Random, seeds};
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;

use super::*;

const SITES: &str = "/apis/driftless.dev/v1/namespaces/acme/sites";

/// An open watch.
struct Watching {
    body: Body,
    rest: String,
}

impl Watching {
    async fn on(rig: &ApiHarness, query: &str) -> Self {
        Self::of(rig, SITES, query).await
    }

    async fn of(rig: &ApiHarness, path: &str, query: &str) -> Self {
        let response =
            rig.send(Request::get(format!("{path}?watch=true&{query}")).body(Body::empty()).unwrap()).await;
        assert_eq!(response.status(), StatusCode::OK);
        Self { body: response.into_body(), rest: String::new() }
    }

    /// Returns the next event, or `None` if the watch ended.
    async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some((line, rest)) = self.rest.split_once('\n') {
                let event = serde_json::from_str(line).unwrap();
                self.rest = rest.to_owned();
                return Some(event);
            }
            let frame = tokio::time::timeout(Duration::from_secs(20), self.body.frame()).await.unwrap()?;
            let data = frame.unwrap().into_data().unwrap();
            self.rest.push_str(std::str::from_utf8(&data).unwrap());
        }
    }

    async fn kind_and_name(&mut self) -> (String, String) {
        let event = self.next().await.unwrap();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        (text(&event["type"]), text(&event["object"]["metadata"]["name"]))
    }
}

fn event(kind: &str, name: &str) -> (String, String) {
    (kind.to_owned(), name.to_owned())
}

async fn relabel(rig: &ApiHarness, name: &str, tier: &str) {
    let patch = json!({"metadata": {"labels": {"tier": tier}}});
    let path = format!("{SITES}/{name}");
    let answer = rig.send_json(Method::PATCH, &path, "application/merge-patch+json", &patch).await;
    assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
}

#[tokio::test]
async fn watch_from_the_version_of_a_get_has_every_event_or_expires() {
    for (is_deleted, is_read) in [(false, false), (true, false), (false, true), (true, true)] {
        let rig = ApiHarness::hub();
        for name in ["store-1", "store-2"] {
            put_directly(&rig, Kind::Site, name, site(name, "nl")).await;
        }
        let other = format!("{SITES}/store-2");
        if is_read {
            rig.get(&other).await;
        }
        let first = rig.get(&format!("{SITES}/store-1")).await.json();
        match is_deleted {
            true => drop(rig.send_json(Method::DELETE, &other, "application/json", &json!({})).await),
            false => relabel(&rig, "store-2", "gold").await,
        }
        let version = first["metadata"]["resourceVersion"].as_str().unwrap();
        let mut watching =
            Watching::on(&rig, &format!("labelSelector=!tier&resourceVersion={version}")).await;
        let expected = if is_read { event("DELETED", "store-2") } else { event("ERROR", "") };
        assert_eq!(watching.kind_and_name().await, expected, "deleted: {is_deleted}");
    }
}

#[tokio::test]
async fn watch_without_version_sends_initial_objects_then_changes() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    let mut watching = Watching::on(&rig, "resourceVersion=0").await;
    assert_eq!(watching.kind_and_name().await, event("ADDED", "store-1"));
    rig.create("sites", &site("store-2", "nl")).await;
    assert_eq!(watching.kind_and_name().await, event("ADDED", "store-2"));
    relabel(&rig, "store-1", "gold").await;
    assert_eq!(watching.kind_and_name().await, event("MODIFIED", "store-1"));
    rig.send_json(Method::DELETE, &format!("{SITES}/store-2"), "application/json", &json!({})).await;
    assert_eq!(watching.kind_and_name().await, event("DELETED", "store-2"));
}

#[tokio::test]
async fn watch_from_list_version_misses_no_change() {
    let rig = ApiHarness::hub();
    for name in ["store-1", "store-2", "store-3"] {
        rig.create("sites", &site(name, "nl")).await;
    }
    let version = rig.get(SITES).await.json()["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
    relabel(&rig, "store-1", "gold").await;
    rig.send_json(Method::DELETE, &format!("{SITES}/store-2"), "application/json", &json!({})).await;
    rig.create("sites", &site("store-4", "nl")).await;
    let mut watching = Watching::on(&rig, &format!("resourceVersion={version}")).await;
    let mut events = vec![];
    for _ in 0..3 {
        events.push(watching.kind_and_name().await);
    }
    events.sort();
    assert_eq!(
        events,
        [event("ADDED", "store-4"), event("DELETED", "store-2"), event("MODIFIED", "store-1")]
    );
}

#[tokio::test]
async fn object_leaving_selector_is_sent_as_deleted() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    let mut watching = Watching::on(&rig, "resourceVersion=0&labelSelector=tier%3Dgold").await;
    relabel(&rig, "store-1", "gold").await;
    assert_eq!(watching.kind_and_name().await, event("ADDED", "store-1"));
    relabel(&rig, "store-1", "silver").await;
    // As in Kubernetes, the event carries the last state that matched the selector.
    let left = watching.next().await.unwrap();
    assert_eq!(
        (left["type"].clone(), left["object"]["metadata"]["labels"]["tier"].clone()),
        (json!("DELETED"), json!("gold"))
    );
}

#[tokio::test]
async fn initial_events_end_with_a_bookmark() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    let query = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut watching = Watching::on(&rig, query).await;
    assert_eq!(watching.kind_and_name().await, event("ADDED", "store-1"));
    let bookmark = watching.next().await.unwrap();
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert_eq!(bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    // With `sendInitialEvents=false`, the watch starts at the current version.
    let query = "sendInitialEvents=false&resourceVersionMatch=NotOlderThan";
    let mut watching = Watching::on(&rig, query).await;
    rig.create("sites", &site("store-2", "nl")).await;
    assert_eq!(watching.kind_and_name().await, event("ADDED", "store-2"));
}

#[tokio::test]
async fn incompatible_list_options_are_rejected() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    rig.create("sites", &site("store-2", "nl")).await;
    let page = rig.get(&format!("{SITES}?limit=1")).await.json()["metadata"].clone();
    let version = page["resourceVersion"].as_str().unwrap();
    let token = page["continue"].as_str().unwrap().replace('/', "%2F");
    for (query, code) in [
        ("watch=true&sendInitialEvents=true", 422),
        (&*format!("watch=true&resourceVersion={version}&resourceVersionMatch=NotOlderThan"), 422),
        ("sendInitialEvents=true", 422),
        ("resourceVersionMatch=Exact", 422),
        ("resourceVersion=0&resourceVersionMatch=Exact", 422),
        (&format!("resourceVersion={version}&resourceVersionMatch=Near"), 422),
        (&format!("limit=1&continue={token}&resourceVersion={version}"), 400),
        (&format!("resourceVersion={version}&resourceVersionMatch=Exact"), 200),
        ("limit=-1", 200),
    ] {
        let answer = rig.get(&format!("{SITES}?{query}")).await;
        assert_eq!(answer.status.as_u16(), code, "{query}: {}", answer.text);
    }
    rig.create("sites", &site("store-3", "nl")).await;
    let gone = rig.get(&format!("{SITES}?resourceVersion={version}&resourceVersionMatch=Exact")).await;
    assert_eq!(gone.reason(), "Expired");
}

#[tokio::test]
async fn watch_from_expired_version_sends_error_event() {
    let rig = ApiHarness::hub();
    let mut watching = Watching::on(&rig, "resourceVersion=7").await;
    let error = watching.next().await.unwrap();
    assert_eq!((&error["type"], &error["object"]["kind"]), (&json!("ERROR"), &json!("Status")));
    assert_eq!((&error["object"]["code"], &error["object"]["reason"]), (&json!(410), &json!("Expired")));
    assert_eq!(watching.next().await, None);
    assert_eq!(rig.get(&format!("{SITES}?watch=true&resourceVersion=x")).await.reason(), "BadRequest");
}

#[tokio::test]
async fn watch_ends_at_timeout() {
    let rig = ApiHarness::hub();
    let mut for_a_second = Watching::on(&rig, "timeoutSeconds=1").await;
    let mut without_limit = Watching::on(&rig, "timeoutSeconds=0").await;
    assert_eq!(for_a_second.next().await, None);
    assert!(without_limit.next().now_or_never().is_none(), "0 means the node's own limit");
}

#[tokio::test]
async fn tables_are_watched_row_by_row() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    let request = Request::get(format!("{SITES}?watch=true"))
        .header(header::ACCEPT, "application/json;as=Table;v=v1;g=meta.k8s.io");
    let response = rig.send(request.body(Body::empty()).unwrap()).await;
    let mut watching = Watching { body: response.into_body(), rest: String::new() };
    let event = watching.next().await.unwrap();
    assert_eq!((event["type"].clone(), event["object"]["kind"].clone()), (json!("ADDED"), json!("Table")));
    assert_eq!(event["object"]["rows"][0]["cells"][0], "store-1");
}

#[tokio::test]
async fn site_report_triggers_site_watch_event() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    let mut watching = Watching::on(&rig, "resourceVersion=0").await;
    assert_eq!(watching.kind_and_name().await, event("ADDED", "store-1"));
    report(&rig, "store-1", json!({"active": {"configHash": "abc"}})).await;
    let seen = watching.next().await.unwrap();
    assert_eq!(seen["type"], "MODIFIED");
    assert_eq!(seen["object"]["status"]["active"]["configHash"], "abc");
}

#[tokio::test]
async fn profile_change_triggers_events_for_matching_sites() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    rig.create("sites", &json!({"metadata": {"name": "tower-1"}, "spec": {"region": "eu"}})).await;
    let mut watching = Watching::on(&rig, "resourceVersion=0").await;
    watching.kind_and_name().await;
    watching.kind_and_name().await;
    rig.create("profiles", &store_base()).await;
    let seen = watching.next().await.unwrap();
    assert_eq!(
        (seen["type"].clone(), seen["object"]["metadata"]["name"].clone()),
        (json!("MODIFIED"), json!("store-1"))
    );
    assert_eq!(seen["object"]["status"]["profiles"], json!(["store-base"]));
}

/// Writes a profile directly to the replica, as replication would, without updating any feed.
async fn arrives(rig: &ApiHarness, name: &str, value: u64) {
    let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"a": value}});
    put_directly(rig, Kind::Profile, name, json!({"spec": spec})).await;
}

#[tokio::test]
async fn single_object_reads_are_current_and_watch_misses_nothing() {
    for seed in seeds(20) {
        let (mut random, rig) = (Random::new(seed), ApiHarness::hub());
        let mut written = BTreeMap::new();
        let (mut listed, mut version) = (BTreeMap::new(), None);
        let entry = |object: &Value| {
            (object["metadata"]["name"].as_str().unwrap().to_owned(), object["spec"]["values"]["a"].as_u64())
        };
        for step in 0..60 {
            let name = format!("p{}", random.below(5));
            match random.below(5) {
                0 | 1 => {
                    arrives(&rig, &name, step).await;
                    written.insert(name, Some(step));
                }
                2 if written.remove(&name).is_some() => {
                    let document = Document::new(Kind::Profile, "acme", &name).unwrap();
                    let deletion = DocumentWrite::new(document, ChangeRequest::Delete, "mia", NOON_MS);
                    rig.api.write(move |held| held.write(deletion).unwrap()).await.unwrap();
                }
                _ => {
                    let found = rig.get(&format!("{PROFILES}/{name}")).await.json();
                    let value = written.get(&name).copied().flatten();
                    assert_eq!(found["spec"]["values"]["a"].as_u64(), value, "seed {seed}, step {step}");
                }
            }
            if step == seed % 30 {
                let list = rig.get(PROFILES).await.json();
                listed = list["items"].as_array().unwrap().iter().map(entry).collect();
                assert_eq!(listed, written, "seed {seed}");
                version = list["metadata"]["resourceVersion"].as_str().map(str::to_owned);
            }
        }
        arrives(&rig, "last", 0).await;
        let mut watching =
            Watching::of(&rig, PROFILES, &format!("resourceVersion={}", version.unwrap())).await;
        while !listed.contains_key("last") {
            let event = watching.next().await.unwrap();
            let (name, value) = entry(&event["object"]);
            let was_there =
                if event["type"] == "DELETED" { listed.remove(&name) } else { listed.insert(name, value) };
            assert_eq!(was_there.is_none(), event["type"] == "ADDED", "seed {seed}");
        }
        listed.remove("last");
        assert_eq!(listed, written, "seed {seed}");
    }
}

#[test]
fn edge_read_does_not_render_other_changed_apps() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let allocations = |changes: u64| {
        let rig = ApiHarness::of(TestBackend::edge("acme", "store-17"));
        let path = "/apis/driftless.dev/v1/namespaces/acme/apps/app-0";
        runtime.block_on(async {
            for number in 0..changes {
                put_directly(&rig, Kind::App, &format!("app-{number}"), json!({"spec": {}})).await;
            }
        });
        let read = || assert_eq!(runtime.block_on(rig.get(path)).status, StatusCode::OK);
        allocation_counter::measure(read).count_total
    };
    let (few, many) = (allocations(30), allocations(300));
    // The feed only notes their names, several in one allocation.
    assert!(many <= few + (300 - 30) / 5, "{few} allocations after 30 changes, {many} after 300");
}

//! Tests of the informer invariant: a list plus a watch from its version equals the next list.

use std::collections::BTreeMap;
use std::time::Duration;

use driftless_core::testing::random::{Random, seeds};
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;

use super::*;

const SITES: &str = "/apis/driftless.dev/v1/namespaces/acme/sites";

/// Client-side cache of the selected sites, maintained as client-go's informers do.
struct SiteInformer {
    query: &'static str,
    version: String,
    sites: BTreeMap<String, Value>,
}

impl SiteInformer {
    async fn list(rig: &ApiHarness, query: &'static str) -> Self {
        let list = rig.get(&format!("{SITES}?{query}")).await.json();
        let sites =
            list["items"].as_array().unwrap().iter().map(|site| (name_of(site), site.clone())).collect();
        Self { query, version: text(&list["metadata"]["resourceVersion"]), sites }
    }

    async fn open(&self, rig: &ApiHarness) -> Body {
        let path = format!("{SITES}?watch=1&resourceVersion={}&{}", self.version, self.query);
        rig.send(Request::get(path).body(Body::empty()).unwrap()).await.into_body()
    }

    /// Applies the events that a new watch sends immediately, and returns their number.
    async fn watch(&mut self, rig: &ApiHarness) -> usize {
        let mut body = self.open(rig).await;
        let mut events = 0;
        while let Some(more) = self.next(&mut body).now_or_never() {
            events += more;
        }
        events
    }

    /// Applies the next events, and returns their number.
    async fn next(&mut self, body: &mut Body) -> usize {
        let frame = body.frame().await.unwrap().unwrap().into_data().unwrap();
        let lines = std::str::from_utf8(&frame).unwrap().lines();
        lines.map(|line| self.apply(&serde_json::from_str(line).unwrap())).count()
    }

    fn apply(&mut self, event: &Value) {
        let site = &event["object"];
        let before = match text(&event["type"]).as_str() {
            "DELETED" => self.sites.remove(&name_of(site)),
            "ADDED" | "MODIFIED" => self.sites.insert(name_of(site), site.clone()),
            other => panic!("{other}: {event}"),
        };
        assert_eq!(before.is_none(), event["type"] == "ADDED", "{event}");
        let newer = text(&site["metadata"]["resourceVersion"]);
        assert!(newer.parse::<u64>().unwrap() > self.version.parse().unwrap(), "{event}");
        self.version = newer;
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn name_of(site: &Value) -> String {
    text(&site["metadata"]["name"])
}

async fn patch(rig: &ApiHarness, name: &str, patch: Value) -> TestResponse {
    rig.send_json(Method::PATCH, &format!("{SITES}/{name}"), "application/merge-patch+json", &patch).await
}

fn connected(at_ms: u64) -> SitePresence {
    let heard = Some(at_ms);
    let synced = Some(true);
    SitePresence {
        last_seen_ms: heard,
        as_of_ms: heard,
        is_connected: true,
        synced,
        ..SitePresence::default()
    }
}

fn set_presence(rig: &ApiHarness, site: &str, presence: SitePresence) {
    rig.bench.presences.lock().unwrap().insert(site.to_owned(), presence);
}

#[tokio::test]
async fn informer_cache_equals_list_after_random_changes() {
    for seed in seeds(12) {
        let mut random = Random::new(seed);
        let rig = ApiHarness::hub();
        rig.create("profiles", &store_base()).await;
        let selections = ["", "labelSelector=tier%3D1", "fieldSelector=metadata.name%3Dstore-2"];
        let mut informers = Vec::new();
        for query in selections {
            informers.push(SiteInformer::list(&rig, query).await);
        }
        for _ in 0..6 {
            for _ in 0..random.within(1..12) {
                let name = format!("store-{}", random.below(5));
                let tier = random.below(3).to_string();
                match random.below(6) {
                    0 => {
                        let path = format!("{SITES}/{name}");
                        rig.send_json(Method::DELETE, &path, "application/json", &json!({})).await;
                    }
                    1 => report(&rig, &name, json!({"active": {"configHash": tier}})).await,
                    2 => {
                        let values = json!({"spec": {"values": {"tier": tier}}});
                        let path = format!("{PROFILES}/store-base");
                        rig.send_json(Method::PATCH, &path, "application/merge-patch+json", &values).await;
                    }
                    3 => set_presence(&rig, &name, connected(NOON_MS)),
                    _ => {
                        let labels = json!({"metadata": {"labels": {"tier": tier}}});
                        if patch(&rig, &name, labels).await.status == StatusCode::NOT_FOUND {
                            rig.create("sites", &site(&name, "nl")).await;
                        }
                    }
                }
            }
            for informer in &mut informers {
                let shown = SiteInformer::list(&rig, informer.query).await;
                informer.watch(&rig).await;
                assert_eq!(informer.sites, shown.sites, "seed {seed}, {:?}", informer.query);
            }
        }
    }
}

#[tokio::test]
async fn idle_fleet_sends_no_events_but_disconnect_does() {
    let rig = ApiHarness::hub();
    let names = ["store-1", "store-2"];
    for name in names {
        set_presence(&rig, name, connected(NOON_MS));
        rig.create("sites", &site(name, "nl")).await;
    }
    // Reading one site always refreshes its presence.
    let look = async || {
        for name in names {
            assert_eq!(rig.get(&format!("{SITES}/{name}")).await.status, StatusCode::OK);
        }
    };
    let mut informer = SiteInformer::list(&rig, "").await;
    assert_eq!(informer.sites["store-1"]["status"]["presence"], json!({"phase": "Fresh", "hub": "hub-eu-1"}));
    for minute in 1..10 {
        rig.bench.pass(60_000);
        names.iter().for_each(|name| set_presence(&rig, name, connected(NOON_MS + minute * 60_000)));
        look().await;
        assert_eq!(informer.watch(&rig).await, 0);
    }
    let heard_ms = NOON_MS + 9 * 60_000;
    set_presence(&rig, "store-1", SitePresence { is_connected: false, ..connected(heard_ms) });
    rig.bench.pass(7_000);
    set_presence(&rig, "store-2", connected(heard_ms + 7_000));
    look().await;
    assert_eq!(informer.watch(&rig).await, 1);
    let presence = &informer.sites["store-1"]["status"]["presence"];
    assert_eq!(
        (&presence["phase"], &presence["lastSeen"]),
        (&json!("Stale"), &json!("2026-11-22T14:09:00Z"))
    );
    let table = rig.get_table(SITES).await;
    let cells = |row: usize| table["rows"][row]["cells"].as_array().unwrap()[2..4].to_vec();
    assert_eq!([cells(0), cells(1)], [[json!("Stale"), json!("7s")], [json!("Fresh"), json!("0s")]]);
}

#[tokio::test]
async fn watch_receives_status_changes_once_per_second() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    let mut informer = SiteInformer::list(&rig, "").await;
    let mut body = informer.open(&rig).await;
    for number in 0..50 {
        report(&rig, "store-1", json!({"active": {"configHash": number.to_string()}})).await;
    }
    let mut events = 0;
    while informer.sites["store-1"]["status"]["active"]["configHash"] != "49" {
        let next = tokio::time::timeout(Duration::from_secs(20), informer.next(&mut body));
        events += next.await.unwrap();
    }
    assert!(events <= 2, "{events} events");
}

#[tokio::test]
async fn status_change_causes_no_write_conflict() {
    let rig = ApiHarness::hub();
    let created = rig.create("sites", &site("store-1", "nl")).await;
    let version = created["metadata"]["resourceVersion"].clone();
    report(&rig, "store-1", json!({"active": {"configHash": "a"}})).await;
    let now = rig.get(&format!("{SITES}/store-1")).await.json();
    assert_ne!(now["metadata"]["resourceVersion"], version);
    let labelled = |tier: &str| json!({"metadata": {"resourceVersion": version, "labels": {"tier": tier}}});
    assert_eq!(patch(&rig, "store-1", labelled("1")).await.status, StatusCode::OK);
    assert_eq!(patch(&rig, "store-1", labelled("2")).await.reason(), "Conflict");
}

#[tokio::test]
async fn resource_version_is_valid_changes_cursor() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    let informer = SiteInformer::list(&rig, "").await;
    rig.create("sites", &site("store-2", "nl")).await;
    let changes = rig.get(&format!("/v1/changes?since={}&wait=0s", informer.version)).await.json();
    assert_eq!(changes["changes"][0]["name"], "store-2", "{changes}");
}

#[tokio::test]
async fn list_continues_on_another_hub() {
    let one = ApiHarness::hub();
    for name in ["store-1", "store-2", "store-3"] {
        one.create("sites", &site(name, "nl")).await;
    }
    let other = ApiHarness::of(TestBackend::second_hub());
    other.bench.merge_from(&one.bench);
    let page = one.get(&format!("{SITES}?limit=2")).await.json();
    let token = text(&page["metadata"]["continue"]).replace('/', "%2F");
    let rest = other.get(&format!("{SITES}?limit=2&continue={token}")).await.json();
    assert_eq!(name_of(&rest["items"][0]), "store-3", "{rest}");
    // A watch at that hub could miss changes of the first page.
    let version = text(&rest["metadata"]["resourceVersion"]);
    let refused = other.get(&format!("{SITES}?watch=1&resourceVersion={version}")).await.json();
    assert_eq!((&refused["type"], &refused["object"]["code"]), (&json!("ERROR"), &json!(410)));
}

#[tokio::test]
async fn namespaces_support_selectors_and_watch() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-1", "nl")).await;
    let names = async |query: &str| -> Vec<String> {
        let list = rig.get(&format!("/api/v1/namespaces?{query}")).await.json();
        list["items"].as_array().unwrap().iter().map(name_of).collect()
    };
    assert_eq!(names("").await, ["acme", "default"]);
    assert_eq!(names("fieldSelector=metadata.name%3Dacme").await, ["acme"]);
    assert_eq!(names("labelSelector=kubernetes.io/metadata.name%3Ddefault").await, ["default"]);
    assert_eq!(names("labelSelector=a%3Db").await, [""; 0]);
    let version = text(&rig.get("/api/v1/namespaces").await.json()["metadata"]["resourceVersion"]);
    rig.post("/apis/driftless.dev/v1/namespaces/other/sites", &site("store-4", "nl")).await;
    rig.send_json(Method::DELETE, &format!("{SITES}/store-1"), "application/json", &json!({})).await;
    let path = format!("/api/v1/namespaces?watch=1&timeoutSeconds=1&resourceVersion={version}");
    let events = rig.get(&path).await.text;
    let events: Vec<Value> = events.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let mut seen: Vec<(String, String)> =
        events.iter().map(|event| (text(&event["type"]), name_of(&event["object"]))).collect();
    seen.sort();
    assert_eq!(seen, [("ADDED".into(), "other".into()), ("DELETED".into(), "acme".to_owned())]);
    let table = rig.get_table("/api/v1/namespaces/acme").await;
    assert_eq!(table["rows"][0]["cells"], json!(["acme", "Active"]));
}

#[tokio::test]
#[ignore = "second tier: large"]
async fn large_kind_bypasses_feed_until_watched() {
    let rig = ApiHarness::hub();
    rig.create("profiles", &store_base()).await;
    for number in 0..20_001 {
        let country = if number % 1_000 == 7 { "nl" } else { "de" };
        put_directly(&rig, Kind::Site, &format!("store-{number}"), site(&format!("store-{number}"), country))
            .await;
    }
    let queries = [
        "limit=3&labelSelector=country%3Dnl",
        "limit=700&labelSelector=country!%3Dde",
        "limit=9&fieldSelector=metadata.name%3Dnone",
    ];
    let pages = async |path: &str, query: &str| {
        let (mut items, mut from) = (vec![], String::new());
        loop {
            let mut page = rig.get(&format!("{path}?{query}&continue={from}")).await.json();
            items.append(page["items"].as_array_mut().unwrap());
            items.iter_mut().for_each(|item| item["metadata"]["resourceVersion"] = Value::Null);
            let Some(next) = page["metadata"]["continue"].as_str() else { return items };
            from = next.to_owned();
        }
    };
    let mut direct = vec![];
    for query in queries {
        direct.push(pages("/apis/driftless.dev/v1/sites", query).await);
    }
    assert_eq!(direct.iter().map(Vec::len).collect::<Vec<_>>(), [20, 20, 0]);
    assert_eq!(pages(&SITES.replace("acme", "other"), "limit=5").await, [Value::Null; 0]);
    let table = rig.get_table(&format!("{SITES}?limit=600")).await;
    assert_eq!(table["rows"].as_array().unwrap().len(), 500);
    assert_eq!(rig.get_table(SITES).await["rows"].as_array().unwrap().len(), 20_001);
    let bare = async || rig.get_table(&format!("{SITES}?limit=3&includeObject=None")).await["rows"].take();
    let cells = bare().await;
    let feed = rig.api.feed(driftless_control::feed::ResourceType::Documents(Kind::Site));
    assert_eq!(feed.changes().objects(None).count(), 0);
    // A watch can resume from such a list, unless an object has been deleted since.
    let [mut following, stopped] =
        [SiteInformer::list(&rig, queries[1]).await, SiteInformer::list(&rig, queries[1]).await];
    let first = async |informer: &SiteInformer| {
        informer.open(&rig).await.frame().await.unwrap().unwrap().into_data().unwrap()
    };
    put_directly(&rig, Kind::Site, "store-new", site("store-new", "be")).await;
    let mut body = following.open(&rig).await;
    // The list has a version of the log, which does not compare with those of the feed.
    following.version = "0".to_owned();
    while following.sites.len() < 21 {
        following.next(&mut body).await;
    }
    assert_eq!(following.sites, SiteInformer::list(&rig, queries[1]).await.sites);
    put_directly(&rig, Kind::Site, "store-new", site("store-new", "de")).await;
    assert_eq!(serde_json::from_slice::<Value>(&first(&stopped).await).unwrap()["object"]["code"], 410);
    assert_eq!(bare().await, cells);
    for (query, direct) in queries.into_iter().zip(direct) {
        assert_eq!(pages(SITES, query).await, direct, "{query}");
    }
}

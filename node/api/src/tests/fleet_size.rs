//! Tests that requests and memory do not grow with the fleet, by counting allocations at two sizes.

use allocation_counter::{AllocationInfo, measure};
use driftless_control::feed::{ResourceType, after_write};
use driftless_control::read_model::statuses::StatusEffort;
use driftless_core::replica::{ChangeRequest, DocumentWrite};
use driftless_fleet::hubs::site_limit;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use tokio::runtime::Runtime;

use super::*;

const SITES: &str = "/apis/driftless.dev/v1/namespaces/acme/sites";
const BASE: &str = "/apis/driftless.dev/v1/namespaces/acme/profiles/store-base";

#[test]
fn requests_about_one_object_cost_the_same_in_any_fleet() {
    let costs = |size: usize| {
        let runtime = runtime();
        let rig = runtime.block_on(fleet(size));
        let _watches = runtime.block_on(async {
            for number in 0..size {
                put_directly(&rig, Kind::Profile, &format!("tower-{number}"), for_towers(0)).await;
            }
            let mut limits = for_towers(0);
            limits["metadata"] = json!({"annotations": {site_limit::LIMIT: "100%"}});
            put_directly(&rig, Kind::Profile, site_limit::PROFILE, limits).await;
            let watches = [watch(&rig, SITES, "").await, watch(&rig, PROFILES, "").await];
            patch_base(&rig, json!(3)).await;
            rig.get(&format!("{SITES}/s7")).await;
            watches
        });
        let patch = inline(&runtime, patch_base(&rig, json!(4)));
        let site = inline(&runtime, rig.get(&format!("{SITES}/s7")));
        assert_eq!(runtime.block_on(rig.get(BASE)).json()["status"]["matched"], size);
        let nothing = [PROFILES, SITES].map(|path| format!("{path}?labelSelector=none"));
        nothing.iter().for_each(|path| drop(runtime.block_on(rig.get(path))));
        runtime.block_on(report(&rig, "s7", reported(1_000)));
        let profile = inline(&runtime, rig.get(BASE));
        // The lists have no items, so they cost what the refresh behind a watch does.
        let [profiles, sites] = nothing.map(|path| inline(&runtime, rig.get(&path)));
        [patch, site, profile, profiles, sites].map(|cost| cost.count_total)
    };
    let (few, many) = (costs(70), costs(280));
    assert!(few.iter().zip(many).all(|(few, many)| many <= few + 50), "{few:?} and {many:?} allocations");
}

#[test]
fn first_requests_about_one_site_read_no_other() {
    let cost = |size: usize| {
        let runtime = runtime();
        let rig = runtime.block_on(fleet(size));
        // As after a restart, the documents are only in the store.
        runtime.block_on(rig.bench.write(Box::new(|held| while held.flush_oldest().unwrap() {}))).unwrap();
        let cost = inline(&runtime, async {
            assert_eq!(rig.get(&format!("{SITES}/s1")).await.status, StatusCode::OK);
            rig.create("sites", &site("new", "nl")).await;
            rig.send_json(Method::DELETE, &format!("{SITES}/s2"), "application/json", &json!({})).await;
            rig.get(&format!("{SITES}?fieldSelector=metadata.name%3Ds3")).await;
            watch(&rig, SITES, "fieldSelector=metadata.name%3Ds4").await
        });
        assert_eq!(rig.api.feed(ResourceType::Documents(Kind::Site)).changes().objects(None).count(), 4);
        cost.count_total
    };
    let (few, many) = (cost(20), cost(200));
    assert!(many <= few + 100, "{few} and {many} allocations");
}

#[test]
fn listed_and_watched_site_with_a_report_takes_under_3_kb() {
    let bytes = |size: usize| {
        let runtime = runtime();
        let ApiHarness { bench: _replica, api, router, .. } = runtime.block_on(async {
            let rig = fleet(size).await;
            assert_eq!(rig.get(SITES).await.json()["items"][size - 1]["spec"]["region"], "eu");
            drop([watch(&rig, SITES, "").await, watch(&rig, PROFILES, "").await]);
            rig
        });
        drop(runtime);
        -measure(|| drop((api, router))).bytes_current
    };
    let each = (bytes(450) - bytes(150)) / 300;
    assert!((500..3_000).contains(&each), "{each} bytes for a site");
}

#[test]
fn response_for_a_profile_without_sites_takes_few_allocations() {
    let runtime = runtime();
    let rig = runtime.block_on(fleet(10));
    let costs = [1, 2].map(|value| {
        let document = Document::new(Kind::Profile, "acme", "towers").unwrap();
        let change = ChangeRequest::Put(write::with_identity(&document, for_towers(value)));
        let write = DocumentWrite::new(document, change, "mia", NOON_MS);
        let view = runtime.block_on(rig.api.write(|held| held.write(write))).unwrap().unwrap().view.unwrap();
        let encoding = measure(|| drop(driftless_control::feed::object::EncodedResource::of(&view)));
        inline(&runtime, after_write(&rig.api, &view, false, false, StatusEffort::Bounded)).count_total
            - encoding.count_total
    });
    assert!(costs[1] <= 45, "{costs:?} allocations");
}

#[tokio::test]
async fn status_of_a_profile_with_many_sites_follows_its_write() {
    let rig = fleet(70).await;
    let mut events = watch(&rig, PROFILES, "fieldSelector=metadata.name%3Dstore-base").await;
    let mut rival = store_base();
    rival["spec"]["selector"] = json!({"matchLabels": {"country": "c17"}});
    put_directly(&rig, Kind::Profile, "rival", rival).await;
    patch_base(&rig, json!(5)).await;
    rig.get(BASE).await;
    assert!(events.frame().await.is_some());
    let answer = patch_base(&rig, json!(6)).await;
    let status = answer.json()["status"].take();
    assert_eq!([&status["matched"], &status["applied"]], [&Value::Null; 2]);
    assert_eq!(
        [&status["conditions"][1]["type"], &status["conditions"][1]["status"]],
        ["Applied", "Unknown"]
    );
    assert!(answer.headers[header::WARNING].to_str().unwrap().contains("Ambiguous: at least 1 site"));
    for matched in [Value::Null, json!(70)] {
        let event: Value =
            serde_json::from_slice(&events.frame().await.unwrap().unwrap().into_data().unwrap()).unwrap();
        assert_eq!(event["object"]["status"]["matched"], matched);
    }
}

#[tokio::test]
async fn write_of_a_profile_with_many_sites_warns_of_one_that_its_override_breaks() {
    let rig = fleet(70).await;
    let spec = json!({"reason": "trial", "permanent": true, "values": {"queue": {"length": 1}}});
    put_directly(&rig, Kind::Override, "s45.trial", json!({"spec": spec})).await;
    let patch = json!({"spec": {"values": {"queue": 3}}});
    let answer = rig.send_json(Method::PATCH, BASE, "application/merge-patch+json", &patch).await;
    assert!(String::from_utf8_lossy(answer.headers[header::WARNING].as_bytes()).contains("s45"));
    let patch = json!({"spec": {"values": {"queue": 4}}});
    let path = format!("{BASE}?countSites=true");
    let answer = rig.send_json(Method::PATCH, &path, "application/merge-patch+json", &patch).await;
    assert_eq!(answer.json()["status"]["failed"], 1);
}

#[tokio::test]
async fn edge_watch_by_name_keeps_only_its_object_and_few_of_its_changes() {
    let rig = ApiHarness::of(TestBackend::edge("acme", "store-17"));
    let mut events = watch(&rig, PROFILES, "fieldSelector=metadata.name%3Dwatched").await;
    for value in 0..80 {
        let mut profile = for_towers(value);
        put_directly(&rig, Kind::Profile, "other", profile.clone()).await;
        profile["spec"]["values"]["text"] = json!("x".repeat(16 << 10));
        put_directly(&rig, Kind::Profile, "watched", profile).await;
        let event = events.frame().now_or_never().unwrap().unwrap().unwrap().into_data().unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&event).unwrap()["object"]["spec"]["values"]["a"], value);
    }
    let feed = rig.api.feed(ResourceType::Documents(Kind::Profile));
    assert_eq!(feed.changes().objects(None).count(), 1);
    assert!(feed.changes().after(10).is_err());
}

#[tokio::test]
async fn kubectl_gets_a_whole_table_and_other_clients_get_pages() {
    let rig = fleet(70).await;
    rig.create("sites", &site("tail", "nl")).await;
    report(&rig, "tail", json!({"cluster": {"state": "Active"}})).await;
    let path = format!("{SITES}?limit=5");
    let request = Request::get(&path).header(header::ACCEPT, "application/json;as=Table;v=v1;g=meta.k8s.io");
    let whole =
        rig.fetch(request.header(header::USER_AGENT, "kubectl/v1.34.0").body(Body::empty()).unwrap()).await;
    assert!(!whole.text.contains("managedFields"));
    for (table, rows, apps_priority) in [(whole.json(), 71, 0), (rig.get_table(&path).await, 5, 1)] {
        assert_eq!(table["rows"].as_array().unwrap().len(), rows);
        assert_eq!(table["metadata"]["continue"].is_string(), rows == 5);
        let apps =
            table["columnDefinitions"].as_array().unwrap().iter().find(|column| column["name"] == "Apps");
        assert_eq!(apps.unwrap()["priority"], apps_priority);
    }
}

/// Makes a hub whose caches are empty, with a profile for all its sites, which have reported.
async fn fleet(sites: usize) -> ApiHarness {
    let rig = ApiHarness::hub();
    put_directly(&rig, Kind::Profile, "store-base", store_base()).await;
    for number in 0..sites {
        let name = format!("s{number}");
        put_directly(&rig, Kind::Site, &name, site(&name, &format!("c{number}"))).await;
        report(&rig, &name, reported(number)).await;
    }
    rig.bench.set_presence("acme", "s0", SitePresence::default());
    rig
}

fn reported(number: usize) -> Value {
    let config = json!({"configHash": format!("{number:064}"), "profiles": [{"name": "store-base", "revision": "77"}]});
    let conditions =
        ["Applied", "Healthy"].map(|kind| json!({"type": kind, "status": "True", "reason": kind}));
    json!({"node": format!("node-{number}"), "active": config, "desired": config, "conditions": conditions})
}

fn for_towers(value: u64) -> Value {
    json!({"spec": {"priority": 1, "selector": {"matchLabels": {"class": "tower"}}, "values": {"a": value}}})
}

async fn patch_base(rig: &ApiHarness, replicas: Value) -> TestResponse {
    let patch = json!({"spec": {"values": {"pos": {"replicas": replicas}}}});
    let answer = rig.send_json(Method::PATCH, BASE, "application/merge-patch+json", &patch).await;
    assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
    answer
}

/// Opens a watch without initial events.
async fn watch(rig: &ApiHarness, path: &str, query: &str) -> Body {
    let path = format!("{path}?watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan&{query}");
    rig.send(Request::get(path).body(Body::empty()).unwrap()).await.into_body()
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap()
}

/// Counts the allocations of `work`, which must not wait for another thread, where they would go uncounted.
fn inline(runtime: &Runtime, work: impl Future) -> AllocationInfo {
    let _context = runtime.enter();
    measure(|| assert!(work.now_or_never().is_some(), "the request left its thread"))
}

//! Tests of a node whose store has lost a document's record and all history.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use driftless_core::store::{MemoryStore, ScanOrder, Store, StoreError, StoreUsage, Visit, WriteBatch};

use super::*;

const ACME: &str = "/apis/driftless.dev/v1/namespaces/acme";
const SITES: [&str; 3] = ["store-1", "store-2", "store-3"];

#[tokio::test]
async fn damaged_document_is_reported_and_only_dependent_sites_are_unknown() {
    for (kind, plural, name, unknown) in [
        (Kind::Site, "sites", "store-1", &["store-1"][..]),
        (Kind::SiteStatus, "sitestatuses", "store-1", &["store-1"]),
        (Kind::Override, "overrides", "store-2.own", &["store-2"]),
        (Kind::App, "apps", "pos", &["store-3"]),
        (Kind::Release, "releases", "pos.1.0.0", &["store-3"]),
        (Kind::Profile, "profiles", "german", &SITES),
        (Kind::Machine, "machines", "store-1.till", &[]),
    ] {
        let (rig, disk) = fleet().await;
        disk.lose(&rig, kind, name).await;
        let document = format!("{kind}/acme/{name}");
        let warns = |answer: &TestResponse| {
            assert_eq!(answer.status, StatusCode::OK, "{document}: {}", answer.text);
            answer
                .headers
                .get_all(header::WARNING)
                .iter()
                .any(|text| text.to_str().unwrap().contains(&document))
        };

        let list = rig.get(&format!("{ACME}/{plural}")).await;
        assert!(warns(&list) && !by_name(&list).contains_key(name), "{document}");
        let own = rig.get(&format!("{ACME}/{plural}/{name}")).await;
        assert!(
            own.status == StatusCode::INTERNAL_SERVER_ERROR && own.text.contains(&document),
            "{}",
            own.text
        );
        assert_eq!(rig.get(&format!("{ACME}/{plural}/store-1.absent")).await.status, StatusCode::NOT_FOUND);
        let question = json!({"resources": [{"kind": kind.name(), "namespace": "acme", "name": name}]});
        assert!(rig.post("/v1/resources", &question).await.text.contains("damaged"), "{document}");

        let sites = rig.get(&format!("{ACME}/sites")).await;
        assert_eq!(warns(&sites), !unknown.is_empty(), "{document}");
        assert_eq!(by_name(&sites).len(), if kind == Kind::Site { 2 } else { 3 });
        for (site, resource) in by_name(&sites) {
            let is_unknown = unknown.contains(&&*site);
            assert_eq!(
                condition(&resource, "Resolved"),
                if is_unknown { "Unknown" } else { "True" },
                "{document} {site}"
            );
            assert_eq!(resource["status"]["desired"]["configHash"] == "", is_unknown);
            let resolved = rig.post("/v1/resolve", &json!({"namespace": "acme", "site": site})).await;
            assert!(!is_unknown || resolved.status == StatusCode::INTERNAL_SERVER_ERROR, "{}", resolved.text);
        }
        let base = &by_name(&rig.get(PROFILES).await)["store-base"];
        assert_eq!(condition(base, "Applied") == "Unknown", !unknown.is_empty(), "{document}: {base}");
        let page = rig.get("/v1/sites?namespace=acme").await.json();
        assert_eq!([&page["total"], &page["counts"]["failed"]], [3, unknown.len()], "{document}");
        for path in
            ["/api/v1/namespaces/acme/events", "/v1/sites/acme/store-2", "/v1/conflicts", "/v1/status"]
        {
            assert!(warns(&rig.get(path).await), "{document}: {path}");
        }
        let metric = format!("driftless_sites_not_applied{{reason=\"NotResolved\"}} {}\n", unknown.len());
        assert!(rig.get("/metrics").await.text.contains(&metric), "{document}");
        assert!(!warns(&rig.get("/apis/driftless.dev/v1/namespaces/other/sites").await));
    }
}

#[tokio::test]
async fn watch_skips_damaged_site_and_adds_it_after_repair() {
    let (rig, disk) = fleet().await;
    disk.lose(&rig, Kind::Site, "store-1").await;
    let watch = rig.send(Request::get(format!("{ACME}/sites?watch=true")).body(Body::empty()).unwrap()).await;
    assert!(watch.headers().contains_key(header::WARNING));
    let (mut body, mut events) = (watch.into_body(), String::new());
    let mut until = async |site: &str| {
        while !events.contains(&format!("sites/{site}#")) {
            let frame = tokio::time::timeout(Duration::from_secs(30), body.frame()).await.unwrap();
            events += std::str::from_utf8(&frame.unwrap().unwrap().into_data().unwrap()).unwrap();
        }
        assert!(!events.contains("DELETED") && !events.contains("ERROR"), "{events}");
    };
    rig.create("sites", &site("store-4", "nl")).await;
    until("store-4").await;
    disk.repair();
    until("store-1").await;
    let sites = rig.get(&format!("{ACME}/sites")).await;
    assert!(!sites.headers.contains_key(header::WARNING));
    assert_eq!(condition(&by_name(&sites)["store-1"], "Resolved"), "True");
}

#[tokio::test]
async fn damaged_document_neither_stops_nor_finishes_rollout() {
    // With a damaged site, the waves go on with the others. With a damaged profile, no site's state is known.
    for (kind, name, wave) in [(Kind::Site, "store-1", "all"), (Kind::Profile, "german", "")] {
        let (rig, disk) = fleet().await;
        let hub = Document::new(Kind::Hub, "", "hub-eu-1").unwrap();
        let enrol = move |held: &mut NodeReplica| {
            let resource = write::with_identity(&hub, json!({"spec": {"key": held.author().to_string()}}));
            let change = driftless_core::replica::ChangeRequest::Put(resource);
            held.write(driftless_core::replica::DocumentWrite::new(hub, change, "user/mia", NOON_MS))
                .unwrap();
        };
        rig.bench.write(Box::new(enrol)).await.unwrap();
        let subject = json!({"kind": "App", "name": "pos", "channel": "stable", "to": "2.0.0"});
        let spec =
            json!({"subject": subject, "coordinator": "hub-eu-1", "waves": [{"name": "all", "soak": "0s"}]});
        rig.create("rollouts", &json!({"metadata": {"name": "two"}, "spec": spec})).await;
        let online =
            SitePresence { is_connected: true, last_seen_ms: Some(NOON_MS), ..SitePresence::default() };
        rig.bench.presences.lock().unwrap().extend(SITES.map(|site| (site.to_owned(), online.clone())));
        disk.lose(&rig, kind, name).await;
        let coordinator = tokio::spawn(rig.api.clone().coordinate_rollouts("hub".to_owned()));
        let progress_when = async |is_reached: &dyn Fn(&Value) -> bool| {
            let mut progress = Value::Null;
            for _ in 0..300 {
                // The site that runs the app applies what the hub resolves.
                let id = rig.get(&format!("{ACME}/rollouts/two")).await.json()["status"]["id"].take();
                let desired =
                    rig.get(&format!("{ACME}/sites/store-3")).await.json()["status"]["desired"].take();
                let mut status = applied(&desired);
                if progress["wave"] == "all" {
                    status["takenUp"] = json!({id.as_str().unwrap(): 1});
                    report(&rig, "store-3", status).await;
                }
                progress = rig.get("/v1/rollouts/acme/two").await.json();
                if is_reached(&progress) {
                    return progress;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            panic!("{kind}: {progress}");
        };
        let waiting = progress_when(&|progress| progress["waiting"]["reason"] == "DocumentDamaged").await;
        assert_eq!([&waiting["phase"], &waiting["wave"]], ["Running", wave], "{waiting}");
        disk.repair();
        progress_when(&|progress| progress["phase"] == "Finished").await;
        coordinator.abort();
    }
}

/// Makes a hub with three sites. Only `store-3` runs the app, and only `store-2` has an override.
async fn fleet() -> (ApiHarness, Losses) {
    let losses = Losses::default();
    let rig = ApiHarness::of(TestBackend::with_store(Box::new(CorruptingStore {
        disk: MemoryStore::default(),
        losses: losses.clone(),
    })));
    for (name, country) in SITES.into_iter().zip(["nl", "nl", "de"]) {
        put_directly(&rig, Kind::Site, name, site(name, country)).await;
        report(&rig, name, applied(&json!({"configHash": "earlier"}))).await;
    }
    for version in ["1.0.0", "2.0.0"] {
        let spec = json!({"app": "pos", "version": version, "digest": format!("sha256:{}", "0".repeat(64))});
        put_directly(&rig, Kind::Release, &format!("pos.{version}"), json!({"spec": spec})).await;
    }
    let german = json!({"priority": 300, "selector": {"matchLabels": {"country": "de"}}, "apps": [{"app": "pos", "channel": "stable"}]});
    for (kind, name, spec) in [
        (Kind::App, "pos", json!({"channels": {"stable": "1.0.0"}})),
        (Kind::Profile, "store-base", store_base()["spec"].take()),
        (Kind::Profile, "german", german),
        (Kind::Override, "store-2.own", json!({"values": {"a": 1}, "reason": "test", "permanent": true})),
        (Kind::Machine, "store-1.till", json!({})),
    ] {
        put_directly(&rig, kind, name, json!({"spec": spec})).await;
    }
    (rig, losses)
}

/// Returns the report of a healthy site that runs a configuration.
fn applied(config: &Value) -> Value {
    let conditions =
        ["Applied", "Healthy"].map(|kind| json!({"type": kind, "status": "True", "reason": kind}));
    json!({"desired": config, "active": config, "conditions": conditions})
}

fn by_name(list: &TestResponse) -> BTreeMap<String, Value> {
    let Value::Array(items) = list.json()["items"].take() else { panic!("{}", list.text) };
    items.into_iter().map(|item| (item["metadata"]["name"].as_str().unwrap().to_owned(), item)).collect()
}

fn condition<'a>(resource: &'a Value, kind: &str) -> &'a str {
    let conditions = resource["status"]["conditions"].as_array().unwrap();
    conditions.iter().find(|found| found["type"] == kind).unwrap()["status"].as_str().unwrap()
}

/// Controls which record a [`CorruptingStore`] has lost.
#[derive(Clone, Default)]
struct Losses(Arc<Mutex<LossState>>);

#[derive(Default)]
enum LossState {
    #[default]
    Intact,
    /// The next document record that is read is lost.
    Next,
    Lost(Vec<u8>),
}

impl Losses {
    async fn lose(&self, rig: &ApiHarness, kind: Kind, name: &str) {
        // Flush to segments, so that the documents can only be read from the store.
        rig.bench.write(Box::new(|held| while held.flush_oldest().unwrap() {})).await.unwrap();
        *self.0.lock().unwrap() = LossState::Next;
        let document = Document::new(kind, "acme", name).unwrap();
        assert!(
            rig.api.read(move |held| held.get(&document)).await.unwrap().is_err(),
            "{kind} {name} is cached"
        );
    }

    fn repair(&self) {
        *self.0.lock().unwrap() = LossState::Intact;
    }
}

/// A store that loses the record of one document, and all history.
struct CorruptingStore {
    disk: MemoryStore,
    losses: Losses,
}

fn rot(key: &[u8]) -> StoreError {
    StoreError::Damaged { key: Some(key.to_vec()), reason: "rot".to_owned() }
}

impl Store for CorruptingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let mut state = self.losses.0.lock().unwrap();
        if matches!(*state, LossState::Next) && key.starts_with(b"d") {
            *state = LossState::Lost(key.to_vec());
        }
        if matches!(&*state, LossState::Lost(lost) if lost == key) {
            Err(rot(key))
        } else {
            self.disk.get(key)
        }
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        if start.starts_with(b"r") && matches!(*self.losses.0.lock().unwrap(), LossState::Lost(_)) {
            let mut first = None;
            self.disk.scan(start, end, order, &mut |key, _| {
                first = Some(rot(key));
                std::ops::ControlFlow::Break(())
            })?;
            return first.map_or(Ok(()), Err);
        }
        self.disk.scan(start, end, order, visit)
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        self.disk.apply(batch)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.disk.flush()
    }

    fn space(&self) -> StoreUsage {
        self.disk.space()
    }
}

#![allow(clippy::unwrap_used)]

mod clusters;
mod drifting;
mod encodings;
mod rollouts;
mod windows;

use std::fs;
use std::path::Path;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, LabelSelector};
use driftless_core::testing as rig;
use driftless_fleet::node_replica::NodeReplica;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::*;
use crate::testing::{MemoryNode, NOON_MS};

/// Timeout for every wait, generous enough for a slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A site, and an edge that applies its configuration.
struct SiteFixture {
    bench: Arc<MemoryNode>,
    dir: tempfile::TempDir,
    hook: Option<String>,
    check: Option<HealthCheck>,
    /// First pause after a failure.
    retry: Duration,
}

/// The running edge.
struct RunningApplier {
    task: JoinHandle<()>,
    active: Active,
    interest: watch::Receiver<BTreeSet<Scope>>,
    inventory: watch::Sender<Option<EdgeCondition>>,
    ending: watch::Sender<bool>,
}

impl Drop for RunningApplier {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SiteFixture {
    async fn open() -> Self {
        let store = Self {
            bench: Arc::new(MemoryNode::new()),
            dir: tempfile::tempdir().unwrap(),
            hook: None,
            check: None,
            retry: Duration::from_millis(10),
        };
        store.put(Kind::Site, "store-17", json!({"metadata": {"labels": {"class": "store"}}})).await;
        store
    }

    async fn write<T: Send + 'static>(
        &self,
        command: impl FnOnce(&mut NodeReplica) -> T + Send + 'static,
    ) -> T {
        write(&*self.bench, command).await.unwrap()
    }

    async fn put(&self, kind: Kind, name: &str, resource: Value) {
        let name = name.to_owned();
        self.write(move |held| drop(rig::put(held, kind, "acme", &name, resource))).await;
    }

    async fn profile(&self, replicas: u32) {
        let spec = json!({"priority": 100, "selector": {"matchAll": true},
            "values": {"pos": {"replicas": replicas}}});
        self.put(Kind::Profile, "base", json!({"spec": spec})).await;
    }

    fn start(&self) -> RunningApplier {
        let place = SiteIdentity { namespace: "acme".into(), site: "store-17".into(), node: "n1".into() };
        let (inventory, conditions) = watch::channel(None);
        let hook = self.hook.clone().map(Hook::new);
        let (mut applier, active) = ApplierTask::new(place, Some(self.files()), hook, conditions);
        applier.retry_first = self.retry;
        applier.host.files_every = Duration::from_millis(10);
        let ending = applier.ending();
        let (sender, interest) = watch::channel(BTreeSet::new());
        let task = tokio::spawn(applier.run(self.bench.clone(), sender));
        RunningApplier { task, active, interest, inventory, ending }
    }

    /// Starts an edge whose rounds the test runs.
    async fn start_manual(&self, files: Option<PathBuf>) -> ApplierLoop {
        let place = SiteIdentity { namespace: "acme".into(), site: "store-17".into(), node: "n1".into() };
        let (mut applier, _) =
            ApplierTask::new(place, files, self.hook.clone().map(Hook::new), watch::channel(None).1);
        applier.check_with(self.check.clone());
        ApplierLoop::begin(applier, self.bench.clone(), watch::channel(BTreeSet::new()).0).await.unwrap()
    }

    fn files(&self) -> PathBuf {
        self.dir.path().join("config")
    }

    async fn status(&self) -> Value {
        let document = Document::new(Kind::SiteStatus, "acme", "store-17").unwrap();
        let view = read(&*self.bench, move |held| held.get(&document)).await.unwrap().unwrap();
        view.map_or(Value::Null, |view| view.resource["status"].clone())
    }

    /// Waits until the site's status fulfils a condition.
    async fn wait_for_status(&self, what: impl Fn(&Value) -> bool) -> Value {
        let mut positions = self.bench.positions();
        let wait = async {
            loop {
                let status = self.status().await;
                if what(&status) {
                    return status;
                }
                positions.changed().await.unwrap();
            }
        };
        match tokio::time::timeout(TIMEOUT, wait).await {
            Ok(status) => status,
            Err(_) => panic!("the status still says {:#}", self.status().await),
        }
    }
}

impl RunningApplier {
    /// Waits until a configuration with this number of replicas is active.
    async fn runs(&mut self, replicas: u32) -> Arc<Value> {
        let wanted = |active: &Option<Arc<Value>>| {
            active.as_ref().is_some_and(|active| active["values"]["pos"]["replicas"] == replicas)
        };
        let active = tokio::time::timeout(TIMEOUT, self.active.wait_for(wanted)).await;
        active.expect("it becomes active in time").unwrap().clone().unwrap()
    }
}

fn condition<'s>(status: &'s Value, kind: &str) -> &'s Value {
    let conditions = status["conditions"].as_array().map(Vec::as_slice).unwrap_or_default();
    conditions.iter().find(|condition| condition["type"] == kind).unwrap_or(&Value::Null)
}

fn applied(reason: &str) -> impl Fn(&Value) -> bool {
    move |status| condition(status, "Applied")["reason"] == reason
}

fn rendered(files: &Path) -> u64 {
    let json: Value = serde_json::from_slice(&fs::read(files.join("config.json")).unwrap()).unwrap();
    json["values"]["pos"]["replicas"].as_u64().unwrap()
}

#[tokio::test]
async fn desired_configuration_is_rendered_applied_and_activated() {
    let mut store = SiteFixture::open().await;
    store.hook = Some("cat $DRIFTLESS_CONFIG_DIR/config.hash >> $DRIFTLESS_CONFIG_DIR/../seen".into());
    let mut edge = store.start();
    let status = store.wait_for_status(applied("NoProfile")).await;
    assert_eq!(condition(&status, "NoProfile")["status"], "True");
    assert!(edge.active.borrow().is_none() && !store.files().exists());
    store.profile(2).await;
    let active = edge.runs(2).await;
    assert_eq!(rendered(&store.files()), 2);
    let hash = active["configHash"].as_str().unwrap();
    assert_eq!(fs::read_to_string(store.dir.path().join("seen")).unwrap(), format!("{hash}\n"));
    let status = store.wait_for_status(applied("Applied")).await;
    assert_eq!(status["active"]["configHash"], hash);
    assert_eq!(status["active"]["appliedAt"], "2026-11-22T14:00:00Z");
    assert_eq!(status["active"]["profiles"][0]["name"], "base");
    assert_eq!(status["desired"]["configHash"], hash);
    assert_eq!(status["hook"], json!({"configHash": hash, "exitCode": 0}));
    assert_eq!(condition(&status, "Applied")["status"], "True");
}

/// The site has the maximum number of profiles, with names of the maximum length.
#[test]
fn status_fits_the_largest_configuration() {
    let profile = |number: usize| json!({"name": format!("{number:063}"), "revision": "0123456789ab"});
    let profiles: Vec<Value> = (0..2_000).map(profile).collect();
    let config = SiteConfig::from(Arc::new(json!({"profiles": profiles})));
    let said = config.summary()["profiles"].clone();
    assert_eq!(said.as_array().unwrap().last(), profiles.last());
    assert!(said.to_string().len() <= driftless_core::event::VALUE_BYTES_MAX);
}

#[tokio::test]
async fn a_hook_that_fails_keeps_what_is_active_until_it_succeeds() {
    let mut store = SiteFixture::open().await;
    let good = store.dir.path().join("good");
    store.hook = Some(format!(
        "grep -q 'replicas: 3' $DRIFTLESS_CONFIG_DIR/config.yaml || exit 0; test -e {} || exit 7",
        good.display()
    ));
    let mut edge = store.start();
    store.profile(2).await;
    let first = edge.runs(2).await;
    store.profile(3).await;
    let status = store.wait_for_status(applied("HookFailed")).await;
    assert_eq!(condition(&status, "Applied")["status"], "False");
    assert_eq!(status["hook"]["exitCode"], 7);
    assert_eq!(status["active"]["configHash"], first["configHash"]);
    assert_ne!(status["desired"]["configHash"], first["configHash"]);
    assert_eq!(edge.active.borrow().clone().unwrap(), first);
    fs::write(good, "").unwrap();
    edge.runs(3).await;
    assert_eq!(rendered(&store.files()), 3);
    let status = store.wait_for_status(applied("Applied")).await;
    assert_eq!(status["hook"]["exitCode"], 0);
}

#[tokio::test]
async fn files_roll_back_to_the_active_configuration_after_a_failure() {
    let mut store = SiteFixture::open().await;
    store.hook = Some("grep -q 'replicas: 3' $DRIFTLESS_CONFIG_DIR/config.yaml && exit 1; exit 0".into());
    store.retry = TIMEOUT * 2;
    let mut edge = store.start();
    store.profile(2).await;
    edge.runs(2).await;
    store.profile(3).await;
    // The edge writes the status after it has restored the files.
    store.wait_for_status(applied("HookFailed")).await;
    assert_eq!(rendered(&store.files()), 2);
    drop(edge);
    // A node that was stopped during an attempt corrects the files when it starts.
    fs::write(store.files().join("config.hash"), "of another\n").unwrap();
    store.profile(2).await;
    let _edge = store.start();
    store.wait_for_status(applied("Applied")).await;
    assert_eq!(rendered(&store.files()), 2);
}

#[tokio::test]
async fn reverting_a_failed_change_restores_the_application() {
    let mut store = SiteFixture::open().await;
    store.hook =
        Some("cd $DRIFTLESS_CONFIG_DIR; cp config.json ..; ! grep -q 'replicas: 3' config.yaml".into());
    store.retry = TIMEOUT * 2;
    let mut edge = store.start();
    store.profile(2).await;
    edge.runs(2).await;
    store.profile(3).await;
    store.wait_for_status(applied("HookFailed")).await;
    assert_eq!(rendered(store.dir.path()), 3, "the command gave it to the application before it failed");
    store.profile(2).await;
    let status = store.wait_for_status(applied("Applied")).await;
    assert_eq!(rendered(store.dir.path()), 2);
    assert_eq!(status["hook"], json!({"configHash": status["active"]["configHash"], "exitCode": 0}));
}

#[tokio::test]
async fn deleted_files_are_restored_at_runtime() {
    let store = SiteFixture::open().await;
    let mut edge = store.start();
    store.profile(2).await;
    edge.runs(2).await;
    store.wait_for_status(applied("Applied")).await;
    fs::remove_dir_all(store.files()).unwrap();
    let back = async {
        while !store.files().join("config.hash").exists() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, back).await.unwrap();
    assert_eq!(rendered(&store.files()), 2);
}

#[tokio::test]
async fn a_node_that_stops_lets_its_command_finish() {
    let mut store = SiteFixture::open().await;
    store.hook = Some("cd $DRIFTLESS_CONFIG_DIR/..; echo > begun; sleep 0.5; echo > ended".into());
    let edge = store.start();
    store.profile(2).await;
    let begun = async {
        while !store.dir.path().join("begun").exists() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, begun).await.unwrap();
    edge.ending.send_replace(true);
    tokio::time::timeout(TIMEOUT, edge.ending.closed()).await.unwrap();
    assert!(store.dir.path().join("ended").exists());
    assert_eq!(condition(&store.status().await, "Applied")["status"], "True");
}

#[tokio::test]
async fn restarted_edge_keeps_its_active_configuration_without_profiles() {
    let store = SiteFixture::open().await;
    let mut edge = store.start();
    store.profile(2).await;
    let before = edge.runs(2).await;
    store.wait_for_status(applied("Applied")).await;
    drop(edge);
    let gone = |kind, name: &str| {
        let document = Document::new(kind, "acme", name).unwrap();
        move |held: &mut NodeReplica| {
            drop(held.write(DocumentWrite::new(document, ChangeRequest::Delete, "ann", 1)).unwrap())
        }
    };
    store.write(gone(Kind::Profile, "base")).await;
    fs::remove_dir_all(store.files()).unwrap();
    let mut edge = store.start();
    assert_eq!(edge.runs(2).await, before);
    store.wait_for_status(applied("NoProfile")).await;
    assert_eq!(rendered(&store.files()), 2, "files that are gone are made again");
    // The node no longer knows the site itself.
    store.write(gone(Kind::Site, "store-17")).await;
    let status = store.wait_for_status(applied("NoSite")).await;
    assert_eq!(status["active"]["configHash"], before["configHash"]);
    assert_eq!(edge.active.borrow().clone().unwrap(), before);
}

#[tokio::test]
async fn allow_empty_lets_a_site_run_nothing() {
    let store = SiteFixture::open().await;
    store.put(Kind::Site, "store-17", json!({"spec": {"allowEmpty": true}})).await;
    let mut edge = store.start();
    let active = tokio::time::timeout(TIMEOUT, edge.active.wait_for(Option::is_some)).await;
    assert_eq!(active.unwrap().unwrap().clone().unwrap()["values"], json!({}));
}

#[tokio::test]
async fn a_resolution_that_fails_keeps_what_is_active() {
    let store = SiteFixture::open().await;
    let mut edge = store.start();
    store.profile(2).await;
    let before = edge.runs(2).await;
    let spec = json!({"priority": 200, "selector": {"matchAll": true}, "values": {"pos": "not a map"}});
    store.put(Kind::Profile, "clash", json!({"spec": spec})).await;
    let status = store.wait_for_status(applied("ResolutionFailed")).await;
    assert_eq!(condition(&status, "ResolutionFailed")["status"], "True");
    assert!(status["desired"].get("configHash").is_none());
    assert_eq!(edge.active.borrow().clone().unwrap(), before);
}

#[tokio::test]
async fn a_hold_freezes_what_is_active_until_it_ends() {
    let store = SiteFixture::open().await;
    let mut edge = store.start();
    store.profile(2).await;
    edge.runs(2).await;
    let hold = json!({"until": "2026-11-22T15:00:00Z", "reason": "peak trading"});
    store.put(Kind::Site, "store-17", json!({"spec": {"hold": hold}})).await;
    store.wait_for_status(|status| condition(status, "Held")["message"] == "peak trading").await;
    store.profile(3).await;
    let status = store.wait_for_status(applied("Held")).await;
    assert_ne!(status["desired"]["configHash"], status["active"]["configHash"]);
    assert_eq!(rendered(&store.files()), 2);
    assert_eq!(store.bench.now_ms(), NOON_MS);
    store.bench.pass(3_600_000);
    // Any change wakes the edge. Otherwise, it resolves the site at the end of the hold.
    store
        .put(
            Kind::Profile,
            "other",
            json!({"spec": {"priority": 1, "selector": {"matchLabels": {"a": "b"}}}}),
        )
        .await;
    edge.runs(3).await;
}

#[tokio::test]
async fn multi_site_override_expires_without_a_hub() {
    let store = SiteFixture::open().await;
    let mut edge = store.start();
    store.profile(2).await;
    let spec = json!({"selector": {"matchLabels": {"class": "store"}}, "reason": "sale",
        "expiresAt": "2026-11-22T14:00:10Z", "values": {"pos": {"replicas": 9}}});
    store.put(Kind::Override, "sale", json!({"spec": spec})).await;
    edge.runs(9).await;
    // The edge first gives a hub time to record the end for all sites.
    store.bench.pass(10_000);
    store.profile(3).await;
    store.wait_for_status(|status| status["active"]["profiles"][0]["revision"].is_string()).await;
    assert!(store.status().await.get("expired").is_none());
    store.bench.pass(7_000);
    store.profile(4).await;
    edge.runs(4).await;
    store.wait_for_status(|status| status["expired"] == json!({"sale": "2026-11-22T14:00:10Z"})).await;
}

#[tokio::test]
async fn the_interest_follows_the_apps_and_the_apps_follow_the_interest() {
    let store = SiteFixture::open().await;
    let mut edge = store.start();
    let spec = json!({"priority": 100, "selector": {"matchAll": true},
        "values": {"pos": {"replicas": 2}}, "apps": [{"app": "pos", "channel": "stable"}]});
    store.put(Kind::Profile, "base", json!({"spec": spec})).await;
    let pos: Scope = "catalog/acme/pos".parse().unwrap();
    let wants = edge.interest.wait_for(|interest| interest.contains(&pos));
    assert_eq!(tokio::time::timeout(TIMEOUT, wants).await.unwrap().unwrap().len(), 4);
    store.wait_for_status(applied("ResolutionFailed")).await;
    let digest = format!("sha256:{}", "a".repeat(64));
    store.put(Kind::App, "pos", json!({"spec": {"channels": {"stable": "2.3.1"}}})).await;
    let release = json!({"app": "pos", "version": "2.3.1", "digest": digest});
    store.put(Kind::Release, "pos.1", json!({"spec": release})).await;
    let active = edge.runs(2).await;
    assert_eq!(active["apps"]["pos"], json!({"version": "2.3.1", "digest": digest, "channel": "stable"}));
    assert!(fs::read_to_string(store.files().join("config.env")).unwrap().contains("APP_POS_VERSION=2.3.1"));
}

#[tokio::test]
async fn unchanged_configuration_causes_no_write() {
    let store = SiteFixture::open().await;
    let mut edge = store.start();
    store.profile(2).await;
    edge.runs(2).await;
    store.wait_for_status(applied("Applied")).await;
    let inventory = EdgeCondition::new("Inventory", "False", "CommandFailed", "exit code 1");
    edge.inventory.send_replace(Some(inventory));
    store.wait_for_status(|status| condition(status, "Inventory")["reason"] == "CommandFailed").await;
    let before = read(&*store.bench, |held| held.position()).await.unwrap();
    // These changes do not affect the desired configuration: another site, and an equivalent profile.
    store.put(Kind::Site, "store-18", json!({"spec": {"region": "eu"}})).await;
    let spec = json!({"priority": 50, "selector": {"matchLabels": {"class": "plant"}}, "values": {"a": 1}});
    store.put(Kind::Profile, "plants", json!({"spec": spec})).await;
    // A third change that has an effect proves that the edge has examined the first two.
    store.profile(5).await;
    let active = edge.runs(5).await;
    store.wait_for_status(|status| status["active"]["configHash"] == active["configHash"]).await;
    let document = Document::new(Kind::SiteStatus, "acme", "store-17").unwrap();
    let rows = read(&*store.bench, move |held| held.history(&document)).await.unwrap().unwrap();
    let later = rows.iter().filter(|row| row.position > before).count();
    assert!((1..=2).contains(&later), "{later} events of the status for one change of configuration");
}

#[tokio::test]
async fn frequent_reports_of_a_site_get_checkpoints() {
    let store = SiteFixture::open().await;
    let _edge = store.start();
    store.profile(2).await;
    let machine = Document::new(Kind::Machine, "acme", "store-17.m1").unwrap();
    for round in 0..300 {
        store.put(Kind::Machine, "store-17.m1", json!({"spec": {"model": round.to_string()}})).await;
    }
    let mut positions = store.bench.positions();
    let shrunk = async {
        loop {
            let name = machine.clone();
            let length = store.write(move |held| {
                held.flush_to_segments().unwrap();
                held.history(&name).unwrap().len()
            });
            if length.await < 300 {
                return;
            }
            positions.changed().await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, shrunk).await.unwrap();
    let all = read(&*store.bench, |held| held.list(Kind::Machine, None, &LabelSelector::new())).await;
    assert_eq!(all.unwrap().unwrap()[0].resource["spec"]["model"], "299");
}

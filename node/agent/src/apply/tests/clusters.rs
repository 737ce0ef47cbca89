//! Tests of the edge together with the process that manages the cluster, which the test simulates.

use driftless_fleet::site_reports::cluster::ClusterReport as Told;
use serde::Deserialize as _;

use super::*;

/// Delivers a cluster report to the edge as its API would, and runs a round. `apps` refers to the current desired
/// cluster state.
pub(super) async fn send_report(edge: &mut ApplierLoop, state: &str, apps: Value) {
    let report = json!({"status": {"goal": goal(edge)["configHash"].as_str().unwrap_or_default(), "state": state, "apps": apps}});
    edge.applier.line.heard.send_modify(|heard| {
        (heard.is_used, heard.at) = (true, Some(Instant::now()));
        heard.report = Some(Arc::new(Told::deserialize(report).unwrap()));
    });
    edge.round().await.unwrap();
}

fn goal(edge: &ApplierLoop) -> Value {
    edge.applier.line.goal.borrow().as_deref().cloned().unwrap_or_default()
}

pub(super) fn replicas(edge: &ApplierLoop) -> Value {
    goal(edge)["objects"]["apps/Deployment/pos/till"]["replicas"].clone()
}

fn till(state: &str, is_applied: bool) -> Value {
    json!({"till": {"state": state, "isApplied": is_applied, "reason": "Why", "message": "because"}})
}

impl SiteFixture {
    async fn objects(&self, replicas: u32, more: Value) {
        let mut spec = json!({"priority": 100, "selector": {"matchAll": true}, "values": {"pos": {"replicas": replicas}},
            "objects": {"apps/Deployment/pos/till": {"replicas": replicas}}});
        driftless_core::replica::merge_patch(&mut spec, &more);
        self.put(Kind::Profile, "base", json!({"spec": spec})).await;
    }

    /// Returns the reasons of the conditions `Applied` and `Healthy`.
    async fn reasons(&self) -> [Value; 2] {
        let status = self.status().await;
        ["Applied", "Healthy"].map(|kind| condition(&status, kind)["reason"].clone())
    }
}

#[tokio::test]
async fn cluster_state_honours_holds_and_windows_and_survives_failed_resolution() {
    let store = SiteFixture::open().await;
    store.objects(1, json!({})).await;
    let mut edge = store.start_manual(None).await;
    edge.round().await.unwrap();
    assert_eq!((goal(&edge), &store.status().await["cluster"]), (Value::Null, &Value::Null));
    send_report(&mut edge, "Starting", json!({})).await;
    assert_eq!(replicas(&edge), 1);
    let closed =
        json!({"labels": {"driftless.dev/window": "mon.0100-0200", "driftless.dev/timezone": "UTC"}});
    for (site, more) in [
        (json!({"spec": {"hold": {"reason": "stocktaking"}}}), json!({})),
        (json!({"metadata": closed}), json!({})),
        (json!({}), json!({"apps": [{"app": "unknown", "version": "1"}]})),
        (json!({}), json!({"lifecycle": "Archived"})),
        (json!({"spec": {"allowEmpty": true}}), json!({"lifecycle": "Archived"})),
    ] {
        store.put(Kind::Site, "store-17", site.clone()).await;
        store.objects(2, more.clone()).await;
        edge.round().await.unwrap();
        edge = store.start_manual(None).await;
        edge.round().await.unwrap();
        assert_eq!(replicas(&edge), 1, "{site} {more}");
    }
    store.objects(2, json!({})).await;
    edge.round().await.unwrap();
    assert_eq!(replicas(&edge), 2);
    edge.applier.line.heard.send_replace(Default::default());
    edge.round().await.unwrap();
    assert_eq!(
        (goal(&store.start_manual(None).await), &store.status().await["cluster"]),
        (Value::Null, &Value::Null)
    );
}

#[tokio::test]
async fn cluster_and_hook_failures_do_not_block_each_other() {
    let mut store = SiteFixture::open().await;
    store.hook = Some("! grep -q 'replicas: 3' $DRIFTLESS_CONFIG_DIR/config.yaml".into());
    store.objects(1, json!({})).await;
    let mut edge = store.start_manual(Some(store.files())).await;
    send_report(&mut edge, "Unreachable", json!({})).await;
    store.objects(2, json!({})).await;
    edge.round().await.unwrap();
    assert_eq!(rendered(&store.files()), 2);
    for (state, apps, reasons) in [
        ("Active", till("Failed", false), ["ClusterFailed", "AppFailed"]),
        ("Active", till("Progressing", false), ["Pending", "Starting"]),
        ("Active", till("Failed", true), ["Applied", "AppFailed"]),
        ("Active", till("Ready", true), ["Applied", "AppsReady"]),
        ("Behind", json!({}), ["ClusterFailed", "NoCheck"]),
        ("Standby", json!({}), ["Applied", "NoCheck"]),
    ] {
        send_report(&mut edge, state, apps).await;
        assert_eq!(store.reasons().await, reasons, "{state}");
    }
    store.objects(3, json!({})).await;
    edge.round().await.unwrap();
    assert_eq!((rendered(&store.files()), replicas(&edge)), (2, json!(3)));
}

#[tokio::test(start_paused = true)]
async fn cluster_reports_are_rate_limited_and_silence_is_reported() {
    let store = SiteFixture::open().await;
    store.objects(1, json!({})).await;
    let mut edge = store.start_manual(None).await;
    send_report(&mut edge, "Starting", json!({})).await;
    let before = *store.bench.positions().borrow();
    for second in 0..3_600 {
        send_report(&mut edge, "Active", till(["Ready", "Failed"][second % 2], true)).await;
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    let events = *store.bench.positions().borrow() - before;
    assert!((55..=61).contains(&events), "{events}");
    // The result of a change never waits for the budget.
    store.objects(2, json!({})).await;
    edge.round().await.unwrap();
    assert_eq!(store.reasons().await, ["Pending", "Starting"]);
    let many = (0..1_000)
        .map(|number| (format!("app-{number}"), json!({"isApplied": true, "message": "語".repeat(2_000)})));
    send_report(&mut edge, "Active", many.collect()).await;
    assert_eq!(store.reasons().await, ["Applied", "AppsReady"]);
    while store.status().await["cluster"]["state"] != "NotRunning" {
        edge.wait().await.unwrap();
        edge.round().await.unwrap();
    }
    assert_eq!(store.reasons().await, ["Applied", "ClusterFailed"]);
}

#[tokio::test(start_paused = true)]
async fn node_with_exited_cluster_process_yields_to_the_next_lease_holder() {
    let store = SiteFixture::open().await;
    store.objects(1, json!({})).await;
    let mut edge = store.start_manual(None).await;
    send_report(&mut edge, "Starting", json!({})).await;
    send_report(&mut edge, "Active", till("Failed", false)).await;
    tokio::time::advance(Duration::from_secs(100)).await;
    let mut status = store.status().await;
    assert_eq!(status["cluster"]["term"], 1);
    status["nodes"] = json!({"n2": {"cluster": {"state": "Active", "term": 2}}});
    store.put(Kind::SiteStatus, "store-17", json!({"status": status})).await;
    edge.round().await.unwrap();
    assert_eq!(store.reasons().await, ["Applied", "NoCheck"]);
    assert!(store.status().await["cluster"]["apps"].is_null());
}

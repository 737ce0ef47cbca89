//! Clusters that are unreachable or lose their data, applier crashes, and sites with several nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use driftless::cluster::kubernetes::{self, ClusterUnavailable, KubeResult, KubeWatchStream, Verb};
use driftless::cluster::{
    BlobReader, ClusterFuture, ClusterOptions, ClusterReport, DesiredClusterState, EdgeChannels,
};
use tokio::sync::{Notify, watch};

use super::*;
use crate::rig::DEADLINE;

#[test]
#[ignore = "second tier: needs Kubernetes"]
fn unreachable_cluster_does_not_block_files_and_partitioned_site_restores_a_lost_cluster() {
    let Some(mut cluster) = TestCluster::cluster() else { return };
    let mut fleet = one_site();
    cluster.certify_applier_until(2020);
    let applier = ClusterApplierProcess::start(&fleet, SITE, &cluster);
    let mut till = deployment("till", "till:1");
    till["spec"]["template"]["spec"]["containers"][0]["envFrom"] =
        json!([{"secretRef": {"name": "by-hand"}}]);
    push(&fleet, "till", "1", &[till, definition(), scale("front")]);
    let secret = |source| json!({"apiVersion": "v1", "dataFrom": {"password": source}});
    let objects = json!({"Secret/pos/of-file": secret(json!({"file": "db"})), "Secret/pos/copy": secret(json!({"secret": "default/keys"}))});
    std::fs::create_dir(fleet.path(SITE).join("secrets")).unwrap();
    fleet.file("store-17/secrets/db", "sesame");
    cluster.kubectl("create secret generic keys --from-literal password=open").ok();
    profile(&fleet, "till=1", json!({"spec": {"objects": objects}}));
    let expired = until_status(&fleet, HUB, |status| status["cluster"]["state"] == "Unreachable");
    assert!(
        condition(&expired, "Applied")["message"].as_str().unwrap().contains("expired at 2020-12-31"),
        "{expired}"
    );
    cluster.certify_applier_until(2120);
    until_ready(&fleet);
    cluster.kubectl("-n pos create secret generic by-hand").ok();
    until_status(&fleet, HUB, |status| status["cluster"]["missingSecrets"].is_null());
    let mut applied = members(&cluster);

    cluster.kill();
    profile(&fleet, "till=1", json!({"spec": {"objects": objects, "values": {"open": "late"}}}));
    let file = fleet.rendered(SITE).join("config.json");
    until("the edge has the file", || std::fs::read_to_string(&file).is_ok_and(|text| text.contains("late")));
    until_status(&fleet, HUB, |status| condition(status, "Healthy")["reason"] == "ClusterFailed");
    // The site's configuration does not even resolve when it loses its hub, its cluster's data and its processes.
    profile(&fleet, "till=none", json!({}));
    until_status(&fleet, SITE, |status| condition(status, "Resolved")["status"] == "False");
    fleet.node(HUB).kill();
    drop(applier);
    fleet.node(SITE).kill();
    cluster.lose_etcd();
    let _applier = ClusterApplierProcess::start(&fleet, SITE, &cluster);
    fleet.node(SITE).restart();
    cluster.start();
    let is_back = |status: &Value| {
        status["cluster"]["state"] == "Active" && status["cluster"]["apps"]["till"]["state"] == "Ready"
    };
    assert_eq!(
        until_status(&fleet, SITE, is_back)["cluster"]["missingSecrets"],
        json!(["pos/by-hand", "pos/copy"])
    );
    applied.retain(|member| member != "Secret/copy");
    assert_eq!(members(&cluster), applied);
    assert_eq!(cluster.get("-n pos secret/of-file")["data"]["password"], "c2VzYW1l");
}

#[test]
#[ignore = "second tier: needs Kubernetes"]
fn one_node_applies_at_a_time_and_stale_standby_prunes_nothing() {
    const SPARE: &str = "store-17.spare";
    let Some(cluster) = TestCluster::cluster() else { return };
    let mut fleet = one_site();
    fleet.edge_beside(HUB, SITE, "spare");
    push(&fleet, "till", "1", &[settings("till", "1")]);
    push(&fleet, "new", "1", &[settings("new", "1")]);
    profile(&fleet, "till=1", json!({}));
    let first = ClusterApplierProcess::start(&fleet, SITE, &cluster);
    until_ready(&fleet);
    let spare = ClusterApplierProcess::start(&fleet, SPARE, &cluster);
    let state_of_spare = |status: &Value| status["nodes"]["spare"]["cluster"]["state"].clone();
    until_status(&fleet, HUB, |status| state_of_spare(status) == "Standby");
    fleet.cli(SPARE, &["cluster", "--leave"]).refused(1, &["already running"]);
    spare.stop();
    fleet.cut(SPARE);
    profile(&fleet, "till=1 new=1", json!({}));
    until("the new app is there", || members(&cluster).len() == 3);
    first.stop();
    let _spare = ClusterApplierProcess::start(&fleet, SPARE, &cluster);
    until_status(&fleet, SPARE, |status| state_of_spare(status) == "Behind");
    assert_eq!(members(&cluster), ["ConfigMap/new", "ConfigMap/till", "Namespace/pos"]);
    fleet.heal(SPARE);
    until_status(&fleet, HUB, |status| state_of_spare(status) == "Active");
    assert_eq!(cluster.get("-n driftless-system lease/driftless")["spec"]["holderIdentity"], "spare");
    fleet.cli(SITE, &["cluster", "--leave"]).ok();
    profile(&fleet, "new=1", json!({}));
    assert_eq!(until_ready(&fleet)["cluster"]["term"], 2);
    assert_eq!(members(&cluster), ["ConfigMap/new", "Namespace/pos"]);
}

/// Each applier crashes at its first write other than to the Lease, before it sees the response.
#[test]
#[ignore = "second tier: needs Kubernetes"]
fn desired_state_is_reached_despite_a_crash_at_every_write() {
    let Some(cluster) = TestCluster::cluster() else { return };
    let annotations = json!({"helm.sh/hook": "pre-install,post-upgrade,pre-delete", "helm.sh/hook-delete-policy": "hook-succeeded"});
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "main", "image": "ending/hook"}]});
    let hook = object(
        "batch/v1",
        "Job",
        "hook",
        json!({"metadata": {"annotations": annotations}, "spec": {"template": {"spec": pod}}}),
    );
    let releases = [
        (
            vec![hook.clone(), definition(), scale("front"), deployment("till", "till:1")],
            "CustomResourceDefinition Deployment Namespace Scale",
        ),
        (vec![hook, settings("new", "1"), deployment("till", "till:2")], "ConfigMap Deployment Namespace"),
        (vec![], ""),
    ];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut crashes = 0;
    for (version, (objects, kinds)) in releases.into_iter().enumerate() {
        let app = json!({"till": {"namespace": "pos", "sources": [{"manifests": version.to_string()}]}});
        let goal = json!({"configHash": version.to_string(), "site": SITE, "node": "n1", "apps": if objects.is_empty() { json!({}) } else { app }});
        let manifests = Arc::new(FixedManifests(json!({"kind": "List", "items": objects}).to_string()));
        let is_reached = || {
            members(&cluster)
                .iter()
                .map(|member| member.split('/').next().unwrap())
                .collect::<Vec<_>>()
                .join(" ")
                == kinds
        };
        until(&format!("release {version} is reached"), || {
            let has_crashed = runtime.block_on(until_first_write(&cluster, &goal, manifests.clone()));
            crashes += usize::from(has_crashed);
            !has_crashed && is_reached()
        });
    }
    let hooks =
        cluster.requests().into_iter().filter(|(verb, what)| verb == "patch" && what == "jobs/hook").count();
    assert!(hooks == 3 && crashes > 20, "{hooks} runs of the hook, {crashes} crashes");
}

/// Runs an applier until its first write, or until all its apps are ready. Returns whether it wrote.
async fn until_first_write(cluster: &TestCluster, goal: &Value, content: Arc<FixedManifests>) -> bool {
    let client = kubernetes::KubeClient::new(Some(cluster.kubeconfig_of_applier()));
    let dying = Arc::new(CrashingClient { client, writes: AtomicUsize::new(0), has_died: Notify::new() });
    let goals = watch::Sender::new(Some(Arc::new(
        serde_json::from_value::<DesiredClusterState>(goal.clone()).unwrap(),
    )));
    let (reports, mut reported) = watch::channel(ClusterReport::default());
    let edge = EdgeChannels { goals: goals.subscribe(), reports, content };
    let is_done = |report: &ClusterReport| {
        !report.status.goal.is_empty() && report.status.apps.values().all(|app| app.reason.is_empty())
    };
    tokio::select! {
        () = driftless::cluster::run(ClusterOptions::new(PathBuf::new()), dying.clone(), edge, std::future::pending()) => {}
        () = dying.has_died.notified() => {}
        _ = reported.wait_for(is_done) => {}
        () = tokio::time::sleep(DEADLINE) => panic!("the applier is stuck"),
    }
    dying.writes.load(Ordering::Relaxed) > 0
}

struct FixedManifests(String);

impl BlobReader for FixedManifests {
    fn read<'a>(&'a self, _: &'a str, _: &'a str) -> ClusterFuture<'a, Result<Vec<u8>, String>> {
        Box::pin(async { Ok(self.0.clone().into_bytes()) })
    }
}

struct CrashingClient {
    client: kubernetes::KubeClient,
    writes: AtomicUsize,
    has_died: Notify,
}

impl kubernetes::Kubernetes for CrashingClient {
    fn connect(&self) -> ClusterFuture<'_, Result<(), ClusterUnavailable>> {
        self.client.connect()
    }

    fn send<'a>(&'a self, verb: Verb, path: &'a str, body: &'a Value) -> ClusterFuture<'a, KubeResult> {
        Box::pin(async move {
            let answer = self.client.send(verb, path, body).await;
            if matches!(verb, Verb::Get | Verb::Discover)
                || path.contains("/leases")
                || path.contains("dryRun")
            {
                return answer;
            }
            self.writes.fetch_add(1, Ordering::Relaxed);
            self.has_died.notify_one();
            std::future::pending().await
        })
    }

    fn watch<'a>(&'a self, path: &'a str) -> ClusterFuture<'a, KubeResult<KubeWatchStream>> {
        self.client.watch(path)
    }
}

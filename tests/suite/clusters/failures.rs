//! Clusters that are unreachable or lose their data, applier crashes, and sites with several nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use driftless::cluster::kubernetes::{self, Answer, Events, Lost, Verb};
use driftless::cluster::{Content, Edge, Goal, Options, Pending, Report};
use tokio::sync::{Notify, watch};

use super::*;
use crate::rig::DEADLINE;

#[test]
#[ignore = "second tier: needs Kubernetes"]
fn a_cluster_that_is_away_holds_back_no_file_and_a_cut_off_site_gets_a_lost_one_back() {
    let Some(mut cluster) = Kubernetes::cluster() else { return };
    let mut fleet = one_store();
    cluster.certify_applier_until(2020);
    let applier = Applier::start(&fleet, SITE, &cluster);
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
    let _applier = Applier::start(&fleet, SITE, &cluster);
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
fn one_node_applies_at_a_time_and_a_spare_that_knows_less_removes_nothing() {
    const SPARE: &str = "store-17.spare";
    let Some(cluster) = Kubernetes::cluster() else { return };
    let mut fleet = one_store();
    fleet.edge_beside(HUB, SITE, "spare");
    push(&fleet, "till", "1", &[settings("till", "1")]);
    push(&fleet, "new", "1", &[settings("new", "1")]);
    profile(&fleet, "till=1", json!({}));
    let first = Applier::start(&fleet, SITE, &cluster);
    until_ready(&fleet);
    let spare = Applier::start(&fleet, SPARE, &cluster);
    let state_of_spare = |status: &Value| status["nodes"]["spare"]["cluster"]["state"].clone();
    until_status(&fleet, HUB, |status| state_of_spare(status) == "Standby");
    fleet.cli(SPARE, &["cluster", "--leave"]).refused(1, &["runs already"]);
    spare.stop();
    fleet.cut(SPARE);
    profile(&fleet, "till=1 new=1", json!({}));
    until("the new app is there", || members(&cluster).len() == 3);
    first.stop();
    let _spare = Applier::start(&fleet, SPARE, &cluster);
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
fn with_a_crash_at_every_write_each_goal_is_reached() {
    let Some(cluster) = Kubernetes::cluster() else { return };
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
        let manifests = Arc::new(Manifests(json!({"kind": "List", "items": objects}).to_string()));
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
async fn until_first_write(cluster: &Kubernetes, goal: &Value, content: Arc<Manifests>) -> bool {
    let client = kubernetes::Client::new(Some(cluster.kubeconfig_of_applier()));
    let dying = Arc::new(Dying { client, writes: AtomicUsize::new(0), has_died: Notify::new() });
    let goals = watch::Sender::new(Some(Arc::new(serde_json::from_value::<Goal>(goal.clone()).unwrap())));
    let (reports, mut reported) = watch::channel(Report::default());
    let edge = Edge { goals: goals.subscribe(), reports, content };
    let is_done = |report: &Report| {
        !report.status.goal.is_empty() && report.status.apps.values().all(|app| app.reason.is_empty())
    };
    tokio::select! {
        () = driftless::cluster::run(Options::new(PathBuf::new()), dying.clone(), edge, std::future::pending()) => {}
        () = dying.has_died.notified() => {}
        _ = reported.wait_for(is_done) => {}
        () = tokio::time::sleep(DEADLINE) => panic!("the applier is stuck"),
    }
    dying.writes.load(Ordering::Relaxed) > 0
}

struct Manifests(String);

impl Content for Manifests {
    fn read<'a>(&'a self, _: &'a str, _: &'a str) -> Pending<'a, Result<Vec<u8>, String>> {
        Box::pin(async { Ok(self.0.clone().into_bytes()) })
    }
}

struct Dying {
    client: kubernetes::Client,
    writes: AtomicUsize,
    has_died: Notify,
}

impl kubernetes::Kubernetes for Dying {
    fn connect(&self) -> Pending<'_, Result<(), Lost>> {
        self.client.connect()
    }

    fn send<'a>(&'a self, verb: Verb, path: &'a str, body: &'a Value) -> Pending<'a, Answer> {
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

    fn watch<'a>(&'a self, path: &'a str) -> Pending<'a, Answer<Events>> {
        self.client.watch(path)
    }
}

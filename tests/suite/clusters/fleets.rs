//! Changes, failures and rollouts across many sites, as seen from the hub.

use driftless::cli::client::{ClientRequest, NodeClient};
use driftless::identity::read_kubeconfig;

use super::*;
use crate::rig::time_until;

/// `DRIFTLESS_CLUSTERS` sets how many sites get real clusters. The others have a simulated applier.
#[test]
fn change_reaches_ready_pods_broken_app_is_reported_and_bad_release_is_rolled_back() {
    let number = |name: &str, usual: usize| std::env::var(name).map_or(usual, |text| text.parse().unwrap());
    let clusters: Vec<TestCluster> =
        (0..number("DRIFTLESS_CLUSTERS", 0)).map_while(|_| TestCluster::cluster()).collect();
    let sites: Vec<String> =
        (0..number("DRIFTLESS_EDGES", 4)).map(|number| format!("store-{number:02}")).collect();
    let mut fleet = TestFleet::new();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let mut appliers = vec![];
    for (number, site) in sites.iter().enumerate() {
        fleet.edge(HUB, site);
        match clusters.get(number) {
            Some(cluster) => appliers.push(ClusterApplierProcess::start(&fleet, site, cluster)),
            None => drop(
                runtime.spawn(model(
                    NodeClient::new(
                        &read_kubeconfig(&fleet.path(site).join("admin.kubeconfig"), None).unwrap(),
                    )
                    .unwrap(),
                )),
            ),
        }
    }
    for (version, image) in [("1", "till:1"), ("2", "till:2"), ("bad", "missing/till")] {
        push(&fleet, "till", version, &[deployment("till", image)]);
    }
    let all_run = |version: &str| {
        time_until(&format!("all sites run {version}"), || {
            let runs = |site: &Value| {
                site["status"]["cluster"]["apps"]["till"]
                    == json!({"version": version, "state": "Ready", "isApplied": true})
            };
            fleet.json(HUB, &["get", "sites"])["items"].as_array().unwrap().iter().all(runs)
        })
    };
    let images = || {
        clusters
            .iter()
            .flat_map(|cluster| cluster.get("-n pos pods")["items"].as_array().cloned().unwrap())
            .map(|pod| pod["spec"]["containers"][0]["image"].clone())
    };
    profile(&fleet, "till=stable", json!({"metadata": {"annotations": {"driftless.dev/drift": "Inform"}}}));
    all_run("1");
    run(&fleet, r#"patch app/till -p {"spec":{"channels":{"stable":"2"}}} --yes"#).ok();
    eprintln!(
        "{} sites, {} real clusters: the hub knew of ready pods after {:?}",
        sites.len(),
        clusters.len(),
        all_run("2")
    );
    until("only new pods run", || images().all(|image| image == "till:2"));

    if let Some(cluster) = clusters.first() {
        cluster.kubectl("-n pos set image deployment/till main=missing/typo").ok();
        let line = "till 2 fails at store-00: ImagePullBackOff: apps/Deployment/pos/till: pod till-";
        until("the hub names the app", || run(&fleet, "status").ok().stdout.contains(line));
        let described = run(&fleet, "describe site/store-00").ok().stdout;
        assert!(described.contains("AppFailed") && described.contains("missing/typo"), "{described}");
        let metrics = run(&fleet, "get --raw /metrics").ok().stdout;
        assert!(metrics.contains("driftless_site_apps{state=\"Failed\"} 1\n"), "{metrics}");
        cluster.kubectl("-n pos set image deployment/till main=till:2").ok();
        all_run("2");
    }

    run(&fleet, "label site/store-00 canary=true").ok();
    run(
        &fleet,
        "rollout start app/till --channel stable --to bad --waves canary=true,100% --on-failure undo",
    )
    .ok();
    let ended = run(&fleet, "rollout status app/till");
    assert!(ended.code == 1 && format!("{ended:?}").contains("ImagePullBackOff"), "{ended:?}");
    all_run("2");
    until("the bad pods are gone", || images().all(|image| image == "till:2"));
    let sites = fleet.json(HUB, &["get", "sites"]);
    let tried =
        sites["items"].as_array().unwrap().iter().filter(|site| site["status"]["takenUp"].is_object());
    assert_eq!(tried.map(|site| &site["metadata"]["name"]).collect::<Vec<_>>(), ["store-00"]);
}

#[test]
fn cluster_command_reports_missing_prerequisites() {
    let fleet = one_site();
    fleet.cli(HUB, &["cluster", "k3s.yaml"]).refused(1, &["is a hub"]);
    if std::env::var_os("KUBERNETES_SERVICE_HOST").is_none() {
        fleet.cli(SITE, &["cluster"]).refused(1, &["name a kubeconfig"]);
    }
    profile(&fleet, "", json!({"spec": {"objects": {"Namespace/pos": {"apiVersion": "v1"}}}}));
    assert_eq!(condition(&status(&fleet, HUB), "Cluster")["reason"], "NoCluster");
    let secret = r#"{"spec":{"objects":{"Secret/pos/db":{"stringData":{"password":"sesame"}}}}}"#;
    run(&fleet, &format!("patch profile/base -p {secret}")).refused(1, &["every edge would keep it"]);
    run(&fleet, "annotate profile/base driftless.dev/adopt=true").refused(1, &["name apps or objects"]);
}

/// Simulates `driftless cluster` at one edge. Each app is ready immediately, except at version `bad`.
async fn model(edge: NodeClient) {
    let (mut report, mut etag) = (json!({}), String::new());
    while edge.json(ClientRequest::send(hyper::Method::PUT, "/v1/cluster", &report)).await.is_ok() {
        let Ok(answer) = edge.json(ClientRequest::get(&format!("/v1/cluster?wait=30s&have={etag}"))).await
        else {
            return;
        };
        etag = answer["etag"].as_str().unwrap().to_owned();
        let Some(apps) = answer["goal"]["apps"].as_object() else { continue };
        let status = |(name, app): (&String, &Value)| {
            let (state, reason) =
                if app["version"] == "bad" { ("Failed", "ImagePullBackOff") } else { ("Ready", "") };
            (
                name.clone(),
                json!({"version": app["version"], "state": state, "reason": reason, "isApplied": true}),
            )
        };
        let apps: Value = apps.iter().map(status).collect();
        report = json!({"status": {"goal": answer["goal"]["configHash"], "state": "Active", "apps": apps}});
    }
}

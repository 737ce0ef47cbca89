//! Tests of drift from edited files and from applications that run a different configuration.

use super::*;

#[tokio::test]
async fn each_path_has_its_mode_in_each_file() {
    for file in ["config.json", "config.yaml", "config.env"] {
        let (store, mut edge) = drifting("Inform, policy=Enforce, log=Ignore", None).await;
        edit(&store, file, &[("deny", "allow"), ("quiet", "loud"), ("hello", "howdy")]);
        edge.round().await.unwrap();
        let text = fs::read_to_string(store.files().join(file)).unwrap();
        assert!(["deny", "loud", "howdy"].iter().all(|word| text.contains(word)), "{text}");
        let found = report(&store).await;
        assert_eq!(
            json!([found["state"], found["total"], found["restored"]]),
            json!(["NonCompliant", 1, 1]),
            "{found}"
        );
        let told = |item: &Value| json!([item["path"], item["desired"], item["observed"], item["outcome"]]);
        assert_eq!(told(&found["items"][0]), json!(["greeting", "hello", "howdy", null]));
        assert_eq!(told(&found["past"][0]), json!(["policy", "deny", "allow", "Restored"]));

        store.bench.pass(3_600_000);
        store.start_manual(Some(store.files())).await.round().await.unwrap();
        let item = &report(&store).await["items"][0];
        assert_eq!([&item["firstSeen"], &item["lastSeen"]], ["2026-11-22T14:00:00Z", "2026-11-22T15:00:00Z"]);
    }
}

#[tokio::test]
async fn edge_stops_restoring_until_its_configuration_changes() {
    let (store, mut edge) = drifting("", None).await;
    for _ in 0..8 {
        edit(&store, "config.json", &[("deny", "allow")]);
        edge.round().await.unwrap();
    }
    assert_eq!(report(&store).await["restored"], 5);
    assert_eq!(condition(&store.status().await, "Compliant")["reason"], "Fighting");
    store.profile(2).await;
    edge.round().await.unwrap();
    assert_eq!(report(&store).await["state"], "Compliant");
}

#[tokio::test]
async fn a_report_is_capped_and_lost_files_return_in_every_mode() {
    let (store, mut edge) = drifting("Inform", None).await;
    let many: String =
        (0..3_000).map(|number| format!("\"k{number}\": \"{}\",", "x".repeat(650 + number % 20))).collect();
    edit(&store, "config.json", &[("\"log\"", &format!("{many} \"a\": null, \"log\""))]);
    edge.round().await.unwrap();
    let found = report(&store).await;
    assert_eq!(
        json!([found["total"], found["truncated"], found["items"].as_array().unwrap().len()]),
        json!([3_001, true, 32])
    );
    fs::remove_dir_all(store.files()).unwrap();
    edge.round().await.unwrap();
    assert!(store.files().join("config.env").exists());
}

#[tokio::test]
async fn secrets_that_the_command_adds_stay_at_the_site() {
    let hook = "cd $DRIFTLESS_CONFIG_DIR && sed s/hello/s3cret/ config.json > new && mv new config.json";
    let (store, mut edge) = drifting("", Some(hook)).await;
    edit(&store, "config.json", &[("deny", "allow")]);
    edge.round().await.unwrap();
    store.start_manual(Some(store.files())).await.round().await.unwrap();
    let found = report(&store).await;
    assert!(found["restored"] == 2 && !found.to_string().contains("s3cret"), "{found}");
}

#[tokio::test]
async fn check_reports_health_and_drift_and_unknown_is_not_compliant() {
    for (command, grace, healthy, compliant) in [
        ("true", 0, "CheckPassed", "True"),
        ("echo 'values: {greeting: hello, uptime: 7}'", 0, "CheckPassed", "True"),
        (r#"printf '\357\273\277{"values": {"greeting": "howdy"}}\r\n'"#, 0, "CheckPassed", "False"),
        ("echo active", 0, "CheckPassed", "Unknown"),
        ("exit 3", 0, "CheckFailed", "Unknown"),
        ("yes", 0, "CheckFailed", "Unknown"),
        ("exit 3", 600, "Starting", "Unknown"),
    ] {
        let (mut store, _) = drifting("Inform", None).await;
        store.check = Some(HealthCheck { grace: Duration::from_secs(grace), ..HealthCheck::new(command) });
        store.start_manual(Some(store.files())).await.round().await.unwrap();
        let status = store.status().await;
        let said = [&condition(&status, "Healthy")["reason"], &condition(&status, "Compliant")["status"]];
        assert_eq!(said, [healthy, compliant], "{command}");
    }
}

async fn drifting(modes: &str, hook: Option<&str>) -> (SiteFixture, ApplierLoop) {
    let mut store = SiteFixture::open().await;
    store.hook = hook.map(str::to_owned);
    let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"policy": "deny", "log": "quiet", "greeting": "hello"}});
    store
        .put(
            Kind::Profile,
            "base",
            json!({"metadata": {"annotations": {"driftless.dev/drift": modes}}, "spec": spec}),
        )
        .await;
    let mut edge = store.start_manual(Some(store.files())).await;
    edge.round().await.unwrap();
    assert_eq!(report(&store).await, Value::Null, "a site without drift has no report");
    (store, edge)
}

fn edit(store: &SiteFixture, file: &str, words: &[(&str, &str)]) {
    let path = store.files().join(file);
    let text =
        words.iter().fold(fs::read_to_string(&path).unwrap(), |text, (from, to)| text.replace(from, to));
    fs::write(path, text).unwrap();
}

async fn report(store: &SiteFixture) -> Value {
    let document = Document::new(Kind::DriftReport, "acme", "store-17.n1").unwrap();
    let view = read(&*store.bench, move |held| held.get(&document)).await.unwrap().unwrap();
    view.map_or(Value::Null, |view| view.resource["spec"].clone())
}

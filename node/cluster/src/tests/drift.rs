//! Tests of drift caused by other field managers, in each drift mode.

use driftless_fleet::drift::MODES;

use super::*;

const SETTINGS: &str = "ConfigMap/pos/till";
const TILL: &str = "Deployment/pos/till";

async fn site_in_mode(mode: Option<&str>) -> (ClusterTestSite, ReconcilerProcess) {
    let mut site = ClusterTestSite::new();
    site.release("till", "1", &[], &[settings("till", "1"), deployment("till", "till")]);
    patch(&mut site, mode, json!({}));
    let process = site.start().await;
    (site, process)
}

fn patch(site: &mut ClusterTestSite, mode: Option<&str>, objects: Value) {
    site.profile("till=1", mode.map_or(json!({}), |mode| json!({MODES: mode})), json!({"objects": objects}));
}

#[tokio::test(start_paused = true)]
async fn conflict_leaves_other_fields_applied_and_new_value_reclaims_field() {
    let (mut site, process) = site_in_mode(Some("Inform")).await;
    site.server.edit(SETTINGS, "rival", &json!({"data": {"value": "theirs"}}));
    // The hashes on the object let a restarted reconciler see which values are new.
    drop(process);
    patch(&mut site, Some("Inform"), json!({SETTINGS: {"data": {"other": "changed"}}}));
    let process = site.start().await;
    assert_eq!(site.server.get(SETTINGS)["data"], json!({"value": "theirs", "other": "changed"}));
    let [conflict] = &process.report().drift[..] else { panic!("{:?}", process.report()) };
    assert_eq!((conflict.path.join(" "), &*conflict.manager), (format!("{SETTINGS} data value"), "rival"));
    assert_eq!((&conflict.desired, &conflict.observed), (&Some(json!("1")), &Some(json!("theirs"))));
    patch(&mut site, Some("Inform"), json!({SETTINGS: {"data": {"value": "2"}}}));
    site.offer(&process).await;
    assert_eq!(site.server.get(SETTINGS)["data"], json!({"value": "2", "other": "same"}));
    assert_eq!(process.report().drift, []);
}

#[tokio::test(start_paused = true)]
async fn enforce_gives_up_on_persistent_writer_until_desired_state_changes() {
    let (mut site, process) = site_in_mode(None).await;
    site.writes();
    for _ in 0..50 {
        site.server.edit(SETTINGS, "rival", &json!({"data": {"value": "theirs"}}));
        pass(1).await;
    }
    assert_eq!(site.writes(), [SETTINGS; 5]);
    let report = process.report();
    assert!(
        report.is_fighting && report.restored.len() == 5 && report.drift[0].manager == "rival",
        "{report:?}"
    );
    // The limit on restorations is per object.
    site.server.state().remove(TILL);
    pass(1).await;
    assert!(site.has(TILL));
    patch(&mut site, None, json!({"apps/Deployment/pos/till": {"spec": {"replicas": 2}}}));
    site.offer(&process).await;
    assert_eq!(site.server.get(SETTINGS)["data"]["value"], "1");
    assert!(!process.report().is_fighting);
}

#[tokio::test(start_paused = true)]
async fn repeated_deletion_or_unlabelling_is_restored_five_times() {
    let unmark = json!({"metadata": {"labels": null}});
    for deletes in [true, false] {
        let (site, process) = site_in_mode(Some("Ignore")).await;
        site.writes();
        for _ in 0..20 {
            if deletes {
                drop(site.server.state().remove(SETTINGS))
            } else {
                site.server.edit(SETTINGS, "rival", &unmark)
            }
            pass(1).await;
        }
        assert_eq!(site.writes(), [SETTINGS; 5]);
        process.shows("till", Readiness::Failed, "Fighting");
    }
}

#[tokio::test(start_paused = true)]
async fn scale_subresource_changes_are_kept_unless_enforced() {
    for (mode, replicas) in [
        (None, 7),
        (Some("Inform"), 7),
        (Some("Enforce"), 1),
        (Some("apps/Deployment/pos/till.spec=Enforce"), 1),
    ] {
        let (mut site, process) = site_in_mode(mode).await;
        site.server.edit(TILL, "scale", &json!({"spec": {"replicas": 7}}));
        patch(&mut site, mode, json!({"apps/Deployment/pos/till": {"spec": {"paused": false}}}));
        site.offer(&process).await;
        let spec = &site.server.get(TILL)["spec"];
        assert_eq!((&spec["replicas"], &spec["paused"]), (&json!(replicas), &json!(false)), "{mode:?}");
        assert_eq!(process.report().drift, []);
    }
}

#[tokio::test(start_paused = true)]
async fn each_field_has_its_mode_and_an_ignored_one_is_not_reported() {
    let (site, process) = site_in_mode(Some("Enforce, ConfigMap/pos/till.data.other=Ignore")).await;
    site.server.edit(
        SETTINGS,
        "kubectl-edit",
        &json!({"data": {"value": "edited", "other": "edited", "added": "x"}}),
    );
    pass(1).await;
    assert_eq!(site.server.get(SETTINGS)["data"], json!({"value": "1", "other": "edited", "added": "x"}));
    assert_eq!((process.report().drift.len(), process.report().restored.len()), (0, 1));
}

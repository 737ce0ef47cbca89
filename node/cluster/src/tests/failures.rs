//! Tests of API server outages, data loss, crashes and multiple nodes.

use super::*;
use crate::kubernetes::ClusterUnavailable;

#[tokio::test(start_paused = true)]
async fn api_server_outage_deletes_nothing_and_change_applies_afterwards() {
    let mut site = ClusterTestSite::new();
    site.release("till", "1", &[], &[deployment("till", "till:1"), settings("till", "1")]);
    site.release("till", "2", &[], &[deployment("till", "till:2"), settings("till", "1")]);
    let process = site.start().await;
    site.run(&process, "till=1").await;
    site.server.state().away = Some(ClusterUnavailable::new("connection refused"));
    pass(20).await;
    assert_eq!(process.state(), ClusterAgentState::Active, "a short absence costs the fleet no event");
    site.run(&process, "till=2").await;
    pass(3_600).await;
    assert_eq!(
        (process.state(), &*process.report().status.message),
        (ClusterAgentState::Unreachable, "connection refused")
    );
    site.writes();
    site.server.state().away = None;
    pass(6).await;
    process.is_ready("till");
    assert_eq!(site.writes(), ["Secret/driftless-system/driftless", "Deployment/pos/till"]);
}

#[tokio::test(start_paused = true)]
async fn wiped_cluster_gets_previous_release_until_next_arrives() {
    let mut site = ClusterTestSite::new();
    site.release("till", "1", &[], &[deployment("till", "till:1"), definition(), scale("front")]);
    let next = site.release("till", "2", &[], &[deployment("till", "till:2")]);
    site.blobs.0.lock().unwrap().remove(&next);
    let process = site.start().await;
    site.run(&process, "till=1").await;
    let (objects, before) = (site.objects(), site.goal("a").unwrap().apps);
    site.profile("till=2", json!({}), json!({}));
    process.goals.send_replace(Some(Arc::new(DesiredClusterState { before, ..site.goal("a").unwrap() })));
    site.server.state().away = Some(ClusterUnavailable::new("connection refused"));
    site.server.state().objects.clear();
    pass(1).await;
    site.server.state().away = None;
    pass(10).await;
    assert_eq!((site.objects(), process.report().restored), (objects, vec![]));
    process.shows("till", Readiness::Progressing, "Prefetching");
}

#[tokio::test(start_paused = true)]
async fn crash_at_any_write_converges_without_leftovers() {
    let steps = ["db=1 till=1", "db=1 till=2", "db=1", ""];
    for crashes_at in 0..steps.len() {
        for writes in 1.. {
            let mut site = ClusterTestSite::new();
            site.release("db", "1", &[], &[deployment("db", "db"), definition()]);
            site.release(
                "till",
                "1",
                &["db"],
                &[deployment("till", "till:1"), scale("front"), settings("old", "1")],
            );
            site.release(
                "till",
                "2",
                &["db"],
                &[deployment("till", "till:2"), object("v1", "Service", "till", json!({}))],
            );
            let first = site.start().await;
            for apps in &steps[..crashes_at] {
                site.run(&first, apps).await;
            }
            drop(first);
            let dying = site.start_for(writes);
            site.run(&dying, steps[crashes_at]).await;
            if *dying.writes_left.borrow() > 0 {
                assert!(writes > 3);
                break;
            }
            drop(dying);
            site.profile("db=1", json!({}), json!({}));
            let process = site.start().await;
            process.is_ready("db");
            let wanted =
                names(["CustomResourceDefinition/scales.shop.example", "Namespace/pos", "Deployment/pos/db"]);
            assert_eq!(site.objects(), wanted, "{crashes_at} {writes}");
        }
    }
}

/// Returns the site's desired cluster state as seen by a node that has `events` profile events.
fn knowing(site: &ClusterTestSite, node: &str, events: u64) -> Option<Arc<DesiredClusterState>> {
    let mut goal = site.goal(node)?;
    goal.known.0.insert("profiles/acme".into(), [("hub".to_owned(), events)].into());
    Some(Arc::new(goal))
}

#[tokio::test(start_paused = true)]
async fn stale_node_deletes_nothing_until_overruled() {
    let mut site = ClusterTestSite::new();
    site.release("till", "1", &[], &[settings("till", "1")]);
    site.profile("", json!({}), json!({}));
    let old = knowing(&site, "spare", 1);
    site.profile("till=1", json!({}), json!({}));
    let main = site.start_for(usize::MAX);
    main.goals.send_replace(knowing(&site, "main", 2));
    pass(1).await;
    drop(main);
    site.server.state().requests.clear();
    let spare = site.start_for(usize::MAX);
    spare.goals.send_replace(old);
    pass(600).await;
    assert_eq!(spare.state(), ClusterAgentState::Behind);
    assert!(
        spare.report().status.message.ends_with("annotate secret/driftless driftless.dev/overrule=spare")
    );
    assert!(site.server.state().requests.iter().all(|(verb, _)| *verb == Verb::Get));
    let overrule = json!({"metadata": {"annotations": {"driftless.dev/overrule": "spare"}}});
    site.server.edit("Secret/driftless-system/driftless", "kubectl", &overrule);
    pass(45).await;
    assert_eq!((spare.state(), site.objects()), (ClusterAgentState::Active, names([])));
    assert!(site.server.get("Secret/driftless-system/driftless")["metadata"]["annotations"]["driftless.dev/overrule"].is_null());
}

#[tokio::test(start_paused = true)]
async fn standby_takes_over_when_leader_stops_or_falls_behind() {
    let mut site = ClusterTestSite::new();
    site.release("till", "1", &[], &[settings("till", "1")]);
    site.release("till", "2", &[], &[settings("till", "2")]);
    site.profile("till=1", json!({}), json!({}));
    let [a, b, copy] = [(); 3].map(|()| site.start_for(usize::MAX));
    for (process, node) in [(&a, "a"), (&b, "b")] {
        process.goals.send_replace(knowing(&site, node, 1));
        pass(100).await;
    }
    assert_eq!(
        (a.state(), b.state(), b.report().status.apps.len()),
        (ClusterAgentState::Active, ClusterAgentState::Standby, 0)
    );
    site.profile("till=2", json!({}), json!({}));
    let newer = knowing(&site, "b", 2).unwrap();
    b.goals.send_replace(Some(Arc::new(DesiredClusterState {
        is_outside_window: true,
        ..DesiredClusterState::clone(&newer)
    })));
    pass(100).await;
    assert_eq!(a.state(), ClusterAgentState::Active);
    b.goals.send_replace(Some(newer));
    pass(45).await;
    assert_eq!((a.state(), b.state()), (ClusterAgentState::Behind, ClusterAgentState::Active));
    assert_eq!(site.server.get("ConfigMap/pos/till")["data"]["value"], "2");
    a.goals.send_replace(knowing(&site, "a", 2));
    pass(1).await;
    drop(b);
    pass(25).await;
    assert_eq!(a.state(), ClusterAgentState::Standby);
    pass(20).await;
    assert_eq!(a.state(), ClusterAgentState::Active);
    // A cloned machine has the same node name.
    copy.goals.send_replace(knowing(&site, "a", 2));
    pass(100).await;
    assert_eq!((a.state(), copy.state()), (ClusterAgentState::Standby, ClusterAgentState::Active));
}

#[tokio::test(start_paused = true)]
async fn the_edge_of_another_site_leaves_a_cluster_alone() {
    let mut site = ClusterTestSite::new();
    site.profile("", json!({}), json!({}));
    drop(site.start().await);
    let other = site.start_for(usize::MAX);
    other.goals.send_replace(Some(Arc::new(DesiredClusterState {
        site: "store-18".into(),
        ..site.goal("a").unwrap()
    })));
    pass(1).await;
    assert!(other.report().status.message.starts_with("the cluster belongs to site acme/store-17"));
}

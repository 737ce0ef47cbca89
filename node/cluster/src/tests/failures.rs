//! Tests of API server outages, data loss, crashes and multiple nodes.

use super::*;
use crate::kubernetes::Lost;

#[tokio::test(start_paused = true)]
async fn an_hour_without_the_api_server_removes_nothing_and_the_change_follows() {
    let mut site = Site::new();
    site.release("till", "1", &[], &[deployment("till", "till:1"), settings("till", "1")]);
    site.release("till", "2", &[], &[deployment("till", "till:2"), settings("till", "1")]);
    let process = site.start().await;
    site.run(&process, "till=1").await;
    site.server.state().away = Some(Lost::new("connection refused"));
    pass(20).await;
    assert_eq!(process.state(), State::Active, "a short absence costs the fleet no event");
    site.run(&process, "till=2").await;
    pass(3_600).await;
    assert_eq!(
        (process.state(), &*process.report().status.message),
        (State::Unreachable, "connection refused")
    );
    site.writes();
    site.server.state().away = None;
    pass(6).await;
    process.is_ready("till");
    assert_eq!(site.writes(), ["Secret/driftless-system/driftless", "Deployment/pos/till"]);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_lost_its_data_gets_the_last_release_if_the_next_one_has_not_come() {
    let mut site = Site::new();
    site.release("till", "1", &[], &[deployment("till", "till:1"), definition(), scale("front")]);
    let next = site.release("till", "2", &[], &[deployment("till", "till:2")]);
    site.blobs.0.lock().unwrap().remove(&next);
    let process = site.start().await;
    site.run(&process, "till=1").await;
    let (objects, before) = (site.objects(), site.goal("a").unwrap().apps);
    site.profile("till=2", json!({}), json!({}));
    process.goals.send_replace(Some(Arc::new(Goal { before, ..site.goal("a").unwrap() })));
    site.server.state().away = Some(Lost::new("connection refused"));
    site.server.state().objects.clear();
    pass(1).await;
    site.server.state().away = None;
    pass(10).await;
    assert_eq!((site.objects(), process.report().restored), (objects, vec![]));
    process.shows("till", Readiness::Progressing, "Prefetching");
}

#[tokio::test(start_paused = true)]
async fn after_a_crash_at_any_write_the_next_goal_is_reached_without_leftovers() {
    let steps = ["db=1 till=1", "db=1 till=2", "db=1", ""];
    for crashes_at in 0..steps.len() {
        for writes in 1.. {
            let mut site = Site::new();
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
fn knowing(site: &Site, node: &str, events: u64) -> Option<Arc<Goal>> {
    let mut goal = site.goal(node)?;
    goal.known.0.insert("profiles/acme".into(), [("hub".to_owned(), events)].into());
    Some(Arc::new(goal))
}

#[tokio::test(start_paused = true)]
async fn a_spare_machine_from_last_month_removes_nothing_until_a_person_overrules_that() {
    let mut site = Site::new();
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
    assert_eq!(spare.state(), State::Behind);
    assert!(
        spare.report().status.message.ends_with("annotate secret/driftless driftless.dev/overrule=spare")
    );
    assert!(site.server.state().requests.iter().all(|(verb, _)| *verb == Verb::Get));
    let overrule = json!({"metadata": {"annotations": {"driftless.dev/overrule": "spare"}}});
    site.server.edit("Secret/driftless-system/driftless", "kubectl", &overrule);
    pass(45).await;
    assert_eq!((spare.state(), site.objects()), (State::Active, names([])));
    assert!(site.server.get("Secret/driftless-system/driftless")["metadata"]["annotations"]["driftless.dev/overrule"].is_null());
}

#[tokio::test(start_paused = true)]
async fn one_node_applies_and_another_takes_over_when_it_ends_or_stays_behind() {
    let mut site = Site::new();
    site.release("till", "1", &[], &[settings("till", "1")]);
    site.release("till", "2", &[], &[settings("till", "2")]);
    site.profile("till=1", json!({}), json!({}));
    let [a, b, copy] = [(); 3].map(|()| site.start_for(usize::MAX));
    for (process, node) in [(&a, "a"), (&b, "b")] {
        process.goals.send_replace(knowing(&site, node, 1));
        pass(100).await;
    }
    assert_eq!((a.state(), b.state(), b.report().status.apps.len()), (State::Active, State::Standby, 0));
    site.profile("till=2", json!({}), json!({}));
    let newer = knowing(&site, "b", 2).unwrap();
    b.goals.send_replace(Some(Arc::new(Goal { is_outside_window: true, ..Goal::clone(&newer) })));
    pass(100).await;
    assert_eq!(a.state(), State::Active);
    b.goals.send_replace(Some(newer));
    pass(45).await;
    assert_eq!((a.state(), b.state()), (State::Behind, State::Active));
    assert_eq!(site.server.get("ConfigMap/pos/till")["data"]["value"], "2");
    a.goals.send_replace(knowing(&site, "a", 2));
    pass(1).await;
    drop(b);
    pass(25).await;
    assert_eq!(a.state(), State::Standby);
    pass(20).await;
    assert_eq!(a.state(), State::Active);
    // A cloned machine has the same node name.
    copy.goals.send_replace(knowing(&site, "a", 2));
    pass(100).await;
    assert_eq!((a.state(), copy.state()), (State::Standby, State::Active));
}

#[tokio::test(start_paused = true)]
async fn the_edge_of_another_site_leaves_a_cluster_alone() {
    let mut site = Site::new();
    site.profile("", json!({}), json!({}));
    drop(site.start().await);
    let other = site.start_for(usize::MAX);
    other.goals.send_replace(Some(Arc::new(Goal { site: "store-18".into(), ..site.goal("a").unwrap() })));
    pass(1).await;
    assert!(other.report().status.message.starts_with("the cluster belongs to site acme/store-17"));
}

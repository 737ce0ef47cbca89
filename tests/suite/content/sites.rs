//! Delivery of content to sites, and its retention there.

use super::*;

const SITE: &str = "store-01";

#[test]
fn disconnected_edge_serves_a_new_machine_and_activates_prefetched_content() {
    let mut fleet = TestFleet::new();
    let gate = fleet.path("may-change");
    // The hook simulates a maintenance window that opens later.
    let hook =
        format!("grep -q 'version\": \"1\"' $DRIFTLESS_CONFIG_DIR/config.json || test -e {}", gate.display());
    fleet.edge_with_arguments(HUB, SITE, &["--on-change", &hook]);
    fleet.edge_beside(HUB, SITE, "n2").stop();
    let digests = [1, 2].map(|version| push(&fleet, version, 300_000));
    follow_till(&fleet);
    wait_for_content(&fleet, SITE, "till.1");
    fleet.wait_for_field(HUB, "site/store-01", ".status.content.state", "Complete");
    until("the site runs the first version", || listed(&fleet, SITE, "till.1", "need") == "Runs");
    move_channel(&fleet, 2);
    wait_for_content(&fleet, SITE, "till.2");
    fleet.node(HUB).stop();
    fleet.node(SITE).kill();
    fleet.node(SITE).restart();

    until("the edge has planned", || listed(&fleet, SITE, "till.1", "need") == "Runs");
    assert_eq!(fetched(&fleet, SITE, digests[0]), Some(digests[0]));
    std::fs::write(gate, "").unwrap();
    until("the site runs the second version", || listed(&fleet, SITE, "till.2", "need") == "Runs");
    assert_eq!(listed(&fleet, SITE, "till.1", "need"), "Before");
    fleet.node("store-01.n2").restart();
    until("the new machine runs it too", || version_at(&fleet, "store-01.n2") == Some(2));
    assert_eq!(fetched(&fleet, "store-01.n2", digests[1]), Some(digests[1]));
    assert_eq!(fetched(&fleet, "store-01.n2", digests[0]), None);
}

#[test]
fn site_waits_for_content_reports_progress_and_resumes_after_a_kill() {
    let mut fleet = TestFleet::new();
    restart_with(&mut fleet, HUB, &["--rate-limit", "100000"]);
    fleet.edge(HUB, SITE);
    let digest = push(&fleet, 1, 800_000);
    follow_till(&fleet);
    until("the hub shows a percentage", || {
        let status = &fleet.json(HUB, &["get", "site/store-01"])["status"];
        let applied =
            status["conditions"].as_array().unwrap().iter().find(|found| found["type"] == "Applied");
        let message = format!("{} % of the content of till 1", status["content"]["percent"]);
        status["content"]["percent"].as_u64() > Some(0)
            && applied.is_some_and(|found| {
                found["reason"] == "Prefetching" && found["message"].as_str().unwrap().starts_with(&message)
            })
    });
    fleet.node(SITE).kill();
    assert!(version_at(&fleet, SITE).is_none() || blob_file(&fleet, SITE, digest).exists());
    fleet.node(SITE).restart();
    until("the site runs the release", || version_at(&fleet, SITE) == Some(1));
    assert_eq!(fetched(&fleet, SITE, digest), Some(digest));
    until("the hub counts the site", || run(&fleet, HUB, "status").ok().stdout.contains("sites: 1 Complete"));
    let Some((_, metrics)) = fleet.curl(HUB, "GET", "/metrics", "") else { return };
    let sent = metrics
        .lines()
        .find_map(|line| line.strip_prefix("driftless_content_transferred_bytes_total{direction=\"sent\"} "));
    let sent: f64 = sent.unwrap().parse().unwrap();
    assert!((800_000.0..=840_000.0).contains(&sent), "{sent}");
}

#[test]
fn a_replaced_version_waits_for_its_content_a_hold_and_a_rollout() {
    let mut fleet = TestFleet::new();
    fleet.edge_with_arguments(HUB, SITE, &["--content-limit", "50kB"]);
    let first = push(&fleet, 1, 10_000);
    follow_till(&fleet);
    until("the site runs the release", || listed(&fleet, SITE, "till.1", "need") == "Runs");
    let push_files = |version: u64, lengths: &[usize]| {
        let files = lengths.iter().map(|length| {
            let file = fleet.path(&format!("{length}.bin"));
            std::fs::write(&file, noise(1, *length)).unwrap();
            file.display().to_string()
        });
        let files = files.collect::<Vec<_>>().join(" ");
        run(&fleet, HUB, &format!("catalog push {files} --app till --version {version}"))
    };
    let replace = |version: u64, lengths: &[usize]| {
        run(&fleet, HUB, &format!("delete release/till.{version}")).ok();
        push_files(version, lengths)
    };
    let holds_as = |expected: &[(&str, u64)]| {
        until(&format!("the site holds {expected:?}"), || {
            let list = fleet.json(SITE, &["catalog", "list"]);
            let found = list["items"].as_array().unwrap().iter().filter(|found| found["state"] == "Complete");
            found
                .map(|found| json!([found["need"], found["bytes"]]))
                .eq(expected.iter().map(|one| json!(one)))
        });
    };
    replace(1, &[60_000]).ok();
    fleet.wait_for_field(HUB, "site/store-01", ".status.content.state", "NoRoom");
    let config = std::fs::read_to_string(fleet.rendered(SITE).join("config.json")).unwrap();
    assert!(config.contains(&first.to_string()) && fetched(&fleet, SITE, first) == Some(first), "{config}");

    // An additional artifact changes neither spec.digest nor, therefore, the configuration.
    run(&fleet, HUB, r#"patch site/store-01 -p {"spec":{"hold":{"reason":"stocktaking"}}}"#).ok();
    fleet.wait_for_field(SITE, "site/store-01", ".spec.hold.reason", "stocktaking");
    replace(1, &[10_000, 500]).ok();
    holds_as(&[("Runs", 10_000), ("Desired", 10_500)]);
    run(&fleet, HUB, r#"patch site/store-01 -p {"spec":{"hold":null}}"#).ok();
    holds_as(&[("Runs", 10_500), ("Before", 10_000)]);

    push_files(2, &[700]).ok();
    run(&fleet, HUB, "rollout start app/till --to 2 --waves 100% --soak 1h").ok();
    until("the rollout has begun", || version_at(&fleet, SITE) == Some(2));
    replace(2, &[800]).refused(1, &["began with other content for till 2"]);
    push_files(2, &[700]).ok();
}

#[test]
fn rollout_needs_two_copies_and_next_wave_prefetches() {
    let mut fleet = TestFleet::of_two_regions();
    let sites = ["store-01", "store-02", "store-03"];
    sites.iter().for_each(|site| _ = fleet.edge(HUB, site));
    profile(&fleet, json!([]), &[]).ok();
    sites.iter().for_each(|site| {
        _ = run(&fleet, HUB, &format!("wait site/{site} --for=condition=Applied --timeout 60s")).ok()
    });
    fleet.node("hub-us").stop();
    let digest = push(&fleet, 1, 50_000);
    assert_eq!(listed(&fleet, HUB, "till.1", "replication"), "UnderReplicated");
    assert!(run(&fleet, HUB, "status").ok().stdout.contains("releases: 1 UnderReplicated"));
    let apps = || json!([{"app": "till", "version": "1"}]);
    let waits = profile(&fleet, apps(), &["--rollout"]).ok().stderr;
    assert!(waits.contains("only hub-eu holds the content of till 1"), "{waits}");
    assert!(waits.contains("--allow-under-replicated"), "{waits}");
    profile(
        &fleet,
        apps(),
        &["--rollout", "--waves=1,2", "--manual", "--allow-under-replicated", "us is down"],
    )
    .ok();

    let needs = || {
        let complete = sites.iter().filter(|site| listed(&fleet, site, "till.1", "state") == "Complete");
        let mut needs: Vec<String> =
            complete.map(|site| listed(&fleet, site, "till.1", "need").to_string()).collect();
        needs.sort();
        needs
    };
    until("one site runs the app, and one holds it", || needs() == ["\"Next\"", "\"Runs\""]);
    assert_eq!(sites.iter().filter(|site| blob_file(&fleet, site, digest).exists()).count(), 2);
    assert_eq!(sites.iter().filter(|site| version_at(&fleet, site).is_some()).count(), 1);

    fleet.node("hub-us").restart();
    until("both hubs hold it", || listed(&fleet, HUB, "till.1", "hubs") == json!(["hub-eu", "hub-us"]));
    // A client that is unaware of the status must not clear it.
    let mut release = fleet.json(HUB, &["get", "release/till.1"]);
    release["status"].take();
    release["spec"]["deprecated"] = json!(true);
    fleet.cli_with(HUB, &["replace", "-f", "-"], &release.to_string()).ok();
    assert_eq!(
        fleet.json(HUB, &["get", "release/till.1"])["status"]["heldBy"],
        json!({"hub-eu": true, "hub-us": true})
    );
}

#[test]
fn content_is_fetched_before_the_maintenance_window_and_within_its_own_window() {
    let mut fleet = TestFleet::new();
    fleet.edge(HUB, SITE);
    let digests = [1, 2, 3].map(|version| push(&fleet, version, 1_000));
    follow_till(&fleet);
    until("the site runs the first version", || version_at(&fleet, SITE) == Some(1));
    // This hour is three days away.
    let day = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"]
        [(driftless::daemon::clock::now_ms() / 86_400_000 % 7) as usize];
    let closed = format!("{day}.0300-0400");
    run(&fleet, HUB, &format!("label site/store-01 driftless.dev/window={closed}")).ok();
    fleet.wait_for_field(SITE, "site/store-01", r".metadata.labels.driftless\.dev/window", &closed);
    move_channel(&fleet, 2);
    wait_for_content(&fleet, SITE, "till.2");

    run(&fleet, HUB, "catalog pin till.3 --reason ahead").ok();
    until("the pinned release waits", || {
        listed(&fleet, SITE, "till.3", "message").to_string().contains(&closed)
    });
    assert!(version_at(&fleet, SITE) == Some(1) && !blob_file(&fleet, SITE, digests[2]).exists());
    run(&fleet, HUB, "label site/store-01 driftless.dev/fetch-window=soon").refused(1, &["not a window"]);
    run(&fleet, HUB, "label site/store-01 driftless.dev/fetch-window=always").ok();
    wait_for_content(&fleet, SITE, "till.3");
    run(&fleet, HUB, "catalog unpin till.3").ok();
    until("it is a spare", || listed(&fleet, SITE, "till.3", "need") == "Spare");
}

#[test]
fn old_content_is_evicted_at_the_limit_and_configuration_still_arrives() {
    let mut fleet = TestFleet::new();
    fleet.edge_with_arguments(HUB, SITE, &["--content-limit", "350kB"]);
    let digests = [1, 2, 3, 4].map(|version| push(&fleet, version, 100_000));
    push(&fleet, 5, 300_000);
    follow_till(&fleet);
    for version in 1..=4 {
        move_channel(&fleet, version);
        until("the site runs the version", || {
            listed(&fleet, SITE, &format!("till.{version}"), "need") == "Runs"
        });
    }
    move_channel(&fleet, 5);
    fleet.wait_for_field(HUB, "site/store-01", ".status.content.state", "NoRoom");
    assert!(run(&fleet, HUB, "get sites -o wide").ok().stdout.contains("NoRoomForContent"));
    assert_eq!(digests.map(|digest| blob_file(&fleet, SITE, digest).exists()), [false, true, true, true]);

    restart_with(&mut fleet, SITE, &["--content-keep-free", "100%"]);
    until("the spare release leaves the full disk", || !blob_file(&fleet, SITE, digests[1]).exists());
    run(&fleet, HUB, r#"patch app/till -p {"spec":{"waitForContent":false}}"#).ok();
    until("the site takes the release up without its content", || version_at(&fleet, SITE) == Some(5));
    assert_eq!(fetched(&fleet, SITE, digests[3]), Some(digests[3]));
    restart_with(&mut fleet, HUB, &["--content-keep-free", "100%"]);
    let file = fleet.file("more", "more");
    run(&fleet, HUB, &format!("catalog push {file} --app till --version 6"))
        .refused(1, &["--content-keep-free"]);
    run(&fleet, HUB, "get release/till.6").refused(1, &["not found"]);
}

#[test]
fn corrupt_blob_is_never_served_and_is_repaired_from_a_peer() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge_with_arguments(HUB, SITE, &["--scrub-within", "1s"]);
    let digest = push(&fleet, 1, 600_000);
    follow_till(&fleet);
    ["hub-us", SITE].iter().for_each(|node| wait_for_content(&fleet, node, "till.1"));
    for node in [HUB, SITE] {
        let file = blob_file(&fleet, node, digest);
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[17] ^= 4;
        std::fs::write(&file, bytes).unwrap();
        if node == HUB {
            assert_eq!(fetched(&fleet, node, digest), None);
        }
        until("the file is right again", || {
            std::fs::read(&file).is_ok_and(|bytes| Digest::of(&bytes) == digest)
        });
        assert!(fleet.node(node).log().contains("a blob is damaged"));
    }
}

#[test]
fn digest_gives_no_access_to_another_namespace() {
    let mut fleet = TestFleet::new();
    let token = fleet.token(&["-n", "acme", "--role", "edge", "--site", SITE]);
    fleet.edge_without_waiting(SITE, &token);
    let digest = push(&fleet, 1, 1_000);
    let resources = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "driftless.dev/v1", "kind": "Release", "metadata": {"name": "till.1", "namespace": "acme"},
            "spec": {"app": "till", "version": "1", "digest": digest}},
        {"apiVersion": "driftless.dev/v1", "kind": "App", "metadata": {"name": "till", "namespace": "acme"},
            "spec": {"waitForContent": true}},
        {"apiVersion": "driftless.dev/v1", "kind": "Profile", "metadata": {"name": "base", "namespace": "acme"},
            "spec": {"priority": 1, "selector": {"matchAll": true}, "apps": [{"app": "till", "version": "1"}]}},
    ]});
    fleet.apply(HUB, &resources.to_string()).ok();
    until("the site says what is missing", || {
        run(&fleet, HUB, "get sitestatus/store-01 -n acme -o json").stdout.contains("no hub holds it")
    });
    run(&fleet, HUB, &format!("catalog fetch {digest} -o - -n acme"))
        .refused(1, &["no release of namespace acme"]);

    // The content may be pushed after its release.
    let push = |file: &str| {
        run(
            &fleet,
            HUB,
            &format!("catalog push {} --app till --version 1 -n acme", fleet.path(file).display()),
        )
    };
    fleet.file("other", "other");
    push("other").refused(1, &["exists without this other"]);
    assert!(push("till-1.bin").ok().stdout.contains("unchanged: 1.0 kB, 1.0 kB sent"));
    until("the site runs it", || version_at(&fleet, SITE) == Some(1));
}

//! Content quotas: what one namespace pushes does not affect another.

use super::*;

#[test]
fn namespace_is_limited_by_its_own_quota_which_only_fleet_admins_raise() {
    if !crate::rig::has_curl() {
        return;
    }
    let mut fleet = TestFleet::new();
    restart_with(&mut fleet, HUB, &["--content-limit", "800kB"]);
    let release = |fleet: &TestFleet, namespace: &str, version: u64| {
        let file = fleet.path("release.bin");
        std::fs::write(&file, noise(version, 120_000)).unwrap();
        run(
            fleet,
            HUB,
            &format!("catalog push {} --app till --version {version} -n {namespace}", file.display()),
        )
    };
    let stored = |fleet: &TestFleet, version: u64| {
        fleet.path(HUB).join("content/shop").join(Digest::of(&noise(version, 120_000)).hex()).exists()
    };
    [1, 2].into_iter().for_each(|version| drop(release(&fleet, "shop", version).ok()));
    let operator = token(&fleet, "operator@default");
    let layer = |build: u64| format!("{build}").repeat(150_000);
    let upload = |fleet: &TestFleet, build: u64| {
        let path = format!("/v2/default/till/blobs/uploads/?digest={}", Digest::of(layer(build).as_bytes()));
        registry_request(fleet, HUB, &operator, "POST", &path, &layer(build))
    };
    [1, 2]
        .into_iter()
        .for_each(|build| _ = put_image(&fleet, HUB, &operator, &build.to_string(), &layer(build)));
    fleet.node(HUB).kill();
    fleet.node(HUB).restart();
    let (status, refusal) = upload(&fleet, 3);
    assert_eq!(status, 507, "{refusal}");
    for words in
        ["quota of namespace default, which is 400.0 kB", "pushed images take 308.2 kB (delete their"]
    {
        assert!(refusal.contains(words) && !refusal.contains("shop"), "{refusal}");
    }
    release(&fleet, "default", 9).refused(1, &["content quota of namespace default"]);
    release(&fleet, "shop", 3).ok();
    assert!((1..=3).all(|version| stored(&fleet, version)));

    let kubeconfig = run(&fleet, HUB, "kubeconfig --user ada --role admin@default").ok().stdout;
    let kubeconfig = fleet.file("tenant.kubeconfig", &kubeconfig);
    let as_tenant = |line: &str| {
        let mut command = Command::new(crate::rig::driftless());
        CommandResult::of_command(command.args(["--kubeconfig", &kubeconfig]).args(line.split(' ')), "")
    };
    assert!(
        as_tenant("catalog quota -n default")
            .ok()
            .stdout
            .contains("uses 308.2 kB of 400.0 kB (default share)")
    );
    as_tenant("catalog quota -n shop").refused(1, &["does not let it read"]);
    as_tenant("catalog quota 1GB -n default").refused(1, &["does not let it write"]);
    let manifest = |name: &str, limit: &str| {
        let text = format!(
            "apiVersion: driftless.dev/v1\nkind: ContentQuota\nmetadata: {{name: {name}}}\nspec: {{limit: {limit}}}"
        );
        format!("apply -f {}", fleet.file("quota.yaml", &text))
    };
    run(&fleet, HUB, &manifest("large", "1GB")).refused(1, &["a namespace has one quota"]);
    run(&fleet, HUB, &manifest("default", "much")).refused(1, &["is not a size"]);
    run(&fleet, HUB, &manifest("default", "400kB")).ok();
    assert!(as_tenant("get quota -n default").ok().stdout.contains("400kB"));
    for line in ["delete quota/default -n default", "catalog quota default -n default"] {
        as_tenant(line).refused(1, &["a role for the whole fleet"]);
    }

    // Deleting an image frees its quota immediately.
    let manifest = registry_request(&fleet, HUB, &operator, "GET", "/v2/default/till/manifests/1", "").1;
    let path = format!("/v2/default/till/manifests/{}", Digest::of(manifest.as_bytes()));
    assert_eq!(registry_request(&fleet, HUB, &operator, "DELETE", &path, "").0, 202);
    assert_eq!([3, 4].map(|build| upload(&fleet, build).0), [201, 507]);
    assert!(run(&fleet, HUB, "catalog quota 460kB").ok().stdout.contains("of 460.0 kB (assigned)"));
    run(&fleet, HUB, "delete release/till.2 -n shop").ok();
    until("the assigned quota has space", || upload(&fleet, 4).0 == 201);
    assert!(stored(&fleet, 1) && stored(&fleet, 3));
    assert!(run(&fleet, HUB, "catalog quota default").ok().stdout.contains("of 400.0 kB (default share)"));
    for resource in ["app/till", "release/till.1", "release/till.3"] {
        run(&fleet, HUB, &format!("delete {resource} -n shop")).ok();
    }
    until("nothing is pinned", || fleet.json(HUB, &["catalog", "quota", "-n", "shop"])["pinnedBytes"] == 0);
}

#[test]
fn smaller_hub_replicates_each_namespace_within_its_quota_after_reconnecting() {
    if !crate::rig::has_curl() {
        return;
    }
    const SMALL: &str = "hub-us";
    let mut fleet = TestFleet::of_two_regions();
    fleet.node(SMALL).stop();
    let operator = token(&fleet, "operator@default");
    let layers = ["1", "2", "3"].map(|tag| put_image(&fleet, HUB, &operator, tag, &tag.repeat(90_000)));
    let file = fleet.file("till.txt", &"t".repeat(100_000));
    run(&fleet, HUB, &format!("catalog push {file} --app till --version 1 -n shop")).ok();
    fleet.node(SMALL).add_arguments(&["--content-limit", "300kB"]);
    fleet.node(SMALL).restart();
    let copied = || layers.iter().filter(|layer| blob_file(&fleet, SMALL, **layer).exists()).count();
    until("the hub has content of both namespaces", || {
        copied() > 0 && run(&fleet, SMALL, "catalog list -n shop").stdout.contains("Complete")
    });
    assert_eq!(copied(), 1);
}

#[test]
fn deleting_a_namespaces_resources_releases_its_quota_share() {
    let mut fleet = TestFleet::new();
    restart_with(&mut fleet, HUB, &["--content-limit", "800kB"]);
    let share = || fleet.json(HUB, &["catalog", "quota"])["quotaBytes"].clone();
    run(&fleet, HUB, "catalog quota 100kB -n typo").ok();
    assert_eq!(share(), 700_000);
    run(&fleet, HUB, "catalog quota default -n typo").ok();
    assert_eq!(share(), 800_000);
}

#[test]
fn the_last_of_several_quick_pushes_reaches_the_other_hub() {
    let fleet = TestFleet::of_two_regions();
    // The quota covers the first release, which its channel pins, and one evictable release.
    until("both hubs take quotas", || run(&fleet, HUB, "catalog quota 250kB").code == 0);
    for version in 8..=11 {
        let file = fleet.path("release.bin");
        std::fs::write(&file, noise(version, 100_000)).unwrap();
        let push = format!("catalog push {} --app till --version 1.{version}", file.display());
        until("the release before counts as spare", || run(&fleet, HUB, &push).code == 0);
    }
    let newest = Digest::of(&noise(11, 100_000));
    until("the other hub has the newest release", || blob_file(&fleet, "hub-us", newest).exists());
}

#[test]
fn manifests_and_pages_of_referrers_have_a_size_limit() {
    if !crate::rig::has_curl() {
        return;
    }
    let fleet = TestFleet::new();
    let operator = token(&fleet, "operator@default");
    let subject = put_image(&fleet, HUB, &operator, "1", "one");
    let put = |number: usize, padding: usize| {
        let manifest = json!({"mediaType": driftless::content::oci::INDEX, "manifests": [], "artifactType": "a/b+c",
            "subject": {"digest": subject}, "annotations": {"note": number.to_string().repeat(padding)}});
        let path = format!("/v2/default/till/manifests/note-{number}");
        (
            registry_request(&fleet, HUB, &operator, "PUT", &path, &manifest.to_string()).0,
            path,
            manifest.to_string(),
        )
    };
    assert_eq!(put(0, 4 << 20).0, 413);
    for (status, path, manifest) in [1, 2, 3].map(|number| put(number, 1_500_000)) {
        assert!(
            status == 201 && registry_request(&fleet, HUB, &operator, "GET", &path, "") == (200, manifest)
        );
    }
    let credentials = ["--include", "--user", &format!("any:{operator}")].map(str::to_owned);
    let mut next = Some(format!("/v2/default/till/referrers/{subject}?artifactType=a/b%2Bc"));
    let mut pages = vec![];
    while let Some(path) = next {
        let answer = fleet.curl_as(&credentials, HUB, "GET", &path, "").unwrap().1;
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        pages.push(serde_json::from_str::<Value>(body).unwrap()["manifests"].as_array().unwrap().len());
        next = head.split_once("link: <").map(|(_, link)| link.split_once('>').unwrap().0.to_owned());
    }
    assert_eq!(pages, [2, 1]);
}

//! Commands shared with kubectl behave as they do there, including their exit codes.

use crate::rig::{CommandResult, PROFILE, TestFleet, TestHost};

#[test]
fn flags_are_accepted_in_any_position() {
    let fleet = TestFleet::new();
    fleet.apply("hub-eu", PROFILE).ok();
    let label = |words: &str| {
        let words: Vec<&str> = words.split(' ').collect();
        fleet.cli("hub-eu", &words).ok().stdout
    };
    assert_eq!(label("label profile/store-base team=retail"), "profile/store-base labeled\n");
    assert_eq!(label("label profile/store-base --overwrite team=it"), "profile/store-base labeled\n");
    assert_eq!(
        label("annotate profile store-base --overwrite --reason x a=b"),
        "profile/store-base annotated\n"
    );
    fleet.cli("hub-eu", &["label", "profile/store-base", "team=hr"]).refused(1, &["--overwrite"]);
    let metadata = &fleet.json("hub-eu", &["get", "profile", "store-base"])["metadata"];
    assert_eq!((&metadata["labels"]["team"], &metadata["annotations"]["a"]), (&"it".into(), &"b".into()));
}

#[test]
fn an_empty_variable_of_the_environment_counts_as_unset() {
    let dir = tempfile::tempdir().unwrap();
    for variable in ["DRIFTLESS_DATA_DIR", "DRIFTLESS_KUBECONFIG", "DRIFTLESS_LOG_FORMAT"] {
        let mut command = TestHost::default().command();
        command.arg("--data-dir").arg(dir.path()).args(["version", "--client"]).env(variable, "");
        CommandResult::of_command(&mut command, "").ok();
    }
}

#[test]
fn edit_sends_only_changes_and_keeps_rejected_text() {
    let fleet = TestFleet::new();
    fleet.apply("hub-eu", PROFILE).ok();
    let edit = |editor: &str| {
        let mut command = TestHost::default().command();
        command.arg("--data-dir").arg(fleet.path("hub-eu"));
        command.args(["edit", "profile/store-base", "--reason", "INC-42"]).env("KUBE_EDITOR", editor);
        CommandResult::of_command(&mut command, "")
    };
    let priority = || fleet.json("hub-eu", &["get", "profile/store-base"])["spec"]["priority"].clone();

    let edited = edit("sed -i 's/priority: 100/priority: 150/'").ok();
    assert_eq!((edited.stdout.as_str(), priority()), ("profile/store-base edited\n", 150.into()));
    let history = fleet.json("hub-eu", &["history", "profile/store-base"]).to_string();
    assert!(history.contains("INC-42"), "{history}");

    let left = edit("true").ok();
    assert_eq!((left.stdout.as_str(), left.stderr.trim()), ("", "Edit cancelled, no changes made."));
    edit("false").refused(1, &["editor", "KUBE_EDITOR"]);

    // The editor reopens with the rejected text, and the user leaves it unchanged.
    let refused = edit("sed -i 's/priority: 150/priority: 5000/'")
        .refused(1, &["spec.priority", "Nothing was changed"]);
    let kept = refused.stderr.trim().rsplit_once(' ').unwrap().1;
    let text = std::fs::read_to_string(kept).unwrap();
    std::fs::remove_file(kept).unwrap();
    assert!(text.contains("priority: 5000") && text.contains("# Error from server (Invalid)"), "{text}");
    assert_eq!(priority(), 150);
}

/// One fsync per manifest would take a minute on a busy disk.
#[test]
fn many_manifests_share_fsyncs_and_are_reported_in_order() {
    const SITES: usize = 400;
    const WRONG: usize = 200;
    let fleet = TestFleet::new();
    let site = |number: usize| {
        let region = if number == WRONG { "7" } else { "eu" };
        format!(
            "---\n{{apiVersion: driftless.dev/v1, kind: Site, metadata: {{name: store-{number:03}}}, spec: {{region: {region}}}}}\n"
        )
    };
    let sites: String = (0..SITES).map(site).collect();
    let expected = |what: &str| -> String {
        let taken = (0..SITES).filter(|number| *number != WRONG);
        taken.map(|number| format!("site/store-{number:03} {what}\n")).collect()
    };

    let before = flushes(&fleet);
    let applied = fleet.apply("hub-eu", &sites);
    let flushes = flushes(&fleet) - before;

    assert_eq!(applied.stdout, expected("created"));
    applied.refused(1, &["spec.region", "(-:402)", "1 of 400 were refused; the others stand"]);
    assert!(flushes < SITES as u64 / 4, "{flushes} flushes");

    // The command reads unchanged resources in bulk, and only counts them.
    let before = response_count(&fleet);
    let again = fleet.apply("hub-eu", &sites);
    let answers = response_count(&fleet) - before;
    assert_eq!(again.stdout, "");
    again.refused(1, &["spec.region", "399 of 400 unchanged"]);
    assert!(answers < 8, "{answers} answers");
}

/// Returns the number of API responses that the first hub has sent.
fn response_count(fleet: &TestFleet) -> u64 {
    let metrics = fleet.cli("hub-eu", &["get", "--raw", "/metrics"]).ok().stdout;
    let counts = metrics.lines().filter_map(|line| line.strip_prefix("driftless_api_answers_total{"));
    counts.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

/// Returns the number of fsyncs of the first hub's store, read from its `acknowledged` file.
fn flushes(fleet: &TestFleet) -> u64 {
    let mark = std::fs::read(fleet.path("hub-eu/store/generation.1/acknowledged")).unwrap();
    let slots =
        [&mark[..], &mark[mark.len() / 2..]].map(|slot| u64::from_be_bytes(*slot.first_chunk().unwrap()));
    slots[0].max(slots[1])
}

#[test]
fn auth_can_i_reports_permissions() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    for (node, question, code) in [
        ("hub-eu", "create profiles", 0),
        ("hub-eu", "patch profile/store-base", 0),
        ("hub-eu", "get machines", 0),
        ("hub-eu", "create machines", 1),
        ("hub-eu", "create override store-01.local", 1),
        ("hub-eu", "delete members", 1),
        ("hub-eu", "devour profiles", 1),
        ("store-01", "create profiles", 1),
        ("store-01", "get profiles", 0),
        ("store-01", "create machines", 0),
        ("store-01", "create override/store-01.local", 0),
        ("store-01", "create override/store-02.local", 1),
    ] {
        let words: Vec<&str> = ["auth", "can-i"].into_iter().chain(question.split(' ')).collect();
        let answer = fleet.cli(node, &words);
        assert_eq!(answer.code, code, "{node}: {question}: {answer:?}");
        let expected = if code == 0 { "yes\n" } else { "no - " };
        assert!(answer.stdout.starts_with(expected), "{node}: {question}: {answer:?}");
    }
    assert_eq!(fleet.cli("hub-eu", &["auth", "can-i", "get", "sites", "-q"]).ok().stdout, "");
    assert!(
        fleet.cli("store-01", &["auth", "whoami"]).ok().stdout.contains("ns/default/site/store-01/operator")
    );
}

#[test]
fn existing_resources_are_shown_beside_an_error_for_missing_ones() {
    let fleet = TestFleet::new();
    fleet.apply("hub-eu", PROFILE).ok();
    let shown = fleet.cli("hub-eu", &["get", "profile", "absent", "store-base", "-o", "name"]);
    assert!(shown.stdout.contains("store-base"), "{shown:?}");
    shown.refused(1, &["Error from server (NotFound): profiles.driftless.dev \"absent\" not found"]);
    let alone = fleet.cli("hub-eu", &["get", "profile/absent"]).refused(1, &["NotFound"]);
    assert!(!alone.stderr.contains("No resources found"), "{alone:?}");
}

#[test]
fn no_arguments_prints_help() {
    let outcome = CommandResult::of_command(&mut TestHost::default().command(), "").ok();
    for words in ["Getting started:\n  demo ", "Usage: driftless", "Global options:"] {
        assert!(outcome.stdout.contains(words), "{outcome:?}");
    }
}

#[test]
fn invalid_arguments_exit_with_2_only_where_1_means_a_difference() {
    for (line, code) in [("get", 1), ("audit", 1), ("diff", 2), ("verify", 2), ("audit verify", 2)] {
        let mut command = TestHost::default().command();
        CommandResult::of_command(command.args(line.split(' ')).arg("--wrong"), "")
            .refused(code, &["--wrong"]);
    }
}

#[test]
fn a_table_is_sorted_by_any_field() {
    let fleet = TestFleet::new();
    for (site, region) in [("store-01", "us"), ("store-02", "eu")] {
        let site = format!(
            "{{apiVersion: driftless.dev/v1, kind: Site, metadata: {{name: {site}}}, spec: {{region: {region}}}}}"
        );
        fleet.apply("hub-eu", &site).ok();
    }
    let table = fleet.cli("hub-eu", &["get", "sites", "--sort-by=.spec.region", "--no-headers"]).ok().stdout;
    let names: Vec<&str> = table.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names, ["store-02", "store-01"]);
}

#[test]
fn a_hub_shows_its_commit_and_the_version_of_each_node() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-1");
    let token = fleet.token(&["-n", "lab", "--role", "edge", "--site", "bench-1"]);
    fleet.edge_without_waiting("bench-1", &token);
    let (release, commit) =
        (env!("CARGO_PKG_VERSION"), |build: &serde_json::Value| build["gitCommit"].clone());
    let expected = serde_json::json!([
        {"role": "hub", "name": "hub-eu", "version": release, "lacks": []},
        {"role": "edge", "namespace": "default", "name": "store-1", "version": release, "lacks": []},
        {"role": "edge", "namespace": "lab", "name": "bench-1", "version": release, "lacks": []},
    ]);
    crate::rig::until("the edge has reported", || {
        fleet.json("hub-eu", &["version", "--nodes"])["nodes"] == expected
    });
    for table in [&["get", "sites", "-o", "wide"][..], &["get", "hubstatuses"]] {
        crate::rig::until("the table has the version", || {
            fleet.cli("hub-eu", table).ok().stdout.contains(release)
        });
    }
    fleet.cli("hub-eu", &["revoke", "--site", "bench-1", "-n", "lab"]).ok();
    let enrolled = fleet.json("hub-eu", &["version", "--nodes"]);
    assert_eq!(enrolled["nodes"].as_array().unwrap()[..], expected.as_array().unwrap()[..2]);
    let versions = fleet.json("hub-eu", &["version"]);
    assert_eq!(commit(&versions["serverVersion"]), commit(&versions["clientVersion"]));
    let is_checkout = std::path::Path::new("../.git").exists();
    assert!(!is_checkout || commit(&versions["clientVersion"]).as_str().unwrap().len() == 40, "{versions}");
}

//! Guards against mistakes: a namespace's limit on affected sites for every client, and commands that warn or ask for
//! confirmation.

use std::process::Command;

use driftless_core::testing::skipped;

use crate::rig::{CommandResult, LOCAL_OVERRIDE, PROFILE, TestFleet, driftless, until};

const HUB: &str = "hub-eu";
const PERMIT: &str = "driftless.dev/max-sites";
const STOPPED: [&str; 2] = ["30 of 30 sites", "the namespace allows 12"];

/// Creates a hub with 30 sites that run [`PROFILE`], and a limit of 12 affected sites.
fn limited() -> TestFleet {
    let fleet = TestFleet::new();
    let rows: String = (1..=30)
        .map(|number| format!("{number},{}\n", ["Ghent", "Leeds"][usize::from(number > 2)]))
        .collect();
    let stores = fleet.file("stores.csv", &format!("id,city\n{rows}"));
    fleet
        .cli(HUB, &["import", &stores, "--format", "stores", "--region", "eu", "--label", "class=store"])
        .ok();
    fleet.cli_with(HUB, &["apply", "-f", "-", "--yes"], PROFILE).ok();
    assert_eq!(fleet.cli(HUB, &["limit"]).ok().stdout, "none\n");
    fleet.cli(HUB, &["limit", "12"]).ok();
    assert_eq!(fleet.cli(HUB, &["limit"]).ok().stdout, "12\n");
    fleet
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn last_entry(fleet: &TestFleet, name: &str, field: &str) -> String {
    let history = fleet.json(HUB, &["history", name]);
    history["entries"].as_array().unwrap().last().unwrap()[field].as_str().unwrap().to_owned()
}

#[test]
fn each_command_is_blocked_by_the_limit_and_passes_with_max_sites() {
    let fleet = limited();
    let changed = fleet.file("changed.yaml", &PROFILE.replace("replicas: 2", "replicas: 3"));
    let stores = fleet.path("stores.csv").display().to_string();
    let import = format!("import {stores} --format stores --region eu --label class=depot");
    let holds = |line: &str, written: &str| {
        let before = fleet.json(HUB, &["status"])["position"].clone();
        fleet.cli(HUB, &words(line)).refused(1, &STOPPED);
        fleet.cli(HUB, &words(&format!("{line} --max-sites 29"))).refused(1, &STOPPED);
        assert_eq!(fleet.json(HUB, &["status"])["position"], before, "{line}");
        let passed = fleet.cli(HUB, &words(&format!("{line} --max-sites 30"))).ok();
        assert!(last_entry(&fleet, written, "reason").ends_with("[max-sites 30]"), "{line}");
        passed
    };
    let profile = "profile/store-base";
    holds(&format!("apply -f {changed} --yes"), profile);
    holds(r#"patch profile/store-base -p {"spec":{"values":{"a":1}}} --yes"#, profile);
    let reverted = holds(&format!("revert {}", last_entry(&fleet, profile, "event")), profile);
    assert!(reverted.stderr.contains("30 sites"), "{reverted:?}");
    holds("override set all pos.replicas=9 --all-sites --for 1h --reason sale --yes", "override/all");
    holds("delete override/all --yes", "override/all");
    holds(&import, "site/store-1");
    holds("label sites --all class=store --overwrite --yes", "site/store-1");
    holds("delete sites --all --yes", "site/store-1");
}

#[test]
fn deleting_all_profiles_keeps_the_limit() {
    let fleet = limited();
    fleet.cli(HUB, &words("delete profiles --all")).refused(1, &["deletes 1 resources"]);
    let deleted = fleet.cli(HUB, &words("delete profiles --all --yes --max-sites 30")).ok();
    assert_eq!(deleted.stdout.lines().count(), 1, "{deleted:?}");
    assert_eq!(fleet.cli(HUB, &["limit"]).ok().stdout, "12\n");
}

#[test]
fn kubectl_and_api_clients_are_blocked_by_the_limit_and_pass_with_max_sites() {
    let fleet = limited();
    if let Err(error) = Command::new("kubectl").args(["version", "--client"]).output() {
        return skipped("kubectl", &error.to_string());
    }
    let kubectl = |line: &str, input: &str, editor: &str| {
        let mut command = Command::new("kubectl");
        command.arg("--kubeconfig").arg(fleet.path("hub-eu/admin.kubeconfig")).env("KUBE_EDITOR", editor);
        CommandResult::of_command(
            command.arg("--cache-dir").arg(fleet.path("cache")).args(words(line)),
            input,
        )
    };
    let manifest = |replicas: &str| PROFILE.replace("replicas: 2", &format!("replicas: {replicas}"));
    for (line, input, editor) in [
        ("apply -f -", manifest("3"), ""),
        ("apply --server-side --force-conflicts -f -", manifest("4"), ""),
        (r#"patch profile store-base --type=merge -p {"spec":{"values":{"a":1}}}"#, String::new(), ""),
        ("edit profile store-base", String::new(), "sed -i s/pos-2.3/pos-2.4/"),
        ("delete profile store-base", String::new(), ""),
    ] {
        let refused = kubectl(line, &input, editor);
        assert!(refused.code != 0 && STOPPED.iter().all(|said| refused.stderr.contains(said)), "{refused:?}");
        let annotated =
            input.replace("name: store-base", &format!("name: store-base, annotations: {{{PERMIT}: '30'}}"));
        if input.is_empty() {
            kubectl(&format!("annotate profile store-base {PERMIT}=30"), "", "").ok();
        }
        kubectl(line, &annotated, editor).ok();
        assert_eq!(last_entry(&fleet, "profile/store-base", "reason"), "[max-sites 30]", "{line}");
        if !line.starts_with("delete") {
            kubectl(&format!("annotate profile store-base {PERMIT}-"), "", "").ok();
        }
    }
    let collection = "/apis/driftless.dev/v1/namespaces/default/profiles";
    let profile = r#"{"metadata": {"name": "all"}, "spec": {"priority": 1, "selector": {"matchAll": true}, "values": {"a": 1}}}"#;
    let sites = collection.replace("profiles", "sites");
    for (method, path, body) in [("POST", collection, profile), ("DELETE", &sites, "{}")] {
        let Some((status, text)) = fleet.curl(HUB, method, path, body) else { return };
        assert!(status == 403 && text.contains(STOPPED[1]), "{status} {text}");
        assert_eq!(fleet.curl(HUB, method, &format!("{path}?maxSites=100%25"), body).unwrap().0, 403);
        assert!(fleet.curl(HUB, method, &format!("{path}?maxSites=30"), body).unwrap().0 < 300);
    }
}

#[test]
fn dry_run_warns_about_the_previewed_selector_not_the_stored_one() {
    let fleet = limited();
    let warns = |manifest: &str| {
        let previewed = fleet.cli_with(HUB, &words("apply -f - --dry-run --max-sites 30"), manifest).ok();
        previewed.stderr.contains("matches no site")
    };
    assert!(!warns(&PROFILE.replace("store-base", "new")));
    assert!(warns(&PROFILE.replace("store-base", "new").replace("class: store", "class: stroe")));
    assert!(warns(&PROFILE.replace("class: store", "class: stroe")));
}

#[test]
fn small_changes_pass_the_limit_and_a_wider_selector_does_not() {
    let fleet = limited();
    fleet.cli(HUB, &words("label site store-1 store-2 size=small")).ok();
    let small =
        PROFILE.replace("store-base", "small").replace("class: store", "size: small").replace("100", "200");
    fleet.cli_with(HUB, &words("apply -f - --yes"), &small).ok();
    let patch = |patch: &str| fleet.cli(HUB, &["patch", "profile/small", "--yes", "-p", patch]);
    patch("{spec: {values: {pos: {replicas: 5}}}}").ok();
    patch("{spec: {selector: {matchLabels: {size: null, class: store}}}}")
        .refused(1, &["28 of 30", STOPPED[1]]);
    let unmatched = patch("{spec: {selector: {matchLabels: {size: smal}}}}").ok();
    assert!(unmatched.stderr.contains("matches no site"), "{unmatched:?}");
    let unmatched = fleet.cli(HUB, &words("override set few a=1 -l size=smal --for 1h --reason sale")).ok();
    assert!(unmatched.stderr.contains("matches no site"), "{unmatched:?}");
    let shown = fleet.cli(HUB, &words("get site store-1 --show-labels")).ok().stdout;
    assert!(shown.contains("LABELS") && shown.trim_end().ends_with("size=small"), "{shown}");
    let why_not = |line: &str| fleet.cli(HUB, &words(line)).ok().stdout;
    for line in ["why-not profile/small site/store-3", "why-not small store-3", "why-not site/store-3 small"]
    {
        assert_eq!(why_not(line), why_not("why-not site/store-3 profile/small"));
    }
    fleet.cli(HUB, &words("limit many")).refused(1, &["neither a count nor a percentage"]);
    fleet.cli(HUB, &words("limit none")).ok();
    patch("{spec: {selector: {matchLabels: {size: null, class: store}}}}").ok();
}

#[test]
fn fractional_lifetime_limits_local_overrides() {
    let mut fleet = TestFleet::new();
    fleet.edge(HUB, "store-01");
    fleet.allow_local_override(HUB);
    fleet.cli(HUB, &["patch", "site/store-01", "-p", "{spec: {localOverride: {maxTTL: 1.5h}}}"]).ok();
    fleet.wait_for_field("store-01", "site/store-01", ".spec.localOverride.maxTTL", "1.5h");
    fleet.apply("store-01", LOCAL_OVERRIDE).refused(1, &["1.5h at most"]);
    let set = |lasts: &str| {
        fleet.cli(
            "store-01",
            &words(&format!("override set store-01.local pos.mode=cash --reason queue --for {lasts}")),
        )
    };
    set("92m").refused(1, &["1.5h at most"]);
    set("89m").ok();
}

#[test]
fn a_second_machine_is_announced_and_its_labels_count() {
    let mut fleet = TestFleet::new();
    fleet.edge(HUB, "store-01");
    let first = fleet.cli(HUB, &words("token create --role edge --site store-02 --label class=store")).ok();
    assert!(!first.stderr.contains("Warning"), "{first:?}");
    let second = fleet.cli(HUB, &words("token create --role edge --site store-01 --label class=depot")).ok();
    for said in ["exists already", "beside n1", "class=depot (in place of store)"] {
        assert!(second.stderr.contains(said), "{second:?}");
    }
    let token = format!("@{}", fleet.file("second.token", &second.stdout));
    let arguments = ["edge", "--node", "n2", "--join", &token].map(str::to_owned).to_vec();
    let node = crate::rig::TestNode::start("second", fleet.path("second"), Default::default(), arguments);
    assert!(node.log().contains("beside n1"), "{}", node.log());
    until("the hub has warned", || fleet.node(HUB).log().contains("beside n1"));
    fleet.wait_for_field(HUB, "site/store-01", ".metadata.labels.class", "depot");
}

#[test]
fn decommission_asks_at_a_terminal_and_has_a_dry_run() {
    let fleet = limited();
    assert!(fleet.cli(HUB, &words("site decommission store-1 --dry-run")).ok().stdout.contains("(dry run)"));
    fleet.cli(HUB, &words("site decommission store-99 --dry-run")).refused(1, &["nothing to decommission"]);
    if let Err(error) = Command::new("script").arg("--version").output() {
        return skipped("script", &error.to_string());
    }
    for (more, typed, is_gone) in
        [("store-1", "y\n", false), ("store-1", "yes\n", true), ("store-2 --yes", "", true)]
    {
        let line = format!(
            "'{}' --data-dir '{}' site decommission {more}",
            driftless().display(),
            fleet.path(HUB).display()
        );
        let outcome =
            CommandResult::of_command(Command::new("script").args(["-qec", &line, "/dev/null"]), typed);
        assert_eq!(
            (outcome.code == 0, outcome.stdout.contains("Type yes")),
            (is_gone, !typed.is_empty()),
            "{outcome:?}"
        );
        assert_eq!(fleet.cli(HUB, &["get", "site", words(more)[0]]).code != 0, is_gone);
    }
}

#[test]
fn max_sites_with_yes_raises_a_limit_but_imposes_none() {
    let fleet = limited();
    fleet.cli(HUB, &words("limit none")).ok();
    let patch = r#"patch profile/store-base -p {"spec":{"values":{"a":1}}} --max-sites 3"#;
    fleet.cli(HUB, &words(patch)).refused(1, &["at most 3 may change"]);
    fleet.cli(HUB, &words(&format!("{patch} --yes"))).ok();
    fleet.cli(HUB, &words("label sites --all class=depot --overwrite --max-sites 3 --yes")).ok();
}

#[test]
fn revert_all_undoes_a_whole_command_within_the_limit() {
    let fleet = limited();
    let state = || {
        let all = ["sites", "profiles"].map(|kind| fleet.json(HUB, &["get", kind])["items"].clone());
        let items = all.iter().flat_map(|items| items.as_array().unwrap());
        items
            .map(|item| {
                format!("{} {} {}", item["metadata"]["name"], item["metadata"]["labels"], item["spec"])
            })
            .collect::<Vec<_>>()
    };
    let before = state();
    let rows: String = (1..=130).map(|number| format!("{number},Ghent\n")).collect();
    let stores = fleet.file("more.csv", &format!("id,city\n{rows}"));
    let profiles = [
        PROFILE.replace("replicas: 2", "replicas: 3"),
        PROFILE.replace("store-base", "new").replace("100", "50"),
    ];
    let profiles = fleet.file("two.yaml", &profiles.join("\n---\n"));
    for (line, written, changes, sites) in [
        (format!("apply -f {profiles}"), "profile/new", 2, 30),
        (
            format!("import {stores} --format stores --region eu --label class=depot"),
            "site/store-99",
            130,
            130,
        ),
        ("label sites --all class=depot --overwrite".to_owned(), "site/store-7", 30, 30),
    ] {
        fleet.cli(HUB, &words(&format!("{line} --max-sites 30"))).ok();
        let (changed, event) = (state(), last_entry(&fleet, written, "event"));
        let revert = |more: &str| fleet.cli(HUB, &words(format!("revert {event} {more}").trim_end()));
        assert!(revert("--dry-run --max-sites 30").ok().stderr.contains("Add --all"), "{line}");
        revert("--all").refused(1, &["the namespace allows 12"]);
        revert("--all --dry-run --max-sites 130").ok();
        assert_eq!(state(), changed, "{line}");
        let reverted = revert("--all --max-sites 130").ok();
        assert!(
            reverted.stderr.contains(&format!("{changes} of {changes} changes reverted")),
            "{reverted:?}"
        );
        assert!(reverted.stderr.contains(&format!("configuration of {sites} sites")), "{reverted:?}");
        assert_eq!(state(), before, "{line}");
    }
}

#[test]
fn tokens_can_be_created_for_site_names_listed_by_get() {
    let fleet = limited();
    let names = fleet.cli(HUB, &words("get sites -o name")).ok().stdout;
    let tokens = fleet.path("tokens").display().to_string();
    fleet.cli_with(HUB, &words(&format!("token create --role edge --sites - -o {tokens}")), &names).ok();
    assert!(fleet.path("tokens/store-30.token").exists());
}

//! A hub reports what its sites actually run, and which writes have no effect there.

use crate::rig::{LOCAL_OVERRIDE, PROFILE, TestFleet, until};

const HUB: &str = "hub-eu";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn hub_shows_the_active_configuration_of_a_site_that_missed_changes() {
    let mut fleet = TestFleet::new();
    fleet.apply(HUB, PROFILE).ok();
    for site in ["store-01", "store-02"] {
        fleet.edge(HUB, site);
    }
    let applied = |fleet: &TestFleet, site: &str| {
        fleet.cli(HUB, &["wait", site, "--for=condition=Applied", "--timeout", "60s"]).ok()
    };
    let shown = |fleet: &TestFleet, line: &str| {
        let lines = fleet.cli(HUB, &words(line)).ok().stdout;
        lines
            .lines()
            .skip(1)
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect::<Vec<_>>()
    };
    applied(&fleet, "site/store-01");
    applied(&fleet, "site/store-02");
    assert_eq!(fleet.cli(HUB, &words("compare site/store-01 site/store-02")).ok().stdout, "");
    let ran = fleet.cli("store-02", &words("render site/store-02 --active")).ok().stdout;
    fleet.node("store-02").stop();
    fleet.cli(HUB, &words("override set store-02.tills pos.replicas=4 --for 1h --reason queue")).ok();
    assert_eq!(shown(&fleet, "values pos.replicas"), ["2 1 2 store-01", "4 1 0 store-02"]);
    assert_eq!(shown(&fleet, "values pos.replicas=2"), ["store-01 True True", "store-02 - True"]);
    for image in ["pos-2.4", "pos-2.5"] {
        fleet.apply(HUB, &PROFILE.replace("pos-2.3", image)).ok();
    }
    applied(&fleet, "site/store-01");
    assert_eq!(fleet.json(HUB, &words("values pos.image"))["unknown"], serde_json::json!(["store-02"]));
    assert_eq!(fleet.cli(HUB, &words("render site/store-02 --active")).ok().stdout, ran);
    for (line, differs, same) in [("", "replicas", "image"), (" --active", "image", "replicas")] {
        let compared = fleet.cli(HUB, &words(&format!("compare site/store-01 site/store-02{line}")));
        let has = |key: &str| compared.stdout.lines().any(|line| line.starts_with('+') && line.contains(key));
        assert!(compared.code == 1 && has(differs) && !has(same), "{compared:?}");
    }
}

#[test]
fn hub_shows_the_output_tail_of_a_failed_hook() {
    let mut fleet = TestFleet::new();
    fleet.apply(HUB, &PROFILE.replace("{matchLabels: {class: store}}", "{matchAll: true}")).ok();
    fleet.edge_with_arguments(
        HUB,
        "store-01",
        &["--on-change", "seq 9000 >&2; printf 'no \\033[2Jtill' >&2; exit 3"],
    );
    let site = || fleet.cli(HUB, &words("describe site/store-01")).ok().stdout;
    until("the hub has the output", || site().contains("8999 9000 no  [2Jtill"));
    assert!(!site().contains(" 8000 "));
}

#[test]
fn history_names_the_winning_write_after_the_conflict_is_resolved() {
    let fleet = TestFleet::of_two_regions();
    fleet.apply(HUB, PROFILE).ok();
    fleet.wait_converged(&[HUB, "hub-us"]);
    fleet.cut(HUB);
    for (hub, replicas) in [(HUB, 3), ("hub-us", 4)] {
        fleet.apply(hub, &PROFILE.replace("replicas: 2", &format!("replicas: {replicas}"))).ok();
    }
    fleet.heal(HUB);
    fleet.wait_converged(&[HUB, "hub-us"]);
    let conflict = fleet.json(HUB, &words("conflicts list"))["items"][0]["conflicts"][0].clone();
    let [winner, loser] =
        [&conflict["winner"], &conflict["losers"][0]].map(|side| &side["event"].as_str().unwrap()[..12]);
    for _ in 0..2 {
        let history = fleet.cli(HUB, &words("history profile/store-base")).ok().stdout;
        let lost: Vec<&str> = history.lines().filter(|line| line.contains("LostTo")).collect();
        assert!(
            matches!(lost[..], [line] if line.contains(&format!("LostTo:{winner}")) && line.contains(loser)),
            "{history}"
        );
        fleet.apply(HUB, PROFILE).ok();
    }
}

#[test]
fn hub_and_site_both_report_a_value_masked_by_a_local_override() {
    let mut fleet = TestFleet::new();
    let with_mode = |mode: &str| PROFILE.replace("replicas: 2", &format!("mode: {mode}"));
    fleet.apply(HUB, &with_mode("cards")).ok();
    fleet.edge(HUB, "store-01");
    fleet.allow_local_override(HUB);
    let hidden = |mode: &str| format!("pos.mode=\"{mode}\" of profile/store-base");
    assert!(fleet.apply("store-01", LOCAL_OVERRIDE).ok().stderr.contains(&hidden("cards")));
    fleet.wait_converged(&[HUB, "store-01"]);
    let written = fleet.apply(HUB, &with_mode("both")).ok();
    assert!(written.stderr.contains("Masked: 1 site: pos.mode by override/store-01.local"), "{written:?}");
    fleet.wait_converged(&[HUB, "store-01"]);
    for node in [HUB, "store-01"] {
        let listed = fleet.cli(node, &words("conflicts list --no-headers")).ok().stdout;
        let row =
            r#"override/store-01.local pos.mode Masked "cash-only" store-01 "both" profile/store-base - -"#;
        assert_eq!(listed.split_whitespace().collect::<Vec<_>>(), words(row));
        fleet.wait_for_field(
            node,
            "site/store-01",
            ".status.conditions[?(@.type==\"Masked\")].message",
            &format!("the local override hides {}", hidden("both")),
        );
    }
    let exception =
        fleet.cli(HUB, &words("override set store-01.sale pos.mode=vouchers --for 1h --reason sale")).ok();
    assert!(exception.stderr.contains("of override/store-01.sale"), "{exception:?}");
    fleet.cli("store-01", &words("override delete store-01.local")).ok();
    fleet.wait_converged(&[HUB, "store-01"]);
    assert_eq!(fleet.cli(HUB, &words("conflicts list")).ok().stdout, "");
}

#[test]
fn wait_and_trace_cover_sites_that_a_profile_selects_or_selected() {
    let mut fleet = TestFleet::new();
    let site = |number| {
        format!(
            "---\napiVersion: driftless.dev/v1\nkind: Site\nmetadata: {{name: store-{number}}}\nspec: {{region: eu}}\n"
        )
    };
    fleet.apply(HUB, &(1..=5).map(site).collect::<String>()).ok();
    fleet.edge(HUB, "store-01");
    fleet.cli(HUB, &words("label site store-01 size=small")).ok();
    fleet.cli(HUB, &words("label site store-1 store-2 size=large")).ok();
    let small =
        PROFILE.replace("store-base", "small").replace("class: store", "size: small").replace("100", "200");
    fleet.apply(HUB, &small).ok();
    fleet.cli(HUB, &words("wait profile/small --for=condition=Applied --timeout 60s")).ok();
    let counted = || {
        let progress = fleet.cli(HUB, &words("get --raw /v1/progress/profiles/default/small")).ok().json();
        assert_eq!(
            fleet.json(HUB, &words("trace profile/small"))["counts"]["interested"],
            progress["interested"]
        );
        progress["interested"].clone()
    };
    assert_eq!(counted(), 1);
    fleet.apply(HUB, &small.replace("size: small", "size: large")).ok();
    assert_eq!(counted(), 3);
    fleet.cli(HUB, &words("delete profile/small")).ok();
    assert_eq!(counted(), 2);
}

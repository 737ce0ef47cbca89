//! Completions in real shells, and man pages.

use std::process::Command;

use super::{has, root};
use crate::rig::{CommandResult, TestFleet, driftless};

#[test]
fn names_complete_from_the_node_and_kinds_complete_offline() {
    let mut fleet = fleet();
    let data_dir = fleet.node("hub-eu").data_dir.clone();
    let complete = |line: &str| {
        let mut command = Command::new(driftless());
        CommandResult::of_command(
            command.args(["__complete", "--data-dir"]).arg(&data_dir).args(line.split(' ')),
            "",
        )
    };
    for (line, expected) in [
        ("get sites ", "store-17\n"),
        ("get -o wide st/s", "st/store-17\n"),
        ("get sites -n acme ", "tower-1\n"),
        ("get sites -n ac", "acme\n"),
        ("label site s", "store-17\n"),
        ("wait site/s", "site/store-17\n"),
        ("why s", "store-17\n"),
        ("site decommission ", "store-17\n"),
        ("revoke --site ", "store-17\n"),
        ("trace pro", "profile/\n"),
        ("audit ver", "verify\n"),
        ("apply -f site/", ""),
        ("get --", ""),
        ("nonsense ", ""),
    ] {
        assert_eq!(complete(line).ok().stdout, expected, "{line}");
    }
    fleet.node("hub-eu").stop();
    assert_eq!(complete("get pro").ok().stdout, "profiles\n");
    assert_eq!(complete("get sites ").refused(1, &[]).stdout, "");
}

#[test]
fn the_tab_key_completes_commands_options_and_names() {
    let mut fleet = fleet();
    let data_dir = fleet.node("hub-eu").data_dir.clone();
    // zsh provides the terminal for all three.
    for shell in ["bash", "zsh", "fish"].into_iter().filter(|shell| has(&["zsh", shell])) {
        let home = tempfile::tempdir().unwrap();
        let mut command = Command::new("zsh");
        command.arg(root().join("tests/suite/packages/tab.zsh")).arg(shell).current_dir(&home);
        command.arg(driftless().canonicalize().unwrap()).arg(&data_dir);
        assert_eq!(
            CommandResult::of_command(&mut command, "").ok().stdout,
            "site.driftless.dev/store-17\n",
            "{shell}"
        );
    }
}

#[test]
fn man_pages_format_without_warnings() {
    let dir = tempfile::tempdir().unwrap();
    CommandResult::of(dir.path(), &["completion"], "").refused(1, &["SHELL"]);
    CommandResult::of(dir.path(), &["completion", "--man", dir.path().to_str().unwrap()], "").ok();
    let page = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
    assert!(page("driftless.1").contains(".SS Getting started\n.TP\n.BR driftless\\-demo (1)"));
    for words in [".SH EXAMPLES", "DRIFTLESS_DATA_DIR"] {
        assert!(page("driftless-token-create.1").contains(words), "{words}");
    }
    if !has(&["groff"]) {
        return;
    }
    let pages = std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
    let mut groff = Command::new("groff");
    let shown =
        CommandResult::of_command(groff.args(["-man", "-Tutf8", "-ww", "-P-cbou"]).args(pages), "").ok();
    assert_eq!(shown.stderr, "");
    for words in ["driftless-hub(1)", "-n, --namespace <NAME>", "DRIFTLESS_JOIN", "'systemctl reload pos'"] {
        assert!(shown.stdout.contains(words), "{words}");
    }
    assert!(!shown.stdout.contains("exit-with-stdin"));
}

fn fleet() -> TestFleet {
    let fleet = TestFleet::new();
    for metadata in ["{name: store-17}", "{name: tower-1, namespace: acme}"] {
        let site = format!("apiVersion: driftless.dev/v1\nkind: Site\nmetadata: {metadata}\nspec: {{}}\n");
        fleet.apply("hub-eu", &site).ok();
    }
    fleet
}

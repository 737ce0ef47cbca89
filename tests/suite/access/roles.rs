//! Users and service accounts with their own credentials, and the limits of their roles.

use std::process::Command;

use crate::rig::{CommandResult, TestFleet, driftless};

const OF_ACME: &str = "
apiVersion: driftless.dev/v1
kind: Profile
metadata: {name: store-base, namespace: acme}
spec: {priority: 100, selector: {matchLabels: {class: store}}, values: {pos: {replicas: 2}}}
";

/// A user with a kubeconfig issued by the hub.
struct UserWithRoles<'a> {
    fleet: &'a TestFleet,
    kubeconfig: String,
}

impl<'a> UserWithRoles<'a> {
    fn with(fleet: &'a TestFleet, name: &str, roles: &[&str]) -> Self {
        let mut arguments = vec!["kubeconfig", "--user", name];
        roles.iter().for_each(|role| arguments.extend(["--role", role]));
        let made = fleet.cli("hub-eu", &arguments).ok().stdout;
        Self { fleet, kubeconfig: fleet.file(&format!("{name}.kubeconfig"), &made) }
    }

    fn does(&self, arguments: &[&str], input: &str) -> CommandResult {
        let mut command = Command::new(driftless());
        command.args(["--kubeconfig", &self.kubeconfig]).args(arguments);
        CommandResult::of_command(&mut command, input)
    }
}

#[test]
fn role_grants_only_its_verbs_in_its_namespace() {
    let fleet = TestFleet::new();
    let mia = UserWithRoles::with(&fleet, "mia", &["viewer", "operator@acme"]);
    mia.does(&["apply", "-f", "-"], OF_ACME).ok();
    let elsewhere = OF_ACME.replace("namespace: acme", "namespace: umbrella");
    mia.does(&["apply", "-f", "-"], &elsewhere).refused(1, &["operator@acme", "umbrella"]);
    mia.does(&["get", "profiles", "-n", "umbrella"], "").ok();
    mia.does(&["token", "create", "--role", "edge", "--site", "store-1"], "").refused(1, &["administer"]);
    mia.does(&["peers", "cut", "--all"], "").refused(1, &["administer"]);
    mia.does(&["revoke", "--site", "store-1"], "").refused(1, &["administer"]);
    let history = mia.does(&["history", "profile/store-base", "-n", "acme"], "").ok().stdout;
    assert!(history.contains("user/mia"), "{history}");

    let guest = UserWithRoles::with(&fleet, "guest", &["viewer@acme"]);
    let listed = guest.does(&["get", "profiles", "-n", "acme"], "").ok().stdout;
    assert!(listed.contains("store-base"), "{listed}");
    for elsewhere in [&["get", "profiles", "-n", "umbrella"][..], &["get", "profiles", "-A"], &["status"]] {
        guest.does(elsewhere, "").refused(1, &["does not let it read"]);
    }
    guest.does(&["delete", "profile/store-base", "-n", "acme"], "").refused(1, &["does not let it write"]);
    let answer = guest.does(&["auth", "can-i", "create", "profiles"], "").stdout;
    assert!(answer.starts_with("no"), "{answer}");

    let boss = UserWithRoles::with(&fleet, "boss", &["admin"]);
    boss.does(&["token", "create", "--role", "edge", "--site", "store-1"], "").ok();
    let unknown = ["kubeconfig", "--user", "eve", "--role", "root"];
    mia.fleet.cli("hub-eu", &unknown).refused(1, &["viewer, operator and admin"]);
}

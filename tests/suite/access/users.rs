//! Access of users and service accounts: listing it, lowering a role, and revocation.

use std::process::Command;

use crate::rig::{CommandResult, TestFleet, driftless, until};

/// A user with their own kubeconfig.
struct KubeconfigUser<'a> {
    fleet: &'a TestFleet,
    kubeconfig: String,
}

impl<'a> KubeconfigUser<'a> {
    fn with(fleet: &'a TestFleet, hub: &str, name: &str, role: &str) -> Self {
        let made = fleet.cli(hub, &["kubeconfig", "--user", name, "--role", role]).ok().stdout;
        let file = format!("{name}-{}.kubeconfig", role.replace('@', "-"));
        Self { fleet, kubeconfig: fleet.file(&file, &made) }
    }

    fn at(&self, node: &str, arguments: &[&str]) -> CommandResult {
        let mut command = Command::new(driftless());
        command.args(["--kubeconfig", &self.kubeconfig, "--server", &self.fleet.url(node)]).args(arguments);
        CommandResult::of_command(&mut command, "")
    }
}

#[test]
fn access_is_listed_and_revocation_ends_certificates_and_tokens_everywhere() {
    if !crate::rig::has_curl() {
        return;
    }
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-us", "store-01");
    let nodes = ["hub-eu", "hub-us", "store-01"];
    let mia = KubeconfigUser::with(&fleet, "hub-us", "mia", "viewer");
    let token = |arguments: &[&str]| {
        let made = fleet
            .cli("hub-eu", &[&["token", "create", "--user", "mia", "--role", "viewer"], arguments].concat());
        made.ok().stdout.trim().to_owned()
    };
    let of_eu = token(&[]);
    let takes = |token: &str, node: &str| fleet.curl_with(token, node, "GET", "/v1/whoami", "").0 == 200;
    for node in nodes {
        mia.at(node, &["auth", "whoami"]).ok();
        assert!(takes(&of_eu, node), "{node}");
    }
    let listed = fleet.json("hub-eu", &["access", "list"]);
    let rows = listed["credentials"].as_array().unwrap();
    for (kind, hub) in [("Certificate", "hub-us"), ("Token", "hub-eu")] {
        let row = rows.iter().find(|row| row["kind"] == kind).unwrap_or_else(|| panic!("{listed}"));
        assert!(row["user"] == "mia" && row["roles"] == serde_json::json!(["viewer"]), "{row}");
        assert!(row["used"].is_u64() && row["state"] == "Usable" && row["hub"] == hub, "{row}");
    }
    // Partition the site, then revoke the access at the other hub.
    fleet.cut("store-01");
    fleet.cli("hub-us", &["access", "revoke", "mia"]).ok();
    until("connected hubs refuse both", || {
        ["hub-eu", "hub-us"]
            .iter()
            .all(|hub| mia.at(hub, &["auth", "whoami"]).code == 1 && !takes(&of_eu, hub))
    });
    mia.at("hub-eu", &["auth", "whoami"]).refused(1, &["your certificate was revoked"]);
    assert!(takes(&of_eu, "store-01"), "a site that is cut off has not heard of it");
    fleet.heal("store-01");
    until("the site refuses both", || {
        mia.at("store-01", &["auth", "whoami"]).code == 1 && !takes(&of_eu, "store-01")
    });
    let listed = fleet.cli("hub-eu", &["access", "list"]).ok().stdout;
    assert!(
        listed.lines().filter(|line| line.starts_with("mia ")).all(|line| line.ends_with("Revoked")),
        "{listed}"
    );
    // Credentials issued after the revocation are valid.
    KubeconfigUser::with(&fleet, "hub-us", "mia", "viewer").at("hub-eu", &["auth", "whoami"]).ok();
    assert!(takes(&token(&["--at", "hubs"]), "hub-us"));
}

#[test]
fn lowering_a_role_invalidates_only_the_old_certificate_at_every_node() {
    let fleet = TestFleet::of_two_regions();
    let before = KubeconfigUser::with(&fleet, "hub-eu", "mia", "operator");
    let ann = KubeconfigUser::with(&fleet, "hub-eu", "ann", "operator");
    let viewer = KubeconfigUser::with(&fleet, "hub-eu", "mia", "viewer@acme");
    let goes = |person: &KubeconfigUser<'_>, node: &str| person.at(node, &["auth", "whoami"]).code == 0;
    // Certificate times have one-second resolution, so the first may appear as recent as the second.
    let mut after = None;
    until("a certificate that says less ends the earlier one", || {
        after = Some(KubeconfigUser::with(&fleet, "hub-us", "mia", "viewer"));
        ["hub-eu", "hub-us"].iter().all(|node| !goes(&before, node))
    });
    let after = after.unwrap();
    for node in ["hub-eu", "hub-us"] {
        assert!(goes(&after, node) && goes(&ann, node) && goes(&viewer, node), "{node}");
        before.at(node, &["get", "sites"]).refused(1, &["certificate"]);
    }
}

#[test]
fn admin_token_can_be_restricted_to_hubs() {
    if !crate::rig::has_curl() {
        return;
    }
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let create = ["token", "create", "--user", "boss", "--role", "admin"];
    let everywhere = fleet.cli("hub-eu", &create).ok();
    assert!(everywhere.stderr.contains("--at hubs"), "{everywhere:?}");
    let at_hubs = fleet.cli("hub-eu", &[&create[..], &["--at", "hubs"]].concat()).ok();
    assert!(!at_hubs.stderr.contains("--at hubs"), "{at_hubs:?}");
    let asks = |token: &str, node: &str| fleet.curl_with(token.trim(), node, "GET", "/v1/whoami", "");
    assert_eq!((asks(&everywhere.stdout, "hub-eu").0, asks(&everywhere.stdout, "store-01").0), (200, 200));
    assert_eq!(asks(&at_hubs.stdout, "hub-eu").0, 200);
    let (status, answer) = asks(&at_hubs.stdout, "store-01");
    assert!(status == 401 && answer.contains("valid at hubs only"), "{answer}");
    // The CLI itself refuses to send the token to an edge.
    let kubeconfig = fleet.cli("store-01", &["kubeconfig", "--token", at_hubs.stdout.trim()]).ok().stdout;
    let mut whoami = Command::new(driftless());
    whoami.args(["--kubeconfig", &fleet.file("boss.kubeconfig", &kubeconfig), "auth", "whoami"]);
    CommandResult::of_command(&mut whoami, "").refused(1, &["it was not sent"]);
}

#[test]
fn namespace_admin_creates_and_revokes_tokens_only_within_the_namespace() {
    let fleet = TestFleet::new();
    let boss = KubeconfigUser::with(&fleet, "hub-eu", "boss", "admin@acme");
    let create = |arguments: &[&str]| boss.at("hub-eu", &[&["token", "create"], arguments].concat());
    create(&["--role", "edge", "--site", "store-1"]).ok();
    create(&["--user", "ci", "--role", "operator@acme"]).ok();
    for further in [
        &["--role", "hub"][..],
        &["--role", "edge", "--site", "store-1", "-n", "umbrella"],
        &["--user", "ci", "--role", "viewer@acme", "--role", "viewer"],
        &["--user", "ci", "--role", "admin@umbrella"],
    ] {
        create(further).refused(1, &["does not let it administer"]);
    }
    // Nor can the administrator use the name of a user who has roles outside the namespace.
    KubeconfigUser::with(&fleet, "hub-eu", "chief", "operator").at("hub-eu", &["auth", "whoami"]).ok();
    for taken in ["chief", "admin"] {
        create(&["--user", taken, "--role", "viewer@acme"]).refused(1, &["choose another name"]);
    }
    fleet.cli("hub-eu", &["token", "create", "--role", "edge", "--site", "hidden", "-n", "umbrella"]).ok();
    let listed = boss.at("hub-eu", &["token", "list", "--no-headers"]).ok().stdout;
    assert!(listed.lines().count() == 2 && !listed.contains("hidden"), "{listed}");
    for line in listed.lines() {
        boss.at("hub-eu", &["token", "revoke", line.split(' ').next().unwrap()]).ok();
    }
    let all = fleet.json("hub-eu", &["token", "list"]);
    let hidden = all["tokens"].as_array().unwrap().iter().find(|token| token["state"] == "Usable").unwrap();
    boss.at("hub-eu", &["token", "revoke", hidden["id"].as_str().unwrap()]).refused(1, &["administer"]);
}

#[test]
fn callers_cannot_impersonate_others() {
    if !crate::rig::has_curl() {
        return;
    }
    let fleet = TestFleet::new();
    let identity = fleet.path("hub-eu/identity");
    let file = |name: &str| identity.join(name).display().to_string();
    let credentials = ["--cert", &file("operator.pem"), "--key", &file("operator.key")].map(str::to_owned);
    for header in ["Impersonate-User: user/viewer", "impersonate-group: viewers", "Impersonate-Extra-Why: x"]
    {
        let asked = [&credentials[..], &["-H".to_owned(), header.to_owned()]].concat();
        let (status, answer) = fleet.curl_as(&asked, "hub-eu", "GET", "/v1/whoami", "").unwrap();
        assert!(status == 403 && answer.contains("may not impersonate others"), "{header}: {answer}");
    }
}

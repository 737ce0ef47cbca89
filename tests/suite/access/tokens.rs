//! Service accounts that call the API with an access token: a script with curl, a CI job with kubectl, and Prometheus.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use crate::rig::{CommandResult, TestFleet, until};

const PROFILES: &str = "/apis/driftless.dev/v1/namespaces/acme/profiles";
const OF_ACME: &str = r#"{
  "apiVersion": "driftless.dev/v1", "kind": "Profile", "metadata": {"name": "store-base", "namespace": "acme"},
  "spec": {"priority": 100, "selector": {"matchLabels": {"class": "store"}}, "values": {"pos": {"replicas": 2}}}
}"#;

#[test]
fn a_token_works_at_every_node_within_its_roles_until_its_revocation() {
    if !crate::rig::has_curl() {
        return;
    }
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-eu", "store-01");
    let token = access(&fleet, "hub-eu", &["--user", "ci", "--role", "viewer", "--role", "operator@acme"]);
    for node in ["hub-eu", "hub-us", "store-01"] {
        let (status, whoami) = fleet.curl_with(&token, node, "GET", "/v1/whoami", "");
        assert!(status == 200 && whoami.contains("user/ci"), "{node}: {whoami}");
    }
    let (status, answer) = fleet.curl_with(&token, "hub-us", "POST", PROFILES, OF_ACME);
    assert_eq!(status, 201, "{answer}");
    let history = fleet.cli("hub-us", &["history", "profile/store-base", "-n", "acme"]).ok().stdout;
    assert!(history.contains("user/ci"), "{history}");
    let elsewhere = PROFILES.replace("acme", "default");
    let (status, answer) =
        fleet.curl_with(&token, "hub-us", "POST", &elsewhere, &OF_ACME.replace("acme", "default"));
    assert_eq!(status, 403, "{answer}");
    assert_eq!(fleet.curl_with(&token, "hub-us", "GET", "/v1/tokens", "").0, 403);

    // The request that Prometheus sends.
    let (status, metrics) = fleet.curl_with(&token, "store-01", "GET", "/metrics", "");
    assert!(status == 200 && metrics.contains("driftless_ready 1"), "{metrics}");

    let listed = fleet.cli("hub-eu", &["token", "list"]).ok().stdout;
    assert!(listed.contains("viewer,operator@acme") && listed.contains("user/ci"), "{listed}");
    // The other hub did not issue the token, so it needs the token itself to revoke it.
    let id = fleet.json("hub-eu", &["token", "list"])["tokens"][0]["id"].as_str().unwrap().to_owned();
    fleet.cli("hub-us", &["token", "revoke", &id]).refused(1, &["minted no token"]);
    let file = fleet.file("ci.token", &token);
    fleet.cli("hub-us", &["token", "revoke", &format!("@{file}")]).ok();
    let (status, answer) = fleet.curl_with(&token, "hub-us", "GET", "/v1/whoami", "");
    assert!(status == 401 && answer.contains("revoked"), "{answer}");
    until("every node refuses the token", || {
        ["hub-eu", "store-01"]
            .iter()
            .all(|node| fleet.curl_with(&token, node, "GET", "/v1/whoami", "").0 == 401)
    });
    let short = access(&fleet, "hub-eu", &["--user", "ci", "--role", "viewer", "--ttl", "1s"]);
    until("a token ends when it says", || {
        let (status, answer) = fleet.curl_with(&short, "hub-eu", "GET", "/v1/whoami", "");
        status == 401 && answer.contains("expired")
    });
    // The revocation survives a restart of the hub.
    fleet.node("hub-us").stop();
    fleet.node("hub-us").restart();
    assert_eq!(fleet.curl_with(&token, "hub-us", "GET", "/v1/whoami", "").0, 401);
}

#[test]
fn kubectl_and_our_own_client_work_with_a_token() {
    let fleet = TestFleet::new();
    let token = access(&fleet, "hub-eu", &["--user", "ci", "--role", "operator"]);
    let file = fleet.file("ci.token", &token);
    let made = fleet.cli("hub-eu", &["kubeconfig", "--token", &format!("@{file}")]).ok().stdout;
    assert!(made.contains("token:") && !made.contains("client-key"), "{made}");
    let kubeconfig = fleet.file("ci.kubeconfig", &made);
    let mut own = Command::new(crate::rig::driftless());
    own.args(["--kubeconfig", &kubeconfig, "auth", "whoami"]);
    let whoami = CommandResult::of_command(&mut own, "").ok().stdout;
    assert!(whoami.contains("user/ci"), "{whoami}");

    let kubectl = std::env::var("KUBECTL").unwrap_or_else(|_| "kubectl".to_owned());
    let kubectl = kubectl.split(':').next().unwrap_or_default().to_owned();
    if Command::new(&kubectl).args(["version", "--client"]).output().is_err() {
        return eprintln!("no kubectl here: passed without it");
    }
    let does = |arguments: &[&str], input: &str| {
        let mut command = Command::new(&kubectl);
        command.args(["--kubeconfig", &kubeconfig]).args(arguments);
        CommandResult::of_command(&mut command, input).ok().stdout
    };
    assert!(does(&["apply", "-f", "-"], OF_ACME).contains("created"));
    assert!(does(&["get", "profiles", "-n", "acme"], "").contains("store-base"));
    let history = fleet.cli("hub-eu", &["history", "profile/store-base", "-n", "acme"]).ok().stdout;
    assert!(history.contains("user/ci"), "{history}");
}

#[test]
fn watch_ends_when_its_credential_is_revoked() {
    let fleet = TestFleet::new();
    fleet.apply("hub-eu", crate::rig::PROFILE).ok();
    let token = access(&fleet, "hub-eu", &["--user", "ci", "--role", "viewer"]);
    let made = fleet.cli("hub-eu", &["kubeconfig", "--token", &token]).ok().stdout;
    let kubeconfig = fleet.file("ci.kubeconfig", &made);
    let mut command = Command::new(crate::rig::driftless());
    command.args(["--kubeconfig", &kubeconfig, "get", "profiles", "--watch", "-o", "name"]);
    crate::rig::without_settings(&mut command);
    let mut watch = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut shown = String::new();
    BufReader::new(watch.stdout.as_mut().unwrap()).read_line(&mut shown).unwrap();
    assert!(shown.contains("store-base"), "{shown}");
    fleet.cli("hub-eu", &["token", "revoke", &format!("@{}", fleet.file("ci.token", &token))]).ok();
    let ended = watch.wait_with_output().unwrap();
    let why = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success() && why.contains("revoked or has expired"), "{why}");
}

#[test]
fn revoked_hubs_credentials_are_rejected_and_its_sites_keep_working() {
    if !crate::rig::has_curl() {
        return;
    }
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-us", "store-01");
    let token = access(&fleet, "hub-us", &["--user", "ci", "--role", "admin"]);
    let certificate = fleet.cli("hub-us", &["kubeconfig", "--user", "eve", "--role", "admin"]).ok().stdout;
    let certificate = certificate.replace(&fleet.url("hub-us"), &fleet.url("hub-eu"));
    let kubeconfig = fleet.file("eve.kubeconfig", &certificate);
    let as_eve = || {
        let mut command = Command::new(crate::rig::driftless());
        CommandResult::of_command(command.args(["--kubeconfig", &kubeconfig, "auth", "whoami"]), "")
    };
    as_eve().ok();
    fleet.wait_for_field("hub-eu", "hubstatus/hub-us", ".metadata.name", "hub-us");
    assert_eq!(fleet.curl_with(&token, "hub-eu", "GET", "/v1/whoami", "").0, 200);

    fleet.cli("hub-eu", &["revoke", "--hub", "hub-us", "--reason", "stolen"]).ok();
    fleet.node("hub-us").kill();
    as_eve().refused(1, &["certificate"]);
    let (status, answer) = fleet.curl_with(&token, "hub-eu", "GET", "/v1/whoami", "");
    assert!(status == 401 && answer.contains("revoked"), "{answer}");
    // The site's certificate was also issued by that hub, but the site keeps its access because it is enrolled.
    fleet.node("store-01").stop();
    fleet.node("store-01").restart();
    fleet.apply("hub-eu", crate::rig::PROFILE).ok();
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.priority", "100");
    fleet.cli("store-01", &["auth", "whoami"]).ok();
}

#[test]
fn stolen_machines_credentials_are_rejected_at_other_nodes() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let hub = fleet.url("hub-eu");
    let at_the_hub = || fleet.cli("store-01", &["--server", &hub, "get", "sites"]);
    at_the_hub().ok();
    fleet.cli("store-01", &["--server", &hub, "get", "profiles", "-n", "acme"]).refused(1, &["Forbidden"]);
    fleet.cli("hub-eu", &["revoke", "--site", "store-01", "--reason", "stolen"]).ok();
    at_the_hub().refused(1, &["certificate"]);
    // The site's own node still accepts the credentials, because the thief controls that machine.
    fleet.cli("store-01", &["auth", "whoami"]).ok();
}

#[test]
fn site_caller_cannot_read_another_site_at_a_hub() {
    let mut fleet = TestFleet::new();
    for site in ["store-01", "store-02"] {
        fleet.edge("hub-eu", site);
        fleet.apply(site, &crate::rig::MACHINE.replace("store-01", site)).ok();
        fleet.wait_for_field("hub-eu", &format!("machine/{site}.till-1"), ".spec.capacity.cpu", "4");
    }
    let hub = fleet.url("hub-eu");
    let ask = |arguments: &[&str]| fleet.cli("store-01", &[&["--server", &hub], arguments].concat());
    let sites = ask(&["get", "sites"]).ok().stdout;
    assert!(sites.contains("store-02"), "programs rely on the list: {sites}");
    let machines = ask(&["get", "machines"]).ok().stdout;
    assert!(machines.contains("store-01.till-1") && !machines.contains("store-02"), "{machines}");
    for of_the_other in [
        &["get", "machine/store-02.till-1"][..],
        &["history", "machine/store-02.till-1"],
        &["history", "member/store-02.n1"],
        &["resolve", "site/store-02"],
        &["why", "site/store-02", "a"],
        &["render", "site/store-02"],
    ] {
        ask(of_the_other).refused(1, &["may not read the resources of other sites"]);
    }
    let audit = ask(&["audit", "--all", "-o", "json"]).ok().stdout;
    assert!(audit.contains("store-01.till-1") && !audit.contains("store-02.till-1"), "{audit}");
}

/// A hub can issue credentials with any name and role, so those must not be a substitute for the authority's signature.
#[test]
fn authority_signs_only_for_users_authenticated_by_its_own_hub() {
    let fleet = TestFleet::of_two_regions();
    let hub = fleet.url("hub-eu");
    let others = |arguments: &[&str]| fleet.cli("hub-us", &[&["--server", &hub], arguments].concat());
    others(&["get", "sites"]).ok();
    for signed in [
        &["token", "create", "--role", "hub"][..],
        &["token", "create", "--user", "eve", "--role", "admin"],
        &["revoke", "--hub", "hub-eu"],
        &["site", "decommission", "store-01"],
    ] {
        others(signed)
            .refused(1, &["the fleet's authority", "credentials of hub-eu", "driftless kubeconfig"]);
    }
    for asked in [["post", "/v1/revoke"], ["post", "/v1/decommission"], ["get", "/v1/snapshot?keys=true"]] {
        assert_eq!(others(&[&["auth", "can-i"], &asked[..]].concat()).code, 1, "{asked:?}");
        fleet.cli("hub-eu", &[&["auth", "can-i"], &asked[..]].concat()).ok();
    }
    others(&["token", "create", "--role", "edge", "--site", "store-01"]).ok();
    let made = fleet.cli("hub-eu", &["kubeconfig", "--user", "mia", "--role", "admin"]).ok().stdout;
    let kubeconfig = fleet.file("mia.kubeconfig", &made);
    let mut mia = Command::new(crate::rig::driftless());
    mia.args(["--kubeconfig", &kubeconfig, "token", "create", "--role", "hub"]);
    CommandResult::of_command(&mut mia, "").ok();
}

/// A user name proves nothing; only possession of a key does.
#[test]
fn user_named_admin_cannot_export_private_keys() {
    if !crate::rig::has_curl() {
        return;
    }
    let fleet = TestFleet::new();
    let namesake = access(&fleet, "hub-eu", &["--user", "admin", "--role", "admin"]);
    let (status, answer) = fleet.curl_with(&namesake, "hub-eu", "GET", "/v1/snapshot?keys=true", "");
    assert!(status == 403 && answer.contains("admin.kubeconfig of its data directory"), "{answer}");
    let file = fleet.path("own.snapshot").display().to_string();
    fleet.cli("hub-eu", &["snapshot", "save", &file, "--with-keys"]).ok();
}

#[test]
fn site_text_cannot_control_terminals_and_store_is_private_to_its_owner() {
    use std::os::unix::fs::PermissionsExt as _;
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let evil = r#"{"metadata":{"annotations":{"note":"\u001b]0;owned\u0007\u009b2J\r"}}}"#;
    fleet.apply("store-01", crate::rig::MACHINE).ok();
    let reason = "--reason=\u{1b}[2Jgone";
    fleet.cli("store-01", &["patch", "machine", "store-01.till-1", "-p", evil, reason]).ok();
    fleet.wait_for_field("hub-eu", "machine/store-01.till-1", ".spec.capacity.cpu", "4");
    let name = "machine/store-01.till-1";
    for shown in [&["history", name][..], &["blame", name], &["describe", name], &["audit", "--all"]] {
        until("the hub shows the change", || fleet.cli("hub-eu", shown).ok().stdout.contains("gone"));
        let shown = fleet.cli("hub-eu", shown).ok().stdout;
        let steers = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
        assert!(!shown.contains(steers), "{shown:?}");
    }
    for node in ["hub-eu", "store-01"] {
        let mode = std::fs::metadata(fleet.path(node)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "{node}");
    }
}

/// Operators often try a hub on one machine first, and open it to others later.
#[test]
fn hub_is_reachable_by_advertised_name_set_after_first_start() {
    let mut fleet = TestFleet::new();
    let port = fleet.node("hub-eu").quic.rsplit_once(':').unwrap().1.to_owned();
    fleet.node("hub-eu").stop();
    let elsewhere = format!("127.0.0.2:{port}");
    fleet.node("hub-eu").add_arguments(&["--advertise", &elsewhere, "--api", "0.0.0.0:0"]);
    fleet.node("hub-eu").restart();
    let server = fleet.url("hub-eu").replace("127.0.0.1", "127.0.0.2");
    fleet.wait_for_field("hub-eu", "hubstatus/hub-eu", ".spec.api", &server);

    let asked = ["kubeconfig", "--user", "mia", "--role", "viewer"];
    let here = fleet.cli("hub-eu", &asked).ok();
    assert!(
        here.stderr.contains("only this machine reaches") && here.stdout.contains("127.0.0.1"),
        "{here:?}"
    );
    let made = fleet.cli("hub-eu", &[&asked[..], &["--server", &server]].concat()).ok();
    assert_eq!(made.stderr, "");
    let kubeconfig = fleet.file("mia.kubeconfig", &made.stdout);
    let mut command = Command::new(crate::rig::driftless());
    let whoami =
        CommandResult::of_command(command.args(["--kubeconfig", &kubeconfig, "auth", "whoami"]), "").ok();
    assert!(whoami.stdout.contains("user/mia"), "{whoami:?}");
}

/// Returns a new access token issued by a hub.
fn access(fleet: &TestFleet, hub: &str, arguments: &[&str]) -> String {
    fleet.cli(hub, &[&["token", "create"], arguments].concat()).ok().stdout.trim().to_owned()
}

//! Checks where revoked and replaced credentials are accepted (at hubs, at their own site and at another site) against
//! the table in `docs/reference/roles.md`.

use std::process::{Child, Command, Stdio};

use driftless::api::{RoutePermission, rules};
use driftless::cli::client::{ClientError, ClientRequest, NodeClient};
use driftless::identity::{ClientConfig, read_kubeconfig};
use driftless_core::testing::reference_page;
use serde_json::Value;

use crate::rig::{PROFILE, TestFleet, TestNode, failed_start, until};

/// The edge of a site that is unaffected by any revocation.
const BYSTANDER: &str = "kiosk";
/// Paths used to test a credential: one in the API and one in the registry.
const PROBES: [&str; 2] = ["/apis/driftless.dev/v1/namespaces/default/profiles", "/v2/"];

/// A credential under test, with its row in `docs/reference/roles.md` and a valid node of its own site.
struct TestedCredential {
    row: &'static str,
    config: ClientConfig,
    own_site: Option<&'static str>,
}

#[test]
fn revoked_credentials_are_refused_at_hubs_at_their_site_and_at_other_sites() {
    if !crate::rig::has_curl() {
        return;
    }
    let mut fleet = TestFleet::of_two_regions();
    fleet.hub("hub-ap", "ap");
    for site in [BYSTANDER, "robbed", "swapped", "closed", "copied"] {
        fleet.edge("hub-eu", site);
    }
    fleet.edge_beside("hub-eu", "robbed", "n2");
    let mut credentials = issued_before(&fleet);
    until("all credentials work", || credentials.iter().all(|one| accepts(&fleet, BYSTANDER, &one.config)));
    let mut watch = start_watch(&fleet, "robbed");

    fleet.cli("hub-eu", &["revoke", "--site", "robbed", "--node", "n1"]).ok();
    fleet.cli("hub-eu", &["revoke", "--hub", "hub-ap"]).ok();
    let token =
        fleet.file("swapped.token", &fleet.cli("hub-eu", &["site", "replace", "swapped"]).ok().stdout);
    fleet.replace("swapped", token.as_ref());
    fleet.cli("hub-eu", &["site", "decommission", "closed", "--online"]).ok();
    let token = fleet.token(&["--role", "edge", "--site", "closed"]);
    fleet.replace("closed", &token);
    let token = format!("@{}", fleet.token(&["--role", "edge", "--site", "copied"]).display());
    fleet.cli("copied", &["rekey", "--stolen", "--join", &token]).ok();
    fleet.node("copied").stop();
    fleet.node("copied").restart();
    for site in ["swapped", "closed", "copied"] {
        credentials.extend(of_edge(&fleet, "The new node after any of these", site, site));
    }

    let nodes = |one: &TestedCredential| [Some("hub-eu"), Some("hub-us"), one.own_site, Some(BYSTANDER)];
    for credential in &credentials {
        let [at_hubs, at_own_site, at_other_site] = expected(credential.row);
        for (node, expected) in
            nodes(credential).into_iter().zip([at_hubs, at_hubs, at_own_site, at_other_site])
        {
            let Some(node) = node else { continue };
            until(&format!("{node} accepts {}: {expected}", credential.row), || {
                accepts(&fleet, node, &credential.config) == expected
            });
        }
    }
    // All revocations have now reached every node, and none may have invalidated a valid credential.
    for credential in &credentials {
        let is_valid = expected(credential.row) == [true; 3];
        for node in nodes(credential).into_iter().flatten() {
            let answers =
                statuses(&fleet, node, &credential.config, PROBES.map(|path| ("GET", path.to_owned())));
            assert_eq!(answers, [if is_valid { 200 } else { 401 }; 2], "{} at {node}", credential.row);
        }
    }
    for node in ["hub-us", "robbed.n2", BYSTANDER] {
        let answers = statuses(&fleet, node, &credentials[0].config, guarded_routes());
        assert!(answers.len() > 80 && answers.iter().all(|code| *code == 401), "{node}: {answers:?}");
    }
    until("the running watch ends", || watch.try_wait().unwrap().is_some());
}

#[test]
fn a_decommissioned_node_gets_no_session_at_another_site_and_its_bundles_are_refused() {
    let mut fleet = TestFleet::new();
    let bystander = fleet.edge("hub-eu", BYSTANDER).quic.clone();
    fleet.edge("hub-eu", "closed");
    let bundle = fleet.path("closed.bundle").display().to_string();
    fleet.cli("closed", &["bundle", "export", "--full", "-o", &bundle]).ok();
    let [admin, _] = of_edge(&fleet, "", "closed", "closed");
    fleet.node("closed").stop();

    fleet.cli("hub-eu", &["site", "decommission", "closed", "--online"]).ok();
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.wait_for_field(BYSTANDER, "profile/store-base", ".spec.priority", "100");
    until("the other site has heard of it", || !accepts(&fleet, BYSTANDER, &admin.config));
    fleet.cli(BYSTANDER, &["bundle", "import", &bundle]).refused(1, &["revoked"]);
    fleet.node("closed").add_arguments(&["--peer", &bystander]);
    fleet.node("closed").restart();
    until("the other site refuses the session", || {
        fleet.node(BYSTANDER).log().contains("a peer was refused")
    });
    fleet.cli("closed", &["get", "profile/store-base"]).refused(1, &["not found"]);
}

#[test]
fn revoking_a_node_invalidates_remaining_uses_of_its_join_token() {
    let mut fleet = TestFleet::new();
    for (site, command) in [
        ("stolen", &["revoke", "--site", "stolen"][..]),
        ("closed", &["site", "decommission", "closed", "--online"]),
    ] {
        let arguments = ["--role", "edge", "--site", site, "--uses", "2"];
        let [used, unused] = [fleet.token(&arguments), fleet.token(&arguments)];
        fleet.edge_with(site, &used).stop();
        fleet.cli("hub-eu", command).ok();

        let join = format!("@{}", used.display());
        failed_start(&fleet.path(&format!("{site}-thief")), &["edge", "--node", "n2", "--join", &join])
            .refused(1, &["the token was revoked"]);
        let join = ["edge", "--node", "n3", "--join", &format!("@{}", unused.display())].map(str::to_owned);
        TestNode::start("new", fleet.path(&format!("{site}-new")), Default::default(), join.to_vec()).stop();
    }
    assert_eq!(fleet.cli("hub-eu", &["token", "list"]).ok().stdout.matches("Revoked").count(), 2);
}

/// Returns the credentials that exist before the revocations.
fn issued_before(fleet: &TestFleet) -> Vec<TestedCredential> {
    let mut credentials = vec![];
    for (row, node, own_site) in [
        ("A node after `revoke`", "robbed", "robbed.n2"),
        ("Another node of its site", "robbed.n2", "robbed.n2"),
        ("The old node after `site replace`", "swapped", "swapped"),
        ("A node after `site decommission`", "closed", "closed"),
        ("The old key after `rekey --stolen`", "copied", "copied"),
    ] {
        credentials.extend(of_edge(fleet, row, node, own_site));
    }
    let token = fleet.cli("hub-ap", &["token", "create", "--user", "ci", "--role", "viewer"]).ok().stdout;
    let made = [["--token", token.trim()].as_slice(), &["--user", "ines", "--role", "viewer"]].map(|asked| {
        let text = fleet.cli("hub-ap", &[&["kubeconfig"], asked].concat()).ok().stdout;
        read_kubeconfig(fleet.file("made.kubeconfig", &text).as_ref(), None).unwrap()
    });
    let configs = made.into_iter().chain(own_credentials(fleet, "hub-ap"));
    let row = "A hub after `revoke`, and all that it issued";
    credentials.extend(configs.map(|config| TestedCredential { row, config, own_site: None }));
    credentials
}

fn of_edge(
    fleet: &TestFleet,
    row: &'static str,
    node: &str,
    own_site: &'static str,
) -> [TestedCredential; 2] {
    own_credentials(fleet, node).map(|config| TestedCredential { row, config, own_site: Some(own_site) })
}

/// Returns a node's `admin.kubeconfig`, and its node certificate as a client certificate.
fn own_credentials(fleet: &TestFleet, node: &str) -> [ClientConfig; 2] {
    let admin = read_kubeconfig(&fleet.path(node).join("admin.kubeconfig"), None).unwrap();
    let read =
        |name: &str| Some(std::fs::read_to_string(fleet.path(node).join("identity").join(name)).unwrap());
    [
        admin.clone(),
        ClientConfig { client_cert_pem: read("node.pem"), client_key_pem: read("node.key"), ..admin },
    ]
}

/// Returns whether, according to a row of the table, hubs, the own site and other sites accept a credential.
fn expected(row: &str) -> [bool; 3] {
    let page = reference_page("roles.md");
    let cells = page.lines().find_map(|line| line.strip_prefix(&format!("| {row} | ")));
    let cells =
        cells.unwrap_or_else(|| panic!("docs/reference/roles.md has no row {row:?}")).trim_end_matches(" |");
    cells.split(" | ").map(|cell| cell == "Accepted").collect::<Vec<_>>().try_into().unwrap()
}

/// Returns a request for each route that needs a credential.
fn guarded_routes() -> Vec<(&'static str, String)> {
    let guarded = rules().iter().filter(|rule| rule.needs != RoutePermission::Nothing);
    guarded.map(|rule| (rule.method.as_str(), rule.path.replace(['{', '}'], ""))).collect()
}

fn accepts(fleet: &TestFleet, node: &str, config: &ClientConfig) -> bool {
    statuses(fleet, node, config, [("GET", PROBES[0].to_owned())]) == [200]
}

/// Sends requests to a node, and returns their status codes.
fn statuses(
    fleet: &TestFleet,
    node: &str,
    config: &ClientConfig,
    requests: impl IntoIterator<Item = (&'static str, String)>,
) -> Vec<u16> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = NodeClient::new(&ClientConfig { server: fleet.url(node), ..config.clone() }).unwrap();
        let mut codes = vec![];
        for (method, path) in requests {
            let ask = match method {
                "GET" => ClientRequest::get(&path),
                method => ClientRequest::send(method.parse().unwrap(), &path, &Value::Null),
            };
            codes.push(match client.answer(ask).await {
                Ok(_) => 200,
                Err(ClientError::Refused(refusal)) => refusal.code,
                Err(error) => panic!("{method} {path} at {node}: {error}"),
            });
        }
        codes
    })
}

/// Starts a watch at the bystander with an edge's `admin.kubeconfig`, and waits for the response headers.
fn start_watch(fleet: &TestFleet, node: &str) -> Child {
    let head = fleet.path("watch.head");
    let mut curl = Command::new("curl");
    curl.current_dir(fleet.path(node).join("identity")).stdout(Stdio::null());
    curl.args(["-sN", "--cacert", "root.pem", "--cert", "operator.pem", "--key", "operator.key", "-D"])
        .arg(&head);
    let watch = curl.arg(format!("{}{}?watch=true", fleet.url(BYSTANDER), PROBES[0])).spawn().unwrap();
    until("the watch runs", || std::fs::read_to_string(&head).is_ok_and(|head| head.contains(" 200")));
    watch
}

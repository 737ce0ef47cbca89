//! Isolation of two namespaces on one hub: user names and status do not leak between them.

use serde_json::{Value, json};

use crate::rig::{CommandResult, PROFILE, TestFleet, until};

const HUB: &str = "hub-eu";
const TENANTS: [&str; 2] = ["bakery", "garage"];

#[test]
fn namespaces_can_share_a_user_name_and_revoke_it_separately() {
    if !crate::rig::has_curl() {
        return;
    }
    let fleet = TestFleet::new();
    let admins = TENANTS.map(|tenant| {
        let role = format!("admin@{tenant}");
        let made = fleet.cli(HUB, &["kubeconfig", "--user", tenant, "--role", &role]).ok().stdout;
        fleet.file(&format!("{tenant}.kubeconfig"), &made)
    });
    let as_admin = |tenant: usize, arguments: &[&str]| {
        fleet.cli(HUB, &[&["--kubeconfig", &admins[tenant], "-n", TENANTS[tenant]], arguments].concat()).ok()
    };
    let works = |tokens: &[String; 2]| {
        tokens.each_ref().map(|token| fleet.curl_with(token, HUB, "GET", "/v1/whoami", "").0 == 200)
    };
    let create = |user: &str| {
        [0, 1].map(|tenant| {
            let role = format!("viewer@{}", TENANTS[tenant]);
            as_admin(tenant, &["token", "create", "--user", user, "--role", &role]).stdout.trim().to_owned()
        })
    };

    let deployers = create("deployer");
    let listed = as_admin(0, &["access", "list"]).stdout;
    assert!(listed.contains("deployer") && !listed.contains("garage"), "{listed}");
    fleet.cli(HUB, &["access", "revoke", "deployer", "-n", "garage"]).ok();
    assert_eq!(works(&deployers), [true, false]);
    let renewed = create("deployer");
    assert_eq!(works(&renewed), [true, true]);
    fleet.cli(HUB, &["access", "revoke", "deployer"]).ok();
    assert_eq!(works(&renewed), [false, false]);

    // Older releases gave the pull tokens of both namespaces this name.
    let older = create("pull-depot");
    let pulling = [0, 1].map(|tenant| {
        let metadata = json!({"name": "depot", "annotations": {"driftless.dev/addresses": format!("depot-{tenant}.example")}});
        let site = json!({"apiVersion": "driftless.dev/v1", "kind": "Site", "metadata": metadata, "spec": {}});
        fleet.cli_with(HUB, &["apply", "-f", "-", "-n", TENANTS[tenant]], &site.to_string()).ok();
        password_of(&as_admin(tenant, &["registry", "settings", "k3s", "--site", "depot"]))
    });
    fleet.cli(HUB, &["access", "revoke", "pull-depot"]).refused(1, &["bakery, garage", "--namespace"]);
    assert_eq!((works(&older), works(&pulling)), ([true, true], [true, true]));
    fleet.cli(HUB, &["access", "revoke", "pull-depot", "-n", "bakery"]).ok();
    assert_eq!((works(&older), works(&pulling)), ([false, true], [false, true]));
    let whoami: Value =
        serde_json::from_str(&fleet.curl_with(&pulling[1], HUB, "GET", "/v1/whoami", "").1).unwrap();
    fleet.cli(HUB, &["access", "revoke", whoami["name"].as_str().unwrap().trim_start_matches("user/")]).ok();
    assert_eq!((works(&older), works(&pulling)), ([false, true], [false, false]));
}

#[test]
fn a_site_sees_only_its_namespace_in_the_status_of_a_hub() {
    let mut fleet = TestFleet::new();
    for tenant in TENANTS {
        let token = fleet.token(&["-n", tenant, "--role", "edge", "--site", &format!("{tenant}-1")]);
        fleet.edge_without_waiting(&format!("{tenant}-1"), &token);
        let profile = PROFILE.replace("store-base", &format!("{tenant}-base"));
        fleet.cli_with(HUB, &["apply", "-f", "-", "-n", tenant], &profile).ok();
    }
    // The hub's condition about the refused session names the revoked node.
    fleet.cli(HUB, &["revoke", "--site", "garage-1", "-n", "garage"]).ok();
    until("the hub has a condition", || {
        fleet.json(HUB, &["status"])["conditions"].to_string().contains("garage")
    });
    let whole = fleet.json(HUB, &["status"]);
    assert!(whole["changes"].to_string().contains("garage-base") && whole["sites"]["total"] == 2, "{whole}");

    let hub = fleet.url(HUB);
    let own = fleet.json("bakery-1", &["--server", &hub, "status"]);
    assert!(
        own["changes"].to_string().contains("bakery-base") && !own.to_string().contains("garage"),
        "{own}"
    );
    assert_eq!((&own["sites"]["total"], &own["profiles"]), (&json!(1), &json!(1)), "{own}");
    let drift: u64 = own["drift"].as_object().unwrap().values().filter_map(Value::as_u64).sum();
    assert_eq!(drift, 1, "{own}");
}

/// Extracts the access token from the output of `registry settings k3s`.
fn password_of(settings: &CommandResult) -> String {
    let (_, rest) = settings.stdout.split_once("password: \"").unwrap();
    rest.split_once('"').unwrap().0.to_owned()
}

//! The state of the fleet that the golden files show.
//!
//! | node or site | state |
//! | --- | --- |
//! | `hub-eu`, `hub-us` | connected, after a partition that left a conflict |
//! | `store-01` | connected; its hook succeeds; it has drift, a machine and a local override |
//! | `store-02` | connected; its hook fails; a write of its override is denied |
//! | `store-03` | never connected |
//!
//! Each step waits for the replication of the previous one, so that the order of events is the same in every run.

use std::time::Duration;

use serde_json::json;

use super::client::request;
use super::recorder::Recorder;
use crate::rig::{TestFleet, sleep_for, until};

pub(super) const HUB: &str = "hub-eu";
pub(super) const OTHER_HUB: &str = "hub-us";
pub(super) const EDGE: &str = "store-01";
pub(super) const FAILING_EDGE: &str = "store-02";

const SITES: &str = "
apiVersion: driftless.dev/v1
kind: Site
metadata: {name: store-01, labels: {class: store, country: nl, canary: 'true'}}
spec:
  region: eu
  vars: {tills: 3}
  localOverride: {allow: true, paths: [pos.mode]}
---
apiVersion: driftless.dev/v1
kind: Site
metadata: {name: store-02, labels: {class: store, country: de}}
spec: {region: eu}
---
apiVersion: driftless.dev/v1
kind: Site
metadata: {name: store-03, labels: {class: store, country: nl}}
spec: {region: us, fallbackRegions: [eu]}
";

const BASE_PROFILE: &str = "
apiVersion: driftless.dev/v1
kind: Profile
metadata:
  name: base
  labels: {team: retail}
  annotations: {driftless.dev/drift: Inform}
spec:
  priority: 100
  selector: {matchLabels: {class: store}}
  apps: [{app: pos, channel: stable}]
  variables: [{name: tills, type: integer, default: 2, max: 40}]
  listKeys: {users: name}
  values:
    pos: {replicas: 2, mode: normal, tills: '${tills}', tax: 0.21, debug: false, banner: '', note: {$null: true}}
    net: {policy: deny, dns: [10.0.0.2], routes: []}
    log: {level: info}
    users: [{name: ops, role: admin}]
";

const LAYERS: &str = "
apiVersion: driftless.dev/v1
kind: Profile
metadata: {name: canary}
spec:
  priority: 200
  selector: {matchExpressions: [{key: canary, operator: Exists}]}
  values: {screen: {theme: light}}
---
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: netherlands}
spec:
  reason: local tax
  permanent: true
  selector: {matchLabels: {country: nl}}
  values: {pos: {tax: 0.09}}
---
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: store-01.tills}
spec: {reason: second till, owner: mia, expiresAt: '2099-01-01T00:00:00Z', values: {pos: {replicas: 4, mode: express}}}
---
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: store-02.net}
spec: {reason: remote support, permanent: true, values: {net: {policy: allow, mtu: 1400}}}
---
apiVersion: driftless.dev/v1
kind: ContentQuota
metadata: {name: default}
spec: {limit: 500MB}
";

const LOCAL_OVERRIDE: &str = "
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: store-01.local}
spec: {reason: the card reader is down, permanent: true, values: {pos: {mode: cash-only}}}
";

const MACHINE: &str = "
apiVersion: driftless.dev/v1
kind: Machine
metadata: {name: store-01.till-1, labels: {role: till}}
spec: {os: linux, arch: arm64, capacity: {cpu: '4', memory: 8Gi}}
status: {conditions: [{type: Ready, status: 'True'}]}
";

const FINISHING_ROLLOUT: &str = "
apiVersion: driftless.dev/v1
kind: Rollout
metadata: {name: dark-theme}
spec:
  subject: {kind: Profile, name: canary}
  coordinator: hub-eu
  waves: [{name: everyone}]
";

const WAITING_ROLLOUT: &str = "
apiVersion: driftless.dev/v1
kind: Rollout
metadata: {name: pos-2}
spec:
  subject: {kind: App, name: pos, channel: stable, to: '2.0'}
  coordinator: hub-eu
  budget: {maxFailed: 1}
  waves:
    - {name: canary, selector: {matchLabels: {canary: 'true'}}, approval: Manual}
    - {name: rest, matchRest: true, soak: 36h}
";

/// Starts both hubs.
pub(super) fn start_fleet() -> TestFleet {
    let fleet = TestFleet::of_two_regions();
    fleet.wait_converged(&[HUB, OTHER_HUB]);
    fleet
}

/// Writes the resources, starts the edges, and waits until the rollouts have reached their final phases.
pub(super) fn populate(recorder: &mut Recorder) {
    write_policy(&recorder.fleet);
    revert_a_change(recorder);
    create_conflict(recorder);
    start_edges(&mut recorder.fleet);
    start_rollouts(&recorder.fleet);
    let fleet = &recorder.fleet;
    fleet.cli(HUB, &["limit", "10"]).ok();
    fleet.file("observed.json", r#"{"values": {"pos": {"replicas": 1}}}"#);
    fleet.wait_for_field(HUB, "driftreport/store-01.n1", ".spec.state", "NonCompliant");
    fleet.file("changed.yaml", &BASE_PROFILE.replace("replicas: 2", "replicas: 3"));
    synchronise(fleet);
}

/// Waits until all nodes store the same events.
pub(super) fn synchronise(fleet: &TestFleet) {
    fleet.wait_converged(&[HUB, OTHER_HUB, EDGE, FAILING_EDGE]);
}

/// Returns the id of the newest event of a resource such as `profiles/default/base`.
pub(super) fn newest_event(fleet: &TestFleet, resource: &str) -> String {
    request(HUB, &format!("GET /v1/trace/{resource}")).send(fleet).string("/event")
}

pub(super) fn patch(fleet: &TestFleet, node: &str, resource: &str, change: &str, reason: &str) {
    fleet.cli(node, &["patch", resource, "-p", change, "--reason", reason]).ok();
}

fn write_policy(fleet: &TestFleet) {
    fleet.apply(HUB, SITES).ok();
    for version in ["1.0", "2.0"] {
        let manifest =
            format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: pos}}\ndata: {{v: '{version}'}}\n");
        let file = fleet.file("pos.yaml", &manifest);
        fleet.cli(HUB, &["catalog", "push", &file, "--app", "pos", "--version", version]).ok();
        until("both hubs store the content", || {
            let release = fleet.json(HUB, &["get", &format!("release/pos.{version}")]);
            release["status"]["heldBy"].as_object().is_some_and(|hubs| hubs.len() == 2)
        });
    }
    fleet.cli_with(HUB, &["apply", "-f", "-", "--reason", "first policy"], BASE_PROFILE).ok();
    fleet.apply(HUB, LAYERS).ok();
    // A hub rejects a new override of an enforced path, so the override has to exist first.
    patch(fleet, HUB, "profile/base", "{spec: {enforced: [net.policy]}}", "security review");
}

fn revert_a_change(recorder: &mut Recorder) {
    // As for the conflict below, `blame` needs a later second than that of the first policy.
    sleep_for(Duration::from_secs(1));
    patch(&recorder.fleet, HUB, "profile/base", "{spec: {values: {pos: {debug: true}}}}", "debugging");
    let event = newest_event(&recorder.fleet, "profiles/default/base");
    recorder.once("revert-dry-run", request(HUB, &format!("POST /v1/revert/{event}?dryRun=All")));
    recorder.once("revert", request(HUB, &format!("POST /v1/revert/{event}?reason=done")));
}

fn create_conflict(recorder: &mut Recorder) {
    recorder.fleet.wait_converged(&[HUB, OTHER_HUB]);
    recorder
        .once("peers-cut", request(HUB, "POST /v1/peers/cut").json(json!({"peer": OTHER_HUB, "for": "10m"})));
    let fleet = &recorder.fleet;
    fleet.cut(OTHER_HUB);
    patch(fleet, OTHER_HUB, "profile/base", "{spec: {values: {log: {level: debug}}}}", "more detail");
    // `blame` attributes a parent line to its newest value, and compares times in whole seconds.
    sleep_for(Duration::from_secs(1));
    // Two writes give this side the greater Lamport time. Otherwise the random event ids would decide the winner.
    patch(fleet, HUB, "profile/base", "{spec: {values: {log: {level: error}}}}", "much less noise");
    patch(fleet, HUB, "profile/base", "{spec: {values: {log: {level: warn}}}}", "less noise");
    recorder.once("peers-heal", request(HUB, "POST /v1/peers/heal").json(json!({"peer": OTHER_HUB})));
    recorder.fleet.heal(OTHER_HUB);
    recorder.fleet.wait_converged(&[HUB, OTHER_HUB]);
}

fn start_edges(fleet: &mut TestFleet) {
    let check = format!("cat {}", fleet.file("observed.json", r#"{"values": {"pos": {"replicas": 4}}}"#));
    start_edge(fleet, EDGE, &["--on-change", "echo reloaded", "--check", &check, "--check-every", "1s"]);
    wait_until_applied(fleet);
    start_edge(fleet, FAILING_EDGE, &["--on-change", "echo no such unit >&2; exit 3"]);
    fleet.wait_for_field(HUB, "site/store-02", ".status.hook.exitCode", "3");
    fleet.apply(EDGE, MACHINE).ok();
    fleet.apply(EDGE, LOCAL_OVERRIDE).ok();
    synchronise(fleet);
    wait_until_applied(fleet);
}

/// Starts an edge, and waits until it has reported its content and its host.
fn start_edge(fleet: &mut TestFleet, site: &str, arguments: &[&str]) {
    fleet.edge_with_arguments(HUB, site, arguments);
    fleet.wait_for_field(HUB, &format!("site/{site}"), ".status.content.state", "Complete");
    fleet.wait_for_field(HUB, &format!("machine/{site}.n1"), ".kind", "Machine");
}

fn start_rollouts(fleet: &TestFleet) {
    let profile = fleet.json(HUB, &["get", "profile/canary"]);
    let edit =
        json!({"spec": {"revision": profile["status"]["revision"], "values": {"screen": {"theme": "dark"}}}});
    patch(fleet, HUB, "profile/canary", &edit.to_string(), "dark theme");
    fleet.apply(HUB, FINISHING_ROLLOUT).ok();
    fleet.cli(HUB, &["rollout", "status", "dark-theme", "--timeout", "60s"]).ok();
    wait_until_applied(fleet);
    fleet.apply(HUB, WAITING_ROLLOUT).ok();
    until("the rollout waits for approval", || {
        fleet
            .cli(HUB, &["rollout", "status", "pos-2", "--watch=false"])
            .stdout
            .to_lowercase()
            .contains("promote")
    });
    wait_until_applied(fleet);
}

/// Waits until the hub knows that `store-01` runs its desired configuration.
pub(super) fn wait_until_applied(fleet: &TestFleet) {
    until("store-01 runs its desired configuration", || {
        let status = &fleet.json(HUB, &["get", "site/store-01"])["status"];
        let active = &status["active"]["configHash"];
        active.is_string() && *active == status["desired"]["configHash"]
    });
}

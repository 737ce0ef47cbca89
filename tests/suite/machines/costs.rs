//! System calls and thread wake-ups per write and per read. The counts do not depend on the machine's speed.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use driftless::cli::client::{ClientRequest, NodeClient};
use driftless::identity::read_kubeconfig;
use driftless_core::testing::skipped;
use serde_json::json;

use crate::rig::{TestFleet, until};

const PROFILE: &str = "/apis/driftless.dev/v1/namespaces/default/profiles/base";
const REQUESTS: u64 = 200;

#[test]
fn patch_costs_one_write_and_one_fsync_and_get_wakes_no_other_thread() {
    let mut fleet = TestFleet::new();
    let site = |number| {
        let labels = json!({"class": if number < 20 { "store" } else { "tower" }});
        json!({"apiVersion": "driftless.dev/v1", "kind": "Site", "metadata": {"name": format!("s{number}"), "labels": labels}})
    };
    let spec = json!({"priority": 1, "selector": {"matchLabels": {"class": "store"}}, "values": {"a": 0}});
    let profile = json!({"apiVersion": "driftless.dev/v1", "kind": "Profile", "metadata": {"name": "base"}, "spec": spec});
    let all: String =
        [profile].into_iter().chain((0..100).map(site)).map(|one| format!("---\n{one}\n")).collect();
    fleet.apply("hub-eu", &all).ok();
    let hub = fleet.node("hub-eu").process_id();
    let client =
        NodeClient::new(&read_kubeconfig(&fleet.path("hub-eu").join("admin.kubeconfig"), None).unwrap())
            .unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let patches = |first: u64| {
        for value in first..first + REQUESTS {
            let patch = json!({"spec": {"values": {"a": value}}});
            let ask = ClientRequest::send_as(
                "PATCH".parse().unwrap(),
                PROFILE,
                "application/merge-patch+json",
                &patch,
            );
            assert_eq!(runtime.block_on(client.json(ask)).unwrap()["status"]["matched"], 20);
        }
    };
    let gets = || {
        (0..REQUESTS).for_each(|_| drop(runtime.block_on(client.json(ClientRequest::get(PROFILE))).unwrap()))
    };
    let each = |count: u64| count as f64 / REQUESTS as f64;

    let before = (wake_ups(hub), written(hub));
    patches(1);
    let (woken_by_patch, bytes) =
        (each(wake_ups(hub).saturating_sub(before.0)), each(written(hub) - before.1));
    let before = wake_ups(hub);
    gets();
    let woken_by_get = each(wake_ups(hub).saturating_sub(before));
    eprintln!(
        "a PATCH: {woken_by_patch} threads woken, {bytes} bytes written; a GET: {woken_by_get} threads woken"
    );
    assert!(woken_by_patch <= 10.0 && woken_by_get <= 4.0 && bytes <= 4_000.0);

    let Some(calls) = system_calls(&fleet, hub, || patches(1_000)) else { return };
    eprintln!("system calls of {REQUESTS} PATCHes: {calls:?}");
    let of = |call: &str| each(calls.get(call).copied().unwrap_or_default());
    // Maintenance adds a few calls each second.
    assert!((1.0..1.2).contains(&of("fdatasync")) && of("sync_file_range") < 0.1 && of("pwrite64") < 2.3);
    assert!(of("openat") < 0.5 && of("clone3") + of("clone") < 0.2);
    assert!(each(calls.values().sum()) <= 30.0);
}

#[test]
fn change_that_a_site_applies_costs_two_fsyncs_of_its_store() {
    let mut fleet = TestFleet::new();
    let edge = fleet.edge_with_arguments("hub-eu", "store-01", &["--on-change", "true"]).process_id();
    let change = |value: u64| {
        let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"a": value}});
        let profile = json!({"apiVersion": "driftless.dev/v1", "kind": "Profile", "metadata": {"name": "base"}, "spec": spec});
        fleet.apply("hub-eu", &profile.to_string()).ok();
        fleet.wait_for_field("hub-eu", "profile/base", ".status.applied", "1");
    };
    change(0);
    // Rendered files use `fsync`. Maintenance can come between an event and its marker, so the best change counts.
    let counts = (1..=6).map(|value| Some(system_calls(&fleet, edge, || change(value))?["fdatasync"]));
    let Some(counts) = counts.collect::<Option<Vec<u64>>>() else { return };
    assert_eq!(counts.iter().min(), Some(&2), "{counts:?}");
}

/// Returns the number of times that a process's threads have slept and been woken.
fn wake_ups(process: u32) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).unwrap();
    // An exiting thread takes its count with it, so idle pool threads can only lower the sum.
    let statuses =
        threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("status")).ok());
    statuses.map(|status| number(&status, "voluntary_ctxt_switches:")).sum()
}

/// Returns the bytes that a process has written to files and sockets.
fn written(process: u32) -> u64 {
    number(&std::fs::read_to_string(format!("/proc/{process}/io")).unwrap(), "wchar:")
}

fn number(text: &str, name: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().parse().unwrap()
}

/// Counts the system calls of a process during some work, by name.
fn system_calls(fleet: &TestFleet, process: u32, work: impl FnOnce()) -> Option<BTreeMap<String, u64>> {
    let counts = fleet.path("counts");
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-c", "-o"]).arg(&counts).args(["-p", &process.to_string()]);
    let mut strace =
        strace.stderr(Stdio::null()).spawn().inspect_err(|_| skipped("strace", "it is not there")).ok()?;
    until("every thread is traced, or must not be", || {
        let mut threads = std::fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten();
        let is_free = |status: String| number(&status, "TracerPid:") == 0;
        !threads.any(|thread| std::fs::read_to_string(thread.path().join("status")).is_ok_and(is_free))
            || strace.try_wait().unwrap().is_some()
    });
    if strace.try_wait().unwrap().is_some() {
        skipped("ptrace", "the system does not let strace look at other processes");
        return None;
    }
    work();
    assert!(Command::new("kill").args(["-INT", &strace.id().to_string()]).status().unwrap().success());
    strace.wait().unwrap();
    // Columns of `strace -c`: share of time, seconds, microseconds per call, calls, optional errors, and name.
    let row = |line: &str| {
        let cells: Vec<&str> = line.split_whitespace().collect();
        Some((cells.last().filter(|name| **name != "total")?.to_string(), cells.get(3)?.parse().ok()?))
    };
    Some(std::fs::read_to_string(counts).unwrap().lines().filter_map(row).collect())
}

//! Smoke tests that run the measurements with real processes at `--quick` sizes, as a user would.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use driftless_core::testing::skipped;
use serde_json::Value;

const BENCH: &str = env!("CARGO_BIN_EXE_driftless-bench");

#[test]
fn peers_measures_installed_systems_and_names_missing_ones() {
    let Some(section) = measured("peers --systems driftless,nats,nats-fsync,etcd,disk") else { return };
    let values = |name| row(&section["tables"][0], name);
    assert_eq!(values("lost an acknowledged write")[0], 0.0);
    assert!(values("all sites run it")[0].as_f64() > Some(0.0));
    assert!(row(&section["tables"][1], "to the disk alone")[0].as_f64() > Some(0.0));
    for (program, columns) in [(BENCH, 0..1), ("nats-server", 1..3), ("etcd", 3..4)] {
        let is_there = is_installed(program, &section);
        for column in columns {
            for name in [
                "on all followers, ms",
                "updates a second",
                "hub CPU per update",
                "driver CPU per update",
                "catch-up of the burst, KiB",
                "have a new change",
            ] {
                assert_eq!(values(name)[column].as_f64() > Some(0.0), is_there, "{program}: {name}");
            }
        }
    }
}

#[test]
fn peers_runs_only_the_selected_systems_and_phases() {
    let command = "peers --systems strict,watchers --phases latency";
    let Some(section) = measured(command) else { return };
    let table = &section["tables"][0];
    assert!(section["command"].as_str().unwrap().contains(command));
    assert_eq!(table["columns"], serde_json::json!(["Driftless, strict", "Driftless, watchers"]));
    assert!(row(table, "on all followers").iter().all(|ms| ms.as_f64() > Some(0.0)), "{table}");
    assert!(!table.to_string().contains("burst"), "{table}");
}

#[test]
#[ignore = "second tier: needs kube-apiserver"]
fn watchers_of_kube_apiserver_receive_every_patch() {
    let Some(section) = measured("peers --systems kubernetes") else { return };
    if is_installed("etcd", &section) && is_installed("kube-apiserver", &section) {
        assert_eq!(row(&section["tables"][0], "events at a watcher")[0], 1.0);
    }
}

#[test]
fn sites_are_patched_watched_and_listed() {
    let Some(section) = measured("sites") else { return };
    assert!(row(&section["tables"][0], "PATCH, CPU").iter().all(|ms| ms.as_f64() > Some(0.0)), "{section}");
    let figures = section["figures"].to_string();
    assert!(figures.contains("memory per site"), "{section}");
    assert_eq!(figures.contains("kubectl get sites"), is_installed("kubectl", &section));
}

#[test]
fn write_measurement_times_every_step() {
    let Some(section) = measured("write") else { return };
    let rows = section["tables"][0]["rows"].as_array().unwrap();
    assert!(rows.len() > 10 && rows.iter().all(|row| row["values"][1].as_f64() > Some(0.0)), "{rows:?}");
}

#[test]
fn crowd_reports_a_change_and_resyncs_after_hub_is_killed() {
    let Some(section) = measured("crowd") else { return };
    assert!(section["figures"].to_string().contains("all sites run it"), "{section}");
    assert!(section["figures"].to_string().contains("until all are in sync"), "{section}");
}

#[test]
#[ignore = "second tier: needs docker-registry"]
fn clients_pull_from_both_registries() {
    if Command::new("docker-registry").arg("--version").output().is_err() {
        return skipped("docker-registry", "it is not installed");
    }
    let Some(section) = measured("pulls") else { return };
    let seconds = section["tables"][0]["rows"][0]["values"].as_array().unwrap();
    assert!(seconds.len() == 2 && seconds.iter().all(|seconds| seconds.as_f64() > Some(0.0)), "{section}");
}

#[test]
fn each_format_is_imported_and_the_sites_are_listed() {
    let Some(section) = measured("imports") else { return };
    let counts = |table: usize| {
        let rows = section["tables"][table]["rows"].as_array().unwrap();
        rows.iter().map(|row| row["values"][0].as_f64().unwrap()).collect::<Vec<_>>()
    };
    assert_eq!((counts(0), counts(1)), (vec![100.0, 40.0, 20.0, 20.0], vec![100.0, 100.0]));
}

/// Returns the values of the first row whose name contains `name`.
fn row<'a>(table: &'a Value, name: &str) -> &'a [Value] {
    let mut rows = table["rows"].as_array().unwrap().iter();
    rows.find(|row| row["name"].as_str().unwrap().contains(name)).unwrap()["values"].as_array().unwrap()
}

/// Returns whether a program is installed, and checks that the results name it if it is missing.
fn is_installed(program: &str, section: &Value) -> bool {
    let is_there = Command::new(program).arg("--version").output().is_ok();
    if !is_there {
        skipped(program, "its results stay empty");
    }
    assert_eq!(
        section["about"].as_str().unwrap().contains(&format!("{program} is not on the PATH")),
        !is_there
    );
    is_there
}

/// Runs a measurement and returns its results, or `None` if the `driftless` binary has not been built.
fn measured(command: &str) -> Option<Value> {
    if !Path::new(BENCH).with_file_name("driftless").exists() {
        skipped("target/debug/driftless", "`cargo test --workspace` builds it");
        return None;
    }
    let out = tempfile::tempdir().unwrap();
    let output = Command::new(BENCH)
        .args(command.split(' '))
        .args(["--quick", "--out"])
        .arg(out.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let name = command.split(' ').next().unwrap();
    let text = std::fs::read_to_string(out.path().join(format!("{name}.json"))).unwrap();
    Some(serde_json::from_str::<Value>(&text).unwrap()["section"].take())
}

//! Smoke tests that run the measurements with real processes at `--quick` sizes, as a user would.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use driftless_core::testing::skipped;
use serde_json::Value;

const BENCH: &str = env!("CARGO_BIN_EXE_driftless-bench");

#[test]
fn peers_measures_installed_systems_and_names_missing_ones() {
    let Some(section) = measured("peers") else { return };
    let rows = section["tables"][0]["rows"].as_array().unwrap();
    let values =
        |name: &str| &rows.iter().find(|row| row["name"].as_str().unwrap().contains(name)).unwrap()["values"];
    assert_eq!(values("lost an acknowledged write")[0], 0.0);
    for (program, columns) in [(BENCH, 0..1), ("nats-server", 1..3), ("etcd", 3..4)] {
        let is_there = Command::new(program).arg("--version").output().is_ok();
        if !is_there {
            skipped(program, "its column stays empty");
        }
        assert_eq!(
            section["about"].as_str().unwrap().contains(&format!("{program} is not on the PATH")),
            !is_there
        );
        for column in columns {
            for name in [
                "on all followers, ms",
                "updates a second",
                "catch-up of the burst, KiB",
                "have a new change",
            ] {
                assert_eq!(values(name)[column].as_f64() > Some(0.0), is_there, "{program}: {name}");
            }
        }
    }
}

#[test]
fn write_measurement_times_every_step() {
    let Some(section) = measured("write") else { return };
    let rows = section["tables"][0]["rows"].as_array().unwrap();
    assert!(rows.len() > 10 && rows.iter().all(|row| row["values"][1].as_f64() > Some(0.0)), "{rows:?}");
}

#[test]
fn crowd_resyncs_after_hub_is_killed() {
    let Some(section) = measured("crowd") else { return };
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

/// Runs a measurement and returns its results, or `None` if the `driftless` binary has not been built.
fn measured(command: &str) -> Option<Value> {
    if !Path::new(BENCH).with_file_name("driftless").exists() {
        skipped("target/debug/driftless", "`cargo test --workspace` builds it");
        return None;
    }
    let out = tempfile::tempdir().unwrap();
    let output = Command::new(BENCH).args([command, "--quick", "--out"]).arg(out.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = std::fs::read_to_string(out.path().join(format!("{command}.json"))).unwrap();
    Some(serde_json::from_str::<Value>(&text).unwrap()["section"].take())
}

//! Describes the node's own host as a Machine, in the format of Kubernetes nodes.

use std::fs;
use std::path::Path;

use driftless_model::encode;
use driftless_model::resources::machine::{MachineCapacity, MachineSpec};
use serde_json::{Value, json};

/// Describes the host, from `/proc` (`proc` in tests) and the standard library. Unreadable facts are left
/// out.
pub(crate) fn spec(proc: &Path) -> Value {
    let capacity = MachineCapacity {
        cpu: std::thread::available_parallelism().ok().map(|cores| cores.to_string()).into(),
        memory: memory_kib(proc).map(|kibibytes| format!("{kibibytes}Ki")).into(),
        ..Default::default()
    };
    let mut spec = encode(&MachineSpec {
        capacity,
        os: std::env::consts::OS.into(),
        arch: architecture().into(),
        kernel_version: line(proc, "sys/kernel/osrelease").into(),
        ..Default::default()
    });
    if let Some(name) = line(proc, "sys/kernel/hostname") {
        spec["labels"] = json!({"kubernetes.io/hostname": name});
    }
    spec
}

/// Returns the architecture's name in Kubernetes and OCI.
pub(crate) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn memory_kib(proc: &Path) -> Option<u64> {
    let text = fs::read_to_string(proc.join("meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix("kB")?.trim().parse().ok()
}

fn line(proc: &Path, name: &str) -> Option<String> {
    let text = fs::read_to_string(proc.join(name)).ok()?;
    let line = text.trim();
    (!line.is_empty()).then(|| line.to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn host_spec_matches_the_kernel() {
        let spec = spec(Path::new("/proc"));
        let uname = std::process::Command::new("uname").arg("-r").output().unwrap();
        assert_eq!(spec["kernelVersion"], String::from_utf8(uname.stdout).unwrap().trim());
        assert!(spec["capacity"]["memory"].as_str().unwrap().ends_with("Ki"));
        assert_ne!(spec["capacity"]["cpu"], "0");
    }

    #[test]
    fn unreadable_proc_entries_are_omitted() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("meminfo"), "MemFree: 1 kB\nMemTotal:       16384256 kB\n").unwrap();
        let spec = spec(dir.path());
        assert_eq!(spec["capacity"]["memory"], "16384256Ki");
        assert!(spec.get("kernelVersion").is_none());
    }
}

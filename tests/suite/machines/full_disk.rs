//! On a full disk, a node reports the condition, rejects writes, keeps serving reads, and recovers by itself.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use driftless_core::testing::skipped;

use crate::rig::{CommandResult, MACHINE, PROFILE, TestFleet, TestHost, TestNode, failed_start, until};

/// A small mounted file system, unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a file system of `mebibytes` MiB, or returns the reason why that is not possible.
    fn mount(dir: &Path, mebibytes: u32) -> Result<Self, String> {
        std::fs::create_dir_all(dir).map_err(|error| error.to_string())?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "tmpfs"]).arg(dir);
        let output = mount.output().map_err(|error| format!("mount: {error}"))?;
        if output.status.success() {
            Ok(Self(dir.to_owned()))
        } else {
            Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
        }
    }

    /// Fills the disk to the last byte, as another program might.
    fn fill(&self) {
        let mut file = std::fs::File::create(self.0.join("something-else")).unwrap();
        let block = [1; 4_096];
        while file.write_all(&block).is_ok() {}
    }

    /// Frees `bytes` bytes on the full disk.
    fn leave(&self, bytes: u64) {
        let file = std::fs::File::options().write(true).open(self.0.join("something-else")).unwrap();
        file.set_len(file.metadata().unwrap().len() - bytes).unwrap();
    }

    fn free_all(&self) {
        std::fs::remove_file(self.0.join("something-else")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because an exiting process may still have files open there.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
#[ignore = "second tier: needs root"]
fn full_disk_makes_an_edge_read_only_until_space_is_freed() {
    ["sled", "redb"].into_iter().for_each(fill_the_disk_of_an_edge);
}

fn fill_the_disk_of_an_edge(engine: &str) {
    let mut fleet = TestFleet::new();
    let disk = match SmallDisk::mount(&fleet.path("store-01"), 64) {
        Ok(disk) => disk,
        Err(why) => return skipped("mount", &why),
    };
    fleet.edge("hub-eu", "store-01").stop();
    fleet.cli("store-01", &["migrate-store", "--to", engine]).ok();
    fleet.node("store-01").restart();
    fleet.apply("store-01", MACHINE).ok();
    fleet.wait_converged(&["hub-eu", "store-01"]);

    disk.fill();
    let refused = fleet.apply("store-01", &machine("while-full"));
    assert_ne!(refused.code, 0, "{refused:?}");
    for word in ["kept in reserve", "free some"] {
        assert!(refused.stderr.contains(word), "{refused:?}");
    }
    assert!(conditions(&fleet).contains("DiskFull"));
    until("the metrics say that the edge takes no writes", || {
        fleet.cli("store-01", &["get", "--raw", "/metrics"]).ok().stdout.contains("driftless_read_only 1")
    });
    fleet.cli("store-01", &["get", "machines"]).ok();
    until("the hub hears why the session ended", || {
        fleet.json("hub-eu", &["peers"]).to_string().contains("the node's disk is full")
    });
    // The hub keeps running. With no free space the edge cannot open its store, and reports that. With a few MiB free,
    // it serves its data.
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.node("store-01").kill();
    let unopened = failed_start(&fleet.path("store-01"), &["edge", "--node", "n1"]);
    assert!(unopened.code != 0 && unopened.stderr.contains("No space left"), "{unopened:?}");
    disk.leave(4 << 20);
    fleet.node("store-01").restart();
    fleet.cli("store-01", &["get", "machines"]).ok();
    assert!(conditions(&fleet).contains("DiskFull"));
    assert_ne!(fleet.apply("store-01", &machine("while-full")).code, 0);

    disk.free_all();
    until("the edge takes writes again", || fleet.apply("store-01", &machine("afterwards")).code == 0);
    assert!(!conditions(&fleet).contains("DiskFull"));
    fleet.wait_converged(&["hub-eu", "store-01"]);
    fleet.cli("hub-eu", &["get", "machine/store-01.afterwards"]).ok();
    fleet.cli("hub-eu", &["get", "machine/store-01.while-full"]).refused(1, &["NotFound"]);
    // The node must end before its disk is unmounted.
    fleet.node("store-01").stop();
}

#[test]
#[ignore = "second tier: needs root"]
fn the_hub_that_founded_a_fleet_starts_on_a_full_disk() {
    let fleet = TestFleet::new();
    let dir = fleet.path("founder");
    let disk = match SmallDisk::mount(&dir, 64) {
        Ok(disk) => disk,
        Err(why) => return skipped("mount", &why),
    };
    let arguments = ["hub", "--name", "founder", "--region", "eu"].map(str::to_owned).to_vec();
    let mut hub = TestNode::start("founder", dir.clone(), TestHost::default(), arguments);
    CommandResult::of(&dir, &["apply", "-f", "-"], PROFILE).ok();
    hub.stop();
    disk.fill();
    disk.leave(4 << 20);
    hub.restart();
    CommandResult::of(&dir, &["get", "profiles"], "").ok();
    assert_ne!(CommandResult::of(&dir, &["apply", "-f", "-"], MACHINE).code, 0);
    hub.stop();
}

fn machine(name: &str) -> String {
    format!(
        "{{apiVersion: driftless.dev/v1, kind: Machine, metadata: {{name: store-01.{name}}}, spec: {{}}}}"
    )
}

fn conditions(fleet: &TestFleet) -> String {
    let status: CommandResult = fleet.cli("store-01", &["status", "-o", "json"]).ok();
    status.json()["conditions"].to_string()
}

//! A store that cannot guarantee durability reports it: in the log, in `status`, and to an embedding program.

use std::path::Path;
use std::process::{Command, Stdio};

use driftless_core::store::{DiskOptions, DiskStore, PowerLossRisk, Store as _, StoreEngine};
use driftless_core::testing::skipped;

use super::{as_nobody, run, succeeds};
use crate::rig::{CommandResult, TestHost, TestNode};

#[test]
fn store_in_tmpfs_is_reported_with_either_engine() {
    if !succeeds("[ $(stat --file-system --format %T /dev/shm) = tmpfs ]") {
        return skipped("mount", "/dev/shm is no tmpfs");
    }
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    for engine in StoreEngine::ALL.map(StoreEngine::name) {
        let data_dir = dir.path().join(engine);
        let arguments = ["hub", "--name", "hub", "--store", engine].map(str::to_owned).to_vec();
        let mut hub = TestNode::start("hub", data_dir.clone(), TestHost::default(), arguments);
        let status = CommandResult::of(&data_dir, &["status"], "").ok().stdout;
        hub.stop();
        assert!(status.contains("NotDurable: ") && status.contains("move the data directory"), "{status}");
        assert!(hub.log().contains("is not durable"), "{}", hub.log());
    }
    let embedded = driftless_store::Store::open(dir.path().join("embedded")).unwrap();
    assert!(matches!(embedded.power_loss_risk().unwrap(), Some(PowerLossRisk::VolatileFileSystem { .. })));
}

/// A volume whose files belong to another user, as with `fsGroup` in Kubernetes. Only the owner may set attributes.
#[test]
#[ignore = "second tier: needs root"]
fn sled_files_of_another_user_are_reported_until_compaction() {
    if !succeeds("[ $(id -u) = 0 ]") {
        return skipped("root", "it acts as two users");
    }
    let dir = tempfile::tempdir().unwrap();
    let original = DiskStore::open(&dir.path().join("original"), DiskOptions::default()).unwrap();
    if let Some(risk) = original.power_loss_risk() {
        return skipped("sync-attribute", &risk.to_string());
    }
    original.close().unwrap();
    run(Command::new("sh").args(["-c", "cp -r original store && chmod -R a+rwX ."]).current_dir(dir.path()));

    as_nobody(dir.path(), "foreign", Stdio::null()).unwrap();
}

/// The unprivileged part of the test above.
pub(super) fn open_foreign_store() {
    let mut store = DiskStore::open(Path::new("store"), DiskOptions::default()).unwrap();
    let risk = store.power_loss_risk().unwrap();
    assert!(matches!(risk, PowerLossRisk::NoSynchronousWrites { .. }), "{risk}");
    assert!(risk.to_string().contains("migrate-store --to redb"), "{risk}");
    store.rewrite(true).unwrap();
    assert_eq!(store.power_loss_risk(), None);
}

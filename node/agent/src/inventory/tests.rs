#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::PathBuf;

use driftless_core::replica::LabelSelector;

use super::*;
use crate::testing::MemoryNode;

/// An edge whose command prints a file.
struct InventoryFixture {
    bench: MemoryNode,
    dir: tempfile::TempDir,
    inventory: InventoryTask,
    condition: watch::Receiver<Option<EdgeCondition>>,
}

impl InventoryFixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let command = format!("cat {}", dir.path().join("machines.json").display());
        let place = SiteIdentity { namespace: "acme".into(), site: "store-17".into(), node: "n1".into() };
        let (inventory, condition) = InventoryTask::new(place, Some(command), None);
        Self { bench: MemoryNode::new(), dir, inventory, condition }
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("machines.json")
    }

    async fn scan(&self, printed: Value) -> Vec<String> {
        fs::write(self.file(), printed.to_string()).unwrap();
        self.rescan().await
    }

    /// Runs a round, and returns the known machines.
    async fn rescan(&self) -> Vec<String> {
        self.inventory.reconcile(&self.bench).await.unwrap();
        let all = read(&self.bench, |held| held.names(Kind::Machine, Some("acme"), &LabelSelector::new()));
        all.await.unwrap().into_iter().map(|document| document.name().to_owned()).collect()
    }

    async fn position(&self) -> u64 {
        read(&self.bench, |held| held.position()).await.unwrap()
    }

    fn reason(&self) -> String {
        self.condition.borrow().clone().map(|condition| condition.reason).unwrap_or_default()
    }
}

fn till(name: &str, model: &str) -> Value {
    json!({"kind": "Machine", "metadata": {"name": name}, "spec": {"model": model}})
}

#[tokio::test]
async fn only_differences_become_events() {
    let site = InventoryFixture::new();
    let two = json!([till("till-1", "a"), till("till-2", "a")]);
    assert_eq!(site.scan(two.clone()).await, ["store-17.n1", "store-17.till-1", "store-17.till-2"]);
    let before = site.position().await;
    site.scan(two).await;
    assert_eq!(site.position().await, before);
    site.scan(json!([till("till-1", "a"), till("till-2", "b")])).await;
    assert_eq!(site.position().await, before + 1);
    assert_eq!(site.reason(), "Reported");
}

#[tokio::test]
async fn a_vanished_machine_is_deleted_only_after_a_successful_command() {
    let site = InventoryFixture::new();
    let all = ["store-17.n1", "store-17.till-1", "store-17.till-2"];
    assert_eq!(site.scan(json!([till("till-1", "a"), till("till-2", "a")])).await, all);
    fs::remove_file(site.file()).unwrap();
    assert_eq!(site.rescan().await, all);
    assert_eq!(site.reason(), "CommandFailed");
    fs::write(site.file(), "").unwrap();
    assert_eq!(site.rescan().await, all);
    assert_eq!(site.reason(), "NotUnderstood");
    assert_eq!(site.scan(json!([till("till-1", "a"), till("Not a name", "a")])).await, all);
    assert_eq!(site.reason(), "Incomplete");
    assert_eq!(site.scan(json!([till("till-1", "a")])).await, all[..2]);
    assert_eq!(site.scan(json!([])).await, all[..1]);
    assert_eq!(site.reason(), "Reported");
}

#[tokio::test]
async fn machines_that_others_reported_are_left_alone() {
    let site = InventoryFixture::new();
    write(&site.bench, |held| {
        let machine = json!({"metadata": {"labels": {REPORTED_BY: "n2"}}, "spec": {"model": "theirs"}});
        driftless_core::testing::put(held, Kind::Machine, "acme", "store-17.n2", machine.clone());
        driftless_core::testing::put(held, Kind::Machine, "acme", "store-17.by-hand", json!({"spec": {}}));
        driftless_core::testing::put(held, Kind::Machine, "acme", "store-18.m", machine);
    })
    .await
    .unwrap();
    let all = ["store-17.by-hand", "store-17.n1", "store-17.n2", "store-18.m"];
    assert_eq!(site.scan(json!([])).await, all);
}

#[tokio::test]
async fn command_output_overrides_host_facts_and_survives_failures() {
    let site = InventoryFixture::new();
    site.scan(json!([till("n1", "from the cluster")])).await;
    let before = site.position().await;
    fs::remove_file(site.file()).unwrap();
    site.rescan().await;
    assert_eq!(site.position().await, before);
    let document = Document::new(Kind::Machine, "acme", "store-17.n1").unwrap();
    let view = read(&site.bench, move |held| held.get(&document)).await.unwrap().unwrap().unwrap();
    assert_eq!(view.resource["spec"]["model"], "from the cluster");
}

#[tokio::test]
async fn a_machine_that_cannot_be_written_does_not_stop_the_others() {
    let site = InventoryFixture::new();
    let huge = json!({"metadata": {"name": "huge"}, "spec": {"model": "x".repeat(40_000)}});
    let all = site.scan(json!([till("a", "a"), huge, till("z", "a")])).await;
    assert_eq!(all, ["store-17.a", "store-17.n1", "store-17.z"]);
    assert_eq!(site.reason(), "WriteFailed");
}

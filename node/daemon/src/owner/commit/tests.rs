//! What peers, readers and tasks see of a commit before its fsync. The tests carry every frame by hand.

#![allow(clippy::unwrap_used)]

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};

use driftless_core::name::{Document, Kind};
use driftless_core::owner::{Handle, WriterStopped};
use driftless_core::store::{MemoryStore, PendingFlush, ScanOrder, Store, StoreUsage, Visit, WriteBatch};
use driftless_core::testing;
use driftless_sync::proto::{EngineConfig, Interest, PeerInfo, PeerKind};
use driftless_sync::quic::Outgoing;

use serde_json::json;
use tokio::sync::mpsc;

use super::*;

const HUB: u16 = 1;
const EDGE: u16 = 2;

#[test]
fn edge_shows_a_hubs_change_before_its_fsync_and_acknowledges_it_afterwards() {
    let (mut hub, mut edge) = connected(ReadDurability::Hub);
    let (durable, before) = (edge.node.positions(), edge.node.replica.position());
    put_profile(&mut hub.node, "base");
    hub.node.commit().unwrap();

    edge.receive(hub.sent());
    assert!(has_profile(edge.node.visible().unwrap(), "base"));
    assert_eq!((*edge.node.visible_positions().borrow(), *durable.borrow()), (before + 1, before));
    assert!(edge.sent().is_empty() && !edge.node.is_durable());
    let due = edge.node.deadline().borrow().unwrap() - edge.node.started;
    assert!(due <= Duration::from_millis(edge.node.now_ms() + EVENTS_DEFERRAL_MS));

    edge.node.write_unsynced(|replica| replica.set_locals_unsynced(vec![("marker", Some(vec![]))]).unwrap());
    assert!(edge.node.visible().is_some() && edge.sent().is_empty());

    edge.node.commit().unwrap();
    assert_eq!((edge.sent().len(), *durable.borrow()), (1, before + 1));
}

#[test]
fn nothing_is_shown_early_in_the_strict_order_in_a_catch_up_or_behind_a_local_write() {
    let catch_up = DEFERRED_EVENTS_MAX + 1;
    for (durability, events, writes) in [
        (ReadDurability::Local, 1, false),
        (ReadDurability::Hub, catch_up, false),
        (ReadDurability::Hub, 1, true),
    ] {
        let (mut hub, mut edge) = connected(durability);
        let visible = edge.node.visible_positions();
        (0..events).for_each(|number| put_profile(&mut hub.node, &format!("p{number}")));
        hub.node.commit().unwrap();
        if writes {
            testing::put(&mut edge.node.replica, Kind::Machine, "acme", "store-1.till", json!({"spec": {}}));
            drop(edge.node.start_commit().unwrap());
        }
        edge.receive(hub.sent());
        assert!(edge.node.visible().is_none() && !edge.node.may_defer_commit());
        let fsync = edge.node.start_commit().unwrap().unwrap();
        assert!(edge.node.visible().is_none() && !visible.has_changed().unwrap() && edge.sent().is_empty());
        edge.node.finish_commit(fsync.wait()).unwrap();
        assert!(has_profile(edge.node.visible().unwrap(), "p0") && visible.has_changed().unwrap());
    }
}

#[test]
fn fsync_releases_only_the_commits_before_it() {
    let (mut hub, mut edge) = connected(ReadDurability::Hub);
    let [first, second] = ["first", "second"].map(|name| {
        put_profile(&mut hub.node, name);
        hub.node.start_commit().unwrap().unwrap()
    });
    assert!(hub.sent().is_empty());
    hub.node.finish_commit(first.wait()).unwrap();
    edge.receive(hub.sent());
    assert!(has_profile(&edge.node.replica, "first") && !has_profile(&edge.node.replica, "second"));
    hub.node.finish_commit(second.wait()).unwrap();
    edge.receive(hub.sent());
    assert!(has_profile(&edge.node.replica, "second"));
}

#[tokio::test]
async fn state_is_unlocked_during_an_fsync_and_a_failed_one_releases_nothing() {
    let (Peer { node, disk, mut queue, .. }, _) = connected(ReadDurability::Hub);
    let (handle, thread) = Handle::spawn("hub", || Ok::<_, WriterStopped>(node)).unwrap();
    let reader = handle.reader().await.unwrap();
    let ((begins, has_begun), (fail, failure)) = (sync_channel(1), sync_channel(1));
    *disk.lock().unwrap() = Some((begins, failure));
    let mut write = Box::pin(handle.write_async(|node| put_profile(node, "base")));
    has_begun.recv().unwrap();

    assert!(reader.try_stage(|node| node.receive(SessionId(1), vec![])).is_ok());
    assert!(
        reader.try_read(|_| ()).is_none() && tokio::time::timeout(Duration::ZERO, &mut write).await.is_err()
    );
    let read = handle.read_async(|_| ());

    fail.send(StoreError::Poisoned).unwrap();
    assert_eq!((write.await, read.await), (Err(WriterStopped), Err(WriterStopped)));
    assert!(thread.join().is_err() && queue.try_recv().is_err());
}

#[tokio::test]
async fn read_through_a_handle_makes_deferred_events_durable_first() {
    let (mut hub, edge) = connected(ReadDurability::Hub);
    put_profile(&mut hub.node, "base");
    hub.node.commit().unwrap();
    let (frames, durable) = (hub.sent(), edge.node.positions());
    let (handle, _thread) = Handle::spawn("edge", || Ok::<_, WriterStopped>(edge.node)).unwrap();
    let reader = handle.reader().await.unwrap();
    handle.stage_async(|node| node.receive(SessionId(1), frames)).await.unwrap();
    assert!(reader.try_read(|_| ()).is_none() && !durable.has_changed().unwrap());
    assert!(handle.read_async(|node| node.replica.is_synced()).await.unwrap());
    assert!(durable.has_changed().unwrap());
}

struct Peer {
    node: DaemonNode,
    queue: mpsc::Receiver<Outgoing>,
    disk: FsyncTrap,
}

impl Peer {
    fn new(own: u16, other: u16, interest: Interest) -> Self {
        let info = |key| {
            let kind = match key {
                HUB => PeerKind::Hub { name: "hub".into(), region: "eu".into() },
                _ => PeerKind::Site { namespace: "acme".into(), site: "store-1".into(), node: "n1".into() },
            };
            PeerInfo { key: testing::author(key), kind, dialled: key == HUB }
        };
        let disk = FsyncTrap::default();
        let store: Box<dyn Store> = Box::new(TrappedStore(MemoryStore::new(), disk.clone()));
        let mut replica = testing::open(store, own, own.into());
        testing::carry(&testing::enrolled(&[("hub", HUB)], &[("acme", "store-1", EDGE)]), &mut replica);
        let config = EngineConfig::new(info(own), interest);
        let mut node = DaemonNode::new(replica, config, Duration::from_secs(3_600), None);
        let (link, queue) = mpsc::channel(100);
        node.connected(info(other), link);
        Self { node, queue, disk }
    }

    fn sent(&mut self) -> Vec<Vec<u8>> {
        let frame = |outgoing| match outgoing {
            Outgoing::Frame(bytes) => bytes,
            Outgoing::Close { reason, .. } => panic!("{reason}"),
        };
        std::iter::from_fn(|| self.queue.try_recv().ok()).map(frame).collect()
    }

    fn receive(&mut self, frames: Vec<Vec<u8>>) {
        assert!(self.node.receive(SessionId(1), frames));
    }
}

/// Returns a hub and an edge that are in sync.
fn connected(durability: ReadDurability) -> (Peer, Peer) {
    let scopes = [Scope::fleet(), Scope::profiles("acme"), Scope::site("acme", "store-1")];
    let mut hub = Peer::new(HUB, EDGE, Interest::All);
    let mut edge = Peer::new(EDGE, HUB, Interest::Scopes(scopes.into()));
    edge.node.set_read_durability(durability);
    for _ in 0..8 {
        edge.node.commit().unwrap();
        hub.receive(edge.sent());
        hub.node.commit().unwrap();
        edge.receive(hub.sent());
    }
    (hub, edge)
}

fn put_profile(node: &mut DaemonNode, name: &str) {
    let profile = json!({"spec": {"priority": 1, "selector": {"matchAll": true}}});
    testing::put(&mut node.replica, Kind::Profile, "acme", name, profile);
}

fn has_profile(replica: &NodeReplica, name: &str) -> bool {
    replica.version(&Document::new(Kind::Profile, "acme", name).unwrap()).is_some()
}

/// If set, the next fsync signals its start, and then waits for the error with which it is to fail.
type FsyncTrap = Arc<Mutex<Option<(SyncSender<()>, Receiver<StoreError>)>>>;

struct TrappedStore(MemoryStore, FsyncTrap);

impl Store for TrappedStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.0.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.0.scan(start, end, order, visit)
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        self.0.apply(batch)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.0.flush()
    }

    fn start_flush(&mut self) -> Result<PendingFlush, StoreError> {
        let trap = self.1.clone();
        Ok(PendingFlush::new(move || {
            let Some((begins, failure)) = trap.lock().unwrap().take() else { return Ok(()) };
            begins.send(()).unwrap();
            Err(failure.recv().unwrap())
        }))
    }

    fn space(&self) -> StoreUsage {
        self.0.space()
    }
}

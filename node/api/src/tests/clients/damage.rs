//! Tests of a node whose disk has lost a document.

use std::sync::atomic::{AtomicBool, Ordering};

use driftless_core::store::{Batch, MemoryStore, Order, Space, Store, StoreError, Visit};

use super::*;

const APPS: &str = "/apis/driftless.dev/v1/namespaces/acme/apps";

#[tokio::test]
async fn a_lost_document_fails_its_own_read_and_no_list() {
    let has_rotted = Arc::new(AtomicBool::new(false));
    let store = Rotting { disk: MemoryStore::default(), has_rotted: Arc::clone(&has_rotted) };
    let rig = Rig::of(Bench::with_store(Box::new(store)));
    for name in ["lost", "sound"] {
        holds(&rig, Kind::App, name, json!({"spec": {}})).await;
    }
    // The replica then has the documents only on its disk.
    rig.bench.write(Box::new(|held| while held.settle_some().unwrap() {})).await.unwrap();
    has_rotted.store(true, Ordering::Relaxed);

    let list = rig.get(APPS).await.json();
    let names: Vec<&Value> =
        list["items"].as_array().unwrap().iter().map(|app| &app["metadata"]["name"]).collect();
    assert_eq!(names, ["sound"]);
    for (name, status) in [
        ("sound", StatusCode::OK),
        ("lost", StatusCode::INTERNAL_SERVER_ERROR),
        ("absent", StatusCode::NOT_FOUND),
    ] {
        assert_eq!(rig.get(&format!("{APPS}/{name}")).await.status, status, "{name}");
    }
}

/// A store that loses the record of the document `lost`, and all history.
struct Rotting {
    disk: MemoryStore,
    has_rotted: Arc<AtomicBool>,
}

impl Rotting {
    fn fail_if(&self, is_hit: bool) -> Result<(), StoreError> {
        if is_hit && self.has_rotted.load(Ordering::Relaxed) {
            return Err(StoreError::Damaged { key: Some(b"lost".to_vec()), reason: "rot".to_owned() });
        }
        Ok(())
    }
}

impl Store for Rotting {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.fail_if(key.starts_with(b"d") && key.ends_with(b"lost"))?;
        self.disk.get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8], order: Order, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.fail_if(start.starts_with(b"r"))?;
        self.disk.scan(start, end, order, visit)
    }

    fn apply(&mut self, batch: Batch) -> Result<(), StoreError> {
        self.disk.apply(batch)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.disk.flush()
    }

    fn space(&self) -> Space {
        self.disk.space()
    }
}

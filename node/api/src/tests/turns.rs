//! Tests of requests during which other writes interleave between reads of the replica.

use std::sync::atomic::{AtomicU64, Ordering};

use driftless_core::replica::{ChangeRequest, DocumentWrite};

use super::*;

const STORE_BASE: &str = "/apis/driftless.dev/v1/namespaces/acme/profiles/store-base";
const MERGE_PATCH: &str = "application/merge-patch+json";

/// Backend at which another author changes a profile after each read.
struct InterleavingBackend {
    bench: Arc<TestBackend>,
    /// Number of interleaved changes still to make.
    changes: AtomicU64,
    reads: AtomicU64,
    writes: AtomicU64,
}

impl InterleavingBackend {
    /// Sets `pos.replicas` to a number that also appears in the author's name.
    fn change(&self) {
        let left = self.changes.load(Ordering::Relaxed);
        if left == 0 {
            return;
        }
        self.changes.store(left - 1, Ordering::Relaxed);
        let number = 100 + left;
        let document = Document::new(Kind::Profile, "acme", "store-base").unwrap();
        let patch = json!({"spec": {"values": {"pos": {"replicas": number}}}});
        let by = format!("user/{number}");
        let write = DocumentWrite::new(document, ChangeRequest::MergePatch(patch), &by, NOON_MS);
        drop(self.bench.write(Box::new(move |held| drop(held.write(write).unwrap()))));
    }
}

impl Backend for InterleavingBackend {
    fn read(&self, query: ReplicaQuery) -> BackendFuture<'_, Result<(), Stopping>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let read = self.bench.read(query);
        self.change();
        read
    }

    fn write(&self, command: ReplicaCommand) -> BackendFuture<'_, Result<(), Stopping>> {
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.bench.write(command)
    }

    fn local(&self) -> &ServingNode {
        self.bench.local()
    }

    fn now_ms(&self) -> u64 {
        self.bench.now_ms()
    }

    fn positions(&self) -> signal::Receiver<u64> {
        self.bench.positions()
    }

    fn freshness(&self) -> Freshness {
        *self.bench.freshness.lock().unwrap()
    }

    fn operate(&self, operation: NodeOperation) -> BackendFuture<'_, Result<Value, StatusError>> {
        self.bench.operate(operation)
    }
}

/// A busy node with one site and one profile, and a client.
async fn busy() -> (Arc<InterleavingBackend>, ApiHarness) {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-17", "de")).await;
    rig.create("profiles", &store_base()).await;
    let busy = Arc::new(InterleavingBackend {
        bench: Arc::clone(&rig.bench),
        changes: AtomicU64::new(0),
        reads: AtomicU64::new(0),
        writes: AtomicU64::new(0),
    });
    let api = Api::new(Arc::clone(&busy) as Arc<dyn Backend>);
    let rig = ApiHarness { router: api.clone().router(), api, ..rig };
    (busy, rig)
}

#[tokio::test]
async fn why_reads_value_and_author_atomically() {
    let (busy, rig) = busy().await;
    busy.changes.store(10, Ordering::Relaxed);
    for _ in 0..3 {
        let why = rig.get("/v1/why?site=store-17&namespace=acme&path=pos.replicas").await.json();
        let writer = &why["source"]["writer"];
        assert_eq!(writer["value"], why["value"], "{why}");
        if why["value"] != 2 {
            assert_eq!(writer["by"], format!("user/{}", why["value"]));
        }
    }
}

#[tokio::test]
async fn write_is_replanned_after_concurrent_change() {
    let (busy, rig) = busy().await;
    // The first request fills the caches.
    rig.get(STORE_BASE).await;
    // The first change follows the read that bounds the number of sites.
    busy.changes.store(3, Ordering::Relaxed);
    let patch = json!({"spec": {"values": {"pos": {"version": "3.0.0"}}}});
    let answer =
        rig.send_json(Method::PATCH, &format!("{STORE_BASE}?maxSites=10"), MERGE_PATCH, &patch).await;
    assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
    assert_eq!(answer.json()["spec"]["values"]["pos"], json!({"version": "3.0.0", "replicas": 101}));
    assert_eq!(busy.writes.load(Ordering::Relaxed), 3, "two plans were overtaken");

    // A client that names the version that it read learns of the other change.
    let mut read = rig.get(STORE_BASE).await.json();
    read["spec"]["values"]["pos"]["version"] = json!("4.0.0");
    busy.changes.store(3, Ordering::Relaxed);
    let answer =
        rig.send_json(Method::PUT, &format!("{STORE_BASE}?maxSites=10"), "application/json", &read).await;
    assert_eq!((answer.status, answer.reason()), (StatusCode::CONFLICT, "Conflict".into()));
}

#[tokio::test]
async fn write_takes_one_replica_command_and_few_reads() {
    let (busy, rig) = busy().await;
    // The first request fills the caches.
    rig.get(STORE_BASE).await;
    let patch = json!({"spec": {"values": {"pos": {"replicas": 3}}}});
    let mut resource = store_base();
    resource["spec"]["values"]["pos"]["replicas"] = json!(4);
    for (method, media_type, body) in
        [(Method::PATCH, MERGE_PATCH, patch), (Method::PUT, "application/json", resource)]
    {
        busy.reads.store(0, Ordering::Relaxed);
        busy.writes.store(0, Ordering::Relaxed);
        let answer = rig.send_json(method, STORE_BASE, media_type, &body).await;
        assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
        assert_eq!(busy.writes.load(Ordering::Relaxed), 1);
        // The node reads the document, the inputs of its status, and presence once a second.
        assert!(busy.reads.load(Ordering::Relaxed) <= 3);
    }
}

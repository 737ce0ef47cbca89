//! In-memory [`Backend`] for tests. It writes with the key of the fleet's authority, and its clock advances only on
//! request.

pub use driftless_control::write::with_identity;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use driftless_core::ids::FleetId;
use driftless_core::ids::WriterEpoch;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;
use driftless_core::replica::ReplicaConfig;
use driftless_core::store::MemoryStore;
use driftless_core::store::Store;
use ed25519_dalek::SigningKey;
use serde_json::Value;
use tokio::sync::watch as signal;

use crate::*;

#[doc(hidden)]
pub use crate::compat::testing::*;

/// 2026-11-22T14:00:00Z.
pub const NOON_MS: u64 = 1_795_356_000_000;

/// In-memory node that implements [`Backend`] for tests.
pub struct TestBackend {
    held: Mutex<NodeReplica>,
    positions: signal::Sender<u64>,
    local: ServingNode,
    now_ms: AtomicU64,
    /// Value that [`Backend::freshness`] returns.
    pub freshness: Mutex<Freshness>,
    /// Operations that [`Backend::operate`] received.
    pub operations: Mutex<Vec<NodeOperation>>,
    /// Active configuration of an edge.
    pub active: Option<signal::Sender<Option<Arc<Value>>>>,
    /// Values that [`Backend::presence`] returns, by site name.
    pub presences: Mutex<BTreeMap<String, SitePresence>>,
    /// The sites that [`Self::set_presence`] changed, in order.
    presence_changes: Mutex<Vec<Scope>>,
}

impl TestBackend {
    /// Makes a hub.
    pub fn hub() -> Self {
        Self::with_key(authority())
    }

    /// Creates a second hub of the same fleet, with its own key. The test must enrol it.
    pub fn second_hub() -> Self {
        let hub = Self::with_key(second_hub());
        Self { local: ServingNode { node: "hub-us-1".into(), ..hub.local }, ..hub }
    }

    /// Merges the events of another node that this one lacks.
    pub fn merge_from(&self, other: &Self) {
        let expected = "no test panics while it holds the replica";
        let other = other.held.lock().expect(expected);
        let mut held = self.held.lock().expect(expected);
        driftless_core::testing::carry(&other, &mut held);
        self.positions.send_replace(held.position());
    }

    /// Makes a hub with this empty store.
    pub fn with_store(store: Box<dyn Store>) -> Self {
        Self::open(authority(), store)
    }

    pub(crate) fn with_key(key: SigningKey) -> Self {
        Self::open(key, Box::new(MemoryStore::default()))
    }

    fn open(key: SigningKey, store: Box<dyn Store>) -> Self {
        let fleet = FleetId(authority().verifying_key().to_bytes());
        let config = ReplicaConfig { fleet, key, boot: WriterEpoch([1; 16]) };
        let held = Replica::open(store, config).expect("an empty store opens");
        let local = ServingNode {
            node: "hub-eu-1".into(),
            site: None,
            region: "eu".into(),
            namespace: "default".into(),
            fleet,
            log_tag: held.tag(),
        };
        Self {
            held: Mutex::new(held),
            positions: signal::Sender::new(0),
            local,
            now_ms: AtomicU64::new(NOON_MS),
            freshness: Mutex::new(Freshness { as_of_ms: Some(NOON_MS), last_contact_ms: Some(NOON_MS) }),
            operations: Mutex::new(Vec::new()),
            active: None,
            presences: Mutex::default(),
            presence_changes: Mutex::default(),
        }
    }

    /// Makes an edge of a site.
    pub fn edge(namespace: &str, site: &str) -> Self {
        Self::hub().at(namespace, site)
    }

    /// Makes an edge that has not received its enrolment yet.
    pub fn newcomer(namespace: &str, site: &str) -> Self {
        Self::with_key(SigningKey::from_bytes(&[8; 32])).at(namespace, site)
    }

    fn at(self, namespace: &str, site: &str) -> Self {
        let node = format!("{site}-a");
        let local = ServingNode { node, site: Some((namespace.into(), site.into())), ..self.local };
        Self { local, active: Some(signal::Sender::new(None)), ..self }
    }

    /// Sets the presence of a site. From the first call on, the node tracks such changes instead of being polled.
    pub fn set_presence(&self, namespace: &str, site: &str, presence: SitePresence) {
        let expected = "no test panics while it holds this";
        self.presences.lock().expect(expected).insert(site.to_owned(), presence);
        self.presence_changes.lock().expect(expected).push(Scope::site(namespace, site));
    }

    /// Advances the clock.
    pub fn pass(&self, milliseconds: u64) {
        self.now_ms.fetch_add(milliseconds, Ordering::Relaxed);
    }
}

/// Returns the key of the fleet's authority.
fn authority() -> SigningKey {
    SigningKey::from_bytes(&[7; 32])
}

/// Returns the key of the second hub.
pub fn second_hub() -> SigningKey {
    SigningKey::from_bytes(&[9; 32])
}

impl Backend for TestBackend {
    fn read(&self, query: ReplicaQuery) -> BackendFuture<'_, Result<(), Stopping>> {
        query(&self.held.lock().expect("no test panics while it holds the replica"));
        Box::pin(std::future::ready(Ok(())))
    }

    fn write(&self, command: ReplicaCommand) -> BackendFuture<'_, Result<(), Stopping>> {
        let mut held = self.held.lock().expect("no test panics while it holds the replica");
        command(&mut held);
        let committed = held.commit().expect("memory does not fail");
        self.positions.send_replace(committed.position);
        Box::pin(std::future::ready(Ok(())))
    }

    fn local(&self) -> &ServingNode {
        &self.local
    }

    fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    fn positions(&self) -> signal::Receiver<u64> {
        self.positions.subscribe()
    }

    fn freshness(&self) -> Freshness {
        *self.freshness.lock().expect("no test panics while it holds this")
    }

    fn presence(&self, _namespace: &str, site: &str) -> SitePresence {
        let presences = self.presences.lock().expect("no test panics while it holds this");
        presences.get(site).cloned().unwrap_or_default()
    }

    fn presence_changes(&self, after: u64) -> Option<(u64, Option<Vec<Scope>>)> {
        let changes = self.presence_changes.lock().expect("no test panics while it holds this");
        (!changes.is_empty()).then(|| (changes.len() as u64, Some(changes[after as usize..].to_vec())))
    }

    fn operate(&self, operation: NodeOperation) -> BackendFuture<'_, Result<Value, StatusError>> {
        let answer = serde_json::json!({"asked": format!("{operation:?}")});
        self.operations.lock().expect("no test panics while it holds this").push(operation);
        Box::pin(std::future::ready(Ok(answer)))
    }

    fn active(&self) -> Option<signal::Receiver<Option<Arc<Value>>>> {
        self.active.as_ref().map(signal::Sender::subscribe)
    }
}

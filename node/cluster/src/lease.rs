//! Leader election with a Kubernetes Lease, so that only one node of a site changes the cluster at a time.
//!
//! Clocks are never compared between nodes: a node takes over a Lease after observing it unchanged for the lease
//! duration.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use driftless_core::replica::merge_patch;
use driftless_fleet::clock::now_ms;
use driftless_model::decode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::apply_set::NAME;
use crate::fields::annotation;
use crate::kubernetes::views::KubeSpecHolder;

/// Interval at which the holder renews the Lease.
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// Time after which other nodes may take over an unrenewed Lease. The holder starts no write in its last 30 seconds.
const DURATION: Duration = Duration::from_secs(40);
/// Annotation on the Lease with a random process id, which distinguishes a machine from a clone with the same node
/// name.
const PROCESS: &str = "driftless.dev/process";

/// This node's view of the leader election Lease.
#[derive(Debug, Default)]
pub(crate) struct LeaderLease {
    /// While this node holds the Lease: the object as written, and the time just before that write.
    held: Option<(Value, Instant)>,
    /// Random id of this process, generated at its first claim.
    process: Option<String>,
    /// The last observed spec of a Lease held by another node, and the time since which it has been unchanged.
    observed: Option<(LeaseSpec, Instant)>,
}

/// The spec of a `coordination.k8s.io/v1` Lease. It is written as a merge patch, so other fields are kept.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct LeaseSpec {
    /// The name of the node that holds the Lease; empty if it is free.
    pub(crate) holder_identity: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    acquire_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    renew_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_duration_seconds: Option<u64>,
    /// The number of times that the holder has changed; `None` before the first holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_transitions: Option<u64>,
}

impl LeaseSpec {
    pub(crate) fn of(lease: &Value) -> Self {
        decode::<KubeSpecHolder<Self>>(lease).spec
    }
}

impl LeaderLease {
    pub(crate) fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// Returns the time of the next renewal.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.held.as_ref().map(|(_, at)| *at + RENEW_EVERY)
    }

    /// Returns the other holder for which this node must wait, and the time at which its Lease expires.
    ///
    /// A restarted process takes over its own node's Lease immediately. If a clone of the machine then takes it too,
    /// this process waits.
    pub(crate) fn other_holder(&mut self, live: &Value, node: &str) -> Option<(String, Instant)> {
        let spec = LeaseSpec::of(live);
        let holder = &spec.holder_identity;
        let is_own = |process: &String| annotation(live, PROCESS) == process;
        if holder.is_empty() || (holder == node && self.process.as_ref().is_none_or(is_own)) {
            return None;
        }
        self.observed.take_if(|(seen, _)| *seen != spec);
        let (_, since) = self.observed.get_or_insert_with(|| (spec.clone(), Instant::now()));
        let ends = *since + DURATION;
        (Instant::now() < ends).then(|| (holder.clone(), ends))
    }

    /// Builds the Lease object that acquires `live` or renews the held Lease. Its `resourceVersion` makes a stale write
    /// fail.
    pub(crate) fn claim(&mut self, live: Option<&Value>, node: &str) -> Value {
        let mut lease = self.held.as_ref().map(|(held, _)| held).or(live).cloned().unwrap_or_default();
        let now = jiff::Timestamp::from_millisecond(i64::try_from(now_ms()).unwrap_or(0)).unwrap_or_default();
        let mut spec = LeaseSpec::of(&lease);
        // Always advance `renewTime`, even if the clock went backwards, so that other nodes see each renewal as a
        // change.
        let last = spec.renew_time.as_deref().unwrap_or_default().parse::<jiff::Timestamp>();
        let next = last.and_then(|last| last.checked_add(Duration::from_micros(1))).unwrap_or(now);
        let now = format!("{:.6}", now.max(next));
        if spec.holder_identity != node {
            spec.lease_transitions = Some(spec.lease_transitions.map_or(0, |count| count + 1));
            (spec.holder_identity, spec.acquire_time) = (node.to_owned(), Some(now.clone()));
        }
        (spec.renew_time, spec.lease_duration_seconds) = (Some(now), Some(DURATION.as_secs()));
        let process =
            self.process.get_or_insert_with(|| format!("{:016x}", RandomState::new().hash_one(node)));
        let claim = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": NAME, "annotations": {PROCESS: process}},
            "spec": spec,
        });
        merge_patch(&mut lease, &claim);
        lease
    }

    /// Records that the server accepted a claim that was sent at `at`.
    pub(crate) fn record_acquired(&mut self, lease: Value, at: Instant) {
        (self.held, self.observed) = (Some((lease, at)), None);
    }

    /// Stops holding the Lease, and returns it with the holder cleared, for the caller to write if it still can.
    pub(crate) fn give_up(&mut self) -> Option<Value> {
        let (mut lease, _) = self.held.take()?;
        let free = LeaseSpec { holder_identity: String::new(), ..LeaseSpec::of(&lease) };
        merge_patch(&mut lease, &json!({"spec": free}));
        Some(lease)
    }
}

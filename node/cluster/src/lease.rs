//! Leader election with a Kubernetes Lease, so that only one node of a site changes the cluster at a time.
//!
//! Clocks are never compared between nodes: a node takes over a Lease after observing it unchanged for the lease
//! duration.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use driftless_fleet::clock::now_ms;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::fields::{annotation, text};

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
    observed: Option<(Value, Instant)>,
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
        let spec = &live["spec"];
        let holder = text(&spec["holderIdentity"]);
        let is_own = |process: &String| annotation(live, PROCESS) == process;
        if holder.is_empty() || (holder == node && self.process.as_ref().is_none_or(is_own)) {
            return None;
        }
        self.observed.take_if(|(seen, _)| seen != spec);
        let (_, since) = self.observed.get_or_insert_with(|| (spec.clone(), Instant::now()));
        let ends = *since + DURATION;
        (Instant::now() < ends).then(|| (holder.to_owned(), ends))
    }

    /// Builds the Lease object that acquires `live` or renews the held Lease. Its `resourceVersion` makes a stale write
    /// fail.
    pub(crate) fn claim(&mut self, live: Option<&Value>, node: &str) -> Value {
        let mut lease = self.held.as_ref().map(|(held, _)| held).or(live).cloned().unwrap_or_default();
        let now = jiff::Timestamp::from_millisecond(i64::try_from(now_ms()).unwrap_or(0)).unwrap_or_default();
        let spec = &mut lease["spec"];
        // Always advance `renewTime`, even if the clock went backwards, so that other nodes see each renewal as a
        // change.
        let last = text(&spec["renewTime"]).parse::<jiff::Timestamp>();
        let next = last.and_then(|last| last.checked_add(Duration::from_micros(1))).unwrap_or(now);
        let now = format!("{:.6}", now.max(next));
        if spec["holderIdentity"] != node {
            spec["leaseTransitions"] = json!(spec["leaseTransitions"].as_u64().map_or(0, |count| count + 1));
            (spec["holderIdentity"], spec["acquireTime"]) = (json!(node), json!(now));
        }
        (spec["renewTime"], spec["leaseDurationSeconds"]) = (json!(now), json!(DURATION.as_secs()));
        let process =
            self.process.get_or_insert_with(|| format!("{:016x}", RandomState::new().hash_one(node)));
        lease["metadata"]["annotations"][PROCESS] = json!(process);
        lease
    }

    /// Records that the server accepted a claim that was sent at `at`.
    pub(crate) fn record_acquired(&mut self, lease: Value, at: Instant) {
        (self.held, self.observed) = (Some((lease, at)), None);
    }

    /// Stops holding the Lease, and returns it with the holder cleared, for the caller to write if it still can.
    pub(crate) fn give_up(&mut self) -> Option<Value> {
        let (mut lease, _) = self.held.take()?;
        lease["spec"]["holderIdentity"] = json!("");
        Some(lease)
    }
}

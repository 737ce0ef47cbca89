//! The disk reserve: a node becomes read-only before its disk is full.
//!
//! A store that fails on a full disk has to be reopened, which may itself need space. When free space falls below the
//! reserve, the node therefore refuses local and replicated writes and closes its sessions, but still serves reads.
//!
//! It resumes automatically once free space exceeds the reserve by a margin, which prevents flapping.

use driftless_api::{Metric, MetricKind};
use driftless_core::store::FreeDiskSpace;
use serde_json::{Value, json};

use crate::owner::DaemonNode;

/// Returns the `DiskFull` condition while the node refuses writes for lack of disk space.
pub(crate) fn condition(node: &DaemonNode) -> Option<Value> {
    let no_room = node.replica.no_room()?;
    Some(json!({
        "type": "DiskFull",
        "message": no_room.to_string(),
        "freeBytes": no_room.free_bytes,
        "reserveBytes": no_room.reserve_bytes,
    }))
}

pub(crate) fn metrics(node: &DaemonNode) -> Vec<Metric> {
    let gauge = |name, help, value| Metric::one(name, help, MetricKind::Gauge, value);
    let is_short = f64::from(u8::from(node.replica.no_room().is_some()));
    let mut metrics = vec![gauge(
        "driftless_read_only",
        "Whether the node refuses writes because the disk is full.",
        is_short,
    )];
    if let Some(FreeDiskSpace { free_bytes, reserve_bytes }) = node.disk_space().measured {
        let help = "Bytes that are free on the disk of the store.";
        metrics.push(gauge("driftless_disk_free_bytes", help, free_bytes as f64));
        let help = "Free bytes below which the node refuses writes.";
        metrics.push(gauge("driftless_disk_reserve_bytes", help, reserve_bytes as f64));
    }
    metrics
}

//! Inspects a soak store from a fresh process, so that timings and memory are unaffected by earlier state.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use driftless_core::event::record::LogRecord;
use driftless_core::store::{DiskOptions, DiskStore, ScanOrder, Store as _};
use driftless_core::testing;
use serde::{Deserialize, Serialize};

use crate::rig::process::resident;

/// Timings, memory and contents of a freshly opened store.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoreInspection {
    pub(crate) open_ms: f64,
    pub(crate) read_ms: f64,
    /// Resident heap and stack bytes after opening the store and the first read.
    pub(crate) resident: u64,
    /// Total size of all keys and values.
    pub(crate) live_bytes: u64,
    /// Size of the keys and values outside the event log.
    pub(crate) state_bytes: u64,
    /// Number of events in the log of the site's scope.
    pub(crate) events: u64,
    /// Number of chains in that scope's version vector.
    pub(crate) chains: u64,
}

/// Maximum number of log bytes read at a time.
const STEP_BYTES: usize = 1 << 20;

/// Opens and inspects a store in this process, as the node with test key `key`.
pub(crate) fn inspect(dir: &Path, key: u16) -> anyhow::Result<StoreInspection> {
    let started = Instant::now();
    let replica = testing::open(DiskStore::open(dir, DiskOptions::default())?, key, u64::MAX);
    let open_ms = started.elapsed().as_secs_f64() * 1e3;
    let started = Instant::now();
    let found = replica.get(&super::machine(0))?;
    let read_ms = started.elapsed().as_secs_f64() * 1e3;
    ensure!(found.is_some(), "the first machine is there");
    let mut inspection = StoreInspection {
        open_ms,
        read_ms,
        resident: resident(std::process::id())?.anonymous,
        ..StoreInspection::default()
    };
    replica.store().scan(&[], &[0xff], ScanOrder::Ascending, &mut |key, value| {
        let bytes = (key.len() + value.len()) as u64;
        inspection.live_bytes += bytes;
        if !matches!(key.first(), Some(b't' | b'r')) {
            inspection.state_bytes += bytes;
        }
        ControlFlow::Continue(())
    })?;
    let scope = super::scope();
    inspection.chains = replica.vector(&scope).len() as u64;
    let mut after = 0;
    loop {
        let read = replica.log(&scope, after, STEP_BYTES)?;
        for entry in &read.entries {
            if let LogRecord::Group(group) = LogRecord::decode(testing::fleet(), &entry.bytes)? {
                inspection.events += group.events().count() as u64;
            }
        }
        after = read.next;
        if read.end {
            return Ok(inspection);
        }
    }
}

/// Inspects a store in a separate process.
pub(super) fn inspect_in_child(dir: &Path, key: u16) -> anyhow::Result<StoreInspection> {
    crate::rig::common::run_child(["look".as_ref(), key.to_string().as_ref(), dir.as_os_str()])
}

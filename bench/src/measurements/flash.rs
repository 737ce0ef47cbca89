//! Write amplification of a site's reports: bytes written to disk per byte of event, and the number of fsyncs. An
//! edge's other work, such as rendering or fetching, is excluded.
//!
//! Bytes written are those that the process passed to the kernel (`wchar` in `/proc/self/io`), plus one block per
//! fsync, because the next write starts in a block that was already written. The table also shows the kernel's own
//! count (`write_bytes`), which with large folios includes a whole folio for a single changed byte.
//!
//! If the directory has its own block device, the table also shows the bytes written to the device, including the file
//! system's journal.
//!
//! Fsyncs are counted at the interface between the replica and its store, which calls `fdatasync` once for each.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use driftless_core::replica::{ChangeRequest, CheckpointPolicy, DocumentWrite};
use driftless_core::store::{
    DiskStore, ScanOrder, Store, StoreEngine, StoreError, StoreUsage, Visit, WriteBatch,
};
use driftless_core::testing;

use super::soak::{
    MINUTES_PER_DAY, MINUTES_PER_FULL_FLUSH, SITE, idle_maintenance, inventory, machine, scope,
};
use crate::options::BenchOptions;
use crate::report::{ResultTable, Section};
use crate::rig::process::{BytesWritten, written};

/// Number of events per simulated day.
const EVENTS: usize = 1_000;
/// Number of machines at the site, changed round-robin.
const MACHINES: usize = 20;
/// Burst sizes to measure, in events. Each burst is one report, signed and fsynced together.
const BURSTS: [usize; 3] = [50, 20, 5];
/// Maximum allowed write amplification: bytes written per byte of event.
const WRITE_AMPLIFICATION_MAX: f64 = 20.0;
/// File system block size.
const BLOCK_BYTES: u64 = 4_096;
/// Maximum allowed fsyncs per minute for an idle edge.
const IDLE_SYNCS_MAX: f64 = 2.0;
/// Warm-up days before the measured one, so that checkpoints become due and the store has compacted events to drop.
const WARM_UP_DAYS: usize = 3;

/// Simulates a day for each burst size.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let about = format!(
        "an edge with {MACHINES} machines that change {EVENTS} times a day, evenly in bursts, after {WARM_UP_DAYS} such days; settled as a daemon does",
    );
    let mut section = Section::new(options.section("flash"), about);
    // The limits apply only to sled, the engine for edges on flash memory. redb writes more and is meant for other
    // nodes.
    let enforces_limits = options.store.unwrap_or_default() == StoreEngine::Sled;
    let columns = [
        "bytes of events",
        "bytes written",
        "times",
        "syncs",
        "syncs a minute without events",
        "write_bytes of the kernel",
        "bytes that the device took",
    ];
    let mut table = ResultTable::new("a day, by events of a burst", columns.map(str::to_owned).into());
    for burst in BURSTS.into_iter().take(options.size(1, BURSTS.len())) {
        let day = day(options, burst)?;
        let written = day.written.syscall_bytes + day.syncs * BLOCK_BYTES;
        let times = written as f64 / day.event_bytes as f64;
        let idle_syncs = day.idle_syncs as f64 / day.idle_minutes as f64;
        let bytes = [day.event_bytes as f64, written as f64, times];
        let others = [day.syncs as f64, idle_syncs, day.written.pages as f64];
        let values = bytes.into_iter().chain(others).map(Some);
        table.row(format!("{burst}"), values.chain([day.device_bytes.map(|bytes| bytes as f64)]).collect());
        if enforces_limits && times > WRITE_AMPLIFICATION_MAX {
            section.fail(format!("in bursts of {burst}: {times:.1} bytes written per byte of event"));
        }
        if enforces_limits && idle_syncs > IDLE_SYNCS_MAX {
            section.fail(format!("in bursts of {burst}: {idle_syncs:.1} syncs a minute without events"));
        }
    }
    section.table(table);
    Ok(section)
}

/// Disk writes and fsyncs during one simulated day.
#[derive(Debug, Default, PartialEq, Eq)]
struct FlashDay {
    event_bytes: u64,
    written: BytesWritten,
    syncs: u64,
    idle_syncs: u64,
    idle_minutes: u64,
    /// Bytes written to the block device, or `None` if the directory has none, as on tmpfs.
    device_bytes: Option<u64>,
}

fn day(options: &BenchOptions, burst: usize) -> anyhow::Result<FlashDay> {
    let scratch = options.scratch()?;
    let store = FsyncCountingStore::new(DiskStore::open(&scratch.path().join("store"), options.disk())?);
    let mut edge = testing::open(store, SITE, 1);
    let enrolled = testing::enrolled(&[("hub-1", 1)], &[("default", &crate::rig::fleet::site(0), SITE)]);
    testing::carry(&enrolled, &mut edge);
    let mut day = FlashDay::default();
    let mut written_before = BytesWritten::default();
    let mut read_to = edge.position();
    let mut device_before = None;
    let bursts = EVENTS / burst;
    let mut next = 0;
    let minutes_per_burst = MINUTES_PER_DAY / bursts;
    for minute in 0..(WARM_UP_DAYS + 1) * MINUTES_PER_DAY {
        if minute == WARM_UP_DAYS * MINUTES_PER_DAY {
            (day, written_before) = (FlashDay::default(), written(std::process::id())?);
            device_before = device_bytes(scratch.path())?;
        }
        let syncs_before = edge.store().syncs;
        let is_burst =
            minute % minutes_per_burst == 0 && minute % MINUTES_PER_DAY < bursts * minutes_per_burst;
        if is_burst {
            let mut changed = vec![];
            for _ in 0..burst {
                let document = machine(next % MACHINES);
                let change = ChangeRequest::Put(inventory(&document, next));
                edge.write(DocumentWrite::new(
                    document.clone(),
                    change,
                    "site/inventory",
                    minute as u64 * 60_000,
                ))?;
                changed.push(document);
                next += 1;
            }
            edge.commit()?;
            let read = edge.log(&scope(), read_to, usize::MAX)?;
            day.event_bytes += read.entries.iter().map(|entry| entry.bytes.len() as u64).sum::<u64>();
            for document in changed {
                if edge.is_checkpoint_due(&document, CheckpointPolicy::default())? {
                    edge.checkpoint(&document, minute as u64 * 60_000)?;
                }
            }
            edge.commit()?;
            read_to = edge.position();
        }
        idle_maintenance(&mut edge, minute % MINUTES_PER_FULL_FLUSH == 0)?;
        let syncs = edge.store().syncs - syncs_before;
        day.syncs += syncs;
        if !is_burst {
            day.idle_syncs += syncs;
            day.idle_minutes += 1;
        }
    }
    // Include the data that the store still buffers.
    edge.flush_store()?;
    day.written = written(std::process::id())?.since(written_before);
    day.device_bytes = device_bytes(scratch.path())?.zip(device_before).map(|(after, before)| after - before);
    Ok(day)
}

/// Returns the total bytes written so far, by all processes, to the block device that contains `dir`.
fn device_bytes(dir: &Path) -> anyhow::Result<Option<u64>> {
    /// The kernel's sector unit, which is the same for every device.
    const SECTOR_BYTES: u64 = 512;
    rustix::fs::syncfs(File::open(dir)?)?;
    let device = dir.metadata()?.dev();
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let Ok(text) = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")) else {
        return Ok(None);
    };
    // The fields are reads, merged reads, sectors and milliseconds, followed by the same four for writes.
    let sectors = text.split_whitespace().nth(6).map(str::parse::<u64>).transpose()?;
    Ok(sectors.map(|sectors| sectors * SECTOR_BYTES))
}

/// A store wrapper that counts the flushes that need an fsync.
#[derive(Debug)]
struct FsyncCountingStore<S> {
    store: S,
    syncs: u64,
    /// Whether there are changes since the last flush.
    unflushed: bool,
}

impl<S> FsyncCountingStore<S> {
    fn new(store: S) -> Self {
        Self { store, syncs: 0, unflushed: false }
    }
}

impl<S: Store> Store for FsyncCountingStore<S> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.store.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.store.scan(start, end, order, visit)
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        self.unflushed |= !batch.is_empty();
        self.store.apply(batch)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.syncs += u64::from(std::mem::take(&mut self.unflushed));
        self.store.flush()
    }

    fn space(&self) -> StoreUsage {
        self.store.space()
    }
}

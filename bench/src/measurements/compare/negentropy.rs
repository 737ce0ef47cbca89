//! Negentropy as a baseline: range-based set reconciliation, which compares fingerprints of ranges and splits them
//! until they are equal or short.
//!
//! Items are ordered by time, then by id. The cost excludes building the sorted sets, because a node would maintain
//! them.

use std::collections::BTreeSet;

use anyhow::ensure;
use negentropy::{Id as Item, Negentropy, NegentropyStorageVector};

use super::ReconciliationCost;
use super::ids::{self, TimestampedId};
use crate::rig::process::thread_cpu_seconds;

/// Frame size limit. 0 means unlimited, which minimises round trips.
const FRAME_BYTES_MAX: u64 = 0;

/// Where the differing items fall in negentropy's time order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DifferenceDistribution {
    /// The differences are the newest items, as after a partition.
    Newest,
    /// The differences are spread uniformly, as if all events had the same timestamp.
    Anywhere,
}

/// Reconciles two sets with negentropy, with `there` as the initiator and `here` as the responder.
pub(super) fn reconcile(
    here: &BTreeSet<TimestampedId>,
    there: &BTreeSet<TimestampedId>,
    distribution: DifferenceDistribution,
) -> anyhow::Result<ReconciliationCost> {
    let responder = sealed(here, distribution)?;
    let initiator = sealed(there, distribution)?;
    let mut responder = Negentropy::borrowed(&responder, FRAME_BYTES_MAX)?;
    let mut initiator = Negentropy::borrowed(&initiator, FRAME_BYTES_MAX)?;
    let mut have = vec![];
    let mut need = vec![];
    let mut cost = ReconciliationCost::default();
    let mut request = timed(&mut cost.cpu[1], || initiator.initiate())?;
    loop {
        let response = timed(&mut cost.cpu[0], || responder.reconcile(&request))?;
        cost.bytes += (request.len() + response.len()) as u64;
        cost.flights += 2;
        let next = timed(&mut cost.cpu[1], || initiator.reconcile_with_ids(&response, &mut have, &mut need))?;
        match next {
            Some(next) => request = next,
            None => break,
        }
    }
    ensure!([need.len(), have.len()] == ids::missing(here, there), "negentropy finds what is missing");
    // The initiator requests the missing ids, and sends its own events with that request.
    cost.bytes += (need.len() * Item::default().len()) as u64;
    cost.flights += u32::from(!need.is_empty());
    Ok(cost)
}

fn sealed(
    events: &BTreeSet<TimestampedId>,
    distribution: DifferenceDistribution,
) -> anyhow::Result<NegentropyStorageVector> {
    let mut storage = NegentropyStorageVector::with_capacity(events.len());
    for (time_ms, id) in events {
        let time = if distribution == DifferenceDistribution::Newest { *time_ms } else { 0 };
        storage.insert(time, Item::from_byte_array(*id))?;
    }
    storage.seal()?;
    Ok(storage)
}

/// Runs `work`, and adds the thread CPU seconds that it took to `cpu`.
pub(super) fn timed<T>(cpu: &mut f64, work: impl FnOnce() -> T) -> T {
    let before = thread_cpu_seconds();
    let done = work();
    *cpu += thread_cpu_seconds() - before;
    done
}

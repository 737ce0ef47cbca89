//! A rateless IBLT over event ids as a baseline. The first side streams cells until the second can decode the
//! difference.
//!
//! The measurement favours this method in two ways. The stream stops exactly at the last cell needed, whereas a real
//! sender would overshoot. The cost also excludes computing the cells that a node would maintain incrementally.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use driftless_sync::proto::reconciliation::iblt::{Cell, Iblt, IbltItem, difference};

use super::ReconciliationCost;
use super::ids::{self, TimestampedId};
use super::negentropy::timed;

/// Number of cells that a node would maintain incrementally, and whose computation is therefore not charged.
const MAINTAINED_CELLS: usize = 4_096;
/// Cells per difference that suffice for decoding, except for very small differences.
const CELLS_PER_DIFFERENCE: usize = 2;
const CELLS_MIN: usize = 64;
/// Size of a cell's sums: 16 bytes for the items and 8 for their checksums.
const SUM_BYTES: usize = 24;

/// Reconciles two sets. The first side streams cells to the second.
pub(super) fn reconcile(
    here: &BTreeSet<TimestampedId>,
    there: &BTreeSet<TimestampedId>,
) -> anyhow::Result<ReconciliationCost> {
    let missing = ids::missing(here, there);
    let cell_count = (CELLS_PER_DIFFERENCE * missing.iter().sum::<usize>()).max(CELLS_MIN);
    let mut cost = ReconciliationCost::default();
    let is_maintained = cell_count <= MAINTAINED_CELLS;
    let sketches = [(0, here), (1, there)].map(|(side, ids)| {
        let mut making = 0.0;
        let sketch = timed(&mut making, || sketch(cell_count, ids));
        cost.cpu[side] += if is_maintained { 0.0 } else { making };
        sketch
    });
    let [streamed, own] = [sketches[0].cells(), sketches[1].cells()];
    let cells = cells_needed(own, streamed).context("the IBLT cannot be decoded from all of its cells")?;
    let found = timed(&mut cost.cpu[1], || difference(own, &streamed[..cells]));
    let found = found.context("the IBLT cannot be decoded from the prefix found sufficient")?;
    ensure!([found.theirs.len(), found.ours.len()] == missing, "the cells tell what is missing");
    let bytes = |(index, cell): (usize, &Cell)| (SUM_BYTES + count_bytes(cell, index, here.len())) as u64;
    cost.bytes = streamed[..cells].iter().enumerate().map(bytes).sum();
    cost.flights = 1;
    // The second side requests missing ids, and sends its own events together with the request.
    cost.bytes += (found.theirs.len() * size_of::<IbltItem>()) as u64;
    cost.flights += u32::from(!found.theirs.is_empty());
    Ok(cost)
}

fn sketch(cells: usize, ids: &BTreeSet<TimestampedId>) -> Iblt {
    let mut sketch = Iblt::new(cells);
    for (_, id) in ids {
        let mut item = IbltItem::default();
        item.copy_from_slice(&id[..size_of::<IbltItem>()]);
        sketch.insert(&item);
    }
    sketch
}

/// Finds the shortest decodable prefix of the stream by binary search. This assumes that decodability is monotonic;
/// rare exceptions make the result one or two cells too large.
fn cells_needed(own: &[Cell], streamed: &[Cell]) -> Option<usize> {
    let mut too_few = 0;
    let mut enough = streamed.len();
    difference(own, streamed)?;
    while enough - too_few > 1 {
        let middle = usize::midpoint(too_few, enough);
        match difference(own, &streamed[..middle]) {
            Some(_) => enough = middle,
            None => too_few = middle,
        }
    }
    Some(enough)
}

/// Returns the encoded size of a cell's count: a varint of its deviation from the expected count.
fn count_bytes(cell: &Cell, index: usize, items: usize) -> usize {
    let expected = (items as f64 / (1.0 + index as f64 / 2.0)).round() as i64;
    let bits = u64::BITS - (cell.count - expected).unsigned_abs().leading_zeros() + 1;
    bits.div_ceil(7) as usize
}

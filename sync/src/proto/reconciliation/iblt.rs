//! A rateless invertible Bloom lookup table (IBLT), which computes the symmetric difference of two sets from a number
//! of cells proportional to the difference, not to the sets.
//!
//! This module is a pure data structure and does not depend on scopes, frames or peers.
//!
//! A set is encoded as an infinite sequence of *cells*. A cell stores the XOR of the items that map to it, the XOR of
//! their checksums, and their count. Every item maps to the first cell, and to cell i with probability 1/(1 + i/2).
//! Subtracting two sequences cell by cell cancels the shared items. Decoding then peels: a *pure* cell, with exactly
//! one item, reveals that item, and removing it from its other cells makes more cells pure, until all are empty. This
//! takes about 1.35 cells per differing item for large differences, and 1.7 for small ones. A decoder with too few
//! cells requests the next ones. See Yang, Gilad, Alizadeh: Practical Rateless Set Reconciliation, SIGCOMM 2024.
//!
//! An [`Iblt`] maintains a prefix of that sequence incrementally, updating about 2·ln(cells) cells per change, so
//! sending it to a peer only costs a copy.
//!
//! Items must be uniformly random, such as the output of a cryptographic hash. Checksums and cell indices are not
//! keyed, so an attacker who chooses the hash inputs can search for a difference that does not decode. Callers need a
//! fallback for that, and for a cell with several items that looks pure, which happens by chance once in four billion
//! checks. The checksum does not authenticate an item: a hostile sender of cells can make arbitrary items decode, but
//! nothing more.
//!
//! ```
//! use driftless_sync::proto::reconciliation::iblt::{Iblt, difference};
//!
//! let item = |name: &str| blake3::hash(name.as_bytes()).as_bytes()[..16].try_into().expect("16 bytes");
//! let (mut ours, mut theirs) = (Iblt::new(64), Iblt::new(64));
//! for n in 0..10_000 {
//!     ours.insert(&item(&n.to_string()));
//!     theirs.insert(&item(&n.to_string()));
//! }
//! ours.insert(&item("only ours"));
//! theirs.insert(&item("only theirs"));
//! let found = difference(ours.cells(), &theirs.cells()[..16]).expect("16 cells are enough for 2 items");
//! assert_eq!(found.ours, [item("only ours")]);
//! assert_eq!(found.theirs, [item("only theirs")]);
//! ```

#[doc(hidden)]
pub use crate::compat::proto_reconciliation_iblt::*;

/// An element of a reconciled set: 16 uniformly random bytes.
pub type IbltItem = [u8; 16];

/// Maximum number of cells for which pair decoding is attempted. It and the next two limits (pairs per round, rounds)
/// exist because each round scans the whole set, and larger tables decode well without it.
const PAIRED_CELLS_MAX: usize = 32;
const PAIRS_MAX: usize = 8;
const PAIR_ROUNDS_MAX: usize = 4;

/// One cell of an IBLT: the sum of the items that map to its index. It takes 32 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cell {
    /// XOR of the items, each as a big-endian number.
    pub items: u128,
    /// XOR of the items' checksums.
    pub checks: u32,
    /// Number of items. In a subtracted cell, the local count minus the remote count.
    pub count: i64,
}

/// A prefix of a set's rateless IBLT, updated incrementally as the set changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Iblt {
    cells: Vec<Cell>,
}

/// Contents of a subtracted cell that appears to contain one local and one remote item: the XOR of both and of their
/// checksums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ItemPair {
    items: u128,
    checks: u32,
}

impl ItemPair {
    /// Returns whether `item` is one of the two items, judging by their checksums.
    pub fn has(&self, item: &IbltItem) -> bool {
        self.is_with(&Hashed::of(u128::from_be_bytes(*item)))
    }

    fn is_with(&self, one: &Hashed) -> bool {
        Hashed::of(one.item ^ self.items).check ^ one.check == self.checks
    }
}

/// Symmetric difference of two sets, in no particular order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SetDifference {
    /// Items only in the first set.
    pub ours: Vec<IbltItem>,
    /// Items only in the second set.
    pub theirs: Vec<IbltItem>,
}

impl SetDifference {
    /// Whether the sets are equal.
    pub fn is_empty(&self) -> bool {
        self.ours.is_empty() && self.theirs.is_empty()
    }
}

impl Iblt {
    /// Creates the IBLT of the empty set, with `cells` cells.
    pub fn new(cells: usize) -> Self {
        Self { cells: vec![Cell::default(); cells] }
    }

    /// Adds an item that is not in the set.
    pub fn insert(&mut self, item: &IbltItem) {
        add(&mut self.cells, &Hashed::of(u128::from_be_bytes(*item)), 1);
    }

    /// Removes an item that is in the set.
    pub fn remove(&mut self, item: &IbltItem) {
        add(&mut self.cells, &Hashed::of(u128::from_be_bytes(*item)), -1);
    }

    /// Returns the cells, starting at index 0.
    pub fn cells(&self) -> &[Cell] {
        &self.cells
    }

    /// Returns the number of items in the set.
    pub fn items(&self) -> u64 {
        self.cells.first().map_or(0, |cell| cell.count.unsigned_abs())
    }
}

/// Decodes the symmetric difference of two sets from their first `theirs.len()` cells. Returns `None` if those are too
/// few, or if `ours` is shorter.
///
/// Decoding terminates for any input, after at most one item per cell.
pub fn difference(ours: &[Cell], theirs: &[Cell]) -> Option<SetDifference> {
    difference_knowing(ours, theirs, &mut |_| vec![])
}

/// Decodes like [`difference`], but uses the caller's knowledge of the local set to decode small differences from fewer
/// cells.
///
/// Two items may share all of the first few cells, so that none of those is pure. But only one local item, XORed out of
/// such a cell, leaves an item that matches the remaining checksum. When peeling stalls, `ours_of` is called to return
/// the local items that belong to the given pairs. Each cell can thus yield one pair in addition to its peeled item.
pub fn difference_knowing(
    ours: &[Cell],
    theirs: &[Cell],
    ours_of: &mut dyn FnMut(&[ItemPair]) -> Vec<IbltItem>,
) -> Option<SetDifference> {
    let mut cells = subtract(ours, theirs)?;
    let mut found = SetDifference::default();
    let mut left = cells.len();
    let mut pure: Vec<usize> = (0..cells.len()).collect();
    for round in 0.. {
        while let Some(at) = pure.pop() {
            // Peeling another item may have emptied this cell since it was queued.
            let Some((hashed, sign)) = cells[at].single() else { continue };
            left = left.checked_sub(1)?;
            let side = if sign > 0 { &mut found.ours } else { &mut found.theirs };
            side.push(hashed.item.to_be_bytes());
            peel(&mut cells, &hashed, sign, &mut pure);
        }
        if cells.len() > PAIRED_CELLS_MAX || round == PAIR_ROUNDS_MAX {
            break;
        }
        let pairs: Vec<ItemPair> = cells.iter().filter_map(Cell::pair).take(PAIRS_MAX).collect();
        if pairs.is_empty() {
            break;
        }
        for item in ours_of(&pairs) {
            let our = Hashed::of(u128::from_be_bytes(item));
            // Removing one item of a pair makes the cell pure.
            let Some(pair) = pairs.iter().find(|pair| pair.is_with(&our)) else { continue };
            if cells.iter().any(|cell| cell.pair().as_ref() == Some(pair)) {
                found.ours.push(item);
                peel(&mut cells, &our, 1, &mut pure);
            }
        }
        if pure.is_empty() {
            break;
        }
    }
    cells.iter().all(|cell| *cell == Cell::default()).then_some(found)
}

/// Removes an item from its cells, and appends those that become pure to `pure`.
fn peel(cells: &mut [Cell], hashed: &Hashed, sign: i64, pure: &mut Vec<usize>) {
    let length = cells.len();
    for index in CellIndices::of(hashed).take_while(|index| *index < length) {
        cells[index].add(hashed, -sign);
        if cells[index].single().is_some() {
            pure.push(index);
        }
    }
}

/// Estimates the size of the symmetric difference from cells that are too few to decode it, using the variance of the
/// cell counts. It tends to underestimate.
pub fn estimate(ours: &[Cell], theirs: &[Cell]) -> usize {
    let Some(cells) = subtract(ours, theirs) else { return 0 };
    let surplus = cells.first().map_or(0, |cell| cell.count) as f64;
    let mut squares = 0.0;
    let mut variance = 0.0;
    for (at, cell) in cells.iter().enumerate().skip(1) {
        let density = 2.0 / (at as f64 + 2.0);
        squares += (cell.count as f64 - surplus * density).powi(2);
        variance += density * (1.0 - density);
    }
    if variance == 0.0 {
        return surplus.abs() as usize;
    }
    // Subtract one standard error of a variance estimated from this many cells.
    let doubt = 1.0 - (2.0 / cells.len() as f64).sqrt();
    (squares / variance * doubt).max(surplus.abs()) as usize
}

impl Cell {
    fn add(&mut self, hashed: &Hashed, sign: i64) {
        self.items ^= hashed.item;
        self.checks ^= hashed.check;
        self.count = self.count.wrapping_add(sign);
    }

    /// Returns the cell's sums if it may contain exactly one item from each side.
    fn pair(&self) -> Option<ItemPair> {
        let is_pair = self.count == 0 && self.items != 0;
        is_pair.then_some(ItemPair { items: self.items, checks: self.checks })
    }

    /// Returns the item and its sign (1 for local, -1 for remote) if the cell is pure.
    fn single(&self) -> Option<(Hashed, i64)> {
        if self.count != 1 && self.count != -1 {
            return None;
        }
        let hashed = Hashed::of(self.items);
        (hashed.check == self.checks).then_some((hashed, self.count))
    }
}

/// Subtracts `theirs` from the first cells of `ours`. Returns `None` if `ours` is shorter.
fn subtract(ours: &[Cell], theirs: &[Cell]) -> Option<Vec<Cell>> {
    let less = |(ours, theirs): (&Cell, &Cell)| Cell {
        items: ours.items ^ theirs.items,
        checks: ours.checks ^ theirs.checks,
        count: ours.count.wrapping_sub(theirs.count),
    };
    Some(ours.get(..theirs.len())?.iter().zip(theirs).map(less).collect())
}

fn add(cells: &mut [Cell], hashed: &Hashed, sign: i64) {
    for index in CellIndices::of(hashed) {
        let Some(cell) = cells.get_mut(index) else { break };
        cell.add(hashed, sign);
    }
}

/// An item with its checksum and the seed of its cell indices.
struct Hashed {
    item: u128,
    check: u32,
    seed: u64,
}

impl Hashed {
    fn of(item: u128) -> Self {
        let high = (item >> 64) as u64;
        let low = item as u64;
        let inner = mix(low ^ 0x9e37_79b9_7f4a_7c15);
        let outer = mix(inner.wrapping_add(high));
        Self { item, check: outer as u32, seed: mix(outer ^ high) }
    }
}

/// Infinite iterator over the ascending indices of the cells that an item maps to.
///
/// An item maps to cell i with probability 1/(1 + i/2), so it skips all of i + 1 to j with probability (i+1)(i+2) /
/// ((j+1)(j+2)). The iterator draws that probability and solves for j, so it never visits a skipped cell.
struct CellIndices {
    state: u64,
    next: u64,
}

impl CellIndices {
    fn of(hashed: &Hashed) -> Self {
        Self { state: hashed.seed, next: 0 }
    }
}

impl Iterator for CellIndices {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let index = self.next;
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        // 32 random bits give a fraction in (0, 1]. IEEE 754 defines the rounding of square root and division exactly,
        // so every machine computes the same indices.
        let fraction = ((mix(self.state) >> 32) + 1) as f64 / 4_294_967_296.0;
        let passed = (index as f64 + 1.0) * (index as f64 + 2.0) / fraction;
        let next = ((passed + 0.25).sqrt() - 1.5).ceil();
        self.next = (next as u64).max(index.saturating_add(1));
        usize::try_from(index).ok()
    }
}

/// Mixes 64 bits with the splitmix64 finaliser, a permutation in which each output bit depends on all input bits.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests;

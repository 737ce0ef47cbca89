//! Wire format of IBLT cells.
//!
//! ```text
//! cells = first varint | root [16] if first is 0 | scopes varint | number varint | cell*
//! cell  = items [16] | checks [4] | count minus the expected count at its index, zigzag varint
//! ```
//! A cell takes about 21 bytes, because the count of cell i in an IBLT of n scopes is close to 2n/(i + 2).

use driftless_core::event::codec::{BinaryReader, BinaryWriter, DecodeError};

use super::{Cells, IBLT_CELLS};
use crate::proto::reconciliation::iblt::Cell;

pub(super) fn encode(body: &mut BinaryWriter, cells: &Cells) {
    body.varint(cells.first as u64);
    if let Some(root) = &cells.root {
        body.fixed(root);
    }
    body.varint(cells.scopes);
    body.varint(cells.cells.len() as u64);
    for (at, cell) in cells.cells.iter().enumerate() {
        body.fixed(&cell.items.to_be_bytes());
        body.fixed(&cell.checks.to_be_bytes());
        body.signed(cell.count.wrapping_sub(expected(cells.scopes, cells.first + at)));
    }
}

pub(super) fn decode(reader: &mut BinaryReader<'_>) -> Result<Cells, DecodeError> {
    let first = number(reader)?;
    let root = if first == 0 { Some(reader.fixed("root digest")?) } else { None };
    let scopes = reader.varint("scopes")?;
    let count = reader.count(IBLT_CELLS - first, "cells")?;
    let mut cells = Vec::with_capacity(count);
    for at in first..first + count {
        let items = u128::from_be_bytes(reader.fixed("cell items")?);
        let checks = u32::from_be_bytes(reader.fixed("cell checks")?);
        let deviation = reader.signed("cell count")?;
        cells.push(Cell { items, checks, count: deviation.wrapping_add(expected(scopes, at)) });
    }
    Ok(Cells { root, first, scopes, cells })
}

/// Decodes a cell count or index, and checks it against the size of the IBLT.
pub(super) fn number(reader: &mut BinaryReader<'_>) -> Result<usize, DecodeError> {
    match usize::try_from(reader.varint("cells")?) {
        Ok(number) if number <= IBLT_CELLS => Ok(number),
        _ => Err(reader.fault("cells")),
    }
}

fn expected(scopes: u64, at: usize) -> i64 {
    (u128::from(scopes) * 2 / (at as u128 + 2)) as i64
}

//! A copy-on-write overlay, which buffers changes in memory and leaves the underlying store untouched.
//!
//! Tools use it to inspect a store as if it were opened, repaired and flushed, without changing it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use super::{PowerLossRisk, ScanOrder, Store, StoreError, StoreUsage, Visit, WriteBatch, scan_around};

/// A store that buffers changes in memory, and reads unchanged records from the underlying store. Its memory use grows
/// with the changes.
#[derive(Debug)]
pub struct OverlayStore<S> {
    below: S,
    changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl<S: Store> OverlayStore<S> {
    /// Creates a store that shows the contents of `below`.
    pub fn new(below: S) -> Self {
        Self { below, changes: BTreeMap::new() }
    }

    /// Returns the unmodified underlying store.
    pub fn below(&self) -> &S {
        &self.below
    }
}

impl<S: Store> Store for OverlayStore<S> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.changes.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.below.get(key),
        }
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        if start >= end {
            return Ok(());
        }
        let changed = self.changes.range(start.to_vec()..end.to_vec());
        let mut changed: VecDeque<(&Vec<u8>, &Option<Vec<u8>>)> = match order {
            ScanOrder::Ascending => changed.collect(),
            ScanOrder::Descending => changed.rev().collect(),
        };
        let comes_before = |a: &[u8], b: &[u8]| match order {
            ScanOrder::Ascending => a < b,
            ScanOrder::Descending => a > b,
        };
        let mut outcome = Ok(());
        let range = (start.to_vec(), end.to_vec());
        let flow = scan_around(&self.below, range, order, &mut |key, value| {
            while let Some((changed_key, new)) = changed.front().copied()
                && comes_before(changed_key, key)
            {
                changed.pop_front();
                if let Some(new) = new
                    && visit(changed_key, new).is_break()
                {
                    return ControlFlow::Break(());
                }
            }
            let changed_here =
                changed.front().filter(|(changed_key, _)| changed_key.as_slice() == key).copied();
            if let Some((_, new)) = changed_here {
                changed.pop_front();
                return new.as_ref().map_or(ControlFlow::Continue(()), |new| visit(key, new));
            }
            match value {
                Some(value) => visit(key, value),
                None => {
                    let reason = "the record does not match its checksum".to_owned();
                    outcome = Err(StoreError::Damaged { key: Some(key.to_vec()), reason });
                    ControlFlow::Break(())
                }
            }
        })?;
        if flow.is_continue() {
            let _done = changed.into_iter().try_for_each(|(key, new)| match new {
                Some(new) => visit(key, new),
                None => ControlFlow::Continue(()),
            });
        }
        outcome
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        batch.check_limits()?;
        for (key, value) in batch.changes() {
            self.changes.insert(key.to_vec(), value.map(<[u8]>::to_vec));
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn power_loss_risk(&self) -> Option<PowerLossRisk> {
        self.below.power_loss_risk()
    }

    fn space(&self) -> StoreUsage {
        self.below.space()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::store::{FaultCounts, FaultyStore, MemoryStore};

    fn put(store: &mut impl Store, key: &str, value: Option<&str>) {
        let mut batch = WriteBatch::default();
        match value {
            Some(value) => batch.put(key, value),
            None => batch.delete(key),
        }
        store.apply(batch).unwrap();
    }

    fn shown(store: &impl Store, order: ScanOrder) -> Vec<(String, Option<String>)> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let mut shown = vec![];
        let _all = scan_around(store, (b"a".to_vec(), b"z".to_vec()), order, &mut |key, value| {
            shown.push((text(key), value.map(text)));
            ControlFlow::Continue(())
        })
        .unwrap();
        shown
    }

    #[test]
    fn scan_merges_changes_in_order_without_modifying_the_base() {
        let mut below = FaultyStore::new(MemoryStore::new(), 1, FaultCounts::default());
        for key in ["b", "d", "f", "h"] {
            put(&mut below, key, Some("old"));
        }
        below.rot(1, |_| true).unwrap();
        below.rot(3, |_| true).unwrap();
        let mut over = OverlayStore::new(below);
        for (key, value) in
            [("a", Some("new")), ("b", None), ("d", Some("new")), ("g", Some("new")), ("y", Some("new"))]
        {
            put(&mut over, key, value);
        }
        let row = |key: &str, value: Option<&str>| (key.to_owned(), value.map(str::to_owned));
        let mut expected = vec![
            row("a", Some("new")),
            row("d", Some("new")),
            row("f", Some("old")),
            row("g", Some("new")),
            row("h", None),
            row("y", Some("new")),
        ];
        assert_eq!(shown(&over, ScanOrder::Ascending), expected);
        expected.reverse();
        assert_eq!(shown(&over, ScanOrder::Descending), expected);
        assert_eq!((over.get(b"b").unwrap(), over.get(b"f").unwrap()), (None, Some(b"old".to_vec())));
        assert_eq!(shown(over.below(), ScanOrder::Ascending).len(), 4);
        crate::store::conformance::run(|| OverlayStore::new(MemoryStore::new()), |store| store);
    }
}

//! Deduplicates equal values, so that many sites can share one allocation.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::{Arc, Weak};

/// Minimum number of entries at which those of dropped values are removed.
const SWEEP_ENTRIES_MIN: usize = 64;

/// A set of weak references by hash. It keeps no value alive, and drops unused entries whenever it has doubled.
#[derive(Debug, Default)]
pub struct Interner<T> {
    entries: BTreeMap<u64, Weak<T>>,
    sweep_at: usize,
}

impl<T: Hash + PartialEq> Interner<T> {
    /// Returns an earlier value that equals `value` and is still in use, or else `value`.
    pub fn intern(&mut self, value: Arc<T>) -> Arc<T> {
        if self.entries.len() >= self.sweep_at {
            self.entries.retain(|_, entry| entry.strong_count() > 0);
            self.sweep_at = (self.entries.len() * 2).max(SWEEP_ENTRIES_MIN);
        }
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&value);
        let entry = self.entries.entry(hash).or_default();
        entry.upgrade().filter(|known| Arc::ptr_eq(known, &value) || *known == value).unwrap_or_else(|| {
            *entry = Arc::downgrade(&value);
            value
        })
    }
}

//! A cache of merged values in front of the replica.
//!
//! Without it a `get` takes the replica's lock, usually loads a page of sled, decodes the entry's registers and merges
//! them. The writer invalidates what a commit changes before that commit is reported to anyone, so a hit is never
//! stale.

use std::collections::HashMap;
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};

use bincode::Options as _;
use driftless_core::name::Document;
use driftless_core::replica::Replica;

use crate::value::ValueNode;

/// The default limit of the cache's memory.
const BYTES_MAX: usize = 64 << 20;
/// Bytes that the hash table and the allocator add to each key and value.
const OVERHEAD_BYTES: usize = 96;

/// The incarnation of a live entry, and its merged value.
type CachedValue = (u32, Option<ValueNode>);

/// Recently read values by the name of their entry. The cache is cleared when it reaches its limit.
#[derive(Debug)]
pub(crate) struct ValueCache(RwLock<ValueCacheState>);

#[derive(Debug)]
struct ValueCacheState {
    /// Each value is a [`CachedValue`] in bincode, which takes a tenth of the memory.
    by_name: HashMap<Box<str>, Box<[u8]>>,
    bytes: usize,
    bytes_max: usize,
    /// Log position up to which changed entries have been invalidated.
    position: u64,
}

impl ValueCache {
    pub(crate) fn new(position: u64) -> Self {
        Self(RwLock::new(ValueCacheState {
            by_name: HashMap::new(),
            bytes: 0,
            bytes_max: BYTES_MAX,
            position,
        }))
    }

    /// Removes the entries that have changed, all at once, so that no reader sees a part of a transaction.
    pub(crate) fn invalidate(&self, replica: &Replica) {
        let mut values = self.lock();
        match replica.changed(std::mem::replace(&mut values.position, replica.position())) {
            _ if values.by_name.is_empty() => {}
            Ok(changed) => changed.for_each(|document| values.remove(document.name())),
            Err(_expired) => values.clear(),
        }
    }

    pub(crate) fn set_limit(&self, bytes: usize) {
        let mut values = self.lock();
        values.clear();
        values.bytes_max = bytes;
    }

    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    pub(crate) fn get(&self, document: &Document) -> Option<CachedValue> {
        let values = self.0.read().unwrap_or_else(PoisonError::into_inner);
        bincode::options().deserialize(values.by_name.get(document.name())?).ok()
    }

    /// Adds a value. The caller holds the replica's lock, so no commit can come between reading and adding it.
    pub(crate) fn insert(&self, name: &str, merged: &CachedValue) {
        let Ok(packed) = bincode::options().serialize(merged) else { return };
        let (mut values, bytes) = (self.lock(), size(name, &packed));
        values.remove(name);
        if values.bytes + bytes > values.bytes_max {
            values.clear();
        }
        if bytes <= values.bytes_max {
            values.bytes += bytes;
            values.by_name.insert(name.into(), packed.into());
        }
    }

    fn lock(&self) -> RwLockWriteGuard<'_, ValueCacheState> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ValueCacheState {
    fn remove(&mut self, name: &str) {
        self.bytes -= self.by_name.remove(name).map_or(0, |packed| size(name, &packed));
    }

    fn clear(&mut self) {
        (self.by_name, self.bytes) = (HashMap::new(), 0);
    }
}

fn size(name: &str, packed: &[u8]) -> usize {
    name.len() + packed.len() + OVERHEAD_BYTES
}

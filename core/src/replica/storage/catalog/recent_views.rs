//! Caches the JSON resources of recently written documents, which write responses and lists read right afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use crate::name::Document;

/// Maximum register size in bytes of the cached resources. A resource takes about five times as much memory.
const BYTES_MAX: u64 = 256 << 10;
/// Minimum size in bytes that each cached resource is charged.
const BYTES_MIN: u64 = 1 << 10;

/// A two-generation cache of JSON resources by document. When it is full, the older generation is evicted.
#[derive(Debug, Default)]
pub(super) struct RecentViews {
    young: BTreeMap<Document, Arc<Value>>,
    young_bytes: u64,
    old: BTreeMap<Document, Arc<Value>>,
}

impl RecentViews {
    pub(super) fn get(&self, document: &Document) -> Option<&Arc<Value>> {
        self.young.get(document).or_else(|| self.old.get(document))
    }

    pub(super) fn keep(&mut self, document: &Document, resource: &Arc<Value>, bytes: u64) {
        if self.young_bytes >= BYTES_MAX / 2 {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += bytes.max(BYTES_MIN);
        self.young.insert(document.clone(), Arc::clone(resource));
    }

    pub(super) fn forget(&mut self, document: &Document) {
        self.young.remove(document);
        self.old.remove(document);
    }
}

//! Caches the JSON resources of recently written documents, which responses, lists and the next write read.
//!
//! The cache keeps only the newest resources alive. It refers to the others weakly, and so finds them for as long as a
//! reader, such as a hub's read model, has them in memory anyway.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use serde_json::Value;

use crate::name::Document;

/// Maximum register size in bytes of the resources that the cache keeps alive, except that the newest always stays. A
/// resource takes about five times as much memory.
const BYTES_MAX: u64 = 256 << 10;
/// Minimum size in bytes that each such resource is charged.
const BYTES_MIN: u64 = 1 << 10;
/// Maximum number of documents. At the limit, the cache starts again empty.
const DOCUMENTS_MAX: usize = 4_096;

/// A cache of JSON resources by document.
#[derive(Debug, Default)]
pub(super) struct RecentViews {
    current: BTreeMap<Document, Weak<Value>>,
    /// The resources that the cache keeps alive, oldest first, each with its charge in bytes.
    newest: VecDeque<(Arc<Value>, u64)>,
    newest_bytes: u64,
}

impl RecentViews {
    pub(super) fn get(&self, document: &Document) -> Option<Arc<Value>> {
        self.current.get(document)?.upgrade()
    }

    pub(super) fn keep(&mut self, document: &Document, resource: &Arc<Value>, bytes: u64) {
        if self.current.len() >= DOCUMENTS_MAX {
            self.current.clear();
        }
        self.current.insert(document.clone(), Arc::downgrade(resource));
        let bytes = bytes.max(BYTES_MIN);
        self.newest_bytes += bytes;
        while self.newest_bytes > BYTES_MAX
            && let Some((_, freed)) = self.newest.pop_front()
        {
            self.newest_bytes -= freed;
        }
        self.newest.push_back((Arc::clone(resource), bytes));
    }

    pub(super) fn forget(&mut self, document: &Document) {
        if let Some(resource) = self.current.get_mut(document) {
            *resource = Weak::new();
        }
    }
}

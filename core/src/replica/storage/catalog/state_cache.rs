//! The document states in memory: a bounded cache of decoded ones, and the dirty ones that it has evicted.
//!
//! When every site of a large fleet reports, each has a dirty document until the next flush. Those wait in their stored
//! encoding, which takes a fraction of the memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::document::DocumentState;
use crate::name::{Document, Placement};
use crate::replica::storage::catalog::scope::{decode_document, encode_document};

/// Maximum number of decoded states between commits: of other documents, and of those that belong to a site.
///
/// The limits are separate, so that a wave of reports does not evict the profiles.
const DECODED_STATES_MAX: [usize; 2] = [4_096, 1_024];

/// The states in memory. A document is in at most one of the maps.
#[derive(Debug, Default)]
pub(super) struct StateCache {
    decoded: [BTreeMap<CacheKey, Arc<DocumentState>>; 2],
    encoded: BTreeMap<Document, Box<[u8]>>,
}

/// A document, ordered by a checksum of its name first, so that a lookup follows no pointer to the other keys' names.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CacheKey {
    checksum: u32,
    document: Document,
}

impl CacheKey {
    fn of(document: Document) -> Self {
        let checksum =
            document.name().bytes().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        Self { checksum, document }
    }
}

impl StateCache {
    pub(super) fn get(&self, document: &Document) -> Option<Arc<DocumentState>> {
        self.decoded(document).cloned().or_else(|| decode(document, self.encoded.get(document)?))
    }

    /// Returns a document's state if that needs no decoding.
    pub(super) fn decoded(&self, document: &Document) -> Option<&Arc<DocumentState>> {
        self.decoded[class(document)].get(&CacheKey::of(document.clone()))
    }

    pub(super) fn insert(&mut self, document: Document, state: Arc<DocumentState>) {
        self.encoded.remove(&document);
        self.decoded[class(&document)].insert(CacheKey::of(document), state);
    }

    pub(super) fn remove(&mut self, document: &Document) -> Option<Arc<DocumentState>> {
        let decoded = self.decoded[class(document)].remove(&CacheKey::of(document.clone()));
        decoded.or_else(|| decode(document, &self.encoded.remove(document)?))
    }

    /// Returns the record to store for a dirty document. An evicted state leaves memory with it.
    pub(super) fn take_record(&mut self, document: &Document, version: u64) -> Option<Vec<u8>> {
        let encoded = self.encoded.remove(document).map(Vec::from);
        encoded.or_else(|| Some(encode_document(version, self.decoded(document)?)))
    }

    /// Evicts the states that are not dirty.
    pub(super) fn drop_clean(&mut self, is_dirty: impl Fn(&Document) -> bool) {
        self.decoded.iter_mut().for_each(|states| states.retain(|key, _| is_dirty(&key.document)));
    }

    /// Evicts all decoded states of a class that exceeds its limit. `dirty_version` returns `None` for clean ones.
    pub(super) fn trim(&mut self, dirty_version: impl Fn(&Document) -> Option<u64>) {
        let classes = self.decoded.iter_mut().zip(DECODED_STATES_MAX);
        let full = classes.filter(|(states, states_max)| states.len() > *states_max);
        for (CacheKey { document, .. }, state) in full.flat_map(|(states, _)| std::mem::take(states)) {
            if let Some(version) = dirty_version(&document) {
                self.encoded.insert(document, encode_document(version, &state).as_slice().into());
            }
        }
    }
}

fn class(document: &Document) -> usize {
    usize::from(matches!(document.kind().definition().placement, Placement::Site | Placement::WithinSite))
}

/// Decodes an evicted state. One that exceeds the decoder's limits is replayed, as it would be after a flush.
fn decode(document: &Document, record: &[u8]) -> Option<Arc<DocumentState>> {
    let decoded = decode_document(record);
    let decoded =
        decoded.inspect_err(|error| tracing::error!(%document, %error, "cannot decode a cached state"));
    decoded.ok().map(|(_, state)| Arc::new(state))
}

//! The key layout of a replica's store. No other file constructs keys.
//!
//! | key | record |
//! | --- | --- |
//! | `m` | the fleet's id, and the tag of the log |
//! | `p` | the highest assigned log position |
//! | `s SCOPE` | a scope: its version vector and its documents |
//! | `d SCOPE 0 KIND NAME` | the state of a document |
//! | `d SCOPE 0 TABLE …` | a derived table of a scope: see [`ScopeTable`] |
//! | `t LAST` | a record of the shared log, by its last position |
//! | `r SCOPE 0 LAST` | a segment of a scope's log, by its last position |
//! | `e` | documents that await replay |
//! | `l NAME` | a node-local record, which is not replicated |
//! | `c SCOPE` | a decommissioned scope |
//! | `f SCOPE` | marker: the scope is being evicted |
//! | `w SCOPE` | marker: the scope's log is being rewritten |
//! | `xp LAST` | quarantined log entries, by their last position |
//! | `xl SCOPE` | the version vector of a scope before some of its entries were quarantined |
//! | `xs SCOPE` | marker: the scope's log is being quarantined from a position on |
//! | `xa` | marker: all scopes are being rebuilt from their logs |

use crate::name::{Document, Kind, Scope};

/// A half-open range of keys: inclusive start and exclusive end.
pub(crate) type KeyRange = (Vec<u8>, Vec<u8>);

/// Key of the store's identity record: the fleet's id and the log's tag.
pub(crate) const STORE: &[u8] = b"m";
/// Key of the highest assigned log position.
pub(crate) const POSITION: &[u8] = b"p";
/// Key of the record of documents that await replay.
pub(crate) const REEXECUTION: &[u8] = b"e";
/// Key of the marker that exists while all scopes are being rebuilt.
pub(crate) const REBUILD: &[u8] = b"xa";

/// Keys of the scopes' state records.
pub(crate) const SCOPE: PerScope = PerScope(b"s");
/// Keys of the markers of decommissioned scopes.
pub(crate) const DECOMMISSIONED: PerScope = PerScope(b"c");
/// Keys of the markers of evictions in progress.
pub(crate) const EVICTION: PerScope = PerScope(b"f");
/// Keys of the markers of log rewrites in progress.
pub(crate) const REWRITE: PerScope = PerScope(b"w");
/// Keys of the scopes' version vectors from before a quarantine.
pub(crate) const VECTOR_BEFORE_QUARANTINE: PerScope = PerScope(b"xl");
/// Keys of the markers of quarantines in progress.
pub(crate) const QUARANTINE: PerScope = PerScope(b"xs");

/// A key prefix under which each scope has one key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PerScope(&'static [u8]);

impl PerScope {
    /// Returns the key of a scope.
    pub(crate) fn key(self, scope: &Scope) -> Vec<u8> {
        [self.0, scope.as_str().as_bytes()].concat()
    }

    /// Returns the range of all scopes' keys.
    pub(crate) fn all(self) -> KeyRange {
        with_prefix(self.0)
    }

    /// Returns the scope of a key.
    pub(crate) fn scope(self, key: &[u8]) -> Option<Scope> {
        std::str::from_utf8(key.strip_prefix(self.0)?).ok()?.parse().ok()
    }
}

/// Returns the key of a document's record.
pub(crate) fn document(document: &Document) -> Vec<u8> {
    document_in(&document.scope(), document.kind(), document.name())
}

/// Returns the key of a document's record, or a bound among such keys.
pub(crate) fn document_in(scope: &Scope, kind: Kind, name: &str) -> Vec<u8> {
    [b"d", scope.as_str().as_bytes(), &[0, kind as u8], name.as_bytes()].concat()
}

/// The derived tables of a scope. Their codes follow those of all kinds, so their keys follow the documents.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ScopeTable {
    /// `NAME 0 LAST`: older log positions of an entry's events, by the last of them.
    Positions = 0xf0,
    /// `TERM NAME`: an entry that has a label or a conflict.
    Terms = 0xf1,
    /// `NUMBER`: a chain to which the records of entries refer by this number.
    Chains = 0xf2,
    /// The progress of the scope's trim, under a single key.
    Trim = 0xf3,
    /// `BUCKET PAGE`: postings of the document index, whose head has the key without parts.
    DocumentIndex = 0xf4,
    /// `PAGE`: a part of the listing of a scope with many documents.
    Listing = 0xf5,
}

impl ScopeTable {
    /// Returns the key that consists of these parts.
    pub(crate) fn key(self, scope: &Scope, parts: &[&[u8]]) -> Vec<u8> {
        let mut key = within(b"d", scope).0;
        key.push(self as u8);
        parts.iter().for_each(|part| key.extend_from_slice(part));
        key
    }

    /// Returns the range of all keys of the table.
    pub(crate) fn all(self, scope: &Scope) -> KeyRange {
        with_prefix(&self.key(scope, &[]))
    }
}

/// Returns the range of the keys of a scope's documents.
pub(crate) fn documents_in(scope: &Scope) -> KeyRange {
    within(b"d", scope)
}

/// Returns the key of a shared log record, by its last position.
pub(crate) fn shared_log_record(last: u64) -> Vec<u8> {
    [b"t".as_slice(), &last.to_be_bytes()].concat()
}

/// Returns the key range of the shared log.
pub(crate) fn shared_log() -> KeyRange {
    with_prefix(b"t")
}

/// Returns the key of a segment of a scope's log, by its last position.
pub(crate) fn segment(scope: &Scope, last: u64) -> Vec<u8> {
    [b"r".as_slice(), scope.as_str().as_bytes(), &[0], &last.to_be_bytes()].concat()
}

/// Returns the key range of a scope's segments.
pub(crate) fn segments_in(scope: &Scope) -> KeyRange {
    within(b"r", scope)
}

/// Returns the key range of all segments.
pub(crate) fn all_segments() -> KeyRange {
    with_prefix(b"r")
}

/// Parses the scope from a segment's key.
pub(crate) fn scope_of_segment(key: &[u8]) -> Option<Scope> {
    let name = key.get(1..)?.split(|byte| *byte == 0).next()?;
    std::str::from_utf8(name).ok()?.parse().ok()
}

/// Returns the key of a quarantined record, by its last position.
pub(crate) fn quarantined(last: u64) -> Vec<u8> {
    [b"xp".as_slice(), &last.to_be_bytes()].concat()
}

/// Returns the range of the keys of all quarantined records.
pub(crate) fn all_quarantined() -> KeyRange {
    with_prefix(b"xp")
}

/// Returns the position at the end of a key.
pub(crate) fn position(key: &[u8]) -> u64 {
    key.last_chunk().map_or(0, |last| u64::from_be_bytes(*last))
}

/// Returns the key of a node-local record, which is not replicated.
pub(crate) fn local(name: &str) -> Vec<u8> {
    [b"l", name.as_bytes()].concat()
}

/// Returns whether a replica could have written a key.
pub(crate) fn is_known(key: &[u8]) -> bool {
    key.first().is_some_and(|kind| b"mpsdtrelcfwx".contains(kind))
}

fn within(kind: &[u8], scope: &Scope) -> KeyRange {
    let name = scope.as_str().as_bytes();
    ([kind, name, &[0]].concat(), [kind, name, &[1]].concat())
}

fn with_prefix(prefix: &[u8]) -> KeyRange {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("no prefix is empty") += 1;
    (prefix.to_vec(), end)
}

//! Range scans and index lookups over entries, which merge the store with the records that are not written yet.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use super::DirtyEntry;
use super::record::{EntryRecord, IndexTerm};
use crate::document::DocumentState;
use crate::name::{Document, Kind, Scope, ScopeKind};
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::label_index::{LabelSelector, labels};
use crate::store::{ScanOrder, StoreError, keys, scan_around};

/// A bound above all names, which begin with the ASCII name of a collection.
const ABOVE_ALL_NAMES: &str = "\u{7f}";

/// Receives an entry and its record, or `None` for a damaged record.
type VisitEntry<'a> = dyn FnMut(Document, Option<Arc<EntryRecord>>) -> ControlFlow<()> + 'a;

/// A half-open range of entry names, from `start` up to but excluding `end`.
#[derive(Debug, Clone)]
pub(in crate::replica) struct NameRange {
    start: String,
    end: String,
}

impl NameRange {
    /// Returns the names after one, or all.
    pub(in crate::replica) fn after(name: Option<&str>) -> Self {
        Self { start: name.map_or_else(String::new, successor), end: ABOVE_ALL_NAMES.to_owned() }
    }

    /// Returns the names that begin with a prefix.
    pub(in crate::replica) fn with_prefix(prefix: &str) -> Self {
        let mut end = prefix.trim_end_matches(char::MAX).to_owned();
        match end.pop() {
            Some(last) => end.extend((last..=char::MAX).nth(1)),
            None => end.push_str(ABOVE_ALL_NAMES),
        }
        Self { start: prefix.to_owned(), end }
    }

    /// Returns the part of the range within two bounds.
    pub(in crate::replica) fn within(self, start: Bound<&String>, end: Bound<&String>) -> Self {
        let start = match start {
            Bound::Included(start) => self.start.max(start.clone()),
            Bound::Excluded(start) => self.start.max(successor(start)),
            Bound::Unbounded => self.start,
        };
        let end = match end {
            Bound::Included(end) => self.end.min(successor(end)),
            Bound::Excluded(end) => self.end.min(end.clone()),
            Bound::Unbounded => self.end,
        };
        Self { start, end }
    }
}

impl DirtyEntry {
    fn visit(&self, document: &Document, visit: &mut VisitEntry<'_>) -> ControlFlow<()> {
        self.record().map_or(ControlFlow::Continue(()), |record| visit(document.clone(), Some(record)))
    }
}

impl ReplicaStorage {
    /// Returns the scopes that can have entries with a prefix, in the order of namespaces and entry names.
    pub(in crate::replica) fn entry_scopes(&self, namespace: Option<&str>, prefix: &str) -> Vec<Scope> {
        if let (Some(namespace), Some((collection, _))) = (namespace, prefix.split_once('/')) {
            let scope = Scope::entries(namespace, collection);
            return self.catalog.scope(&scope).map(|_| scope).into_iter().collect();
        }
        let is_wanted = |scope: &&Scope| {
            scope.is_entries() && namespace.is_none_or(|namespace| scope.namespace() == Some(namespace))
        };
        let mut scopes: Vec<Scope> =
            self.catalog.scopes().map(|(scope, _)| scope).filter(is_wanted).cloned().collect();
        scopes.sort_by_cached_key(|scope| (scope.namespace().map(str::to_owned), name_prefix(scope)));
        scopes
    }

    /// Visits the entries of a scope within a range, deleted ones included.
    pub(in crate::replica) fn scan_entries(
        &self,
        scope: &Scope,
        range: &NameRange,
        order: ScanOrder,
        visit: &mut VisitEntry<'_>,
    ) -> Result<(), StoreError> {
        let Some((start, end)) = bounds_in(scope, range) else { return Ok(()) };
        let key = |bound: &Document| keys::document_in(scope, Kind::Entry, bound.name());
        let (keys, name_at) = ((key(&start), key(&end)), key(&start).len() - start.name().len());
        let mut dirty = self.entries.dirty.range(&start..&end);
        let mut next_dirty = || if order == ScanOrder::Ascending { dirty.next() } else { dirty.next_back() };
        let mut pending = next_dirty();
        let flow = scan_around(self.log.store(), keys, order, &mut |key, value| {
            let Ok(name) = std::str::from_utf8(&key[name_at..]) else { return ControlFlow::Continue(()) };
            while let Some((document, entry)) = pending {
                let is_same = document.name() == name;
                if !is_same && (document.name() < name) != (order == ScanOrder::Ascending) {
                    break;
                }
                pending = next_dirty();
                entry.visit(document, visit)?;
                if is_same {
                    return ControlFlow::Continue(());
                }
            }
            visit(start.sibling(name), value.and_then(|value| self.entries.decode(scope, value).ok()))
        })?;
        if flow.is_continue() {
            let mut rest = pending.into_iter().chain(std::iter::from_fn(next_dirty));
            let _ = rest.try_for_each(|(document, entry)| entry.visit(document, visit));
        }
        Ok(())
    }

    /// Visits all entries with a prefix, in one namespace or in all, by namespace and name.
    pub(in crate::replica) fn visit_entries(
        &self,
        namespace: Option<&str>,
        prefix: &str,
        visit: &mut dyn FnMut(Document, &EntryRecord),
    ) -> Result<(), StoreError> {
        let mut outcome = Ok(());
        for scope in self.entry_scopes(namespace, prefix) {
            self.scan_entries(
                &scope,
                &NameRange::with_prefix(prefix),
                ScanOrder::Ascending,
                &mut |document, record| {
                    match record.map_or_else(|| self.load_entry(&document), |record| Ok(Some(record))) {
                        Ok(Some(record)) => visit(document, &record),
                        Ok(None) => {}
                        Err(error) => outcome = Err(error),
                    }
                    ControlFlow::Continue(())
                },
            )?;
        }
        outcome
    }

    /// Returns the live entries with a prefix that carry every label, by namespace and name.
    pub(in crate::replica) fn select_entries(
        &self,
        namespace: Option<&str>,
        prefix: &str,
        selector: &LabelSelector,
    ) -> Result<Vec<Document>, StoreError> {
        let Some((key, value)) = selector.first_key_value() else {
            let mut names = vec![];
            self.visit_entries(namespace, prefix, &mut |document, record| {
                names.extend(record.state.is_live().then_some(document));
            })?;
            return Ok(names);
        };
        self.look_up(IndexTerm::label(key, value), namespace, prefix, &|record| {
            let carried = labels(&record.state);
            record.state.is_live() && selector.iter().all(|(key, value)| carried.get(key) == Some(value))
        })
    }

    /// Returns the entries with a prefix that the conflict index lists and `is_conflicted` accepts, by namespace and
    /// name.
    pub(in crate::replica) fn conflicted_entries(
        &self,
        namespace: Option<&str>,
        prefix: &str,
        is_conflicted: fn(&DocumentState) -> bool,
    ) -> Result<Vec<Document>, StoreError> {
        self.look_up(IndexTerm::CONFLICT, namespace, prefix, &|record| is_conflicted(&record.state))
    }

    /// Returns the entries that match, among those that the index lists under a term and the dirty ones.
    fn look_up(
        &self,
        term: IndexTerm,
        namespace: Option<&str>,
        prefix: &str,
        matches: &dyn Fn(&EntryRecord) -> bool,
    ) -> Result<Vec<Document>, StoreError> {
        let mut found = vec![];
        for scope in self.entry_scopes(namespace, prefix) {
            let Some((start, end)) = bounds_in(&scope, &NameRange::with_prefix(prefix)) else { continue };
            let dirty = self.entries.dirty.range(&start..&end).filter(|(_, dirty)| matches(&dirty.record));
            let mut candidates: BTreeSet<Document> = dirty.map(|(document, _)| document.clone()).collect();
            let name_at = term.key(&scope, "").len();
            let keys = (term.key(&scope, start.name()), term.key(&scope, end.name()));
            let _all = scan_around(self.log.store(), keys, ScanOrder::Ascending, &mut |key, _| {
                candidates.extend(std::str::from_utf8(&key[name_at..]).ok().map(|name| start.sibling(name)));
                ControlFlow::Continue(())
            })?;
            for document in candidates {
                if self.load_entry(&document)?.is_some_and(|record| matches(&record)) {
                    found.push(document);
                }
            }
        }
        Ok(found)
    }
}

/// Returns the bounds of all entries of a scope.
pub(super) fn bounds_of(scope: &Scope) -> Option<(Document, Document)> {
    bounds_in(scope, &NameRange::after(None))
}

/// Returns the bounds of the part of a range that lies in a scope, or `None` if that is empty.
fn bounds_in(scope: &Scope, range: &NameRange) -> Option<(Document, Document)> {
    let whole = NameRange::with_prefix(&name_prefix(scope));
    let NameRange { start, end } = whole.within(Bound::Included(&range.start), Bound::Excluded(&range.end));
    let first = Document::least(Kind::Entry, scope.namespace()?, &start);
    (start < end).then(|| (first.clone(), first.sibling(&end)))
}

/// Returns the prefix of all entry names in a scope: the collection and a slash.
fn name_prefix(scope: &Scope) -> String {
    let ScopeKind::Entries { collection, .. } = scope.kind() else { return String::new() };
    format!("{collection}/")
}

/// Returns the least string after a name.
fn successor(name: &str) -> String {
    format!("{name}\0")
}

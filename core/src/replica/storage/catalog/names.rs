//! Queries for the names of documents, which the catalog answers without reading the store.

use std::cmp::Reverse;

use super::ScopeCatalog;
use super::label_index::LabelSelector;
use crate::name::{Document, Kind};

impl ScopeCatalog {
    /// Returns the live documents of a kind that have all `labels`, in one namespace or all, sorted by namespace and
    /// name.
    pub(in crate::replica) fn select(
        &self,
        kind: Kind,
        namespace: Option<&str>,
        labels: &LabelSelector,
    ) -> Vec<Document> {
        self.labels.select(kind, namespace, labels)
    }

    /// Returns the live documents of a kind and namespace whose names start with `prefix`, sorted by name.
    pub(in crate::replica) fn with_prefix(&self, kind: Kind, namespace: &str, prefix: &str) -> Vec<Document> {
        self.labels.with_prefix(kind, namespace, prefix)
    }

    /// Returns the documents of a kind, including deleted ones, in one namespace or all. Scans every scope.
    pub(in crate::replica) fn names_ever(&self, kind: Kind, namespace: Option<&str>) -> Vec<Document> {
        let least = Document::least(kind, "", "");
        let of_kind =
            self.scopes.values().flat_map(|state| state.of_kind(&least)).map(|(document, _)| document);
        of_kind
            .filter(|document| namespace.is_none_or(|wanted| wanted == document.namespace()))
            .cloned()
            .collect()
    }

    /// Returns the documents with conflicts, sorted by kind, namespace and name. Scans every document.
    pub(in crate::replica) fn conflicted(&self) -> Vec<Document> {
        let mut conflicted: Vec<Document> = vec![];
        for state in self.scopes.values() {
            let listed = state.documents.iter().filter(|(_, entry)| entry.conflicts > 0);
            conflicted.extend(listed.map(|(document, _)| document.clone()));
        }
        conflicted.sort_unstable();
        conflicted
    }

    /// Returns the most recently changed documents of some kinds with their positions, newest first. Scans all of them.
    pub(in crate::replica) fn last_changed(&self, kinds: &[Kind], limit: usize) -> Vec<(u64, Document)> {
        let kinds: Vec<Document> = kinds.iter().map(|kind| Document::least(*kind, "", "")).collect();
        let entries =
            self.scopes.values().flat_map(|state| kinds.iter().flat_map(|least| state.of_kind(least)));
        let mut newest: Vec<_> = entries.map(|(document, entry)| (entry.version, document)).collect();
        newest.sort_unstable_by_key(|(position, _)| Reverse(*position));
        newest.into_iter().take(limit).map(|(position, document)| (position, document.clone())).collect()
    }
}

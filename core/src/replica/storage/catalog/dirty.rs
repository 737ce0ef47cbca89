//! Tracks dirty documents: those whose in-memory state is newer than their stored record.

use std::collections::{BTreeMap, BTreeSet};

use crate::name::{Document, Scope};
use crate::replica::storage::catalog::small_map::SmallMap;

/// The first change that a dirty document's stored record lacks.
#[derive(Debug, Clone, Copy)]
pub(in crate::replica) struct DirtySince {
    pub(in crate::replica) position: u64,
    /// The position that the stored record reflects, or `None` if there is no record yet.
    pub(in crate::replica) recorded: Option<u64>,
}

/// The documents of one scope whose stored records lag behind the log.
pub(in crate::replica) type DirtyInScope = SmallMap<Document, DirtySince>;

/// The documents whose stored records have yet to be written.
#[derive(Debug, Default)]
pub(in crate::replica) struct DirtyDocuments {
    scopes: BTreeMap<Scope, DirtyInScope>,
    count: usize,
    /// The dirty documents that were rebuilt from their full history, possibly because of an event in another scope.
    rebuilt: BTreeSet<Document>,
}

impl DirtyDocuments {
    /// Marks a document as dirty. A document that is already dirty keeps its earlier position.
    pub(in crate::replica) fn note(&mut self, scope: Scope, document: &Document, since: DirtySince) {
        let documents = self.scopes.entry(scope).or_default();
        if !documents.contains_key(document) {
            documents.insert(document.clone(), since);
            self.count += 1;
        }
    }

    /// Marks a dirty document as rebuilt from its full history.
    pub(super) fn note_rebuilt(&mut self, document: &Document) {
        self.rebuilt.insert(document.clone());
    }

    /// Marks all dirty documents of a scope as rebuilt from their full history.
    pub(super) fn all_rebuilt(&mut self, scope: &Scope) {
        self.rebuilt.extend(self.scopes.get(scope).into_iter().flat_map(SmallMap::keys).cloned());
    }

    /// Removes and returns a scope's documents that have been dirty since position `until` or earlier.
    pub(in crate::replica) fn take(&mut self, scope: &Scope, until: u64) -> Vec<Document> {
        let Some(documents) = self.scopes.get_mut(scope) else { return vec![] };
        let mut taken = vec![];
        documents.retain(|document, since| {
            taken.extend((since.position <= until).then(|| document.clone()));
            since.position > until
        });
        if documents.is_empty() {
            self.scopes.remove(scope);
        }
        self.count -= taken.len();
        taken.iter().for_each(|document| {
            self.rebuilt.remove(document);
        });
        taken
    }

    /// Removes and returns the dirty documents that were rebuilt from their full history.
    pub(in crate::replica) fn take_rebuilt(&mut self) -> Vec<Document> {
        let taken = std::mem::take(&mut self.rebuilt);
        for document in &taken {
            let scope = document.scope();
            if let Some(documents) = self.scopes.get_mut(&scope) {
                documents.remove(document);
                self.count -= 1;
                if documents.is_empty() {
                    self.scopes.remove(&scope);
                }
            }
        }
        taken.into_iter().collect()
    }

    /// Returns the dirty documents of a scope, if there are any.
    pub(in crate::replica) fn of(&self, scope: &Scope) -> Option<&DirtyInScope> {
        self.scopes.get(scope)
    }

    pub(in crate::replica) fn contains(&self, document: &Document) -> bool {
        self.scopes.get(&document.scope()).is_some_and(|documents| documents.contains_key(document))
    }

    pub(in crate::replica) fn len(&self) -> usize {
        self.count
    }
}

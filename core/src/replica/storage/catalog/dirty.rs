//! Tracks dirty documents: those whose in-memory state is newer than their stored record.

use std::collections::{BTreeMap, BTreeSet};

use crate::name::{Document, Kind, Scope};
use crate::replica::storage::catalog::document_in;

/// The first change that a dirty document's stored record lacks.
#[derive(Debug, Clone, Copy)]
pub(in crate::replica) struct DirtySince {
    pub(in crate::replica) position: u64,
    /// The position that the stored record reflects, or `None` if there is no record yet.
    pub(in crate::replica) recorded: Option<u64>,
}

/// The documents of one scope whose stored records lag behind the log, by kind and name.
pub(in crate::replica) type DirtyInScope = BTreeMap<(Kind, String), DirtySince>;

/// The documents whose stored records have yet to be written.
#[derive(Debug, Default)]
pub(in crate::replica) struct DirtyDocuments {
    scopes: BTreeMap<Scope, DirtyInScope>,
    count: usize,
    /// The dirty documents that were rebuilt from their full history, possibly because of an event in another scope.
    rebuilt: BTreeSet<Document>,
}

impl DirtyDocuments {
    /// Marks a document as dirty since `position`. A document that is already dirty keeps its earlier position.
    pub(in crate::replica) fn note(&mut self, document: &Document, position: u64, recorded: Option<u64>) {
        let key = (document.kind(), document.name().to_owned());
        let count = &mut self.count;
        self.scopes.entry(document.scope()).or_default().entry(key).or_insert_with(|| {
            *count += 1;
            DirtySince { position, recorded }
        });
    }

    /// Marks a dirty document as rebuilt from its full history.
    pub(super) fn note_rebuilt(&mut self, document: &Document) {
        self.rebuilt.insert(document.clone());
    }

    /// Marks all dirty documents of a scope as rebuilt from their full history.
    pub(super) fn all_rebuilt(&mut self, scope: &Scope) {
        let documents = self.scopes.get(scope).into_iter().flat_map(BTreeMap::keys);
        self.rebuilt.extend(documents.filter_map(|(kind, name)| document_in(scope, *kind, name).ok()));
    }

    /// Removes and returns a scope's documents that have been dirty since position `until` or earlier.
    pub(in crate::replica) fn take(&mut self, scope: &Scope, until: u64) -> Vec<Document> {
        let Some(documents) = self.scopes.get_mut(scope) else { return vec![] };
        let mut taken = vec![];
        documents.retain(|(kind, name), since| {
            let due = (since.position <= until).then(|| document_in(scope, *kind, name).ok()).flatten();
            let stays = due.is_none();
            taken.extend(due);
            stays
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
                documents.remove(&(document.kind(), document.name().to_owned()));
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
        let key = (document.kind(), document.name().to_owned());
        self.scopes.get(&document.scope()).is_some_and(|documents| documents.contains_key(&key))
    }

    pub(in crate::replica) fn len(&self) -> usize {
        self.count
    }
}

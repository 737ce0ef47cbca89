//! The replica notes which documents are newer than their records, and since when.

use std::collections::{BTreeMap, BTreeSet};

use crate::name::{Document, Kind, Scope};
use crate::replica::held::catalog::document_in;

/// The first change that a document's record lacks.
#[derive(Debug, Clone, Copy)]
pub(in crate::replica) struct Since {
    pub(in crate::replica) position: u64,
    /// The position that the record has executed; `None` if there is no record yet.
    pub(in crate::replica) recorded: Option<u64>,
}

/// Those of one scope, by kind and name.
pub(in crate::replica) type DirtyInScope = BTreeMap<(Kind, String), Since>;

/// The replica has yet to write the records of these documents.
#[derive(Debug, Default)]
pub(in crate::replica) struct Dirty {
    scopes: BTreeMap<Scope, DirtyInScope>,
    count: usize,
    /// The replica executed these from all their events, maybe for an event of another scope.
    rebuilt: BTreeSet<Document>,
}

impl Dirty {
    /// A document changed at a position. One that waits already goes on waiting since its first change.
    pub(in crate::replica) fn note(&mut self, document: &Document, position: u64, recorded: Option<u64>) {
        let key = (document.kind(), document.name().to_owned());
        let count = &mut self.count;
        self.scopes.entry(document.scope()).or_default().entry(key).or_insert_with(|| {
            *count += 1;
            Since { position, recorded }
        });
    }

    /// The replica executed a document that waits from all its events.
    pub(super) fn note_rebuilt(&mut self, document: &Document) {
        self.rebuilt.insert(document.clone());
    }

    /// The replica executed all that waits of a scope from all its events.
    pub(super) fn all_rebuilt(&mut self, scope: &Scope) {
        let documents = self.scopes.get(scope).into_iter().flat_map(BTreeMap::keys);
        self.rebuilt.extend(documents.filter_map(|(kind, name)| document_in(scope, *kind, name).ok()));
    }

    /// The documents of a scope that have waited since `until` or longer. They count as written.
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

    /// The documents that the replica executed from all their events. They count as written.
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

    /// Those of a scope, if there are any.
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

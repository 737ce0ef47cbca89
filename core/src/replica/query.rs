//! Reading: views, lists, history, changes. Nothing here loads automerge.
//!
//! Memory lists no entries of embedded stores. For [`Kind::Entry`], the methods that name or count documents
//! therefore scan the store, and log a failure if they cannot return it.

pub(super) mod as_of;
pub(super) mod entries;
pub(super) mod revisions;
pub(super) mod writes;

use std::cmp::Reverse;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::authority::{Heads, List, Standing};
use crate::document::DocumentState;
use crate::ids::Author;
use crate::name::{Document, Kind, Scope};
use crate::replica::Replica;
use crate::replica::documents::change_feed::Expired;
use crate::replica::held::catalog::Change;
use crate::replica::held::catalog::label_index::LabelSelector;
use crate::replica::held::history::{EventsRead, HistoryEntry};
use crate::replica::held::states::View;
use crate::store::{Batch, Order, StoreError, keys, prefix_end};

impl Replica {
    /// Names the events that stand last of what a hub's key wrote: `spec.heads` of a revocation with this list.
    ///
    /// An event that this replica does not hold gets no name. Nothing that a site's node wrote gets one.
    /// Costs the log of each scope in which the list ends before the chain does.
    pub fn heads_that_stand(&self, key: &Author, list: &List) -> Result<Heads, StoreError> {
        self.held().heads_that_stand(key, list)
    }

    /// The replica drops every projection and executes all documents from their events, which gives the same.
    ///
    /// Costs the whole log.
    pub fn rebuild_all(&mut self) -> Result<(), StoreError> {
        self.documents.rebuild_all()
    }

    /// The last places that the replica holds of a key's chains. Events up to there stand if an operator revokes the
    /// key now.
    ///
    /// A chain that parts ends before its fork, or with the event that an earlier revocation names.
    pub fn written_by(&self, key: &Author) -> Standing {
        self.held().written_by(key)
    }

    /// The encoded records by which the fleet's authority revokes a key, for a peer that is told nothing else.
    ///
    /// They hold no other events, and [`proves_revocation`](crate::authority::proves_revocation) checks them.
    /// Of several revocations the one with the fewest parts is chosen. Empty if the key is not revoked, or ended with
    /// its site. Costs the log of `fleet` for a revoked key.
    pub fn proof_of_revocation(&self, key: &Author) -> Result<Vec<Vec<u8>>, StoreError> {
        self.held().proof_of_revocation(key)
    }

    /// The replica has yet to execute so many documents with what it knows of those who wrote them.
    ///
    /// A scope of entries counts as one document, so the call reads nothing.
    pub fn outdated(&self) -> usize {
        self.documents.outdated()
    }

    /// A document's view, unless it does not exist or is deleted. Costs one read at most, and the log of its scope if
    /// it is outdated: see [`Replica::outdated`].
    pub fn get(&self, document: &Document) -> Result<Option<View>, StoreError> {
        self.documents.get(document)
    }

    /// The [`View::version`] of a document, without reading it. `None` if it does not exist or is deleted.
    pub fn version(&self, document: &Document) -> Option<u64> {
        if document.kind() == Kind::Entry {
            let record = or_logged(self.held().load_entry(document))?;
            return record.state.is_live().then_some(record.version);
        }
        self.held().catalog.entry(document).filter(|entry| !entry.deleted).map(|entry| entry.version)
    }

    /// Visits the views of several documents, in their order. Costs one read each, and one log for
    /// every 256 outdated ones of a scope.
    pub fn get_each(
        &self,
        documents: &[Document],
        visit: &mut dyn FnMut(View) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.documents.get_each(documents, visit)
    }

    /// The documents of a kind, in one namespace or in all, that carry every label; by namespace and
    /// name. Costs a read for each document listed. Outdated ones are listed as they were last executed.
    pub fn list(
        &self,
        kind: Kind,
        namespace: Option<&str>,
        labels: &LabelSelector,
    ) -> Result<Vec<View>, StoreError> {
        self.held().list(kind, namespace, labels)
    }

    /// The events of a document in the order in which this replica took them, staged ones included;
    /// those that a checkpoint covers may be gone. Costs a scan of the scope's log, or for an entry the
    /// groups of its events.
    pub fn history(&self, document: &Document) -> Result<Vec<HistoryEntry>, StoreError> {
        self.held().history(document)
    }

    /// The event at a position of a scope's log, unless it is not there (any more). Costs one read.
    pub fn event_at(&self, scope: &Scope, position: u64) -> Result<Option<HistoryEntry>, StoreError> {
        self.held().event_at(scope, position)
    }

    /// Reads the events of a scope after a position, about `bytes_max` bytes of its durable log but at least
    /// one record. Costs what it reads.
    pub fn events(&self, scope: &Scope, after: u64, bytes_max: usize) -> Result<EventsRead, StoreError> {
        self.held().events(scope, after, bytes_max)
    }

    /// Everything that is known of a document, deleted or not: registers, origins, conflicts.
    pub fn state(&self, document: &Document) -> Result<Option<Arc<DocumentState>>, StoreError> {
        self.documents.load(document)
    }

    /// The names of the documents that [`Replica::list`] would list, without reading them.
    pub fn names(&self, kind: Kind, namespace: Option<&str>, labels: &LabelSelector) -> Vec<Document> {
        or_logged(self.held().select(kind, namespace, labels))
    }

    /// The documents of a kind and namespace whose names begin with `prefix`, by name. Costs what it returns.
    pub fn names_with_prefix(&self, kind: Kind, namespace: &str, prefix: &str) -> Vec<Document> {
        if kind == Kind::Entry {
            return or_logged(self.held().select_entries(Some(namespace), prefix, &LabelSelector::new()));
        }
        self.held().catalog.with_prefix(kind, namespace, prefix)
    }

    /// Up to `limit` documents of a kind that follow a namespace and a name, by both. Costs what it returns.
    pub fn names_after(&self, kind: Kind, namespace: &str, name: &str, limit: usize) -> Vec<Document> {
        if kind == Kind::Entry {
            return or_logged(self.entry_names_after(namespace, name, limit));
        }
        self.held().catalog.labels.after(kind, namespace, name).take(limit).cloned().collect()
    }

    /// The number of documents of a kind, in all namespaces.
    pub fn count(&self, kind: Kind) -> usize {
        if kind == Kind::Entry {
            let mut count = 0;
            or_logged(
                self.held()
                    .visit_entries(None, "", &mut |_, record| count += usize::from(record.state.is_live())),
            );
            return count;
        }
        self.held().catalog.labels.count(kind)
    }

    /// The number of documents in a scope, deleted ones included.
    pub fn documents_in(&self, scope: &Scope) -> usize {
        if scope.is_entries() {
            return or_logged(self.entries_in(scope));
        }
        self.held().catalog.scope(scope).map_or(0, |state| state.documents.len())
    }

    /// Documents with conflicts, by kind, namespace and name, without reading those that have none.
    pub fn conflicted(&self) -> Vec<Document> {
        let mut conflicted = self.held().catalog.conflicted();
        conflicted.extend(or_logged(
            self.held().conflicted_entries(None, "", |state| !state.conflicts().is_empty()),
        ));
        conflicted.sort_unstable();
        conflicted
    }

    /// The documents of some kinds that changed last, newest first, each with the position of its last event.
    ///
    /// Lists at most `limit`, deleted ones included. Reads nothing, but looks at every document of these
    /// kinds.
    pub fn last_changed(&self, kinds: &[Kind], limit: usize) -> Vec<(u64, Document)> {
        let mut newest = self.held().catalog.last_changed(kinds, limit);
        if kinds.contains(&Kind::Entry) {
            let keep_newest = |newest: &mut Vec<(u64, Document)>| {
                newest.sort_by_key(|(position, _)| Reverse(*position));
                newest.truncate(limit);
            };
            or_logged(self.held().visit_entries(None, "", &mut |document, record| {
                newest.push((record.version, document));
                if newest.len() / 2 > limit {
                    keep_newest(&mut newest);
                }
            }));
            keep_newest(&mut newest);
        }
        newest
    }

    /// Up to `limit` changes after a position, oldest first.
    pub fn changes(&self, after: u64, limit: usize) -> Result<Vec<Change>, Expired> {
        Ok(self.documents.feed.after(after)?.take(limit).cloned().collect())
    }

    /// The documents that changed after a position, and those of which a change is staged.
    ///
    /// The replica may name a document several times.
    pub fn changed(&self, after: u64) -> Result<impl Iterator<Item = &Document>, Expired> {
        Ok(self.documents.feed.after_with_staged(after)?.map(|change| &change.document))
    }

    /// Reads a small record of this node's own, which is not replicated.
    pub fn local(&self, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.held().log.store().get(&keys::local(key))
    }

    /// The keys of this node's own records that begin with `prefix`.
    pub fn local_names(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let start = keys::local(prefix);
        let end = prefix_end(&start).unwrap_or_default();
        let mut names = vec![];
        self.held().log.store().scan(&start, &end, Order::Ascending, &mut |key, _| {
            names.push(String::from_utf8_lossy(&key[1..]).into_owned());
            ControlFlow::Continue(())
        })?;
        Ok(names)
    }

    /// Flushes the store, for what was settled since the last commit.
    pub fn flush_store(&mut self) -> Result<(), StoreError> {
        self.documents.held.log.store_mut().flush()
    }

    /// Writes a small record of this node's own; durable when it returns. `None` removes it.
    pub fn set_local(&mut self, key: &str, value: Option<Vec<u8>>) -> Result<(), StoreError> {
        self.set_locals(vec![(key, value)])
    }

    /// Writes several local records atomically, as [`Replica::set_local`] writes one.
    pub fn set_locals(&mut self, records: Vec<(&str, Option<Vec<u8>>)>) -> Result<(), StoreError> {
        self.check_writable()?;
        let mut batch = Batch::default();
        for (key, value) in records {
            match value {
                Some(value) => batch.put(keys::local(key), value),
                None => batch.delete(keys::local(key)),
            }
        }
        self.documents.held.log.store_mut().apply(batch)?;
        self.documents.held.log.store_mut().flush()
    }

    /// The replica executes some outdated documents, for a commit that follows. Returns false if nothing is
    /// left to do.
    ///
    /// Costs the logs of the scopes that it comes to, and 64 documents at most.
    pub fn execute_outdated(&mut self) -> Result<bool, StoreError> {
        if !self.documents.has_outdated() {
            return Ok(false);
        }
        self.check_writable()?;
        let executed = self.documents.execute_outdated();
        self.poisoned_by(executed)?;
        Ok(self.documents.has_outdated())
    }
}

/// Returns the result of a query that cannot report a failure of the store, or an empty one.
fn or_logged<T: Default>(result: Result<T, StoreError>) -> T {
    result.unwrap_or_else(|error| {
        tracing::error!(%error, "entries cannot be read");
        T::default()
    })
}

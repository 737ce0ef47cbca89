//! The replica takes records of decommissioned sites, and drops what they end.

use std::ops::ControlFlow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::authority::site_tombstone::Decommission;
use crate::event::record::Record;
use crate::event::{Event, Header};
use crate::ids::EventId;
use crate::name::{Document, Scope};
use crate::replica::documents::Documents;
use crate::replica::held::Held;
use crate::replica::held::catalog::Change;
use crate::replica::held::catalog::scope::{Durable, decode_record, encode_record};
use crate::replica::merge::context::Known;
use crate::replica::merge::{Admission, MergeError, Merged, ProtocolViolation, Want};
use crate::store::{Batch, Order, Store, StoreError, keys, scan_around};

/// Most changes that are named of one site; the others are counted.
const UNKNOWN_NAMED_MAX: usize = 64;
/// Version of the encoding of a mark.
const MARK_VERSION: u8 = 1;

/// People changed this of a site, unknown to the node that decommissioned the site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unknown {
    /// When the site was decommissioned, by the clock of the author, in milliseconds since 1970.
    pub time_ms: u64,
    /// How many changes of people.
    pub count: u64,
    /// The newest of them.
    pub changes: Vec<UnknownChange>,
}

/// One change of a person to what belonged to a decommissioned site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownChange {
    /// What was changed, as `Kind/namespace/name`.
    pub document: String,
    /// The event.
    pub id: EventId,
    /// On whose behalf.
    pub by: String,
    /// Why.
    pub reason: String,
    /// When, by the author's clock.
    pub time_ms: u64,
}

/// The replica keeps this while it drops a site's scope. It stays if something unknown went with the site.
#[derive(Default, Serialize, Deserialize)]
struct Mark {
    /// The record, until it is taken.
    record: Vec<u8>,
    unknown: Option<Unknown>,
}

impl Admission {
    /// The replica goes on with what it began before it was closed. True if the next commit has to conclude that.
    pub(in crate::replica) fn resume_decommissions(
        &mut self,
        documents: &mut Documents,
    ) -> Result<bool, StoreError> {
        let open = marks(documents.held.log.store())?.into_iter().filter(|(_, mark)| !mark.record.is_empty());
        let open: Vec<(Scope, Mark)> = open.collect();
        let is_any = !open.is_empty();
        for (scope, mark) in open {
            match self.merge_one(documents, &mark.record) {
                Ok(_) => self.decommissioned.insert(scope),
                Err(MergeError::Store(error)) => return Err(error),
                Err(MergeError::Violation(error)) => {
                    return Err(StoreError::Damaged {
                        key: Some(keys::DECOMMISSIONED.key(&scope)),
                        reason: error.to_string(),
                    });
                }
            };
        }
        Ok(is_any)
    }

    /// A record belongs to the present era of its scope.
    ///
    /// What the replica dropped stays so. A later era begins with the record of a decommissioning. The replica makes
    /// room for it.
    pub(super) fn is_of_era(
        &mut self,
        documents: &mut Documents,
        record: &Record,
        bytes: &[u8],
        merged: &mut Merged,
        known: &mut Known,
    ) -> Result<bool, MergeError> {
        let scope = record.scope();
        let chain = record.chain();
        let held = documents.held.catalog.era(scope);
        let found = documents.held.era_of(scope, held, &chain);
        if found <= held {
            merged.past += u64::from(found < held);
            return Ok(found == held);
        }
        let Record::Group(group) = record else { return Ok(false) };
        let event = group.events().next().filter(|_| group.items().len() == 1);
        let Some((event, record)) =
            event.and_then(|event| Some((event, documents.held.authority.decommission(event)?)))
        else {
            // The peer that has this record has the one with which the era begins.
            let scope = scope.clone();
            let to_seq = group.first_seq();
            merged.wanted.push(Want::Chain { scope, chain, from_seq: 1, to_seq });
            return Ok(false);
        };
        group.verify().map_err(ProtocolViolation::from)?;
        if documents.held.catalog.scope(scope).is_some_and(|state| !state.vector.is_empty()) {
            self.drop_site(documents, event, &record, bytes)?;
            known.forget(scope);
        }
        Ok(true)
    }

    /// The replica drops all that it holds of a site's scope, under a mark that holds the record.
    fn drop_site(
        &mut self,
        documents: &mut Documents,
        event: &Event,
        record: &Decommission,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
        let header = event.header();
        let scope = header.document.scope();
        tracing::warn!(%scope, by = header.by, reason = header.reason, "a site was decommissioned: what is held of it is dropped");
        documents.rebuild_documents()?;
        if !documents.held.log.staged().is_empty() {
            documents.held.commit_log_early()?;
        }
        documents.held.provisional.forget(&scope);
        documents.settle()?;
        let unknown = unknown_to(&documents.held, &scope, record, header.time_ms)?;
        for change in unknown.iter().flat_map(|unknown| &unknown.changes) {
            tracing::error!(
                document = change.document, by = change.by, reason = change.reason, event = %change.id,
                "a change went with a decommissioned site and was not known where the site was decommissioned"
            );
        }
        let mark = encode_record(MARK_VERSION, &Mark { record: bytes.to_vec(), unknown })?;
        let mut batch = Batch::default();
        batch.put(keys::DECOMMISSIONED.key(&scope), mark);
        // The store keeps batches in order: what is dropped next is not gone before the mark is there.
        documents.held.log.store_mut().apply(batch)?;
        let Some(state) = documents.held.catalog.scope(&scope) else { return Ok(()) };
        let before = Durable { vector: state.durable.clone(), digest: state.digest };
        let rewrites = state.rewrites + 1;
        let listed = state.listed(&scope).filter(|(_, entry)| !entry.deleted);
        let gone: Vec<Document> = listed.map(|(document, _)| document).collect();
        self.forget(documents, &scope)?;
        documents.held.catalog.told_closings_mut().forget(&scope);
        // The next commit tells what it replaces.
        documents.held.catalog.begin_era(&scope, before, rewrites);
        let first = documents.held.log.assign(gone.len() as u64);
        for (document, position) in gone.into_iter().zip(first..) {
            documents.feed.stage(Change { position, document, deleted: true, created: false });
        }
        self.decommissioned.insert(scope);
        Ok(())
    }

    /// The replica removes the marks of dropped scopes, now that the records are durable members.
    pub(in crate::replica) fn conclude_decommissions(
        &mut self,
        documents: &mut Documents,
    ) -> Result<(), StoreError> {
        for scope in std::mem::take(&mut self.decommissioned) {
            let key = keys::DECOMMISSIONED.key(&scope);
            let mark = match documents.held.log.store().get(&key) {
                Ok(bytes) => bytes.and_then(|bytes| decode_record::<Mark>(MARK_VERSION, &bytes).ok()),
                Err(StoreError::Damaged { .. }) => None,
                Err(error) => return Err(error),
            };
            let unknown = mark.and_then(|mark| mark.unknown);
            let mut batch = Batch::default();
            match unknown {
                Some(_) => batch.put(key, encode_record(MARK_VERSION, &Mark { record: vec![], unknown })?),
                None => batch.delete(key),
            }
            documents.held.log.store_mut().apply(batch)?;
        }
        Ok(())
    }
}

/// People changed this of a site, unknown to the node that decommissioned it. Costs the scope's log.
fn unknown_to(
    held: &Held,
    scope: &Scope,
    record: &Decommission,
    time_ms: u64,
) -> Result<Option<Unknown>, StoreError> {
    let mut changes = vec![];
    held.log.visit(scope, 0, &mut |entry| {
        match held.decode(&entry.bytes) {
            Ok(Record::Group(group)) => {
                let is_unknown = |event: &&Arc<Event>| {
                    let Header { document, chain, author_seq, .. } = event.header();
                    let is_of_people = !document.is_site_written() || document.is_local_override();
                    is_of_people && !record.held.covers(chain, *author_seq)
                };
                changes.extend(group.events().filter(is_unknown).cloned());
            }
            Ok(Record::Gap(_) | Record::Fork(_) | Record::Closing(_)) => {}
            Err(error) => tracing::error!(%scope, %error, "what a record held goes without being named"),
        }
        ControlFlow::Continue(())
    })?;
    let newest = changes.iter().rev().take(UNKNOWN_NAMED_MAX).map(|event| UnknownChange {
        document: event.header().document.to_string(),
        id: event.id(),
        by: event.header().by.clone(),
        reason: event.header().reason.clone(),
        time_ms: event.header().time_ms,
    });
    let unknown = Unknown { time_ms, count: changes.len() as u64, changes: newest.collect() };
    Ok((unknown.count > 0).then_some(unknown))
}

/// What the replica began, or still has to tell. It leaves out a mark that it cannot read, as peers have the record.
fn marks(store: &dyn Store) -> Result<Vec<(Scope, Mark)>, StoreError> {
    let mut marks = vec![];
    let _last = scan_around(store, keys::DECOMMISSIONED.all(), Order::Ascending, &mut |key, value| {
        let scope = keys::DECOMMISSIONED.scope(key);
        let mark = value.and_then(|value| decode_record(MARK_VERSION, value).ok());
        marks.extend(scope.zip(mark));
        ControlFlow::Continue(())
    })?;
    Ok(marks)
}

/// People changed this of decommissioned sites, unknown to the nodes that decommissioned them.
pub(in crate::replica) fn unknown_changes(store: &dyn Store) -> Result<Vec<(Scope, Unknown)>, StoreError> {
    Ok(marks(store)?.into_iter().filter_map(|(scope, mark)| Some((scope, mark.unknown?))).collect())
}

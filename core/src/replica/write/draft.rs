//! Builds the events of a change, to be signed by this replica or by an external key.
//!
//! Nearly every change is one event. A larger one becomes several events, each depending on the previous one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::document::DocumentState;
use crate::event::codec::varint_bytes;
use crate::event::record::GROUP_BYTES_MAX;
use crate::event::{
    ChainId, DEPENDENCIES_MAX, EVENT_BYTES_MAX, EXTENSION_CONTINUATION, EXTENSION_CREATION,
    EXTENSION_OVERWRITES, Event, Header, LAMPORT_MAX, NOTE_BYTES_MAX, OPERATIONS_MAX, RegisterOperation,
    SCHEMA_VERSION, operations_bytes,
};
use crate::ids::{EventId, WriterEpoch};
use crate::name::{Document, Kind};
use crate::replica::Replica;
use crate::replica::query::as_of::is_far_ahead;
use crate::replica::storage::ReplicaStorage;
use crate::replica::write::{DocumentWrite, WriteError};
use crate::store::StoreError;

/// Maximum size of the operations of one change, in bytes.
///
/// The rest of a group's size is reserved for event headers. Each part of a split change has 4,096 operations or over
/// 31 KiB of them, so a change never exceeds a group's event limit.
pub const CHANGE_BYTES_MAX: usize = GROUP_BYTES_MAX - 16 * 1024;
/// Maximum number of events listed in [`EXTENSION_OVERWRITES`]. A write that overwrites more omits the extension.
const OVERWRITES_MAX: usize = 16;

/// The content of a new change, which has no header yet.
pub(in crate::replica) struct ChangeDraft {
    pub(in crate::replica) incarnation: u32,
    pub(in crate::replica) operations: Vec<RegisterOperation>,
    pub(in crate::replica) extensions: BTreeMap<u32, Vec<u8>>,
}

impl ChangeDraft {
    /// Builds the change's events as the next ones of the signer `author`. The first identifies the write, and any
    /// others are continuations.
    ///
    /// Consumes `state`, so that it is unshared when the events are applied to it in place.
    pub(in crate::replica) fn events(
        mut self,
        held: &ReplicaStorage,
        author: usize,
        write: &DocumentWrite,
        state: Arc<DocumentState>,
    ) -> Result<Vec<Arc<Event>>, WriteError> {
        check_notes(write)?;
        if write.document.kind() == Kind::Entry && !state.heads().is_empty() {
            self.add_overwrites_extension(&state);
        }
        // Site-written documents must fit into a checkpoint, which is one event. So is each statement about a key.
        let is_key_statement = write.document.kind().definition().is_key_statement;
        let rest = if is_key_statement || write.document.is_site_written() {
            check_one_event(&self.operations)?;
            vec![]
        } else {
            self.split()?
        };
        let scope = write.document.scope();
        let key = held.signer.author(author);
        let boot = held.signer.epoch(author);
        let chain = ChainId { author: key, boot: held.epoch_in(&scope, &key, &boot) };
        let header = self.header(held, write, &state, chain)?;
        if header.lamport + rest.len() as u64 > LAMPORT_MAX {
            return Err(WriteError::Exhausted(write.document.clone()));
        }
        // Only for an added authority key: a clone of a replica whose own key is the authority's forks all its chains.
        let header = if author > 0 && is_key_statement && key == held.fleet.into() {
            in_own_epoch(held, author, header, &self.operations)
        } else {
            header
        };
        if held.authority.fork(&scope, &header.chain).is_some() {
            return Err(WriteError::Forked);
        }
        let mut events = vec![Arc::new(Event::new(header, self.operations))];
        for operations in rest {
            events.push(Arc::new(continuation(&events[events.len() - 1], operations)));
        }
        Ok(events)
    }

    /// Adds [`EXTENSION_OVERWRITES`] to a write of registers.
    fn add_overwrites_extension(&mut self, state: &DocumentState) {
        if self.operations.iter().all(|operation| operation.appended().is_some()) {
            return;
        }
        let stamps = |path| state.values(path).iter().map(|value| &value.stamp).chain(state.removals(path));
        let overwritten = self.operations.iter().flat_map(|operation| stamps(operation.path()));
        let ids: BTreeSet<&[u8]> = overwritten.map(|stamp| &stamp.id.0[..4]).collect();
        if ids.len() <= OVERWRITES_MAX {
            self.extensions.insert(EXTENSION_OVERWRITES, ids.into_iter().flatten().copied().collect());
        }
    }

    /// Splits the operations into events. Keeps those of the first event, and returns those of the others.
    fn split(&mut self) -> Result<Vec<Vec<RegisterOperation>>, WriteError> {
        let bytes = operations_bytes(&self.operations);
        if bytes <= EVENT_BYTES_MAX && self.operations.len() <= OPERATIONS_MAX {
            return Ok(vec![]);
        }
        if bytes > CHANGE_BYTES_MAX {
            return Err(too_large("bytes of operations", CHANGE_BYTES_MAX, bytes));
        }
        // The encoding begins with the number of operations.
        let capacity = EVENT_BYTES_MAX - varint_bytes(OPERATIONS_MAX as u64);
        let mut parts: Vec<Vec<RegisterOperation>> = vec![vec![]];
        let mut part_bytes = 0;
        for operation in std::mem::take(&mut self.operations) {
            let bytes = operation.bytes();
            if part_bytes + bytes > capacity || parts[parts.len() - 1].len() == OPERATIONS_MAX {
                parts.push(vec![]);
                part_bytes = 0;
            }
            part_bytes += bytes;
            let last = parts.len() - 1;
            parts[last].push(operation);
        }
        self.operations = parts.remove(0);
        Ok(parts)
    }

    /// Builds the header of the next event of `chain`.
    fn header(
        &self,
        held: &ReplicaStorage,
        write: &DocumentWrite,
        state: &DocumentState,
        chain: ChainId,
    ) -> Result<Header, WriteError> {
        let scope = write.document.scope();
        let (previous, succeeds) = held.catalog.link(&scope, &chain);
        let (dependencies, lamport) = causes(held, &write.document, state)?;
        if lamport > LAMPORT_MAX {
            return Err(WriteError::Exhausted(write.document.clone()));
        }
        let mut extensions = self.extensions.clone();
        let is_new = write.document.kind() == Kind::Entry && self.incarnation > state.incarnation();
        let is_append = self.operations.iter().all(|operation| operation.appended().is_some());
        if is_new && !is_append && !dependencies.is_empty() {
            extensions.insert(EXTENSION_CREATION, vec![]);
        }
        Ok(Header {
            schema: SCHEMA_VERSION,
            fleet: held.fleet,
            document: write.document.clone(),
            incarnation: self.incarnation,
            chain,
            author_seq: held.catalog.scope(&scope).map_or(0, |state| state.vector.seq(&chain)) + 1,
            previous,
            succeeds,
            dependencies,
            lamport,
            time_ms: time_above(write.time_ms, state),
            by: write.by.clone(),
            reason: write.reason.clone(),
            extensions,
        })
    }
}

impl Replica {
    /// Builds an unsigned event for a write, as the first of a new writer epoch of an external key.
    ///
    /// Stages nothing. Returns `None` if the write would change nothing.
    pub fn draft(&self, write: &DocumentWrite, chain: ChainId) -> Result<Option<Event>, WriteError> {
        if !self.authority().allows(&chain.author, &write.document) {
            return Err(WriteError::Forbidden(write.document.clone()));
        }
        let state = self.documents.load(&write.document)?.unwrap_or_default();
        let Some(draft) = write.draft(&state)? else { return Ok(None) };
        check_notes(write)?;
        check_one_event(&draft.operations)?;
        let header = draft.header(self.storage(), write, &state, chain)?.without_chain_links();
        Ok(Some(Event::new(header, draft.operations)))
    }
}

/// Moves an event into a single-event writer epoch whose id is derived from the event's content.
///
/// A clone of a running machine continues in the same writer epoch. With one epoch per statement, what the clone signs
/// cannot fork a chain that carries another statement of the authority.
fn in_own_epoch(
    held: &ReplicaStorage,
    author: usize,
    header: Header,
    operations: &[RegisterOperation],
) -> Header {
    let chain = ChainId { author: header.chain.author, boot: held.signer.epoch(author) };
    let header = Header { chain, ..header }.without_chain_links();
    let content = Event::new(header.clone(), operations.to_vec()).id();
    let boot = held.epoch_in(&header.document.scope(), &chain.author, &WriterEpoch::of_event(&content));
    Header { chain: ChainId { boot, ..chain }, ..header }
}

/// Returns the dependencies and the Lamport time of a document's next event.
///
/// It depends on all heads, up to the dependency limit. Above it, effective heads are preferred and the others remain
/// heads.
fn causes(
    held: &ReplicaStorage,
    document: &Document,
    state: &DocumentState,
) -> Result<(Vec<EventId>, u64), StoreError> {
    if state.heads().len() <= DEPENDENCIES_MAX {
        return Ok((state.heads().to_vec(), state.next_lamport()));
    }
    let history = held.history(document)?;
    let heads = history.iter().filter(|row| state.heads().binary_search(&row.event.id()).is_ok());
    let mut heads: Vec<_> = heads
        .map(|row| (!row.effect.is_effective(), Reverse(row.event.header().lamport), row.event.id()))
        .collect();
    heads.sort_unstable();
    heads.truncate(DEPENDENCIES_MAX);
    let lamport = heads.iter().map(|(_, lamport, _)| lamport.0).max().unwrap_or(0) + 1;
    let mut causes: Vec<EventId> = heads.into_iter().map(|(_, _, id)| id).collect();
    causes.sort_unstable();
    Ok((causes, lamport))
}

/// Returns `time_ms`, raised to the latest timestamp in `state`, ignoring timestamps from clocks far ahead.
fn time_above(time_ms: u64, state: &DocumentState) -> u64 {
    state.times_ms().filter(|cause_ms| !is_far_ahead(*cause_ms, time_ms)).fold(time_ms, u64::max)
}

/// Builds the event that continues the write of `before`, which must be the last event of its chain and document.
pub(in crate::replica) fn continuation(before: &Event, operations: Vec<RegisterOperation>) -> Event {
    let header = before.header();
    let header = Header {
        author_seq: header.author_seq + 1,
        previous: Some(before.id()),
        succeeds: None,
        dependencies: vec![before.id()],
        lamport: header.lamport + 1,
        extensions: BTreeMap::from([(EXTENSION_CONTINUATION, vec![])]),
        ..header.clone()
    };
    Event::new(header, operations)
}

fn check_notes(write: &DocumentWrite) -> Result<(), WriteError> {
    let bytes = write.by.len().max(write.reason.len());
    if bytes > NOTE_BYTES_MAX {
        return Err(too_large("bytes of author or reason", NOTE_BYTES_MAX, bytes));
    }
    Ok(())
}

/// Checks that the operations fit into one event.
fn check_one_event(operations: &[RegisterOperation]) -> Result<(), WriteError> {
    if operations.len() > OPERATIONS_MAX {
        return Err(too_large("changed values", OPERATIONS_MAX, operations.len()));
    }
    let bytes = operations_bytes(operations);
    if bytes > EVENT_BYTES_MAX {
        return Err(too_large("bytes of operations", EVENT_BYTES_MAX, bytes));
    }
    Ok(())
}

pub(in crate::replica) fn too_large(what: &'static str, limit: usize, found: usize) -> WriteError {
    WriteError::TooLarge { what, limit, found }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use ed25519_dalek::SigningKey;
    use serde_json::json;

    use super::*;
    use crate::event::record::LogRecord;
    use crate::event::record::group::EventGroup;
    use crate::ids::{Author, FleetId, WriterEpoch};
    use crate::name::{Document, Kind};
    use crate::replica::{ChangeRequest, ReplicaConfig};
    use crate::store::MemoryStore;

    #[test]
    fn externally_signed_event_is_applied_exactly_once() {
        let authority = SigningKey::from_bytes(&[7; 32]);
        let fleet = FleetId(authority.verifying_key().to_bytes());
        let key = SigningKey::from_bytes(&[8; 32]);
        let mut hub =
            Replica::open(MemoryStore::default(), ReplicaConfig { fleet, key, boot: WriterEpoch([1; 16]) })
                .unwrap();
        let document = Document::new(Kind::Hub, "", "hub-us").unwrap();
        let newcomer = Author([9; 32]);
        let resource = json!({
            "apiVersion": "driftless.dev/v1", "kind": "Hub", "metadata": {"name": "hub-us"},
            "spec": {"key": newcomer.to_string(), "region": "us", "issuer": true},
        });
        let write = DocumentWrite::new(document.clone(), ChangeRequest::Put(resource), "mia", 1_000);
        let chain = ChainId { author: Author(fleet.0), boot: WriterEpoch([2; 16]) };
        let event = Arc::new(hub.draft(&write, chain).unwrap().unwrap());
        assert!(hub.get(&document).unwrap().is_none(), "nothing is staged");

        let unsigned = EventGroup::unsigned(vec![Arc::clone(&event)]);
        let record = LogRecord::Group(unsigned.clone()).encode();
        assert!(hub.merge(&[record]).is_err(), "without a signature it is nothing");
        let signed = LogRecord::Group(unsigned.signed(&authority)).encode();
        assert_eq!(hub.merge(&[&signed]).unwrap().accepted, 1);
        hub.commit().unwrap();
        assert!(hub.authority().is_enrolled(&newcomer));
        assert_eq!(hub.merge(&[&signed]).unwrap().accepted, 0);
        assert!(hub.draft(&write, chain).unwrap().is_none(), "it would change nothing more");
    }

    #[test]
    fn one_event_takes_operations_up_to_their_limit() {
        let check =
            |count| check_one_event(&vec![RegisterOperation::Delete { path: "/a".to_owned() }; count]);
        assert!(check(OPERATIONS_MAX).is_ok());
        assert!(matches!(
            check(OPERATIONS_MAX + 1),
            Err(WriteError::TooLarge { what: "changed values", .. })
        ));
    }
}

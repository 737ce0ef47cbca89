//! Signs local events, batching consecutive events of a chain under one signature.
//!
//! Such events form a *group*, which stays open for more. The replica signs and closes it before staging anything else.

use std::sync::Arc;

use ed25519_dalek::{Signer as _, SigningKey};

use crate::event::Event;
use crate::event::record::LogRecord;
use crate::event::record::boot_retirement::EpochFence;
use crate::event::record::group::{EventGroup, GROUP_EVENTS_MAX};
use crate::event::version_vector::VersionVector;
use crate::ids::{Author, FleetId, WriterEpoch};
use crate::log::LogEntry;
use crate::name::Scope;

/// Maximum size in bytes of the operations in an open group. A larger write gets a group of its own.
const OPEN_GROUP_BYTES_MAX: usize = 64 * 1024;

/// Index of the node's own key among the signing keys.
pub(in crate::replica) const OWN: usize = 0;

/// The replica's signing keys, and the open group of local events that are not signed yet.
#[derive(Debug)]
pub(in crate::replica) struct Signer {
    /// The signing keys, each with the writer epoch in which it writes.
    authors: Vec<(SigningKey, WriterEpoch)>,
    open: Option<OpenGroup>,
    /// Whether a group may exceed [`OPEN_GROUP_BYTES_MAX`], up to the largest size that replicas accept.
    is_large_allowed: bool,
}

/// Local events that will share one signature, and to which more can still be added.
#[derive(Debug)]
struct OpenGroup {
    scope: Scope,
    /// Position of the first event.
    first: u64,
    events: Vec<Arc<Event>>,
    author: usize,
    bytes: usize,
}

impl Signer {
    /// Creates a signer with the node's own key and writer epoch.
    pub(in crate::replica) fn new(key: SigningKey, boot: WriterEpoch) -> Self {
        Self { authors: vec![(key, boot)], open: None, is_large_allowed: false }
    }

    /// Adds a further signing key with its writer epoch.
    pub(in crate::replica) fn add(&mut self, key: SigningKey, boot: WriterEpoch) {
        self.authors.push((key, boot));
    }

    /// Iterates over the public keys with which the replica can write, the node's own first.
    pub(in crate::replica) fn authors(&self) -> impl Iterator<Item = Author> + '_ {
        (0..self.authors.len()).map(|index| self.author(index))
    }

    /// Returns the public key at an index.
    pub(in crate::replica) fn author(&self, index: usize) -> Author {
        Author(self.authors[index].0.verifying_key().to_bytes())
    }

    /// Returns the writer epoch of the key at an index.
    pub(in crate::replica) fn epoch(&self, index: usize) -> WriterEpoch {
        self.authors[index].1
    }

    /// Returns the index of an author's key, or `None` if the replica does not have it.
    ///
    /// For a key that was added several times, it returns the last index.
    pub(in crate::replica) fn index_of(&self, author: &Author) -> Option<usize> {
        (0..self.authors.len()).rfind(|index| self.author(*index) == *author)
    }

    /// Moves the key at an index to a writer epoch that starts no earlier than `started_ms`.
    pub(in crate::replica) fn begin_no_earlier(&mut self, index: usize, started_ms: u64) {
        let boot = &mut self.authors[index].1;
        *boot = boot.starting_no_earlier_than(started_ms);
    }

    /// Signs a message other than a log record with the node's own key.
    pub(in crate::replica) fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.authors[OWN].0.sign(message).to_bytes()
    }

    /// Signs a single event as a group of its own, with the key at an index.
    pub(in crate::replica) fn sign_alone(&self, index: usize, event: Event) -> EventGroup {
        EventGroup::sign(&self.authors[index].0, vec![Arc::new(event)])
    }

    /// Signs a fence of the node's writer epochs before `before_ms` in a scope whose version vector is `held`.
    pub(in crate::replica) fn sign_fence(
        &self,
        fleet: FleetId,
        scope: Scope,
        before_ms: u64,
        held: VersionVector,
    ) -> EpochFence {
        EpochFence::sign(&self.authors[OWN].0, fleet, scope, before_ms, held)
    }

    /// Returns whether all events of a write fit in the open group and belong to its chain.
    pub(super) fn can_append(&self, scope: &Scope, events: &[Arc<Event>]) -> bool {
        self.open.as_ref().is_some_and(|group| {
            group.events.last().is_some_and(|last| last.header().chain == events[0].header().chain)
                && group.scope == *scope
                && group.events.len() + events.len() <= GROUP_EVENTS_MAX
                && (self.is_large_allowed || group.bytes + bytes_of(events) <= OPEN_GROUP_BYTES_MAX)
        })
    }

    /// Allows or forbids groups above the ordinary size limit, for writes that must share one group.
    pub(in crate::replica) fn allow_large_groups(&mut self, is_allowed: bool) {
        self.is_large_allowed = is_allowed;
    }

    /// Adds the events of a write to the open group, or opens a new one at `position`.
    ///
    /// Their log positions must directly follow those of the group's earlier events.
    pub(super) fn add_events(&mut self, author: usize, scope: &Scope, events: &[Arc<Event>], position: u64) {
        let group = self.open.get_or_insert_with(|| OpenGroup {
            scope: scope.clone(),
            first: position,
            events: vec![],
            author,
            bytes: 0,
        });
        group.events.extend_from_slice(events);
        group.bytes += bytes_of(events);
    }

    /// Returns whether any local events are not signed yet.
    pub(super) fn has_open_group(&self) -> bool {
        self.open.is_some()
    }

    /// Iterates over a scope's local events that are not signed yet, with their positions.
    pub(super) fn open_events(&self, scope: &Scope) -> impl Iterator<Item = (&Arc<Event>, u64)> {
        let group = self.open.as_ref().filter(|group| group.scope == *scope);
        group.into_iter().flat_map(|group| group.events.iter().zip(group.first..))
    }

    /// Signs and closes the open group, if any. Returns its scope and the log entry to stage.
    pub(in crate::replica) fn close_group(&mut self) -> Option<(Scope, LogEntry)> {
        let OpenGroup { scope, first, events, author, .. } = self.open.take()?;
        let _step = tracing::trace_span!("sign").entered();
        let places = events.len() as u64;
        let record = LogRecord::Group(EventGroup::sign(&self.authors[author].0, events));
        let entry = LogEntry::new(first, places, record.encode().into());
        Some((scope, entry.expect("a freshly encoded record has a chain and a sequence number")))
    }
}

/// Returns the total size in bytes of these events' operations or snapshot data.
fn bytes_of(events: &[Arc<Event>]) -> usize {
    events
        .iter()
        .map(|event| if event.is_snapshot() { event.bytes() } else { event.operations_bytes() })
        .sum()
}

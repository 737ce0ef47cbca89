//! The replica signs here what it writes, and consecutive events of a chain together.
//!
//! Such events form a *group*, which stays open for further ones. The replica closes it before it stages
//! anything else.

use std::sync::Arc;

use ed25519_dalek::{Signer as _, SigningKey};

use crate::event::Event;
use crate::event::record::Record;
use crate::event::record::boot_retirement::Closing;
use crate::event::record::group::{GROUP_EVENTS_MAX, Group};
use crate::event::version_vector::Vector;
use crate::ids::{Author, Boot, FleetId};
use crate::log::Entry;
use crate::name::Scope;

/// The replica closes a group before the operations of its events exceed this many bytes.
///
/// A larger write has a group of its own.
const OPEN_GROUP_BYTES_MAX: usize = 64 * 1024;

/// The node has its own key at this index.
pub(in crate::replica) const OWN: usize = 0;

/// The replica keeps here the keys with which it writes, and the group that is open.
#[derive(Debug)]
pub(in crate::replica) struct Signer {
    /// Each key writes in its own boot.
    authors: Vec<(SigningKey, Boot)>,
    open: Option<OpenGroup>,
    /// A group may grow to the largest one that replicas accept.
    is_large_allowed: bool,
}

/// The events of this group will share a signature.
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
    /// The node signs with `key` in this boot.
    pub(in crate::replica) fn new(key: SigningKey, boot: Boot) -> Self {
        Self { authors: vec![(key, boot)], open: None, is_large_allowed: false }
    }

    /// The replica can write with a further key.
    pub(in crate::replica) fn add(&mut self, key: SigningKey, boot: Boot) {
        self.authors.push((key, boot));
    }

    /// The replica can write as these authors, as the node itself first.
    pub(in crate::replica) fn authors(&self) -> impl Iterator<Item = Author> + '_ {
        (0..self.authors.len()).map(|index| self.author(index))
    }

    /// The author whose key stands at an index.
    pub(in crate::replica) fn author(&self, index: usize) -> Author {
        Author(self.authors[index].0.verifying_key().to_bytes())
    }

    /// The boot in which the key at an index writes.
    pub(in crate::replica) fn boot(&self, index: usize) -> Boot {
        self.authors[index].1
    }

    /// The index of an author's key. `None` if the replica does not have the key.
    ///
    /// A key that was added several times writes in its last boot.
    pub(in crate::replica) fn index_of(&self, author: &Author) -> Option<usize> {
        (0..self.authors.len()).rfind(|index| self.author(*index) == *author)
    }

    /// The key at an index goes on in a boot that started no earlier than `started_ms`.
    pub(in crate::replica) fn begin_no_earlier(&mut self, index: usize, started_ms: u64) {
        let boot = &mut self.authors[index].1;
        *boot = boot.no_earlier(started_ms);
    }

    /// The node signs bytes that are no record.
    pub(in crate::replica) fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.authors[OWN].0.sign(message).to_bytes()
    }

    /// The key at an index signs an event that shares its signature with no other.
    pub(in crate::replica) fn sign_alone(&self, index: usize, event: Event) -> Group {
        Group::sign(&self.authors[index].0, vec![Arc::new(event)])
    }

    /// The node signs that its boots from before a time are closed in a scope, where it holds `held`.
    pub(in crate::replica) fn sign_closing(
        &self,
        fleet: FleetId,
        scope: Scope,
        before_ms: u64,
        held: Vector,
    ) -> Closing {
        Closing::sign(&self.authors[OWN].0, fleet, scope, before_ms, held)
    }

    /// The open group has room for all events of a write, and these continue its chain.
    pub(super) fn has_room_for(&self, scope: &Scope, events: &[Arc<Event>]) -> bool {
        self.open.as_ref().is_some_and(|group| {
            group.events.last().is_some_and(|last| last.header().chain == events[0].header().chain)
                && group.scope == *scope
                && group.events.len() + events.len() <= GROUP_EVENTS_MAX
                && (self.is_large_allowed || group.bytes + bytes_of(events) <= OPEN_GROUP_BYTES_MAX)
        })
    }

    /// The replica keeps writes in one group that are too large for an ordinary one, or no longer does.
    pub(in crate::replica) fn allow_large_groups(&mut self, is_allowed: bool) {
        self.is_large_allowed = is_allowed;
    }

    /// The replica adds the events of a write to the open group, or opens one with them.
    ///
    /// The position of the first follows that of the event before in the group.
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

    /// The replica has written events that no signature covers yet.
    pub(super) fn has_open_group(&self) -> bool {
        self.open.is_some()
    }

    /// The events of a scope that no signature covers yet, with their positions.
    pub(super) fn open_events(&self, scope: &Scope) -> impl Iterator<Item = (&Arc<Event>, u64)> {
        let group = self.open.as_ref().filter(|group| group.scope == *scope);
        group.into_iter().flat_map(|group| group.events.iter().zip(group.first..))
    }

    /// The replica signs the open group. Returns what the log of the scope takes for it.
    pub(in crate::replica) fn close_group(&mut self) -> Option<(Scope, Entry)> {
        let OpenGroup { scope, first, events, author, .. } = self.open.take()?;
        let _step = tracing::trace_span!("sign").entered();
        let places = events.len() as u64;
        let record = Record::Group(Group::sign(&self.authors[author].0, events));
        let entry = Entry::new(first, places, record.encode().into());
        Some((scope, entry.expect("a record that was just encoded has a chain and a place")))
    }
}

/// The operations or snapshots of these events have so many bytes.
fn bytes_of(events: &[Arc<Event>]) -> usize {
    events
        .iter()
        .map(|event| if event.is_snapshot() { event.bytes() } else { event.operations_bytes() })
        .sum()
}

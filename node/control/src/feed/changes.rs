//! State machine of a change feed: the current objects of one kind, and a bounded window of numbered recent changes.
//!
//! It has no clock, lock or I/O. Callers supply the current state of an object or its deletion, and a change gets the
//! next number only if clients would see a difference. Callers run concurrently, so each state comes with the log
//! position at which it was read, and never replaces a state that was read later.
//!
//! Invariant: the list at any number, with all later changes applied, equals the current list. This also holds under
//! any selector.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use driftless_core::replica::{DocumentChange, View};
use serde_json::Value;

use super::object::{AFTER_ALL_NAMES, FeedKey, FeedObjectState};
use crate::read_model::statuses::ComputedStatus;

/// Maximum number of changes that a feed retains.
const CHANGES_MAX: usize = 16_384;
/// Maximum total size of the previous object states in retained changes, in bytes, because profiles can be large.
const EARLIER_BYTES_MAX: usize = 32 << 20;
/// Size by which the previous states may exceed the current ones on an edge, in bytes. A watch thus survives a change of
/// every object at once.
const EDGE_SPARE_BYTES: usize = 1 << 20;
/// Maximum number of remembered deletions. They only have to outlast concurrent requests.
const DELETIONS_MAX: usize = 1_024;

/// Counter from which the changes of all kinds get their numbers.
#[derive(Debug, Default)]
pub struct ChangeCounter(AtomicU64);

impl ChangeCounter {
    fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn last(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// One version of an object in a feed.
pub struct FeedObject {
    /// Namespace and name of the object.
    pub name: FeedKey,
    /// Number of the change that led to this state.
    pub number: u64,
    /// Number of the last change to the document itself. Later changes affected only the computed status.
    written_at: u64,
    /// The content of the object.
    pub state: FeedObjectState,
}

/// Change of one object in a feed, with its states before and after. It has neither for the first read of an object
/// that is older than the feed, which needs a number but no watch event.
pub struct ObjectChange {
    /// Sequence number of the change in its feed.
    pub number: u64,
    /// Log position that the feed reflects as of this change.
    position: u64,
    before: Option<Arc<FeedObject>>,
    after: Option<Arc<FeedObject>>,
}

/// Type of a Kubernetes watch event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventType {
    /// The object entered the selection.
    Added,
    /// The object changed.
    Modified,
    /// The object left the selection.
    Deleted,
}

/// Error for changes that are no longer retained. The client must relist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionExpired;

/// Current objects of one kind, and the retained window of their recent changes.
pub struct FeedState {
    objects: BTreeMap<FeedKey, CurrentObject>,
    current_bytes: usize,
    /// Limit of `earlier_bytes`. On an edge, it grows with `current_bytes`.
    bytes_max: usize,
    /// Recent deletions, oldest first, each with the log position at which it was read.
    deletions: VecDeque<(FeedKey, u64)>,
    /// Log position up to which the feed has all objects of its kind; `None` while it has only some.
    complete_to: Option<u64>,
    /// Number of the last change when the feed first had all objects.
    complete_from: Option<u64>,
    /// Whether watches get an event even for a new object that is older than the feed.
    announces_all: bool,
    /// Objects whose statuses the next refresh of the whole feed must compute again.
    marked: BTreeSet<FeedKey>,
    /// Retained changes, oldest first.
    retained: VecDeque<ObjectChange>,
    earlier_bytes: usize,
    /// Number of the last change.
    last: u64,
    /// Number of the newest change that was evicted. A watch cannot resume from an earlier one.
    dropped_to: u64,
    /// Log position at which the feed was created.
    began_at: u64,
}

/// The newest version of an object, and the log positions at which its document and its status were current.
struct CurrentObject {
    object: Arc<FeedObject>,
    read_at: u64,
    status_at: u64,
    /// The parsed document, which the replica reuses for the next write as long as it is alive.
    _parsed: Option<Arc<Value>>,
}

impl FeedState {
    /// Starts a feed without objects, at a log position.
    pub fn new(numbers: &ChangeCounter, position: u64) -> Self {
        let last = numbers.last();
        Self {
            objects: BTreeMap::new(),
            current_bytes: 0,
            bytes_max: EARLIER_BYTES_MAX,
            deletions: VecDeque::new(),
            complete_to: None,
            complete_from: None,
            announces_all: false,
            marked: BTreeSet::new(),
            retained: VecDeque::new(),
            earlier_bytes: 0,
            last,
            dropped_to: last,
            began_at: position,
        }
    }

    /// Retains fewer changes, to save memory.
    pub(super) fn for_edge(self) -> Self {
        Self { bytes_max: EDGE_SPARE_BYTES, ..self }
    }

    /// Sets the current state of an object, or deletes it for `None`, and records a change if clients would see a
    /// difference. `position` is the log position that the state reflects.
    pub fn set(
        &mut self,
        numbers: &ChangeCounter,
        position: u64,
        name: FeedKey,
        state: Option<FeedObjectState>,
    ) {
        if position < self.last_read(&name) {
            return;
        }
        let Some(state) = state else { return self.delete(numbers, position, name) };
        if self.object(&name).is_some_and(|known| known.state.written.uid() != state.written.uid()) {
            self.delete(numbers, position, name.clone());
        }
        // Another reader may have been first with this version, and have a better status.
        let known = self.objects.get_mut(&name).filter(|known| {
            let own = &known.object.state;
            own.position == state.position
                && own.is_written_like(&state)
                && (known.status_at > position || state.is_uncounted())
        });
        let has_status = state.status.is_some();
        match known {
            Some(known) => known.read_at = position,
            None => self.replace(numbers, position, name.clone(), state).read_at = position,
        }
        if has_status {
            self.mark_for_refresh(&name);
        }
    }

    /// Sets a status that was computed for `object` as of log position `position`, unless the feed has a newer document
    /// or status. Returns whether that was a change.
    pub(super) fn set_status(
        &mut self,
        numbers: &ChangeCounter,
        position: u64,
        object: &FeedObject,
        status: ComputedStatus,
    ) -> bool {
        let Some(known) = self.objects.get(&object.name) else { return false };
        if known.object.state.position != object.state.position || known.status_at > position {
            self.mark_for_refresh(&object.name);
            return false;
        }
        let number = known.object.number;
        let state = FeedObjectState { status: Some(status), ..known.object.state.clone() };
        self.replace(numbers, position, object.name.clone(), state).object.number != number
    }

    /// Returns whether the feed has this `version` of a document, which it then knows to be current at `position`.
    pub(super) fn confirm(&mut self, name: &FeedKey, version: Option<u64>, position: u64) -> bool {
        let Some(known) = self.objects.get_mut(name) else { return version.is_none() };
        let is_same = version == Some(known.object.state.position);
        if is_same {
            known.read_at = known.read_at.max(position);
        }
        is_same
    }

    /// Returns whether the feed has an object in the state of log position `position` or later.
    pub(super) fn is_current(&self, name: &FeedKey, position: u64) -> bool {
        self.objects.contains_key(name) && self.last_read(name) >= position
    }

    /// Returns an object, and the log position as of which its status was computed.
    pub(super) fn status_position(&self, name: &FeedKey) -> Option<(Arc<FeedObject>, u64)> {
        self.objects.get(name).map(|known| (Arc::clone(&known.object), known.status_at))
    }

    /// Keeps the parsed form of an object's current document alive.
    pub(super) fn keep_parsed(&mut self, name: &FeedKey, view: View) {
        if let Some(known) =
            self.objects.get_mut(name).filter(|known| known.object.state.position == view.version)
        {
            known._parsed = Some(view.resource);
        }
    }

    /// Records that the feed has all objects as of a log position, through the changes after the number `since`.
    pub(super) fn complete_to(&mut self, numbers: &ChangeCounter, position: u64, since: u64) {
        self.complete_to = Some(position);
        if self.complete_from.is_none() {
            // A number of its own tells the first list from the reads before it, even if it found no further object.
            self.record(numbers.next(), position, None, None);
            self.complete_from = Some(self.last);
        }
        self.announce_all();
        // A list now has the last number, and reflects exactly this position.
        if let Some(last) = self.retained.back_mut().filter(|last| last.number > since) {
            last.position = position;
        }
    }

    /// Makes every further new object a watch event, because clients may have seen it as absent.
    pub(super) fn announce_all(&mut self) {
        self.announces_all = true;
    }

    pub(super) fn mark_for_refresh(&mut self, name: &FeedKey) {
        self.marked.extend(self.objects.get_key_value(name).map(|(name, _)| name.clone()));
    }

    pub(super) fn take_marked(&mut self) -> BTreeSet<FeedKey> {
        std::mem::take(&mut self.marked)
    }

    /// Returns the last log position at which the feed learned of an object's state or absence.
    fn last_read(&self, name: &FeedKey) -> u64 {
        let deleted_at = || self.deletions.iter().rfind(|(deleted, _)| deleted == name).map(|(_, at)| *at);
        let own = self.objects.get(name).map(|known| known.read_at).or_else(deleted_at);
        own.max(self.complete_to).unwrap_or_default()
    }

    fn delete(&mut self, numbers: &ChangeCounter, position: u64, name: FeedKey) {
        if let Some(known) = self.objects.remove(&name) {
            self.marked.remove(&name);
            self.current_bytes -= known.object.state.bytes_beside(None);
            self.record(numbers.next(), position, Some(known.object), None);
        }
        if self.deletions.len() >= DELETIONS_MAX {
            self.deletions.pop_front();
        }
        self.deletions.push_back((name, position));
    }

    /// Stores a state whose status is that of `position`, with a new number if clients would see a difference.
    fn replace(
        &mut self,
        numbers: &ChangeCounter,
        position: u64,
        name: FeedKey,
        state: FeedObjectState,
    ) -> &mut CurrentObject {
        let before = self.object(&name).cloned();
        let name = before.as_ref().map_or(name, |known| known.name.clone());
        let same = before.as_ref().filter(|known| known.state.is_written_like(&state));
        let object = match same.filter(|known| known.state.has_status_like(&state)) {
            Some(known) if known.state.position == state.position => Arc::clone(known),
            equal => {
                let number = equal.map_or_else(|| numbers.next(), |known| known.number);
                let written_at = same.map_or(number, |known| known.written_at);
                Arc::new(FeedObject { name: name.clone(), number, written_at, state })
            }
        };
        self.current_bytes += object.state.bytes_beside(None);
        self.current_bytes -= before.as_ref().map_or(0, |known| known.state.bytes_beside(None));
        if object.number > self.last {
            let is_event = before.is_some() || self.announces_all || object.state.position > self.began_at;
            self.record(object.number, position, before, is_event.then(|| Arc::clone(&object)));
        }
        let new = || CurrentObject { object: Arc::clone(&object), read_at: 0, status_at: 0, _parsed: None };
        let current = self.objects.entry(name).or_insert_with(new);
        (current.object, current.status_at) = (object, position);
        current
    }

    fn record(
        &mut self,
        number: u64,
        position: u64,
        before: Option<Arc<FeedObject>>,
        after: Option<Arc<FeedObject>>,
    ) {
        // A list with this number may lack the changes of other objects that the feed has not followed yet.
        let position = self.complete_to.unwrap_or(position).max(self.began_at);
        let change = ObjectChange { number, position, before, after };
        self.earlier_bytes += change.earlier_bytes();
        self.last = number;
        self.retained.push_back(change);
        self.bytes_max = (self.current_bytes + EDGE_SPARE_BYTES).clamp(self.bytes_max, EARLIER_BYTES_MAX);
        while self.retained.len() > CHANGES_MAX || self.earlier_bytes > self.bytes_max {
            let Some(oldest) = self.retained.pop_front() else { return };
            self.earlier_bytes -= oldest.earlier_bytes();
            self.dropped_to = oldest.number;
        }
    }

    /// Returns the number of the last change, which is the version of a list of the current objects.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Returns the current state of one object.
    pub fn object(&self, name: &FeedKey) -> Option<&Arc<FeedObject>> {
        self.objects.get(name).map(|known| &known.object)
    }

    pub(super) fn object_count(&self) -> usize {
        self.objects.len()
    }

    /// Returns the namespaces that have objects, in order.
    pub(super) fn namespaces(&self) -> Vec<Arc<str>> {
        let first = |after: Option<&FeedKey>| {
            self.objects(after).next().map(|object| Arc::clone(&object.name.namespace))
        };
        std::iter::successors(first(None), |last| first(Some(&FeedKey::new(last, AFTER_ALL_NAMES)))).collect()
    }

    /// Returns the objects that sort after `after`, ordered by namespace and name.
    pub fn objects(&self, after: Option<&FeedKey>) -> impl Iterator<Item = &Arc<FeedObject>> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.objects.range((start, Bound::Unbounded)).map(|(_, known)| &known.object)
    }

    /// Returns the changes after a number, oldest first.
    pub fn after(&self, number: u64) -> Result<impl Iterator<Item = &ObjectChange>, VersionExpired> {
        if number < self.dropped_to {
            return Err(VersionExpired);
        }
        let start = self.retained.partition_point(|change| change.number <= number);
        Ok(self.retained.range(start..))
    }

    /// Returns the log position of the change `number` if the feed had only some objects then.
    pub(super) fn position_if_partial(&self, number: u64) -> Option<u64> {
        let was_partial = self.complete_from.is_none_or(|complete| number < complete);
        was_partial.then(|| self.position_of(number).unwrap_or(self.began_at))
    }

    /// Returns whether the changes after `number` have the earlier state of each document that `written` modifies or
    /// deletes, which the events of a watch need. `written` lists the replica's changes since then, oldest first.
    pub(super) fn has_earlier_states(&self, number: u64, written: &[DocumentChange]) -> bool {
        let mut was_known = BTreeMap::new();
        for change in self.after(number).into_iter().flatten() {
            if let Some(object) = change.before.as_ref().or(change.after.as_ref()) {
                was_known.entry(&object.name).or_insert(change.before.is_some());
            }
        }
        let mut seen = BTreeSet::new();
        written.iter().filter(|change| seen.insert(&change.document) && !change.created).all(|change| {
            let name = FeedKey::of(&change.document);
            was_known.get(&name).copied().unwrap_or_else(|| self.objects.contains_key(&name))
        })
    }

    /// Returns the log position of the document state that a client read at version `number`; `None` if the document
    /// has since changed or been deleted.
    pub(crate) fn read_at(&self, name: &FeedKey, number: u64) -> Option<u64> {
        let object = self.object(name).filter(|object| object.written_at <= number)?;
        Some(object.state.position)
    }

    /// Returns the log position that the feed reflected at change `number`; `None` if this feed did not assign that
    /// number or no longer retains it.
    pub fn position_of(&self, number: u64) -> Option<u64> {
        if let Ok(at) = self.retained.binary_search_by_key(&number, |change| change.number) {
            return Some(self.retained[at].position);
        }
        (self.retained.is_empty() && number == self.last).then_some(self.began_at)
    }
}

impl ObjectChange {
    /// Returns the watch event for a client with the selector `selects`, and the object state to send.
    ///
    /// An object that enters the selection is added, and one that leaves it is deleted. A deleted object is shown in
    /// its last selected state.
    pub fn event(&self, selects: impl Fn(&FeedObject) -> bool) -> Option<(EventType, &Arc<FeedObject>)> {
        let selected = |object: &'_ &Arc<FeedObject>| selects(object);
        let before = self.before.as_ref().filter(selected);
        let after = self.after.as_ref().filter(selected);
        match (before, after) {
            (None, Some(after)) => Some((EventType::Added, after)),
            (Some(_), Some(after)) => Some((EventType::Modified, after)),
            (Some(before), None) => Some((EventType::Deleted, before)),
            (None, None) => None,
        }
    }

    /// Returns the size in bytes of the previous state that only this change keeps in memory.
    fn earlier_bytes(&self) -> usize {
        let after = self.after.as_ref().map(|after| &after.state);
        self.before.as_ref().map_or(0, |before| before.state.bytes_beside(after))
    }
}

impl EventType {
    /// Returns the `type` of the watch event.
    pub fn name(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }
}

#[cfg(test)]
mod tests;

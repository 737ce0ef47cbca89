//! State machine of a change feed: the current objects of one kind, and a bounded window of numbered recent changes.
//!
//! It has no clock, lock or I/O. Callers supply the current state of an object or its deletion, and a change gets the
//! next number only if clients would see a difference.
//!
//! Invariant: the list at any number, with all later changes applied, equals the current list. This also holds under
//! any selector.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::object::{FeedKey, FeedObjectState};

/// Maximum number of changes that a feed retains.
const CHANGES_MAX: usize = 16_384;
/// Maximum total size of the previous object states in retained changes, in bytes, because profiles can be large.
const EARLIER_BYTES_MAX: usize = 32 << 20;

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
#[derive(Debug)]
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

/// Change of one object in a feed, with its states before and after.
#[derive(Debug, Clone)]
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
#[derive(Debug)]
pub struct FeedState {
    objects: BTreeMap<FeedKey, Arc<FeedObject>>,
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

impl FeedState {
    /// Starts a feed without objects, at a log position.
    pub fn new(numbers: &ChangeCounter, position: u64) -> Self {
        let last = numbers.last();
        Self {
            objects: BTreeMap::new(),
            retained: VecDeque::new(),
            earlier_bytes: 0,
            last,
            dropped_to: last,
            began_at: position,
        }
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
        let before = self.objects.get(&name).cloned();
        let Some(state) = state else {
            if let Some(before) = before {
                self.objects.remove(&name);
                self.record(numbers.next(), position, Some(before), None);
            }
            return;
        };
        match &before {
            Some(known) if known.state.written.uid != state.written.uid => {
                self.set(numbers, position, name.clone(), None);
                return self.set(numbers, position, name, Some(state));
            }
            Some(known) if known.state.is_visibly_equal(&state) => {
                let FeedObject { number, written_at, .. } = **known;
                self.objects.insert(name.clone(), Arc::new(FeedObject { name, number, written_at, state }));
                return;
            }
            _ => {}
        }
        let number = numbers.next();
        let same = before.as_ref().filter(|known| known.state.is_written_like(&state));
        let written_at = same.map_or(number, |known| known.written_at);
        let after = Arc::new(FeedObject { name: name.clone(), number, written_at, state });
        self.objects.insert(name, Arc::clone(&after));
        self.record(number, position, before, Some(after));
    }

    /// Sets the computed status of an object, if the object exists.
    pub(crate) fn set_status(
        &mut self,
        numbers: &ChangeCounter,
        position: u64,
        name: FeedKey,
        status: Arc<str>,
    ) {
        let known = self.objects.get(&name).filter(|known| known.state.status.as_ref() != Some(&status));
        if let Some(known) = known {
            let state = FeedObjectState { status: Some(status), ..known.state.clone() };
            self.set(numbers, position, name, Some(state));
        }
    }

    fn record(
        &mut self,
        number: u64,
        position: u64,
        before: Option<Arc<FeedObject>>,
        after: Option<Arc<FeedObject>>,
    ) {
        let change = ObjectChange { number, position: position.max(self.began_at), before, after };
        self.earlier_bytes += change.earlier_bytes();
        self.last = number;
        self.retained.push_back(change);
        while self.retained.len() > CHANGES_MAX || self.earlier_bytes > EARLIER_BYTES_MAX {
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
        self.objects.get(name)
    }

    /// Returns the objects that sort after `after`, ordered by namespace and name.
    pub fn objects(&self, after: Option<&FeedKey>) -> impl Iterator<Item = &Arc<FeedObject>> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.objects.range((start, Bound::Unbounded)).map(|(_, object)| object)
    }

    /// Returns the changes after a number, oldest first.
    pub fn after(&self, number: u64) -> Result<impl Iterator<Item = &ObjectChange>, VersionExpired> {
        if number < self.dropped_to {
            return Err(VersionExpired);
        }
        let start = self.retained.partition_point(|change| change.number <= number);
        Ok(self.retained.range(start..))
    }

    /// Returns the log position of the document state that a client read at version `number`; `None` if the document
    /// has since changed or been deleted.
    pub(crate) fn read_at(&self, name: &FeedKey, number: u64) -> Option<u64> {
        let object = self.objects.get(name).filter(|object| object.written_at <= number)?;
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

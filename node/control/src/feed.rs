//! Per-kind change feeds: the watch cache behind lists, gets and watches.
//!
//! An object is re-rendered only when something that it depends on changes. If the result differs for clients, the
//! change gets the next number from a node-wide counter. That number is the `resourceVersion`, so a watch can resume
//! from any version that a client has seen.
//!
//! A feed has only the objects that clients have read or written by name, until a list or a watch needs all of them. It
//! has no background task: readers update it on demand and share the work. [`changes`] contains the state machine,
//! [`source`] follows a whole kind, and `named` updates single objects.

pub mod changes;
pub mod encode;
mod named;
pub mod object;
mod packed_text;
pub mod source;
mod status_refresh;

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::View;
use serde_json::Value;
use tokio::sync::{Mutex as Turn, watch as signal};
use tokio::time::Instant;
use tracing::{Instrument as _, trace_span};

use self::changes::{ChangeCounter, FeedObject, FeedState, VersionExpired};
pub use self::named::{AfterWrite, after_write};
use self::object::{EncodedResource, FeedKey, FeedObjectState, opening, served_text};
use self::packed_text::{PackedText, TextPacker};
use self::source::FeedSource;
use crate::Control;
use crate::GROUP_VERSION;
use crate::error::StatusError;
use crate::read_model::statuses::{ComputedStatus, StatusEffort, is_computed};
use crate::resource_version::ResourceVersionCodec;
use crate::threads::run_uncancellable;

/// Minimum interval between refreshes of computed statuses that are triggered only by watches.
pub const STATUSES_EVERY: Duration = Duration::from_secs(1);
/// Number of objects from which a feed compresses them.
const PACKED_OBJECTS_MIN: usize = 128;

/// A node's change feeds, and the resource version counter that they share.
pub struct Feeds {
    versions: ResourceVersionCodec,
    numbers: ChangeCounter,
    started: Mutex<BTreeMap<ResourceType, Arc<Feed>>>,
}

/// Watch cache of one kind.
pub struct Feed {
    subject: ResourceType,
    opening: String,
    packer: OnceLock<Arc<TextPacker>>,
    changes: RwLock<FeedState>,
    /// Update state, locked so that only one reader at a time updates the feed.
    source: Turn<FeedSource>,
    reached: Mutex<FeedProgress>,
    /// The value of [`Control::count_repairs`] up to which the feed shows repaired documents.
    repairs: AtomicU64,
    /// Wakes watches after an update with changes.
    updates: signal::Sender<u64>,
    /// Whether any client has started a watch of more than one object.
    pub is_watched: AtomicBool,
}

/// How up to date a feed is.
#[derive(Debug, Clone, Copy, Default)]
struct FeedProgress {
    /// Log position up to which the feed reflects documents; `None` before the first update.
    documents: Option<u64>,
    /// Log position up to which the feed reflects computed statuses.
    statuses: Option<u64>,
    /// Time at which statuses must be refreshed even without a write; `None` for kinds without a computed status.
    next_poll: Option<Instant>,
}

/// Consistency that a reader requires from a feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
    /// All durable documents. Computed statuses are at most a second old.
    Documents,
    /// All durable documents, and the statuses that follow from them. Presence is at most a second old.
    Statuses,
}

impl Feeds {
    /// Creates the feeds of a node, with a version tag distinct from that of `log`.
    pub fn new(log: ResourceVersionCodec) -> Self {
        // `RandomState` is seeded by the OS, so each run of the node gets a different tag. That is needed because the
        // counter restarts at zero.
        let versions = ResourceVersionCodec::other_than(log, RandomState::new().hash_one(()));
        Self { versions, numbers: ChangeCounter::default(), started: Mutex::default() }
    }

    /// Returns the resource version format shared by all feeds.
    pub fn versions(&self) -> ResourceVersionCodec {
        self.versions
    }

    /// Returns a log position from which a client misses no change that followed feed version `number`.
    pub fn position_of(&self, number: u64) -> Option<u64> {
        let started: Vec<Arc<Feed>> = self.lock().values().cloned().collect();
        started.iter().filter_map(|feed| feed.changes().position_of(number)).min()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ResourceType, Arc<Feed>>> {
        self.started.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Control {
    /// Returns the feed of a kind, creating it on first use.
    pub fn feed(&self, subject: ResourceType) -> Arc<Feed> {
        let feeds = self.feeds();
        let start = || Arc::new(Feed::new(self, subject));
        Arc::clone(feeds.lock().entry(subject).or_insert_with(start))
    }

    /// Converts a `resourceVersion` precondition to the log position of the document state that the client read. An
    /// empty string means no precondition.
    ///
    /// If the document has changed since, the result is 0, which is no position of a document. A change of the
    /// computed status alone does not count.
    pub fn position_read(&self, document: &Document, version: &str) -> Result<Option<u64>, StatusError> {
        let feeds = self.feeds();
        match feeds.versions.parse(version) {
            Ok(Some(number)) => {
                let feed = self.feed(ResourceType::Documents(document.kind()));
                Ok(Some(feed.changes().read_at(&FeedKey::of(document), number).unwrap_or_default()))
            }
            // Versions from history and time-travel reads are log positions.
            Err(error) if error.reason() == "Expired" => self.versions().parse(version),
            other => other,
        }
    }
}

impl Feed {
    fn new(control: &Control, subject: ResourceType) -> Self {
        let changes = FeedState::new(&control.feeds().numbers, *control.node().positions().borrow());
        Self {
            subject,
            opening: opening(subject.api_version(), subject.name()),
            packer: OnceLock::new(),
            changes: RwLock::new(if control.local().site.is_some() { changes.for_edge() } else { changes }),
            source: Turn::default(),
            reached: Mutex::default(),
            repairs: AtomicU64::new(0),
            updates: signal::Sender::new(0),
            is_watched: AtomicBool::new(false),
        }
    }

    /// Returns what the feed contains.
    pub fn subject(&self) -> ResourceType {
        self.subject
    }

    /// Returns the objects and their recent changes, as of the last update.
    pub fn changes(&self) -> RwLockReadGuard<'_, FeedState> {
        self.changes.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn changes_mut(&self) -> RwLockWriteGuard<'_, FeedState> {
        self.changes.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Subscribes to notifications of updates that changed the feed.
    pub fn subscribe(&self) -> signal::Receiver<u64> {
        self.updates.subscribe()
    }

    /// Returns the JSON prefix of every object, up to the value of its `resourceVersion`.
    pub fn opening(&self) -> &str {
        &self.opening
    }

    /// Updates all objects to the consistency that `need` requires. Returns the time at which a watch should call this
    /// again even if nothing is written.
    ///
    /// Costs what changed. Concurrent readers wait for one update, and share its result.
    pub async fn catch_up(
        self: &Arc<Self>,
        control: &Control,
        need: ReadConsistency,
    ) -> Result<Option<Instant>, StatusError> {
        let repairs = control.count_repairs().await?;
        let is_repaired = self.repairs.load(Ordering::Acquire) < repairs;
        let durable = *control.node().positions().borrow();
        let reached = self.reached();
        let position = if need == ReadConsistency::Documents { reached.documents } else { reached.statuses };
        let is_recent = reached.next_poll.is_none_or(|at| Instant::now() < at);
        if position >= Some(durable) && is_recent && !is_repaired {
            return Ok(reached.next_poll);
        }
        let (feed, control) = (Arc::clone(self), control.clone());
        let update = async move {
            let mut guard = feed.source.lock().await;
            // After a failure or a repair, the state is reset, so the next update compares all objects.
            let mut source = std::mem::take(&mut *guard);
            if feed.repairs.load(Ordering::Acquire) < repairs {
                source = FeedSource::default();
                feed.changes_mut().announce_all();
            }
            let reached = source.catch_up(&control, &feed, need, durable).await?;
            *guard = source;
            *feed.reached.lock().unwrap_or_else(PoisonError::into_inner) = reached;
            feed.repairs.fetch_max(repairs, Ordering::Release);
            feed.notify_watches();
            Ok(reached.next_poll)
        };
        run_uncancellable(update.instrument(trace_span!("answer"))).await?
    }

    /// Sets the states that documents had at log position `position`, with new statuses. `None` deletes an object.
    async fn publish(
        &self,
        control: &Control,
        documents: Vec<(Document, Option<View>)>,
        position: u64,
        effort: StatusEffort,
    ) -> Result<(), StatusError> {
        let numbers = &control.feeds().numbers;
        let mut views = Vec::with_capacity(documents.len());
        for (document, view) in documents {
            match view {
                Some(view) => views.push(view),
                None => self.changes_mut().set(numbers, position, FeedKey::of(&document), None),
            }
        }
        let statuses = ComputedStatus::of_each(control, &views, position, effort).await?;
        let mut computed: Vec<_> = views.into_iter().zip(statuses).collect();
        // Assign change numbers in the order of the writes.
        computed.sort_unstable_by_key(|(view, _)| view.version);
        for (view, status) in computed {
            let (key, text) = (FeedKey::of(&view.document), served_text(&view));
            // Profiles have little in common, and are written most often.
            let is_profile = view.document.kind() == Kind::Profile;
            let is_packed = !is_profile && self.changes().object_count() >= PACKED_OBJECTS_MIN;
            let packer = is_packed.then(|| self.packer.get_or_init(|| TextPacker::new(&text)));
            let written =
                Arc::new(EncodedResource::with_text(&view.resource, PackedText::new(&text, packer)));
            let state = FeedObjectState { position: view.version, written, status };
            let mut changes = self.changes_mut();
            changes.set(numbers, position.max(view.version), key.clone(), Some(state));
            if is_profile && control.local().site.is_none() {
                changes.keep_parsed(&key, view);
            }
        }
        self.notify_watches();
        Ok(())
    }

    fn notify_watches(&self) {
        let last = self.changes().last();
        self.updates.send_if_modified(|notified| std::mem::replace(notified, last.max(*notified)) < last);
    }

    /// Returns whether the node computes statuses for these objects.
    pub fn has_statuses(&self) -> bool {
        matches!(self.subject, ResourceType::Documents(kind) if is_computed(kind))
    }

    fn reached(&self) -> FeedProgress {
        *self.reached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the 410 error for a version whose subsequent changes the feed no longer retains.
pub fn expired(_: VersionExpired) -> StatusError {
    StatusError::expired("the resourceVersion is too old; list again")
}

impl FeedObject {
    /// Returns the resource in this state, with `version` as its `resourceVersion`.
    pub fn to_json(&self, feed: &Feed, version: &str) -> Value {
        let mut text = String::new();
        self.state.write_to(&mut text, feed.opening(), version);
        serde_json::from_str(&text).expect("a feed stores valid JSON")
    }

    /// Returns the resource without a computed status.
    pub fn written_json(&self, feed: &Feed, version: &str) -> Value {
        let mut text = String::new();
        self.state.written.write_to(&mut text, feed.opening(), version, None);
        serde_json::from_str(&text).expect("a feed stores valid JSON")
    }

    /// Appends the object's JSON to `out`, with its own `resourceVersion`.
    pub fn write_to(&self, out: &mut String, opening: &str, versions: ResourceVersionCodec) {
        self.state.write_to(out, opening, &versions.format(self.number));
    }
}

/// Resource type of a list or watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResourceType {
    /// Namespaces, which are derived rather than stored as documents.
    Namespaces,
    /// Documents of a kind.
    Documents(Kind),
}

impl ResourceType {
    /// Returns the field `apiVersion` of each object.
    pub fn api_version(self) -> &'static str {
        match self {
            Self::Namespaces => "v1",
            Self::Documents(_) => GROUP_VERSION,
        }
    }

    /// Returns the field `kind` of each object.
    pub fn name(self) -> &'static str {
        match self {
            Self::Namespaces => "Namespace",
            Self::Documents(kind) => kind.name(),
        }
    }
}

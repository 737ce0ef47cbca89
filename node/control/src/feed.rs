//! Per-kind change feeds: the watch cache behind lists, gets and watches.
//!
//! An object is re-rendered only when something that it depends on changes. If the result differs for clients, the
//! change gets the next number from a node-wide counter. That number is the `resourceVersion`, so a watch can resume
//! from any version that a client has seen.
//!
//! A feed is created when a client first requests its kind. It has no background task: readers update it on demand and
//! share the work, and a get updates only the requested object. [`changes`] contains the state machine, and [`source`]
//! reads the replica.

pub mod changes;
pub mod encode;
pub mod object;
pub mod source;

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use driftless_core::name::{Document, Kind};
use driftless_core::replica::View;
use driftless_fleet::node_replica::NodeReplica;
use driftless_model::meta::{MetadataField, MetadataMut, RawResource, ResourceField, ResourceMut};
use serde_json::Value;
use tokio::sync::{Mutex as Turn, watch as signal};
use tokio::time::Instant;
use tracing::{Instrument as _, trace_span};

use self::changes::{ChangeCounter, FeedObject, FeedState, VersionExpired};
use self::object::{FeedKey, opening};
use self::source::FeedSource;
use crate::Control;
use crate::GROUP_VERSION;
use crate::error::StatusError;
use crate::feed::object::render_stored;
use crate::read_model::statuses::{StatusTracker, is_computed};
use crate::resource_version::ResourceVersionCodec;
use crate::threads::run_uncancellable;

/// A node's change feeds, and the resource version counter that they share.
pub struct Feeds {
    versions: ResourceVersionCodec,
    numbers: ChangeCounter,
    started: Mutex<BTreeMap<ResourceType, Arc<Feed>>>,
}

/// Watch cache of one kind.
pub struct Feed {
    subject: ResourceType,
    changes: RwLock<FeedState>,
    /// Update state, locked so that only one reader at a time updates the feed.
    source: Turn<FeedSource>,
    reached: Mutex<FeedProgress>,
    /// The value of [`Control::count_repairs`] up to which the feed shows repaired documents.
    repairs: AtomicU64,
    /// Wakes watches after an update with changes.
    updates: signal::Sender<u64>,
    /// Whether any client has started a watch on this feed.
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
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadConsistency {
    /// All durable documents, each with a status at least as new as the document.
    Written,
    /// All durable documents. Computed statuses are at most a second old.
    Documents,
    /// All durable documents, and the statuses that follow from them. Presence is at most a second old.
    Statuses,
    /// Like `Statuses`, plus the current presence of this site.
    Site(Document),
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
        let start = || Arc::new(Feed::new(subject, &feeds.numbers, *self.node().positions().borrow()));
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

/// Rendered resource for the response to a write.
pub struct AfterWrite {
    /// The resource as JSON.
    pub text: String,
    /// Its computed status as JSON; `None` for kinds without one.
    pub status: Option<Arc<str>>,
}

/// Renders a resource after a write on this node, as clients now see it.
///
/// Another write may have followed. A dry run shows what the write would make, with the version that it leaves.
pub async fn after_write(
    control: &Control,
    view: &View,
    is_dry_run: bool,
) -> Result<AfterWrite, StatusError> {
    let feed = control.feed(ResourceType::Documents(view.document.kind()));
    // The feed computes a status along with each new state. A no-op write has no new state, so its status may need
    // refreshing.
    let is_new_state = feed.reached().documents < Some(view.version);
    feed.catch_up(control, if is_new_state { ReadConsistency::Written } else { ReadConsistency::Documents })
        .await?;
    let versions = control.feeds().versions();
    let object = feed.changes().object(&FeedKey::of(&view.document)).cloned();
    if let Some(object) = object.as_ref().filter(|_| !is_dry_run) {
        let mut text = String::new();
        object.write_to(&mut text, &feed.opening(), versions);
        return Ok(AfterWrite { text, status: object.state.status.clone() });
    }
    // A resource that the write deleted gets the feed's newest version.
    let gone = Some(feed.changes().last()).filter(|_| !is_dry_run);
    let version = object.map(|object| object.number).or(gone).map(|number| versions.format(number));
    let mut resource = render_stored(control, view);
    MetadataMut::of(&mut resource).set_or_remove(MetadataField::ResourceVersion, version);
    let durable = *control.node().positions().borrow();
    if let Some((_, status)) =
        StatusTracker::default().of(control, std::slice::from_ref(view), durable).await?.pop()
    {
        ResourceMut::new(&mut resource).set(ResourceField::Status, status);
    }
    Ok(AfterWrite {
        text: resource.to_string(),
        status: RawResource::new(&resource)
            .get(ResourceField::Status)
            .map(|status| status.to_string().into()),
    })
}

impl Feed {
    fn new(subject: ResourceType, numbers: &ChangeCounter, position: u64) -> Self {
        Self {
            subject,
            changes: RwLock::new(FeedState::new(numbers, position)),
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
    pub fn opening(&self) -> String {
        opening(self.subject.api_version(), self.subject.name())
    }

    /// Updates the feed to the consistency that `need` requires. Returns the time at which a watch should call this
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
        let is_of_documents = matches!(need, ReadConsistency::Written | ReadConsistency::Documents);
        let position = if is_of_documents { reached.documents } else { reached.statuses };
        let is_recent =
            need == ReadConsistency::Written || reached.next_poll.is_none_or(|at| Instant::now() < at);
        if position >= Some(durable) && is_recent && !is_repaired && !matches!(need, ReadConsistency::Site(_))
        {
            return Ok(reached.next_poll);
        }
        let (feed, control) = (Arc::clone(self), control.clone());
        let update = async move {
            let mut guard = feed.source.lock().await;
            // After a failure or a repair, the state is reset, so the next update compares all objects.
            let mut source = std::mem::take(&mut *guard);
            if feed.repairs.load(Ordering::Acquire) < repairs {
                source = FeedSource::default();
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

    /// Updates a single object as [`ReadConsistency::Statuses`] would, and returns it. The cost normally does not
    /// depend on other pending changes.
    pub async fn one(
        self: &Arc<Self>,
        control: &Control,
        document: &Document,
    ) -> Result<Option<Arc<FeedObject>>, StatusError> {
        let name = FeedKey::of(document);
        let object = || self.changes().object(&name).cloned();
        if self.repairs.load(Ordering::Acquire) < control.count_repairs().await? {
            self.catch_up(control, ReadConsistency::Statuses).await?;
        }
        let durable = *control.node().positions().borrow();
        let reached = self.reached();
        if reached.statuses >= Some(durable) && reached.next_poll.is_none_or(|at| Instant::now() < at) {
            return Ok(object());
        }
        let mut newer = None;
        if reached.documents < Some(durable) {
            let (own, shown) = (document.clone(), object().map(|object| object.state.position));
            let read = move |held: &NodeReplica| {
                (held.version(&own) != shown).then(|| (held.get(&own), held.position()))
            };
            match control.read_briefly(read).await? {
                None if shown.is_none() => return Ok(None),
                None => {}
                Some((Ok(Some(view)), position)) => newer = Some((view, position)),
                // A deleted or damaged document needs a full update.
                Some(_) => return self.catch_up(control, ReadConsistency::Statuses).await.map(|_| object()),
            }
        }
        let (feed, own, document) = (Arc::clone(self), control.clone(), document.clone());
        let update = async move {
            let is_done = feed.source.lock().await.catch_up_one(&own, &feed, &document, newer, durable).await;
            feed.notify_watches();
            is_done
        };
        if !run_uncancellable(update).await?? {
            self.catch_up(control, ReadConsistency::Statuses).await?;
        }
        Ok(object())
    }

    fn notify_watches(&self) {
        let last = self.changes().last();
        self.updates.send_if_modified(|notified| std::mem::replace(notified, last) != last);
    }

    /// Returns whether the node computes statuses for these objects.
    fn has_statuses(&self) -> bool {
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
    /// Returns the resource reduced to the metadata that selectors read.
    pub fn selectable(&self) -> &Value {
        &self.state.written.selectable
    }

    /// Returns the resource in this state, with `version` as its `resourceVersion`.
    pub fn to_json(&self, feed: &Feed, version: &str) -> Value {
        let mut text = String::new();
        self.state.write_to(&mut text, &feed.opening(), version);
        serde_json::from_str(&text).expect("a feed stores valid JSON")
    }

    /// Returns the resource without a computed status, with its own version.
    pub fn written_json(&self, feed: &Feed, versions: ResourceVersionCodec) -> Value {
        let mut resource = self.to_json(feed, &versions.format(self.number));
        if let Some(fields) = resource.as_object_mut().filter(|_| self.state.status.is_some()) {
            fields.remove("status");
        }
        resource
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

//! Change feeds: what lists, reads and watches of a kind show.
//!
//! A node renders an object once when something changed that the object depends on. If clients see a difference, the
//! change gets the next number of a counter. This number is the `resourceVersion`, so a watch can continue from each
//! version that a client has seen.
//!
//! A feed starts when a client first asks for its kind. It has no task of its own: readers bring it up to date, and
//! share the work. A read of one object updates only that one. [`changes`] holds the rules, and [`source`] reads the replica.

pub(crate) mod changes;
pub(crate) mod object;
pub(crate) mod source;

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use driftless_core::name::Document;
use driftless_core::replica::View;
use driftless_fleet::held::Held;
use serde_json::Value;
use tokio::sync::{Mutex as Turn, watch as signal};
use tokio::time::Instant;
use tracing::{Instrument as _, trace_span};

use self::changes::{Changes, Expired, Numbers, Object};
use self::object::{Name, opening};
use self::source::Source;
use super::filter::as_it_was;
use super::kinds::Subject;
use super::resource_version::Versions;
use crate::Api;
use crate::fleet::statuses::{Statuses, is_computed};
use crate::http::status_error::StatusError;
use crate::threads::to_the_end;

/// The feeds of a node, and the versions that they give.
pub(crate) struct Feeds {
    versions: Versions,
    numbers: Numbers,
    started: Mutex<BTreeMap<Subject, Arc<Feed>>>,
}

/// The feed of one kind.
pub(crate) struct Feed {
    subject: Subject,
    changes: RwLock<Changes>,
    /// Readers take turns at bringing the feed up to date.
    source: Turn<Source>,
    reached: Mutex<Reached>,
    /// The value of [`Api::count_repairs`] up to which the feed shows repaired documents.
    repairs: AtomicU64,
    /// Wakes watches after an update with changes.
    news: signal::Sender<u64>,
    /// Whether a client has asked to watch it.
    pub(super) is_watched: AtomicBool,
}

/// How far a feed is.
#[derive(Debug, Clone, Copy, Default)]
struct Reached {
    /// Log position up to which the feed shows the documents; `None` before the first update.
    documents: Option<u64>,
    /// Log position up to which the feed shows the computed statuses.
    statuses: Option<u64>,
    /// Time from which statuses may be outdated though nothing was written; `None` for kinds without any.
    next_look: Option<Instant>,
}

/// What a reader of a feed has to see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Need {
    /// All durable documents, each with the status that it had when the feed took it, or a later one.
    Written,
    /// All durable documents. Computed statuses are at most a second old.
    Documents,
    /// All durable documents, and the statuses that follow from them. Presence is at most a second old.
    Statuses,
    /// The same, and the present presence of one site.
    Site(Document),
}

impl Feeds {
    /// Makes the feeds of a node whose log has these versions.
    pub(crate) fn new(log: Versions) -> Self {
        // The standard library draws its hash keys from the system's random source. Each start of a node gives other
        // versions, because it counts from the beginning.
        let versions = Versions::other_than(log, RandomState::new().hash_one(()));
        Self { versions, numbers: Numbers::default(), started: Mutex::default() }
    }

    /// Returns the versions of all feeds.
    pub(crate) fn versions(&self) -> Versions {
        self.versions
    }

    /// Returns the log position from which a client misses nothing that followed this number.
    pub(crate) fn position_of(&self, number: u64) -> Option<u64> {
        let started: Vec<Arc<Feed>> = self.lock().values().cloned().collect();
        started.iter().filter_map(|feed| feed.changes().position_of(number)).min()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Subject, Arc<Feed>>> {
        self.started.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Api {
    /// Returns the feed of a kind.
    pub(crate) fn feed(&self, subject: Subject) -> Arc<Feed> {
        let feeds = self.feeds();
        let start = || Arc::new(Feed::new(subject, &feeds.numbers, *self.backend().positions().borrow()));
        Arc::clone(feeds.lock().entry(subject).or_insert_with(start))
    }

    /// Returns the log position of the state that a client read, from the `resourceVersion` that it sends as a
    /// precondition. An empty text is no precondition.
    ///
    /// If the document has changed since, the result is 0, which is no position of a document. A change of the
    /// computed status alone does not count.
    pub(crate) fn position_read(
        &self,
        document: &Document,
        version: &str,
    ) -> Result<Option<u64>, StatusError> {
        let feeds = self.feeds();
        match feeds.versions.parse(version) {
            Ok(Some(number)) => {
                let feed = self.feed(Subject::Documents(document.kind()));
                Ok(Some(feed.changes().read_at(&Name::of(document), number).unwrap_or_default()))
            }
            // History and the past name positions of the log.
            Err(error) if error.reason() == "Expired" => self.versions().parse(version),
            other => other,
        }
    }
}

/// A resource after a write, as clients see it.
pub(crate) struct AfterWrite {
    /// The resource as JSON.
    pub(crate) text: String,
    /// Its computed status as JSON; `None` for kinds without one.
    pub(crate) status: Option<Arc<str>>,
}

/// Returns a resource after a write of this node, as clients see it now.
///
/// Another write may have followed. A dry run shows what the write would make, with the version that it leaves.
pub(crate) async fn after_write(api: &Api, view: &View, is_dry_run: bool) -> Result<AfterWrite, StatusError> {
    let feed = api.feed(Subject::Documents(view.document.kind()));
    // The feed computes a status together with a new state. A write that changed nothing has none.
    let is_news = feed.reached().documents < Some(view.version);
    feed.catch_up(api, if is_news { Need::Written } else { Need::Documents }).await?;
    let versions = api.feeds().versions();
    let object = feed.changes().object(&Name::of(&view.document)).cloned();
    if let Some(object) = object.as_ref().filter(|_| !is_dry_run) {
        let mut text = String::new();
        object.write_to(&mut text, &feed.opening(), versions);
        return Ok(AfterWrite { text, status: object.state.status.clone() });
    }
    // A resource that the write has deleted was last seen at the newest version.
    let gone = Some(feed.changes().last()).filter(|_| !is_dry_run);
    let version = object.map(|object| object.number).or(gone).map(|number| versions.format(number));
    let mut resource = as_it_was(api, view);
    if let Some(metadata) = resource["metadata"].as_object_mut() {
        metadata.remove("resourceVersion");
        metadata.extend(version.map(|version| ("resourceVersion".to_owned(), version.into())));
    }
    let durable = *api.backend().positions().borrow();
    if let Some((_, status)) = Statuses::default().of(api, std::slice::from_ref(view), durable).await?.pop() {
        resource["status"] = status;
    }
    Ok(AfterWrite {
        text: resource.to_string(),
        status: resource.get("status").map(|status| status.to_string().into()),
    })
}

impl Feed {
    fn new(subject: Subject, numbers: &Numbers, position: u64) -> Self {
        Self {
            subject,
            changes: RwLock::new(Changes::new(numbers, position)),
            source: Turn::default(),
            reached: Mutex::default(),
            repairs: AtomicU64::new(0),
            news: signal::Sender::new(0),
            is_watched: AtomicBool::new(false),
        }
    }

    pub(crate) fn subject(&self) -> Subject {
        self.subject
    }

    /// Returns the objects and their last changes, as of the last update.
    pub(crate) fn changes(&self) -> RwLockReadGuard<'_, Changes> {
        self.changes.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn changes_mut(&self) -> RwLockWriteGuard<'_, Changes> {
        self.changes.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a wake-up for each update with changes.
    pub(crate) fn news(&self) -> signal::Receiver<u64> {
        self.news.subscribe()
    }

    /// Returns the text before the version of each object.
    pub(crate) fn opening(&self) -> String {
        opening(self.subject.api_version(), self.subject.name())
    }

    /// Brings the feed up to date. Returns when a watch should ask again though nothing was written.
    ///
    /// Costs what changed. Concurrent readers wait for one update, and share its result.
    pub(crate) async fn catch_up(
        self: &Arc<Self>,
        api: &Api,
        need: Need,
    ) -> Result<Option<Instant>, StatusError> {
        let repairs = api.count_repairs().await?;
        let is_repaired = self.repairs.load(Ordering::Acquire) < repairs;
        let durable = *api.backend().positions().borrow();
        let reached = self.reached();
        let is_of_documents = matches!(need, Need::Written | Need::Documents);
        let position = if is_of_documents { reached.documents } else { reached.statuses };
        let is_recent = need == Need::Written || reached.next_look.is_none_or(|at| Instant::now() < at);
        if position >= Some(durable) && is_recent && !is_repaired && !matches!(need, Need::Site(_)) {
            return Ok(reached.next_look);
        }
        let (feed, api) = (Arc::clone(self), api.clone());
        let update = async move {
            let mut turn = feed.source.lock().await;
            // After a failure or a repair, the next reader compares all objects.
            let mut source = std::mem::take(&mut *turn);
            if feed.repairs.load(Ordering::Acquire) < repairs {
                source = Source::default();
            }
            let reached = source.catch_up(&api, &feed, need, durable).await?;
            *turn = source;
            *feed.reached.lock().unwrap_or_else(PoisonError::into_inner) = reached;
            feed.repairs.fetch_max(repairs, Ordering::Release);
            feed.tell_watches();
            Ok(reached.next_look)
        };
        to_the_end(update.instrument(trace_span!("answer"))).await?
    }

    /// Brings one object up to date as [`Need::Statuses`] would, and returns it. Costs that object, whatever else changed.
    pub(crate) async fn one(
        self: &Arc<Self>,
        api: &Api,
        document: &Document,
    ) -> Result<Option<Arc<Object>>, StatusError> {
        let name = Name::of(document);
        let object = || self.changes().object(&name).cloned();
        if self.repairs.load(Ordering::Acquire) < api.count_repairs().await? {
            self.catch_up(api, Need::Statuses).await?;
        }
        let durable = *api.backend().positions().borrow();
        let reached = self.reached();
        if reached.statuses >= Some(durable) && reached.next_look.is_none_or(|at| Instant::now() < at) {
            return Ok(object());
        }
        let mut newer = None;
        if reached.documents < Some(durable) {
            let (own, shown) = (document.clone(), object().map(|object| object.state.position));
            let read =
                move |held: &Held| (held.version(&own) != shown).then(|| (held.get(&own), held.position()));
            match api.read_briefly(read).await? {
                None if shown.is_none() => return Ok(None),
                None => {}
                Some((Ok(Some(view)), position)) => newer = Some((view, position)),
                // A deletion or a damaged document takes the usual way.
                Some(_) => return self.catch_up(api, Need::Statuses).await.map(|_| object()),
            }
        }
        let (feed, own, document) = (Arc::clone(self), api.clone(), document.clone());
        let update = async move {
            let is_done = feed.source.lock().await.catch_up_one(&own, &feed, &document, newer, durable).await;
            feed.tell_watches();
            is_done
        };
        if !to_the_end(update).await?? {
            self.catch_up(api, Need::Statuses).await?;
        }
        Ok(object())
    }

    fn tell_watches(&self) {
        let last = self.changes().last();
        self.news.send_if_modified(|told| std::mem::replace(told, last) != last);
    }

    /// Returns whether the node computes statuses for these objects.
    fn has_statuses(&self) -> bool {
        matches!(self.subject, Subject::Documents(kind) if is_computed(kind))
    }

    fn reached(&self) -> Reached {
        *self.reached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the answer for a version whose changes a feed has dropped.
pub(crate) fn expired(_: Expired) -> StatusError {
    StatusError::expired("the resourceVersion is too old; list again")
}

impl Object {
    /// Returns the metadata that selectors read, at its place in the resource.
    pub(crate) fn selectable(&self) -> &Value {
        &self.state.written.selectable
    }

    /// Returns the resource, as it was at this version.
    pub(crate) fn to_json(&self, feed: &Feed, version: &str) -> Value {
        let mut text = String::new();
        self.state.write_to(&mut text, &feed.opening(), version);
        serde_json::from_str(&text).expect("a feed holds JSON")
    }

    /// Returns the resource without a computed status, with its own version.
    pub(crate) fn written_json(&self, feed: &Feed, versions: Versions) -> Value {
        let mut resource = self.to_json(feed, &versions.format(self.number));
        if let Some(fields) = resource.as_object_mut().filter(|_| self.state.status.is_some()) {
            fields.remove("status");
        }
        resource
    }

    /// Adds the JSON of the object to `out`, with its own version.
    pub(crate) fn write_to(&self, out: &mut String, opening: &str, versions: Versions) {
        self.state.write_to(out, opening, &versions.format(self.number));
    }
}

//! Updates a feed from the replica, the computed statuses and site presence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{DocumentChange, View};
use driftless_core::store::StoreError;
use driftless_fleet::follower::ChangeCursor;
use driftless_fleet::node_replica::NodeReplica;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::object::{EncodedResource, FeedKey, FeedObjectState, text_of};
use super::{Feed, FeedProgress, ReadConsistency};
use crate::Control;
use crate::documents::DOCUMENTS_PER_READ;
use crate::error::StatusError;
use crate::feed::ResourceType;
use crate::read_model::statuses::{ComputedStatuses, StatusTracker, affects_status, is_computed};

/// Minimum interval between refreshes of computed statuses that are triggered only by watches.
const STATUSES_EVERY: Duration = Duration::from_secs(1);
/// Kinds whose documents make a namespace appear in the list of namespaces.
const NAMESPACED: [Kind; 4] = [Kind::Profile, Kind::Override, Kind::Site, Kind::App];

/// A feed's position in the log and the inputs of its statuses. The default has read nothing yet.
#[derive(Default)]
pub(super) struct FeedSource {
    follower: ChangeCursor,
    statuses: StatusTracker,
    has_begun: bool,
    /// Namespaces in which a status input has changed since statuses were last computed.
    dirty_namespaces: BTreeSet<String>,
    /// Log position up to which statuses were last computed.
    statuses_to: Option<u64>,
    /// Time at which statuses are next due for a refresh.
    next_poll: Option<Instant>,
}

/// Changes for a feed, from one read of the replica.
enum FeedDelta {
    /// Changed documents with their current state (`None` if deleted).
    Changed(Vec<(Document, Option<View>)>),
    /// Names of all documents, which must be compared in full because the replica no longer retains the changes.
    Every(Vec<Document>),
    /// All current namespaces.
    Namespaces(BTreeSet<String>),
}

impl FeedSource {
    /// Applies durable document changes to the feed, and recomputes statuses if the reader needs them or a second has
    /// passed.
    pub(super) async fn catch_up(
        &mut self,
        control: &Control,
        feed: &Arc<Feed>,
        need: ReadConsistency,
        durable: u64,
    ) -> Result<FeedProgress, StatusError> {
        if !self.has_begun || self.follower.position() < durable {
            self.apply_changes(control, feed, durable).await?;
            self.has_begun = true;
        }
        let documents = Some(self.follower.position());
        if !feed.has_statuses() {
            return Ok(FeedProgress { documents, statuses: documents, next_poll: None });
        }
        let is_write_response = need == ReadConsistency::Written;
        let now = Instant::now();
        let is_poll_due = now >= *self.next_poll.get_or_insert(now) && !is_write_response;
        if is_poll_due
            || (need != ReadConsistency::Documents && !is_write_response && !self.dirty_namespaces.is_empty())
        {
            let found = self
                .statuses
                .changed_statuses(control, &std::mem::take(&mut self.dirty_namespaces), is_poll_due)
                .await?;
            self.publish_statuses(control, feed, found);
            self.statuses_to = documents;
        }
        if is_poll_due {
            self.next_poll = Some(Instant::now() + STATUSES_EVERY);
        }
        if let ReadConsistency::Site(site) = need {
            let found = self.statuses.refresh_presence(control, &site).map(|status| (site, status));
            self.publish_statuses(control, feed, found.into_iter().collect());
        }
        let statuses = if self.dirty_namespaces.is_empty() { documents } else { self.statuses_to };
        Ok(FeedProgress { documents, statuses, next_poll: self.next_poll })
    }

    /// Updates one object to the position `durable`, ahead of other pending changes. Returns false if its status
    /// requires a full update.
    ///
    /// `newer` is a state of the document that the feed lacked, with the log position at which it was read.
    pub(super) async fn catch_up_one(
        &mut self,
        control: &Control,
        feed: &Feed,
        document: &Document,
        newer: Option<(View, u64)>,
        durable: u64,
    ) -> Result<bool, StatusError> {
        // Another reader may have advanced the feed in the meantime.
        let is_new = |(view, read_at): &(View, u64)| {
            self.follower.position() < *read_at && !is_reflected(feed, document, view.version)
        };
        if let Some((view, _)) = newer.filter(is_new) {
            self.publish(control, feed, vec![(document.clone(), Some(view))], durable).await?;
        } else if feed.has_statuses() {
            let Some(found) = self.statuses.of_small(control, document, durable).await? else {
                return Ok(false);
            };
            self.publish_statuses(control, feed, found);
        }
        Ok(true)
    }

    /// Applies document changes up to the position `durable`, reading them in batches of a few hundred.
    async fn apply_changes(
        &mut self,
        control: &Control,
        feed: &Arc<Feed>,
        durable: u64,
    ) -> Result<(), StatusError> {
        loop {
            let shown = Arc::clone(feed);
            let own = control.clone();
            let mut follower = self.follower;
            let read = control.read_briefly(move |held| {
                let changes = follower.changes(held, DOCUMENTS_PER_READ).ok();
                let is_last = changes.as_ref().is_none_or(|changes| changes.len() < DOCUMENTS_PER_READ);
                let dirty_namespaces =
                    affected_namespaces(shown.subject, changes.as_deref().unwrap_or_default());
                Ok::<_, StoreError>((
                    read_delta(&own, held, &shown, changes)?,
                    dirty_namespaces,
                    follower,
                    is_last,
                ))
            });
            let (news, dirty_namespaces, follower, is_last) = read.await?.map_err(StatusError::internal)?;
            self.follower = follower;
            self.dirty_namespaces.extend(dirty_namespaces);
            match news {
                FeedDelta::Namespaces(names) => self.publish_namespaces(control, feed, names),
                FeedDelta::Changed(documents) => {
                    self.publish(control, feed, documents, follower.position()).await?
                }
                FeedDelta::Every(names) => {
                    let mut documents: BTreeMap<Document, Option<View>> = all_as_deleted(feed);
                    for names in names.chunks(DOCUMENTS_PER_READ).map(<[Document]>::to_vec) {
                        names.iter().for_each(|name| drop(documents.remove(name)));
                        let own = control.clone();
                        let found = control.read(move |held| own.damaged().read(held, names)).await?;
                        documents.extend(found.map_err(StatusError::internal)?);
                    }
                    self.publish(control, feed, documents.into_iter().collect(), follower.position()).await?;
                }
            }
            if is_last || follower.position() >= durable {
                return Ok(());
            }
        }
    }

    /// Writes the current state of documents to the feed, with their statuses computed as of log position `position`.
    async fn publish(
        &mut self,
        control: &Control,
        feed: &Feed,
        mut documents: Vec<(Document, Option<View>)>,
        position: u64,
    ) -> Result<(), StatusError> {
        let present: Vec<View> = documents.iter().filter_map(|(_, view)| view.clone()).collect();
        let mut statuses: BTreeMap<Document, Value> =
            self.statuses.of(control, &present, position).await?.into_iter().collect();
        // Assign change numbers in the order of the writes.
        documents.sort_by_key(|(_, view)| view.as_ref().map(|view| view.version));
        let mut states = Vec::with_capacity(documents.len());
        for (document, view) in documents {
            if view.is_none() {
                self.statuses.forget(&document);
            }
            let state = view.map(|view| FeedObjectState {
                position: view.version,
                written: Arc::new(EncodedResource::of(&view, is_computed(document.kind()))),
                status: statuses.remove(&document).map(|status| text_of(&status).into()),
            });
            states.push((FeedKey::of(&document), state));
        }
        self.set(control, feed, states);
        Ok(())
    }

    fn publish_namespaces(&self, control: &Control, feed: &Feed, names: BTreeSet<String>) {
        let mut states: BTreeMap<FeedKey, Option<FeedObjectState>> =
            feed.changes().objects(None).map(|object| (object.name.clone(), None)).collect();
        for name in names {
            let state = FeedObjectState {
                position: self.follower.position(),
                written: Arc::new(EncodedResource::new(&namespace(&name), false)),
                status: None,
            };
            states.insert(FeedKey::new("", &name), Some(state));
        }
        self.set(control, feed, states);
    }

    fn set(
        &self,
        control: &Control,
        feed: &Feed,
        states: impl IntoIterator<Item = (FeedKey, Option<FeedObjectState>)>,
    ) {
        let mut changes = feed.changes_mut();
        for (name, state) in states {
            changes.set(&control.feeds().numbers, self.follower.position(), name, state);
        }
    }

    fn publish_statuses(&self, control: &Control, feed: &Feed, found: ComputedStatuses) {
        if found.is_empty() {
            return;
        }
        let found: Vec<(FeedKey, Arc<str>)> =
            found.iter().map(|(document, status)| (FeedKey::of(document), text_of(status).into())).collect();
        let mut changes = feed.changes_mut();
        for (name, status) in found {
            changes.set_status(&control.feeds().numbers, self.follower.position(), name, status);
        }
    }
}

/// Builds the Kubernetes `Namespace` object for a name.
pub fn namespace(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": name, "labels": {"kubernetes.io/metadata.name": name}},
        "spec": {"finalizers": ["kubernetes"]},
        "status": {"phase": "Active"},
    })
}

/// Returns the namespaces in which `changes` can affect a computed status of this feed.
fn affected_namespaces(subject: ResourceType, changes: &[DocumentChange]) -> BTreeSet<String> {
    let ResourceType::Documents(kind) = subject else { return BTreeSet::new() };
    let documents = changes.iter().map(|change| &change.document);
    let moving = documents.filter(|document| affects_status(document.kind(), kind));
    moving.map(|document| document.namespace().to_owned()).collect()
}

/// Reads the changed documents, or all names if the replica no longer retains the changes. A damaged document keeps its
/// last state.
fn read_delta(
    control: &Control,
    held: &NodeReplica,
    feed: &Feed,
    changes: Option<Vec<DocumentChange>>,
) -> Result<FeedDelta, StoreError> {
    let names = |kind| held.names(kind, None, &BTreeMap::new());
    let kind = match feed.subject {
        ResourceType::Documents(kind) => kind,
        ResourceType::Namespaces => {
            let matters = |change: &DocumentChange| change.created || change.deleted;
            if changes.is_some_and(|changes| !changes.iter().any(matters)) {
                return Ok(FeedDelta::Changed(Vec::new()));
            }
            let found = NAMESPACED.into_iter().flat_map(names);
            let found = found.map(|document| document.namespace().to_owned());
            return Ok(FeedDelta::Namespaces(found.chain([control.local().namespace.clone()]).collect()));
        }
    };
    let Some(changes) = changes else { return Ok(FeedDelta::Every(names(kind))) };
    let is_new = |change: &DocumentChange| {
        change.document.kind() == kind && !is_reflected(feed, &change.document, change.position)
    };
    let changed: BTreeSet<Document> =
        changes.into_iter().filter(is_new).map(|change| change.document).collect();
    control.damaged().read(held, changed).map(FeedDelta::Changed)
}

/// Returns whether the feed already reflects a document's change at `position`. The feed reads current states, so it is
/// often ahead of its follower.
fn is_reflected(feed: &Feed, document: &Document, position: u64) -> bool {
    feed.changes().object(&FeedKey::of(document)).is_some_and(|object| object.state.position >= position)
}

/// Returns every document in the feed mapped to `None` (deleted), as the starting point of a full comparison.
fn all_as_deleted(feed: &Feed) -> BTreeMap<Document, Option<View>> {
    let ResourceType::Documents(kind) = feed.subject else { return BTreeMap::new() };
    let changes = feed.changes();
    let names = changes.objects(None).map(|object| &object.name);
    names.filter_map(|at| Some((Document::new(kind, &at.namespace, &at.name).ok()?, None))).collect()
}

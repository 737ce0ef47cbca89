//! Updates all objects of a feed from the replica's changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{DocumentChange, View};
use driftless_core::store::StoreError;
use driftless_fleet::follower::ChangeCursor;
use driftless_fleet::node_replica::NodeReplica;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::object::{AFTER_ALL_NAMES, EncodedResource, FeedKey, FeedObjectState};
use super::status_refresh::StatusRefresh;
use super::{Feed, FeedProgress, ReadConsistency, STATUSES_EVERY};
use crate::Control;
use crate::documents::DOCUMENTS_PER_READ;
use crate::error::StatusError;
use crate::feed::ResourceType;
use crate::read_model::statuses::{StatusEffort, affects_status};

/// Kinds whose documents make a namespace appear in the list of namespaces.
const NAMESPACED: [Kind; 4] = [Kind::Profile, Kind::Override, Kind::Site, Kind::App];

/// A feed's position in the log and the inputs of its statuses. The default has read nothing yet.
#[derive(Default)]
pub(super) struct FeedSource {
    follower: ChangeCursor,
    statuses: StatusRefresh,
    has_begun: bool,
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
        let is_poll_due = self.next_poll <= Some(Instant::now());
        if is_poll_due || (need == ReadConsistency::Statuses && !self.statuses.dirty_namespaces.is_empty()) {
            self.statuses.run(control, feed, self.follower.position(), is_poll_due).await?;
            self.statuses_to = documents;
        }
        if is_poll_due {
            self.next_poll = Some(Instant::now() + STATUSES_EVERY);
        }
        let statuses = if self.statuses.dirty_namespaces.is_empty() { documents } else { self.statuses_to };
        Ok(FeedProgress { documents, statuses, next_poll: self.next_poll })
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
                own.note_changes(held);
                let changes = follower.changes(held, DOCUMENTS_PER_READ).ok();
                let is_last = changes.as_ref().is_none_or(|changes| changes.len() < DOCUMENTS_PER_READ);
                let dirty_namespaces =
                    affected_namespaces(shown.subject, changes.as_deref().unwrap_or_default());
                Ok::<_, StoreError>((
                    read_delta(&own, held, &shown, changes)?,
                    dirty_namespaces,
                    follower,
                    is_last,
                    held.position(),
                ))
            });
            let (news, dirty_namespaces, follower, is_last, read_at) =
                read.await?.map_err(StatusError::internal)?;
            self.follower = follower;
            self.statuses.dirty_namespaces.extend(dirty_namespaces);
            let since = feed.changes().last();
            match news {
                FeedDelta::Namespaces(names) => self.publish_namespaces(control, feed, names),
                FeedDelta::Changed(documents) => {
                    feed.publish(control, documents, read_at, StatusEffort::Batch).await?
                }
                FeedDelta::Every(names) => self.compare_all(control, feed, names).await?,
            }
            feed.changes_mut().complete_to(&control.feeds().numbers, follower.position(), since);
            if is_last || follower.position() >= durable {
                return Ok(());
            }
        }
    }

    /// Reads the documents with these `names`, and those that the feed has, in batches.
    async fn compare_all(
        &mut self,
        control: &Control,
        feed: &Feed,
        mut names: Vec<Document>,
    ) -> Result<(), StatusError> {
        names.extend(documents_of(feed));
        names.sort();
        names.dedup();
        for names in names.chunks(DOCUMENTS_PER_READ).map(<[Document]>::to_vec) {
            let with_inputs = names.iter().filter(|name| affects_status(Kind::Site, name.kind()));
            self.statuses.dirty_namespaces.extend(with_inputs.map(|name| name.namespace().to_owned()));
            let own = control.clone();
            let read = control.read(move |held| {
                own.note_changes(held);
                (own.damaged().read(held, names), held.position())
            });
            let (found, read_at) = read.await?;
            feed.publish(control, found.map_err(StatusError::internal)?, read_at, StatusEffort::Batch)
                .await?;
        }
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
        let mut changes = feed.changes_mut();
        for (name, state) in states {
            changes.set(&control.feeds().numbers, self.follower.position(), name, state);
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
    let kind = match feed.subject {
        ResourceType::Documents(kind) => kind,
        ResourceType::Namespaces => {
            let matters = |change: &DocumentChange| change.created || change.deleted;
            if changes.is_some_and(|changes| !changes.iter().any(matters)) {
                return Ok(FeedDelta::Changed(Vec::new()));
            }
            let found = NAMESPACED.into_iter().flat_map(|kind| {
                let first_after =
                    move |namespace: &str| held.names_after(kind, namespace, AFTER_ALL_NAMES, 1).pop();
                std::iter::successors(first_after(""), move |last| first_after(last.namespace()))
            });
            let found = found.map(|document| document.namespace().to_owned());
            return Ok(FeedDelta::Namespaces(found.chain([control.local().namespace.clone()]).collect()));
        }
    };
    let Some(changes) = changes else {
        return Ok(FeedDelta::Every(held.names(kind, None, &BTreeMap::new())));
    };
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

fn documents_of(feed: &Feed) -> Vec<Document> {
    let ResourceType::Documents(kind) = feed.subject else { return Vec::new() };
    let changes = feed.changes();
    let names = changes.objects(None).map(|object| &object.name);
    names.filter_map(|at| Document::new(kind, &at.namespace, &at.name).ok()).collect()
}

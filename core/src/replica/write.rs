//! Writing: from a wanted resource to an event of this node.
//!
//! A write that is too large for one event becomes several events of one group. They are stored, sent and merged
//! together.

pub(super) mod draft;
pub(super) mod entries;
mod together;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use tracing::trace_span;

use crate::document::checkpoint::{Checkpoint, CheckpointError};
use crate::document::view::{FlattenError, difference};
use crate::document::{DELETED_PATH, DocumentState, view};
use crate::event::{Batch, EXTENSION_BATCH, EXTENSION_CHECKPOINT, Event, Operation};
use crate::ids::{Author, EventId};
use crate::json::pointer;
use crate::name::Document;
use crate::replica::Replica;
use crate::replica::held::signer::OWN;
use crate::replica::held::states::View;
use crate::replica::write::draft::Draft;
use crate::schema;
use crate::schema::FieldError;
use crate::store::StoreError;

/// One change that a person or a program asks for.
#[derive(Debug, Clone)]
pub struct Write {
    /// Which document.
    pub document: Document,
    /// What is to become of it.
    pub change: ChangeRequest,
    /// On whose behalf.
    pub by: String,
    /// Why; may be empty.
    pub reason: String,
    /// The clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// What has to hold for the change to be made.
    pub precondition: Precondition,
    /// Which of this replica's keys writes; the node's own unless given.
    pub author: Option<Author>,
}

impl Write {
    /// A change without precondition or reason, by the node's own key.
    pub fn new(document: Document, change: ChangeRequest, by: &str, time_ms: u64) -> Self {
        let by = by.to_owned();
        let reason = String::new();
        Self { document, change, by, reason, time_ms, precondition: Precondition::None, author: None }
    }

    /// The same with a reason.
    pub fn because(mut self, reason: &str) -> Self {
        self.reason = reason.to_owned();
        self
    }

    /// Drafts the event that changes a document in this state. `None` if the write changes nothing.
    fn draft(&self, state: &DocumentState) -> Result<Option<Draft>, WriteError> {
        let exists = state.incarnation() > 0 && !state.is_deleted();
        let operations = operations(&self.document, state, exists, &self.change)?;
        let acknowledges = matches!(self.change, ChangeRequest::Acknowledge(_));
        if operations.is_empty() && (exists || acknowledges) {
            return Ok(None);
        }
        let again = !exists && state.incarnation() > 0 && !acknowledges;
        let incarnation = if again { state.incarnation() + 1 } else { state.incarnation().max(1) };
        Ok(Some(Draft { incarnation, operations, extensions: BTreeMap::new() }))
    }
}

/// What is to become of a document. Resources are whole, with `metadata` and `spec` (and `status` for
/// kinds that a site writes).
#[derive(Debug, Clone)]
pub enum ChangeRequest {
    /// Makes it; refused if it exists.
    Create(Value),
    /// Makes it equal to the resource; refused if it does not exist.
    Replace(Value),
    /// Makes it equal to the resource, whether it exists or not.
    Put(Value),
    /// Applies an RFC 7396 merge patch; refused if it does not exist.
    MergePatch(Value),
    /// Removes it; refused if it does not exist.
    Delete,
    /// Confirms the current values of these paths (pointers), or of all, which clears their conflicts.
    Acknowledge(Vec<String>),
    /// Makes a change that was merged and validated before; refused if the document appeared or vanished since.
    Planned(Box<PlannedResource>),
}

/// A resource that was merged and validated on one state of its document.
///
/// The caller writes it with [`ChangeRequest::Planned`] as long as the document is in that state.
#[derive(Debug, Clone)]
pub struct PlannedResource {
    before: Option<Arc<Value>>,
    /// The merge patch (RFC 7396) that led to the resource, if there was one.
    patch: Option<Value>,
    resource: Value,
}

/// What has to hold for a change to be made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precondition {
    /// Nothing.
    None,
    /// The document is at this version.
    Version(u64),
}

/// What a write did.
#[derive(Debug, Clone)]
pub struct Written {
    /// The event that names the write, or `None` if there was nothing to change.
    ///
    /// A large write has several events, and the first one names it. Every replica holds all of them or none.
    pub event: Option<EventId>,
    /// The document afterwards; `None` if it is deleted.
    pub view: Option<View>,
}

/// Why a write was not made. State unchanged, in every case.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// There is no such document.
    #[error("{0} does not exist")]
    NotFound(Document),
    /// There is one already.
    #[error("{0} exists already")]
    AlreadyExists(Document),
    /// Another write was faster.
    #[error("{document} is at version {found}, not at {expected}; read it again and repeat the change")]
    VersionMismatch {
        /// Which document.
        document: Document,
        /// The version asked for.
        expected: u64,
        /// The version it has.
        found: u64,
    },
    /// The author's enrolment does not allow it.
    #[error("this node may not write {0}")]
    Forbidden(Document),
    /// The resource is not what its kind allows.
    #[error("{document} is invalid: {}", errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Invalid {
        /// Which document.
        document: Document,
        /// What is wrong, field by field.
        errors: Vec<FieldError>,
    },
    /// A register breaks a limit.
    #[error(transparent)]
    Flatten(#[from] FlattenError),
    /// The change is too large for one event, or for one group of them.
    #[error("this change has {found} {what}; one change may have {limit}; make it in several steps")]
    TooLarge {
        /// What is counted.
        what: &'static str,
        /// The limit.
        limit: usize,
        /// How many there are.
        found: usize,
    },
    /// An author who may write the document drove its Lamport time to the limit.
    #[error("{0} has reached the largest Lamport time: delete it and revoke the key that did this")]
    Exhausted(Document),
    /// Another run of this one signs events of its own for the same places: a copy of this node is running.
    #[error(
        "a copy of this node writes as this very run of it, so nothing that either writes here counts: stop the \
         copy and start this node again"
    )]
    Forked,
    /// None of this replica's keys.
    #[error("this node does not hold the key {0:?}")]
    UnknownAuthor(Author),
    /// The document is too large for a checkpoint.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The events of a write, which are not staged yet.
struct Drafted {
    /// The index of the key that writes.
    author: usize,
    events: Vec<Arc<Event>>,
}

impl Replica {
    /// Makes a change as new events, staged until [`Replica::commit`]. Nearly every change is one event.
    ///
    /// The resource is validated as its kind's schema says. A change that changes nothing writes
    /// nothing.
    pub fn write(&mut self, write: Write) -> Result<Written, WriteError> {
        self.write_in(None, write)
    }

    /// Does the same as [`Replica::write`], and marks the change as a part of a batch.
    pub fn write_in(&mut self, batch: Option<Batch>, write: Write) -> Result<Written, WriteError> {
        let drafted = trace_span!("plan").in_scope(|| self.drafted(&write, batch))?;
        let _step = trace_span!("execute").entered();
        let Some(Drafted { author, events }) = drafted else {
            return Ok(Written { event: None, view: self.documents.get(&write.document)? });
        };
        let appended = self.documents.append(author, &events);
        let event = Some(self.poisoned_by(appended)?);
        let view = self.documents.get(&write.document)?;
        if let Some(view) = view.as_ref().filter(|_| !self.documents.is_outdated(&write.document)) {
            self.documents.held.catalog.keep_view(&view.document, &view.resource);
        }
        Ok(Written { event, view })
    }

    /// Checks a write. Returns `None` if it would change nothing.
    fn drafted(&mut self, write: &Write, batch: Option<Batch>) -> Result<Option<Drafted>, WriteError> {
        self.check_writable()?;
        let author = self.index_for(write.author)?;
        let document = &write.document;
        self.check_allowed(author, document)?;
        self.refresh_for_write(document)?;
        let version = self.documents.held.version_of(document)?;
        if let Precondition::Version(expected) = write.precondition
            && expected != version
        {
            return Err(WriteError::VersionMismatch { document: document.clone(), expected, found: version });
        }
        let state = self.documents.load(document)?.unwrap_or_default();
        let Some(mut draft) = write.draft(&state)? else { return Ok(None) };
        draft.extensions.extend(batch.map(|batch| (EXTENSION_BATCH, batch.to_vec())));
        let events = draft.events(&self.documents.held, author, write, state)?;
        Ok(Some(Drafted { author, events }))
    }

    fn check_allowed(&self, author: usize, document: &Document) -> Result<(), WriteError> {
        let held = self.held();
        // A boot that can be closed writes nothing that has to stay.
        let is_kept = held.signer.boot(author).started_ms().is_none() || document.is_site_written();
        if is_kept && held.authority.allows(&held.signer.author(author), document) {
            Ok(())
        } else {
            Err(WriteError::Forbidden(document.clone()))
        }
    }

    /// Writes a checkpoint of a document that this site writes: its whole state as one event, after
    /// which the events that it covers are dropped everywhere. `None` if the document does not exist.
    pub fn checkpoint(&mut self, document: &Document, time_ms: u64) -> Result<Option<EventId>, WriteError> {
        self.check_writable()?;
        if !document.is_site_written() {
            return Err(WriteError::Forbidden(document.clone()));
        }
        self.refresh_for_write(document)?;
        let state = self.documents.load(document)?.unwrap_or_default();
        if state.incarnation() == 0 {
            return Ok(None);
        }
        let checkpoint = Checkpoint::of(&state)?;
        let payload = match self.documents.held.catalog.scope(&document.scope()) {
            Some(scope) => checkpoint.knowing(&scope.vector).encode()?,
            None => checkpoint.encode()?,
        };
        let write = Write::new(document.clone(), ChangeRequest::Acknowledge(vec![]), "checkpoint", time_ms);
        let extensions = [(EXTENSION_CHECKPOINT, payload)].into_iter().collect();
        let draft = Draft { incarnation: state.incarnation(), operations: vec![], extensions };
        let events = draft.events(&self.documents.held, OWN, &write, state)?;
        let appended = self.documents.append(OWN, &events);
        Ok(Some(self.poisoned_by(appended)?))
    }

    /// The index of the key that a write asks for. The node's own key writes where it asks for none.
    pub(super) fn index_for(&self, author: Option<Author>) -> Result<usize, WriteError> {
        let Some(author) = author else { return Ok(OWN) };
        self.held().signer.index_of(&author).ok_or(WriteError::UnknownAuthor(author))
    }

    fn refresh_for_write(&mut self, document: &Document) -> Result<(), StoreError> {
        let refreshed = self.documents.refresh(std::iter::once(document));
        self.poisoned_by(refreshed)
    }
}

/// The operations that make a change, none if there is nothing to do.
fn operations(
    document: &Document,
    state: &DocumentState,
    exists: bool,
    change: &ChangeRequest,
) -> Result<Vec<Operation>, WriteError> {
    let not_found = || Err(WriteError::NotFound(document.clone()));
    let put = |resource: &Value| -> Result<Vec<Operation>, WriteError> {
        let before = exists.then(|| view::resource(document, state));
        let wanted = validated(document, before.as_ref(), resource)?;
        // A document that is created again starts from nothing, whatever was there.
        let fresh = DocumentState::default();
        Ok(difference(if exists { state } else { &fresh }, &wanted))
    };
    match change {
        ChangeRequest::Create(_) if exists => Err(WriteError::AlreadyExists(document.clone())),
        ChangeRequest::Replace(_) | ChangeRequest::MergePatch(_) | ChangeRequest::Delete if !exists => {
            not_found()
        }
        ChangeRequest::Acknowledge(_) if state.incarnation() == 0 => not_found(),
        ChangeRequest::Create(resource) | ChangeRequest::Replace(resource) | ChangeRequest::Put(resource) => {
            put(resource)
        }
        ChangeRequest::MergePatch(patch) => patched(document, state, patch),
        ChangeRequest::Planned(planned) => planned.operations(document, state, exists),
        ChangeRequest::Delete => Ok(delete(state)),
        // The author has seen what lost. So it puts the winners again, and deletes what they hide.
        ChangeRequest::Acknowledge(paths) => {
            let mut operations = if exists {
                difference(state, &view::flatten(&view::resource(document, state))?)
            } else {
                forget(state)
            };
            operations
                .retain(|operation| paths.is_empty() || paths.iter().any(|path| path == operation.path()));
            Ok(operations)
        }
    }
}

/// The registers of a resource that its kind allows, as it would be after a change of `before`.
fn validated(
    document: &Document,
    before: Option<&Value>,
    resource: &Value,
) -> Result<BTreeMap<String, Arc<str>>, WriteError> {
    schema::validate_change(document.kind().name(), document.name(), before, resource)
        .map_err(|errors| WriteError::Invalid { document: document.clone(), errors })?;
    Ok(view::flatten(resource)?)
}

/// What a merge patch changes, and what it names: other conflicts of the document stay listed.
fn patched(document: &Document, state: &DocumentState, patch: &Value) -> Result<Vec<Operation>, WriteError> {
    let current = || view::resource(document, state);
    let mut resource = current();
    merge_patch(&mut resource, patch);
    // Only a resource that is invalid by itself needs the comparison with what a newer version wrote.
    let wanted =
        validated(document, None, &resource).or_else(|_| validated(document, Some(&current()), &resource))?;
    patch_operations(state, || view::flatten(&current()), patch, &wanted)
}

/// `before` returns the registers of the present resource.
fn patch_operations(
    state: &DocumentState,
    before: impl FnOnce() -> Result<BTreeMap<String, Arc<str>>, FlattenError>,
    patch: &Value,
    wanted: &BTreeMap<String, Arc<str>>,
) -> Result<Vec<Operation>, WriteError> {
    let mut operations = difference(state, wanted);
    if operations.iter().all(|operation| names(patch, operation.path())) {
        return Ok(operations);
    }
    let before = before()?;
    operations.retain(|operation| {
        let path = operation.path();
        before.get(path) != wanted.get(path) || names(patch, path)
    });
    Ok(operations)
}

impl PlannedResource {
    /// Validates a resource that is to be created, or to replace the document as it was `before`.
    pub fn new(document: &Document, before: Option<&View>, resource: Value) -> Result<Self, WriteError> {
        Self::valid(document, before, None, resource)
    }

    /// Applies a merge patch (RFC 7396) to a document, and validates the result.
    pub fn merged(before: &View, patch: Value) -> Result<Self, WriteError> {
        let mut resource = (*before.resource).clone();
        merge_patch(&mut resource, &patch);
        Self::patched(before, patch, resource)
    }

    /// Validates a resource to which a patch led. The write settles the conflicts of the values that the merge
    /// patch names, and leaves all others listed.
    pub fn patched(before: &View, patch: Value, resource: Value) -> Result<Self, WriteError> {
        Self::valid(&before.document, Some(before), Some(patch), resource)
    }

    fn valid(
        document: &Document,
        before: Option<&View>,
        patch: Option<Value>,
        resource: Value,
    ) -> Result<Self, WriteError> {
        let _step = trace_span!("check").entered();
        let before = before.map(|view| Arc::clone(&view.resource));
        schema::validate_change(document.kind().name(), document.name(), before.as_deref(), &resource)
            .map_err(|errors| WriteError::Invalid { document: document.clone(), errors })?;
        Ok(Self { before, patch, resource })
    }

    /// Returns the resource as it is after the change.
    pub fn resource(&self) -> &Value {
        &self.resource
    }

    fn operations(
        &self,
        document: &Document,
        state: &DocumentState,
        exists: bool,
    ) -> Result<Vec<Operation>, WriteError> {
        let wanted = || view::flatten(&self.resource);
        match (&self.before, &self.patch) {
            (None, _) if exists => Err(WriteError::AlreadyExists(document.clone())),
            (Some(_), _) if !exists => Err(WriteError::NotFound(document.clone())),
            (None, _) => Ok(difference(&DocumentState::default(), &wanted()?)),
            (Some(_), None) => Ok(difference(state, &wanted()?)),
            (Some(before), Some(patch)) => {
                patch_operations(state, || view::flatten(before), patch, &wanted()?)
            }
        }
    }
}

/// Whether a merge patch gives a value to the register at `path`.
fn names(patch: &Value, path: &str) -> bool {
    let mut at = patch;
    for key in pointer::keys(path) {
        match at.get(&*key) {
            Some(value) => at = value,
            // What is no map decides all that is below it.
            None => return !at.is_object(),
        }
    }
    !at.is_object() || at.as_object().is_some_and(serde_json::Map::is_empty)
}

/// Deletes the document as a whole and every register that is seen.
fn delete(state: &DocumentState) -> Vec<Operation> {
    let whole = Operation::Put { path: DELETED_PATH.to_owned(), value: "true".into() };
    std::iter::once(whole).chain(forget(state)).collect()
}

/// Deletes every register that is seen, so that what was written under a deletion is confirmed as gone.
fn forget(state: &DocumentState) -> Vec<Operation> {
    let registers = state.registers().map(|(path, _)| path).filter(|path| *path != DELETED_PATH);
    registers.map(|path| Operation::Delete { path: path.to_owned() }).collect()
}

/// Applies an RFC 7396 merge patch.
pub fn merge_patch(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = Value::Object(serde_json::Map::new());
    }
    let Value::Object(target) = target else { return };
    for (key, value) in patch {
        match value {
            Value::Null => {
                target.remove(key);
            }
            value => merge_patch(target.entry(key.clone()).or_insert(Value::Null), value),
        }
    }
}

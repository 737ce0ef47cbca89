//! Looks up the change that a trace is about, and determines its current effect on its document.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::authority::{Authority, Enrolment};
use driftless_core::document::{DELETED_PATH, DocumentState, Effect, Stamp, Stamped};
use driftless_core::event::record::LogRecord;
use driftless_core::event::{Event, RegisterOperation, SCHEMA_VERSION};
use driftless_core::ids::{Author, EventId, FleetId};
use driftless_core::log::LogEntry;
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::{HistoryEntry, attributed, whole_writes};
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::caller::Caller;
use driftless_sync::proto::EventLocator;
use serde_json::Value;

use crate::Control;
use crate::change_state::{
    ChangeCheck, ChangeLookup, TraceReason, check_of, is_rollout_step, rollouts_since_edit,
};
use crate::error::{ResourceName, StatusError, named};
use crate::threads::blocking;

/// Minimum length of an event id prefix, in hex digits.
const PREFIX_CHARS_MIN: usize = 8;
/// Number of log bytes searched per read on the writer thread.
const SEARCH_BYTES: usize = 256 << 10;

/// Reference to a change, by event id or by document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeName {
    /// An event, by an id prefix of at least eight hex digits.
    Event(String),
    /// The last effective event of a document, other than the steps that hubs write for rollouts.
    Last(Document),
}

/// A traced event, with its current effect on its document.
#[derive(Debug, Clone)]
pub struct TracedChange {
    /// The event that made the change.
    pub event: Arc<Event>,
    /// Scope, chain and sequence number of the event.
    pub place: EventLocator,
    /// Node that signed the event.
    pub author: String,
    /// Reason why the event has no effect, if it has none.
    pub void: Option<TraceReason>,
    /// Schema version that the event requires, if this release cannot apply it.
    pub(crate) needs_version: Option<u32>,
    pub(crate) fate: OperationsEffect,
    /// Current state of the document.
    pub resource: Option<Arc<Value>>,
    /// Whether the change was named by its document, and so stands for the document's newest content.
    pub(crate) is_newest: bool,
    /// If so, the names of the rollouts that began after the document's last edit.
    pub rollouts_since_edit: Vec<String>,
}

/// Whether an event's operations are still in effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OperationsEffect {
    /// Some operations are still in effect: their paths, each with `true` if set and `false` if removed.
    InEffect(Vec<(String, bool)>),
    /// No operation is still in effect, for this reason.
    Superseded(TraceReason),
}

impl TracedChange {
    /// Prepares the change for testing sites against it. Non-empty `versions` replace the newest content of an app with
    /// these versions, by channel.
    pub async fn check(
        &self,
        control: &Control,
        versions: &BTreeMap<String, String>,
    ) -> Result<ChangeCheck, StatusError> {
        let lookup = ChangeLookup {
            event: &self.event,
            is_newest: self.is_newest,
            is_void: self.void.is_some() || self.needs_version.is_some(),
            rollouts_since_edit: &self.rollouts_since_edit,
        };
        check_of(control, lookup, versions).await
    }

    /// Returns the document that the change wrote.
    pub fn document(&self) -> &Document {
        &self.event.header().document
    }
}

/// Looks up a change. Fails with 404 if this node has not stored it.
pub async fn find(control: &Control, change: &ChangeName) -> Result<TracedChange, StatusError> {
    let (entry, rollouts_since_edit) = match change {
        ChangeName::Last(document) => last_of(control, document.clone()).await?,
        ChangeName::Event(text) => (by_id(control, text).await?, vec![]),
    };
    let found = control.read(move |held| describe(held, entry)).await?.map_err(StatusError::internal)?;
    Ok(TracedChange { is_newest: matches!(change, ChangeName::Last(_)), rollouts_since_edit, ..found })
}

/// Looks up a change and checks that the caller may read it. For an event given by id, the error reveals nothing about
/// its document.
pub async fn find_readable(
    control: &Control,
    caller: &Caller,
    change: &ChangeName,
) -> Result<TracedChange, StatusError> {
    let subject = find(control, change).await?;
    if let ChangeName::Event(event) = change {
        let named = ResourceName { plural: "events", kind: "Event", name: event };
        let read = caller.may_read_document(control.local(), subject.document());
        read.map_err(|_| {
            StatusError::forbidden(named, &format!("{} may not read what it changed", caller.name))
        })?;
    }
    Ok(subject)
}

/// Returns the last change of a document, and the rollouts that began since its last edit. Of concurrent changes, the
/// last is the one that wins, so that all nodes name the same.
async fn last_of(control: &Control, document: Document) -> Result<(HistoryEntry, Vec<String>), StatusError> {
    let requested = document.clone();
    let history = control.read(move |held| held.history(&requested)).await?.map_err(StatusError::internal)?;
    let mut history = whole_writes(history);
    history.sort_by_key(|entry| Stamp::of(&entry.event));
    let rollouts = rollouts_since_edit(&history);
    let effective =
        history.iter().rposition(|entry| entry.effect.is_effective() && !is_rollout_step(&entry.event));
    match effective.or(history.len().checked_sub(1)) {
        Some(at) => Ok((history.swap_remove(at), rollouts)),
        None => Err(StatusError::not_found(named(&document))),
    }
}

/// Searches the logs for an event, as there is no index by id.
async fn by_id(control: &Control, text: &str) -> Result<HistoryEntry, StatusError> {
    let prefix = text.to_ascii_lowercase();
    let is_hex = prefix.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hex || prefix.len() < PREFIX_CHARS_MIN || prefix.len() > 2 * EventId::BYTES {
        return Err(StatusError::bad_request(format!(
            "event: {text:?} is not an event id; give at least {PREFIX_CHARS_MIN} of its hex digits, as `history` shows them"
        )));
    }
    if let Some(entry) = control.recent_event(&prefix).await? {
        return Ok(entry);
    }
    let fleet = control.local().fleet;
    for scope in control.read(|held| held.scopes().cloned().collect::<Vec<Scope>>()).await? {
        let mut after = 0;
        loop {
            let requested = scope.clone();
            let read = control.read(move |held| held.log(&requested, after, SEARCH_BYTES)).await?;
            let read = read.map_err(StatusError::internal)?;
            let next = read.next;
            let end = read.end;
            let wanted = prefix.clone();
            if let Some(position) = blocking(move || position_of(fleet, &read.entries, &wanted)).await? {
                let requested = scope.clone();
                let found = control.read(move |held| held.write_at(&requested, position)).await?;
                return found
                    .map_err(StatusError::internal)?
                    .ok_or_else(|| StatusError::internal("an event moved in the log"));
            }
            if end {
                break;
            }
            after = next;
        }
    }
    Err(StatusError::absent(format!(
        "this node holds no event {text}; it may not have arrived yet, or was compacted into a checkpoint; \
         query the hub where it was written"
    )))
}

fn position_of(fleet: FleetId, entries: &[LogEntry], prefix: &str) -> Option<u64> {
    entries.iter().find_map(|entry| {
        let Ok(LogRecord::Group(group)) = LogRecord::decode(fleet, &entry.bytes) else { return None };
        let found = group.events().find(|event| event.id().to_string().starts_with(prefix));
        found.map(|event| entry.position(event.header().author_seq))
    })
}

fn describe(held: &NodeReplica, entry: HistoryEntry) -> Result<TracedChange, StoreError> {
    let header = entry.event.header();
    let document = &header.document;
    let authority = held.authority();
    let needs_version = entry.event.needs_newer_version().then(|| header.schema.max(SCHEMA_VERSION + 1));
    let state = match held.state(document)? {
        Some(state) if entry.event.is_joined() => Some(attributed(state, &held.history(document)?)),
        _ => held.attributed_state(document)?,
    };
    let fate = match state {
        Some(state) => fate(&state, &entry.event),
        None => OperationsEffect::InEffect(vec![]),
    };
    Ok(TracedChange {
        place: EventLocator { scope: document.scope(), chain: header.chain, seq: header.author_seq },
        author: node_of(held, &header.chain.author),
        void: (!entry.effect.is_effective()).then(|| void(authority, &entry.event)),
        needs_version,
        fate,
        resource: held.get(document)?.map(|view| view.resource),
        event: entry.event,
        is_newest: false,
        rollouts_since_edit: vec![],
    })
}

/// Returns the name of the node that a key belongs to.
pub fn node_of(held: &NodeReplica, author: &Author) -> String {
    match held.authority().enrolments(author).next() {
        _ if *author == held.fleet().into() => "the fleet's authority".to_owned(),
        Some(Enrolment::Hub { name }) => name.clone(),
        Some(Enrolment::Site { namespace, site, node }) => format!("{namespace}/{site}.{node}"),
        None => format!("the key {}", author.short()),
    }
}

/// Returns the reason why an event has no effect.
pub fn void(authority: &Authority, event: &Event) -> TraceReason {
    let header = event.header();
    let author = &header.chain.author;
    if !authority.is_enrolled(author) {
        return TraceReason::new("VoidNotEnrolled", "void: the key that signed it is not enrolled here");
    }
    match authority.effect_of(event) {
        Effect::Forked => TraceReason::new(
            "VoidForked",
            "void: its author signed two different events with the same sequence number, at or before this one",
        ),
        Effect::Withdrawn if authority.allows(author, &header.document) => TraceReason::new(
            "VoidRevoked",
            "void: its author's key was revoked, and the revocation does not list it as valid",
        ),
        Effect::Withdrawn => TraceReason::new(
            "VoidEnrolment",
            "void: the hub that enrolled its author was revoked, and the revocation does not list that enrolment as valid",
        ),
        Effect::Void | Effect::Effective => {
            let kind = header.document.kind().with_article();
            TraceReason::new(
                "VoidCheckpoint",
                format!("void: it is a checkpoint, and the history of {kind} is never compacted"),
            )
        }
    }
}

/// Determines which operations of an event are still in effect in the document's current state.
fn fate(state: &DocumentState, event: &Event) -> OperationsEffect {
    let is_deletion = event.operations().iter().any(|operation| operation.path() == DELETED_PATH);
    let is_over = event.header().incarnation < state.incarnation();
    if (state.is_deleted() && !is_deletion) || is_over {
        return OperationsEffect::Superseded(TraceReason::new(
            "Deleted",
            "the document was deleted after this change",
        ));
    }
    let mut in_effect = vec![];
    let mut beaten = None;
    for operation in event.operations() {
        match superseded_by(state, event, operation) {
            None => in_effect
                .push((operation.path().to_owned(), matches!(operation, RegisterOperation::Put { .. }))),
            Some(why) => beaten = beaten.or(Some(why)),
        }
    }
    match beaten {
        Some(why) if in_effect.is_empty() => OperationsEffect::Superseded(why),
        _ => OperationsEffect::InEffect(in_effect),
    }
}

fn superseded_by(state: &DocumentState, event: &Event, operation: &RegisterOperation) -> Option<TraceReason> {
    let path = operation.path();
    let values = state.values(operation.path());
    let is_own = |value: &Stamped| value.stamp.id == event.id();
    let removal_lost = state.removals(path).iter().any(|stamp| stamp.id == event.id());
    let winner = match (operation, values.first()) {
        (RegisterOperation::Put { .. }, Some(winner)) if is_own(winner) => return None,
        (RegisterOperation::Put { .. }, Some(winner)) => winner,
        (RegisterOperation::Put { .. }, None) => {
            return Some(TraceReason::new("Superseded", format!("a later change removed {path}")));
        }
        (RegisterOperation::Delete { .. }, Some(winner)) => winner,
        (RegisterOperation::Delete { .. } | RegisterOperation::Unknown { .. }, _) => return None,
    };
    let by = state.origin(&winner.stamp.id).map_or_else(String::new, |origin| format!(" by {}", origin.by));
    let other = winner.stamp.id.short();
    Some(if removal_lost || values.iter().any(is_own) {
        TraceReason::new(
            "ConflictLost",
            format!("the concurrent change {other}{by} won at {path}; `conflicts show` lists what lost"),
        )
    } else {
        TraceReason::new("Superseded", format!("the later change {other}{by} set {path} again"))
    })
}

/// Returns whether documents of this kind contribute to configurations.
pub(crate) fn is_configuration(kind: Kind) -> bool {
    kind.is_resolution_input() || kind == Kind::SiteStatus
}

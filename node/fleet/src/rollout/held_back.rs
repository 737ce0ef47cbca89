//! Finds the values that a merge took away from sites although no register is in conflict.
//!
//! One hub pins a profile or gives it a strategy, while another edits it and its sites apply that edit. After the merge
//! the edit is in the spec but not in the base. The result is a function of the history, so all hubs list the same.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::document::view::{self, flatten};
use driftless_core::document::{DocumentState, Stamp};
use driftless_core::event::{Event, RegisterOperation};
use driftless_core::ids::EventId;
use driftless_core::name::Kind;
use driftless_core::replica::{HistoryEntry, Replica, View, before};
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMoves};
use driftless_core::store::StoreError;
use driftless_model::decode;
use driftless_model::meta::RawResource;
use driftless_model::resources::app::RawAppChannels;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::intent::{RolloutIntent, strategy};
use crate::inputs::spec_at;

/// Number of a document's latest events that are searched for concurrent ones.
const EVENTS_MAX: usize = 1_024;
/// Maximum number of past states rebuilt to find the last one that sites ran.
const STATES_MAX: usize = 8;
/// The paths at or below which a write holds content back.
const HOLDS: [&str; 3] = ["/spec/revision", "/spec/rollout", "/status/staged"];

/// A value that sites ran, and that is still in the spec but not in the base.
#[derive(Debug, Clone)]
pub struct HeldBackValue {
    /// The JSON pointer of the value.
    pub path: String,
    /// The value as JSON; `None` if the edit removed it.
    pub value: Option<Arc<str>>,
    /// The event that wrote the value.
    pub edit: Arc<Event>,
    /// The value in the base as JSON, if it has one.
    pub base: Option<Arc<str>>,
    /// The concurrent event that holds the value back.
    pub hold: Arc<Event>,
}

/// The part of a status that lists the held-back values which operators have acknowledged.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Acknowledgements {
    /// The abbreviated id of the value's event, by path.
    acknowledged: BTreeMap<String, String>,
}

/// Returns the unacknowledged values of a profile or app that a concurrent write holds back. It reads the history only
/// if the resource has undelivered content.
pub fn held_back(replica: &Replica, subject: &View) -> Result<Vec<HeldBackValue>, StoreError> {
    let document = &subject.document;
    let undelivered = RolloutIntent::of(document.kind(), &subject.resource).undelivered();
    let Some(first) = undelivered.first() else { return Ok(vec![]) };
    let history = replica.history(document)?;
    let Some((released, edit, hold)) = last_released(subject, &history) else { return Ok(vec![]) };
    let released_resource = view::resource(document, &released);
    let base = if document.kind() == Kind::App {
        let mut base = released_resource.clone();
        undelivered.iter().for_each(|change| RawAppChannels::set(&mut base, &change.slot, &change.base));
        RawResource::new(&base).spec().clone()
    } else {
        let Some(spec) = spec_at(replica, subject, &first.base)? else { return Ok(vec![]) };
        spec
    };
    let registers = |spec: &Value| flatten(&json!({"spec": spec})).unwrap_or_default();
    let (base, ran) = (registers(&base), registers(RawResource::new(&released_resource).spec()));
    let now = replica.state(document)?.unwrap_or_default();
    let writer = |state: &DocumentState, path: &str| state.values(path).first().map(|value| value.stamp.id);
    let paths: BTreeSet<&String> = base.keys().chain(ran.keys()).collect();
    let lost = paths.into_iter().filter(|path| {
        !is_hold(path) && base.get(*path) != ran.get(*path) && writer(&now, path) == writer(&released, path)
    });
    let values = lost.map(|path| {
        let written = history.iter().find(|entry| Some(entry.event.id()) == writer(&released, path));
        HeldBackValue {
            path: path.clone(),
            value: ran.get(path).cloned(),
            edit: Arc::clone(written.map_or(edit, |entry| &entry.event)),
            base: base.get(path).cloned(),
            hold: Arc::clone(hold),
        }
    });
    let known = decode::<Acknowledgements>(subject.status()).acknowledged;
    Ok(values.filter(|value| known.get(&value.path) != Some(&value.edit.id().short())).collect())
}

impl HeldBackValue {
    /// Returns the merge patch of a profile or app that acknowledges these values.
    pub fn acknowledgement(values: &[Self]) -> Value {
        let acknowledged = values.iter().map(|value| (value.path.clone(), value.edit.id().short()));
        json!({"status": Acknowledgements { acknowledged: acknowledged.collect() }})
    }
}

/// Returns the last state that applied to all sites at a hub that did not know of some hold, with the event that
/// produced it and the event of that hold.
fn last_released<'h>(
    subject: &View,
    history: &'h [HistoryEntry],
) -> Option<(DocumentState, &'h Arc<Event>, &'h Arc<Event>)> {
    let mut events: Vec<&HistoryEntry> = history.iter().collect();
    events.sort_by_key(|entry| Stamp::of(&entry.event));
    let events = &events[events.len().saturating_sub(EVENTS_MAX)..];
    let clocks = vector_clocks(events);
    let precedes = |one: usize, other: usize| {
        let header = events[one].event.header();
        clocks[other].get(&header.chain).is_some_and(|seen| *seen >= header.author_seq)
    };
    let writes = |at: &usize, test: fn(&RegisterOperation) -> bool| {
        events[*at].effect.is_effective() && events[*at].event.operations().iter().any(test)
    };
    let holds: Vec<usize> = (0..events.len())
        .filter(|at| {
            writes(at, |change| matches!(change, RegisterOperation::Put { .. }) && is_hold(change.path()))
        })
        .collect();
    let edits = (0..events.len())
        .rev()
        .filter(|at| !holds.contains(at) && writes(at, |change| change.path().starts_with("/spec/")));
    let concurrent = edits.filter_map(|edit| {
        Some((edit, *holds.iter().find(|hold| !precedes(edit, **hold) && !precedes(**hold, edit))?))
    });
    concurrent.take(STATES_MAX).find_map(|(edit, hold)| {
        let entry = events[edit];
        let mut state = DocumentState::clone(&before(history, &entry.event.id()).ok()??.state);
        state.apply(&entry.event, entry.effect).ok()?;
        let resource = view::resource(&subject.document, &state);
        let is_released =
            strategy(&resource).is_none() && RolloutMoves::of(&resource).base(REVISION_SLOT).is_empty();
        is_released.then_some((state, &entry.event, &events[hold].event))
    })
}

/// Returns for each event the last event of each chain that its author had seen. `events` are in stamp order.
fn vector_clocks(events: &[&HistoryEntry]) -> Vec<BTreeMap<driftless_core::event::ChainId, u64>> {
    let indexes: BTreeMap<EventId, usize> =
        events.iter().enumerate().map(|(at, entry)| (entry.event.id(), at)).collect();
    let mut clocks: Vec<BTreeMap<_, u64>> = Vec::with_capacity(events.len());
    for entry in events {
        let header = entry.event.header();
        let mut clock = BTreeMap::from([(header.chain, header.author_seq)]);
        for (chain, seen) in
            header.dependencies.iter().filter_map(|id| clocks.get(*indexes.get(id)?)).flatten()
        {
            let known = clock.entry(*chain).or_default();
            *known = (*known).max(*seen);
        }
        clocks.push(clock);
    }
    clocks
}

fn is_hold(path: &str) -> bool {
    HOLDS
        .iter()
        .any(|hold| path.strip_prefix(hold).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
}

//! Provenance: the event behind each value of a document, with its author, time and reason.

use driftless_core::document::{ConflictKind, DocumentState, RegisterConflict, Stamped};
use driftless_core::ids::EventId;
use driftless_format::time::rfc3339;
use driftless_model::v1::conflicts::{AttributedConflict, AttributedConflictKind};
use driftless_model::v1::provenance::AttributedWrite;
use serde_json::Value;

/// Returns the winning value of the register that covers a JSON pointer.
///
/// The register is at the pointer or at an ancestor, since a list is a single register. For a map, it is the most
/// recently written descendant.
pub fn register<'a>(state: &'a DocumentState, pointer: &str) -> Option<&'a Stamped> {
    let mut at = pointer;
    while !at.is_empty() {
        if let Some(winner) = state.values(at).first() {
            return Some(winner);
        }
        if at == pointer {
            let below = state.registers().filter(|(path, _)| is_below(path, pointer));
            if let Some(last) =
                below.filter_map(|(_, values)| values.first()).max_by_key(|winner| winner.stamp)
            {
                return Some(last);
            }
        }
        at = at.rsplit_once('/').map_or("", |(above, _)| above);
    }
    None
}

/// Returns whether the JSON pointer `path` is a strict descendant of `pointer`.
pub fn is_below(path: &str, pointer: &str) -> bool {
    path.strip_prefix(pointer).is_some_and(|rest| rest.starts_with('/'))
}

/// Returns whether two JSON pointers are equal, or one is a descendant of the other.
pub fn is_related(path: &str, pointer: &str) -> bool {
    path == pointer || is_below(path, pointer) || is_below(pointer, path)
}

/// Returns a conflict with the provenance of each value. A losing removal appears as a loser without a value.
pub fn attributed_conflict(state: &DocumentState, conflict: &RegisterConflict) -> AttributedConflict {
    let removals = conflict
        .removals
        .iter()
        .map(|stamp| AttributedWrite { removed: true, ..attributed_event(state, &stamp.id) });
    AttributedConflict {
        path: conflict.path.clone(),
        kind: match conflict.kind {
            ConflictKind::Concurrent => AttributedConflictKind::Concurrent,
            ConflictKind::Shadowed => AttributedConflictKind::Shadowed,
            ConflictKind::DeletedUnder => AttributedConflictKind::DeletedUnder,
        },
        winner: attributed_value(state, &conflict.winner),
        losers: conflict.losers.iter().map(|loser| attributed_value(state, loser)).chain(removals).collect(),
        ..Default::default()
    }
}

/// Returns a value and its provenance.
pub fn attributed_value(state: &DocumentState, stamped: &Stamped) -> AttributedWrite {
    AttributedWrite { value: Some(value_of(&stamped.value)), ..attributed_event(state, &stamped.stamp.id) }
}

/// Returns the provenance of an event that a document's state refers to.
pub fn attributed_event(state: &DocumentState, id: &EventId) -> AttributedWrite {
    // A checkpoint keeps the origins of its values, so every value has one.
    let origin = state.origin(id);
    AttributedWrite {
        event: id.to_string(),
        by: origin.map(|origin| origin.by.to_string()),
        reason: origin.map(|origin| origin.reason.to_string()),
        time: origin.map(|origin| rfc3339(origin.time_ms)),
        author: origin.map(|origin| origin.chain.author.to_string()),
        ..Default::default()
    }
}

/// Parses the JSON of a register. The replica checked it when it accepted the event.
pub fn value_of(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| Value::String(text.to_owned()))
}

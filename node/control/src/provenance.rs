//! Provenance: the event behind each value of a document, with its author, time and reason.

use driftless_core::document::{ConflictKind, DocumentState, RegisterConflict, Stamp, Stamped};
use driftless_format::time::rfc3339;
use serde_json::{Value, json};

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

/// Renders a conflict with the provenance of each value. A losing removal appears as a loser without a value.
pub fn conflict_json(state: &DocumentState, conflict: &RegisterConflict) -> Value {
    let removals = conflict.removals.iter().map(|stamp| removal_json(state, stamp));
    let losers = conflict.losers.iter().map(|loser| value_json(state, loser)).chain(removals);
    json!({
        "path": conflict.path,
        "kind": match conflict.kind {
            ConflictKind::Concurrent => "Concurrent",
            ConflictKind::Shadowed => "Shadowed",
            ConflictKind::DeletedUnder => "DeletedUnder",
        },
        "winner": value_json(state, &conflict.winner),
        "losers": losers.collect::<Vec<_>>(),
    })
}

/// Returns a value and its provenance.
pub fn value_json(state: &DocumentState, stamped: &Stamped) -> Value {
    let mut value = event_json(state, &stamped.stamp);
    value["value"] = value_of(&stamped.value);
    value
}

/// Returns a removal and its provenance.
pub fn removal_json(state: &DocumentState, stamp: &Stamp) -> Value {
    let mut removal = event_json(state, stamp);
    removal["removed"] = json!(true);
    removal
}

/// Returns an event that a document's state refers to, and its provenance.
fn event_json(state: &DocumentState, stamp: &Stamp) -> Value {
    let mut event = json!({"event": stamp.id.to_string()});
    // A checkpoint keeps the origins of its values, so every value has one.
    if let Some(origin) = state.origin(&stamp.id) {
        event["by"] = json!(&*origin.by);
        event["reason"] = json!(&*origin.reason);
        event["time"] = json!(rfc3339(origin.time_ms));
        event["author"] = json!(origin.chain.author.to_string());
    }
    event
}

/// Parses the JSON of a register. The replica checked it when it accepted the event.
pub fn value_of(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| Value::String(text.to_owned()))
}

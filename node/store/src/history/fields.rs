//! The operations of a write, described as changes of the value's fields.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::event::RegisterOperation;
use driftless_core::json::pointer;
use serde_json::Value;

use crate::value::registers::{MARKER, joined_chunks};
use crate::value::{ROOT, ValueNode};
use crate::value::{counter, text};

/// What a write did to one field.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum FieldChange {
    /// It set the field, or an element of a set or list, to this value.
    Set(Value),
    /// It removed the field.
    Removed,
    /// It added to the counter or set it. The result depends on concurrent writes, so read the entry for it.
    Counted,
    /// It edited the text.
    Edited,
}

/// Lists the changed fields by name, with dots between the names of nested ones.
pub(crate) fn field_changes(operations: &[&RegisterOperation]) -> Vec<(String, FieldChange)> {
    let written: BTreeMap<&str, Option<&str>> = operations
        .iter()
        .filter_map(|operation| match operation {
            RegisterOperation::Put { path, value } => Some((path.as_str(), Some(&**value))),
            RegisterOperation::Delete { path } => Some((path.as_str(), None)),
            RegisterOperation::Unknown { .. } => None,
        })
        .collect();
    let parents: BTreeSet<&str> = written.keys().flat_map(|path| ancestors(path)).collect();
    let is_replaced = |path: &str| written.get(path).is_some_and(|value| *value != Some(MARKER));
    let is_text = |path: &str| written.get(&*pointer::below(path, text::EDITED)).is_some_and(Option::is_some);
    let mut changes: Vec<(String, FieldChange)> = vec![];
    for (path, value) in written.iter().filter(|(path, _)| !ancestors(path).any(is_replaced)) {
        let Some(field) = field_name(path) else { continue };
        let parent = ancestors(path).next().unwrap_or_default();
        let parse = |json: &str| {
            let joined = joined_chunks(json, |path| written.get(path).copied().flatten());
            ValueNode::parse(joined.as_deref().unwrap_or(json).as_bytes()).plain()
        };
        let change = match (value, counter_key(path)) {
            (Some(MARKER), _) if parents.contains(path) => continue,
            (_, Some((counter, _))) => (counter, FieldChange::Counted),
            _ if is_text(parent) => {
                let base = written.get(&*pointer::below(parent, text::BASE)).copied().flatten();
                (
                    field_name(parent).unwrap_or_default(),
                    base.map_or(FieldChange::Edited, |it| FieldChange::Set(parse(it))),
                )
            }
            (Some(json), None) => (field, FieldChange::Set(parse(json))),
            (None, None) => (field, FieldChange::Removed),
        };
        if changes.last() != Some(&change) {
            changes.push(change);
        }
    }
    changes
}

/// Returns the name of the field at a path, or `None` if the register is no part of the value.
pub(crate) fn field_name(path: &str) -> Option<String> {
    field_keys(path).map(|keys| keys.join("."))
}

/// Returns the keys that lead from the value's root to a register, or `None` if it is no part of the value.
pub(crate) fn field_keys(path: &str) -> Option<Vec<String>> {
    let within = path.strip_prefix(ROOT).filter(|within| within.is_empty() || within.starts_with('/'))?;
    Some(pointer::keys(within).map(|key| key.into_owned()).collect())
}

/// Returns the field and the key of a register that belongs to a counter.
pub(crate) fn counter_key(path: &str) -> Option<(String, &str)> {
    let (parent, key) = path.rsplit_once('/').filter(|(_, key)| counter::is_key(key))?;
    Some((field_name(parent)?, key))
}

/// Iterates over the proper ancestors of a path below the document's root, nearest first.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.rmatch_indices('/').map(|(end, _)| &path[..end]).filter(|ancestor| !ancestor.is_empty())
}

//! Converts Hiera values to Driftless layer values: filtering, merge markers, diffs, and splitting by size.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::schema::values::{DELETE, NULL, REPLACE};
use serde_json::{Map, Value, json};

use crate::yaml::UNREPRESENTABLE;

/// Maximum total size of the paths and values in one emitted resource, in bytes. A node stores each path a second time,
/// with its field manager.
const PART_BYTES_MAX: usize = 96 << 10;
/// Estimated overhead per value, in bytes, in addition to its path and JSON.
const VALUE_BYTES: usize = 24;

/// Removes the parts of a value that must not or cannot be stored, such as secrets, and adds why to `reasons`. Returns
/// `None` if the whole value is removed.
pub(super) fn storable(value: Value, reasons: &mut BTreeSet<String>) -> Option<Value> {
    match (value, reasons) {
        (Value::Object(map), reasons)
            if ![DELETE, NULL, REPLACE].iter().any(|marker| map.contains_key(*marker)) =>
        {
            Some(map.into_iter().filter_map(|(key, value)| Some((key, storable(value, reasons)?))).collect())
        }
        (value, reasons) => match fault(&value).or_else(|| schema_error(&value)) {
            Some(why) => {
                reasons.insert(format!("a value is left out: {why}"));
                None
            }
            None => Some(value),
        },
    }
}

fn fault(value: &Value) -> Option<String> {
    match value {
        Value::String(text) if text.split_once("ENC[").is_some_and(|(_, rest)| rest.contains(']')) => {
            Some("it is encrypted".to_owned())
        }
        Value::String(text) => text.strip_prefix(UNREPRESENTABLE).map(|what| format!("it is {what}")),
        Value::Array(items) => items.iter().find_map(fault),
        Value::Object(map) => {
            match [DELETE, NULL, REPLACE].iter().find(|marker| map.contains_key(**marker)) {
                Some(marker) => Some(format!("its key {marker} is a marker in Driftless")),
                None => map.values().find_map(fault),
            }
        }
        _ => None,
    }
}

/// Validates a value against the Profile schema if it might be too large or be a private key, and returns the error.
fn schema_error(value: &Value) -> Option<String> {
    match value {
        Value::Null | Value::Bool(_) => return None,
        Value::String(text) if text.len() < 1_000 && !text.contains("-----") => return None,
        Value::Number(number) if number.as_f64().is_some_and(|n| n.abs() < 1e15) => return None,
        _ => {}
    }
    let profile =
        json!({"spec": {"priority": 0, "selector": {"matchAll": true}, "values": {"v": literal(value)}}});
    driftless_core::schema::validate("Profile", &profile).err()?.into_iter().next().map(|error| error.message)
}

/// Which types of value (map or other) occur at one path across all profiles.
#[derive(Default)]
pub(super) struct ValueShape {
    has_map: bool,
    has_other: bool,
    below: BTreeMap<String, ValueShape>,
}

impl ValueShape {
    pub(super) fn add(&mut self, value: &Value) {
        self.has_map |= value.is_object();
        self.has_other |= !value.is_object();
        for (key, value) in value.as_object().into_iter().flatten() {
            self.below.entry(key.clone()).or_default().add(value);
        }
    }

    /// Encodes a value so that its maps merge down to `depth` levels. Adds `$replace` where maps and other types share
    /// a path, because resolution would otherwise reject the conflict.
    pub(super) fn encode(&self, value: &Value, depth: usize) -> Value {
        match value {
            Value::Object(map) if depth > 0 && !self.has_other => map
                .iter()
                .map(|(key, value)| (key.clone(), self.below[key].encode(value, depth - 1)))
                .collect(),
            value if self.has_map => json!({REPLACE: literal(value)}),
            value => literal(value),
        }
    }
}

/// Merges a value with markers over a plain value, as configuration resolution does.
pub(super) fn overlay(lower: Option<Value>, encoded: &Value) -> Option<Value> {
    match encoded {
        Value::Object(map) if map.contains_key(DELETE) => None,
        Value::Object(map) if map.contains_key(NULL) => Some(Value::Null),
        Value::Object(map) if map.contains_key(REPLACE) => overlay(None, &map[REPLACE]),
        Value::Object(map) => {
            let mut merged = if let Some(Value::Object(lower)) = lower { lower } else { Map::new() };
            for (key, value) in map {
                let value = overlay(merged.remove(key), value);
                merged.extend(value.map(|value| (key.clone(), value)));
            }
            Some(Value::Object(merged))
        }
        Value::Array(items) => Some(items.iter().filter_map(|item| overlay(None, item)).collect()),
        scalar => Some(scalar.clone()),
    }
}

/// Returns the override, with markers, that turns `from` into `to`, or `None` if none is needed.
///
/// Paths in `pinned` are included even where both agree, so that node-specific values survive a later change to a
/// profile.
pub(super) fn difference(from: Option<&Value>, to: Option<&Value>, pinned: Option<&Value>) -> Option<Value> {
    match (from, to) {
        (from, to) if from == to && pinned.is_none() => None,
        (from, None) => from.map(|_| json!({DELETE: true})),
        (Some(Value::Object(from)), Some(Value::Object(to))) if !to.is_empty() || from.is_empty() => {
            let keys: BTreeSet<&String> = from.keys().chain(to.keys()).collect();
            let entry = |key: &String| {
                Some((
                    key.clone(),
                    difference(from.get(key), to.get(key), pinned.and_then(|pinned| pinned.get(key)))?,
                ))
            };
            Some(keys.into_iter().filter_map(entry).collect::<Map<_, _>>())
                .filter(|map| !map.is_empty())
                .map(Value::Object)
        }
        (Some(from), Some(to)) if from.is_object() || to.is_object() => Some(json!({REPLACE: literal(to)})),
        (_, Some(to)) => Some(literal(to)),
    }
}

/// Encodes a value with its nulls as markers.
pub(super) fn literal(value: &Value) -> Value {
    match value {
        Value::Null => json!({NULL: true}),
        Value::Array(items) => items.iter().map(literal).collect(),
        Value::Object(map) => map.iter().map(|(key, value)| (key.clone(), literal(value))).collect(),
        scalar => scalar.clone(),
    }
}

/// Escapes `${` in strings, so that a profile does not interpret it as a variable reference.
pub(super) fn escaped(value: Value) -> Value {
    match value {
        Value::String(text) => Value::String(text.replace("${", "$${")),
        Value::Array(items) => items.into_iter().map(escaped).collect(),
        Value::Object(map) => map.into_iter().map(|(key, value)| (key, escaped(value))).collect(),
        scalar => scalar,
    }
}

/// Returns whether a value would take half of a resource or more.
pub(super) fn is_large(key: &str, value: &Value) -> bool {
    bytes(key.len(), value) * 2 > PART_BYTES_MAX
}

fn bytes(path_bytes: usize, value: &Value) -> usize {
    match value {
        Value::Object(map) if !map.is_empty() => {
            map.iter().map(|(key, value)| bytes(path_bytes + key.len() + 1, value)).sum()
        }
        value => path_bytes + value.to_string().len() + VALUE_BYTES,
    }
}

/// Splits a tree into disjoint trees that each fit in one resource.
///
/// Values are assigned by the hash of their path, so a later import does not move them between parts unless the number
/// of parts doubles.
pub(super) fn parts(tree: Map<String, Value>) -> Vec<Map<String, Value>> {
    let total: usize = tree.iter().map(|(key, value)| bytes(key.len(), value)).sum();
    if total <= PART_BYTES_MAX {
        return vec![tree];
    }
    let mut pieces = vec![];
    tree.into_iter().for_each(|(key, value)| divide(vec![key], value, &mut pieces));
    let part = |piece: &SubtreeChunk, count: usize| piece.hash % count;
    let fits = |count: &usize| {
        let mut sums = vec![(0, 0); *count];
        pieces.iter().for_each(|piece| {
            let (bytes, pieces) = &mut sums[part(piece, *count)];
            (*bytes, *pieces) = (*bytes + piece.bytes, *pieces + 1);
        });
        sums.iter().all(|(bytes, pieces)| *bytes <= PART_BYTES_MAX || *pieces == 1)
    };
    let count = (1..16).map(|power| 1 << power).find(fits).unwrap_or(1 << 16);
    let mut parts = vec![Value::Object(Map::new()); count];
    for piece in pieces {
        let at = part(&piece, count);
        *piece.path.iter().fold(&mut parts[at], |tree, key| &mut tree[key]) = piece.value;
    }
    parts.into_iter().map(|part| if let Value::Object(part) = part { part } else { Map::new() }).collect()
}

/// A subtree that is assigned to one resource as a unit.
struct SubtreeChunk {
    path: Vec<String>,
    value: Value,
    bytes: usize,
    hash: usize,
}

fn divide(path: Vec<String>, value: Value, pieces: &mut Vec<SubtreeChunk>) {
    let joined = path.join("/");
    let bytes = bytes(joined.len(), &value);
    match value {
        Value::Object(map)
            if bytes * 16 > PART_BYTES_MAX && !map.contains_key(REPLACE) && !map.is_empty() =>
        {
            map.into_iter().for_each(|(key, value)| divide([&path[..], &[key]].concat(), value, pieces));
        }
        value => {
            let hash = blake3::hash(joined.as_bytes());
            let hash = usize::from(u16::from_be_bytes([hash.as_bytes()[0], hash.as_bytes()[1]]));
            pieces.push(SubtreeChunk { path, value, bytes, hash });
        }
    }
}

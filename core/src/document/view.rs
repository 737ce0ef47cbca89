//! Conversion between the nested JSON of a resource and the flat registers of its document.
//!
//! API clients use nested JSON, while a document stores one register per RFC 6901 path. [`resource`] builds the JSON
//! from the registers, and [`flatten`] splits it again. [`difference`] returns the operations that turn the current
//! state into the desired one.
//!
//! Some fields are derived from the document's name or history: kind, name, uid, generation and timestamps.
//! [`resource`] adds them and [`flatten`] ignores them, so they are never stored as registers.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::{DOCUMENT_BYTES_MAX, DOCUMENT_VALUES_MAX, DocumentState, Stamped, is_empty_map, same_value};
use crate::event::{DEPTH_MAX, PATH_BYTES_MAX, RegisterOperation, VALUE_BYTES_MAX};
use crate::ids::EventId;
use crate::json::pointer::{below, unescape};
use crate::name::Document;

/// The `apiVersion` of every resource.
pub const API_VERSION: &str = "driftless.dev/v1";
/// Implied or derived fields at the top of a resource.
const IMPLIED: [&str; 2] = ["apiVersion", "kind"];
/// Implied or derived fields in `metadata`.
const IMPLIED_METADATA: [&str; 7] =
    ["name", "namespace", "uid", "generation", "creationTimestamp", "resourceVersion", "managedFields"];

/// Why a JSON resource cannot be split into the registers of a document.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FlattenError {
    /// A resource and its metadata must be maps.
    #[error("{path:?} must be a map", path = if .0.is_empty() { "/" } else { .0 })]
    NotAMap(String),
    /// The path of a value is too long.
    #[error("path {0:?}… is longer than {PATH_BYTES_MAX} bytes")]
    PathTooLong(String),
    /// Maps, or lists and maps within a value, are nested too deeply.
    #[error("{0:?} is nested more than {DEPTH_MAX} deep")]
    TooDeep(String),
    /// One value is too large.
    #[error("the value at {path:?} takes {bytes} bytes, more than {VALUE_BYTES_MAX}")]
    ValueTooLarge {
        /// Path of the oversized value.
        path: String,
        /// Size of its JSON text in bytes.
        bytes: usize,
    },
    /// The resource has too many values.
    #[error("the resource has more than {DOCUMENT_VALUES_MAX} values")]
    TooManyValues,
    /// The whole resource is too large.
    #[error("the paths and values of the resource take more than {DOCUMENT_BYTES_MAX} bytes")]
    TooLarge,
}

/// Builds the nested resource of a document from the winning values, and adds the implied fields.
///
/// If a register and deeper paths coexist, the deeper ones win. The caller must add `resourceVersion`, which is
/// specific to the serving replica.
pub fn resource(document: &Document, state: &DocumentState) -> Value {
    let mut root = nested(state.registers().map(winner));
    root.insert("apiVersion".into(), API_VERSION.into());
    root.insert("kind".into(), document.kind().name().into());
    let metadata = map_at(&mut root, "metadata".into());
    metadata.insert("name".into(), document.name().into());
    match document.namespace() {
        "" => drop(metadata.remove("namespace")),
        namespace => drop(metadata.insert("namespace".into(), namespace.into())),
    }
    metadata.insert("generation".into(), json!(state.generation()));
    let first = state.first();
    set_or_remove(metadata, "uid", first.map(|first| uid(&first.id)));
    let created = first.and_then(|first| state.origin(&first.id)).map(|origin| origin.time_ms);
    set_or_remove(metadata, "creationTimestamp", created.and_then(timestamp));
    Value::Object(root)
}

/// Builds only the fields of a resource whose pointers start with one of `prefixes`, which must be sorted.
pub fn part(state: &DocumentState, prefixes: &[&str]) -> Value {
    Value::Object(nested(prefixes.iter().flat_map(|prefix| state.registers_from(prefix)).map(winner)))
}

/// Parses the winning value of a register.
fn winner<'a>((path, values): (&'a str, &[Stamped])) -> (&'a str, Value) {
    let text = &*values[0].value;
    // Most values are strings without escapes, which need no parser.
    let is_plain = |text: &&str| text.bytes().all(|byte| byte >= b' ' && byte != b'"' && byte != b'\\');
    match text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).filter(is_plain) {
        Some(plain) => (path, plain.into()),
        None => (path, serde_json::from_str(text).unwrap_or(Value::Null)),
    }
}

/// Builds a nested JSON object from values keyed by JSON pointer, which must be sorted.
///
/// If a pointer coexists with deeper ones, the deeper ones win. A value at the root pointer is ignored.
pub fn nested<'a>(registers: impl IntoIterator<Item = (&'a str, Value)>) -> Map<String, Value> {
    // Pointers below one map are adjacent, so each map opens once. `open` holds the maps around the last
    // value, each with its key in the map before it.
    let mut open: Vec<(&str, PendingObject)> = vec![];
    let mut root = PendingObject::new();
    let mut last_above = "";
    for (pointer, value) in registers {
        let Some(slash) = pointer.bytes().rposition(|byte| byte == b'/') else { continue };
        let (above, key) = (&pointer[..slash], &pointer[slash + 1..]);
        if above != std::mem::replace(&mut last_above, above) {
            let mut above = above.split('/').skip(1).peekable();
            let shared = open.iter().take_while(|(key, _)| above.next_if_eq(key).is_some()).count();
            close(&mut root, &mut open, shared);
            open.extend(above.map(|key| (key, PendingObject::new())));
        }
        open.last_mut().map_or(&mut root, |(_, map)| map).push((unescape(key).into_owned(), value));
    }
    close(&mut root, &mut open, 0);
    root.into_iter().collect()
}

/// The entries of a JSON object under construction. For a duplicate key, the later entry wins.
type PendingObject = Vec<(String, Value)>;

/// Closes all open maps except the first `leave`, and adds each to its parent.
fn close(root: &mut PendingObject, open: &mut Vec<(&str, PendingObject)>, leave: usize) {
    while open.len() > leave {
        let Some((key, entries)) = open.pop() else { return };
        let around = open.last_mut().map_or(&mut *root, |(_, map)| map);
        around.push((unescape(key).into_owned(), Value::Object(entries.into_iter().collect())));
    }
}

/// Splits a resource into registers: JSON text by path.
///
/// Non-empty maps are split, and lists stay whole. The result omits implied and derived fields. Errors name
/// the exceeded limit.
pub fn flatten(resource: &Value) -> Result<BTreeMap<String, Arc<str>>, FlattenError> {
    let mut flat = Flattener { registers: Vec::new(), bytes: 0, text: Vec::new() };
    let root = resource.as_object().ok_or_else(|| FlattenError::NotAMap(String::new()))?;
    for (key, value) in root.iter().filter(|(key, _)| !IMPLIED.contains(&key.as_str())) {
        let path = below("", key);
        if key != "metadata" {
            flat.split(path, value, 1)?;
            continue;
        }
        let metadata = value.as_object().ok_or_else(|| FlattenError::NotAMap(path.clone()))?;
        for (key, value) in metadata.iter().filter(|(key, _)| !IMPLIED_METADATA.contains(&key.as_str())) {
            flat.split(below(&path, key), value, 2)?;
        }
    }
    Ok(flat.registers.into_iter().collect())
}

/// Returns the operations, sorted by path, that make the document's visible values equal `wanted`.
///
/// An unchanged value is rewritten only to resolve a conflict. For a deleted or absent document every value is written,
/// because the event starts a new incarnation.
pub fn difference(state: &DocumentState, wanted: &BTreeMap<String, Arc<str>>) -> Vec<RegisterOperation> {
    let put = |(path, value): (&String, &Arc<str>)| RegisterOperation::Put {
        path: path.clone(),
        value: value.clone(),
    };
    if !state.is_live() {
        return wanted.iter().map(put).collect();
    }
    // Both sides are sorted by path, so this is a merge join.
    let mut operations = Vec::new();
    let mut rest = wanted.iter().peekable();
    let mut registers = state.registers().peekable();
    while let Some((path, values)) = registers.next() {
        while let Some(new) = rest.next_if(|(new, _)| new.as_str() < path) {
            operations.push(put(new));
        }
        match rest.next_if(|(same, _)| *same == path) {
            Some(same) => {
                let may_be_hidden = registers.peek().is_some_and(|(next, _)| next.starts_with(path));
                let is_up_to_date = state.removals(path).is_empty()
                    && values.iter().all(|own| same_value(&own.value, same.1))
                    && !(may_be_hidden && is_shadowed(state, path, values));
                operations.extend((!is_up_to_date).then(|| put(same)));
            }
            None if all_empty_maps(values) && has_below(wanted, path) => {}
            None => operations.push(RegisterOperation::Delete { path: path.to_owned() }),
        }
    }
    operations.extend(rest.map(put));
    operations
}

/// Accumulates the registers of a resource while enforcing the size limits.
struct Flattener {
    registers: Vec<(String, Arc<str>)>,
    bytes: usize,
    /// Reusable buffer for the JSON text of one value.
    text: Vec<u8>,
}

impl Flattener {
    /// Splits the value at `path`, which lies `depth` maps below the root.
    fn split(&mut self, path: String, value: &Value, depth: usize) -> Result<(), FlattenError> {
        if path.len() > PATH_BYTES_MAX {
            return Err(FlattenError::PathTooLong(path.chars().take(80).collect()));
        }
        if depth > DEPTH_MAX {
            return Err(FlattenError::TooDeep(path));
        }
        match value.as_object().filter(|map| !map.is_empty()) {
            Some(map) => {
                map.iter().try_for_each(|(key, value)| self.split(below(&path, key), value, depth + 1))
            }
            None => self.add_register(path, value),
        }
    }

    fn add_register(&mut self, path: String, value: &Value) -> Result<(), FlattenError> {
        if !nests_within(value, DEPTH_MAX) {
            return Err(FlattenError::TooDeep(path));
        }
        self.text.clear();
        serde_json::to_writer(&mut self.text, value).expect("a value is JSON, and memory takes it");
        let text = std::str::from_utf8(&self.text).expect("JSON is UTF-8");
        if text.len() > VALUE_BYTES_MAX {
            return Err(FlattenError::ValueTooLarge { path, bytes: text.len() });
        }
        self.bytes += path.len() + text.len();
        self.registers.push((path, text.into()));
        match (self.bytes, self.registers.len()) {
            (bytes, _) if bytes > DOCUMENT_BYTES_MAX => Err(FlattenError::TooLarge),
            (_, count) if count > DOCUMENT_VALUES_MAX => Err(FlattenError::TooManyValues),
            _ => Ok(()),
        }
    }
}

/// Returns whether lists and maps in `value` nest at most `depth` deep.
fn nests_within(value: &Value, depth: usize) -> bool {
    match value {
        Value::Array(items) => depth > 0 && items.iter().all(|item| nests_within(item, depth - 1)),
        Value::Object(map) => depth > 0 && map.values().all(|item| nests_within(item, depth - 1)),
        _ => true,
    }
}

/// Returns the map under `key`, and creates it if necessary.
fn map_at(map: &mut Map<String, Value>, key: String) -> &mut Map<String, Value> {
    let slot = map.entry(key).or_insert(Value::Null);
    if !slot.is_object() {
        *slot = Value::Object(Map::new());
    }
    match slot {
        Value::Object(map) => map,
        _ => unreachable!("the slot was made a map"),
    }
}

fn set_or_remove(map: &mut Map<String, Value>, key: &str, value: Option<String>) {
    match value {
        Some(value) => drop(map.insert(key.into(), value.into())),
        None => drop(map.remove(key)),
    }
}

/// Returns a UUID (RFC 9562, version 8) from the first bytes of an event id.
fn uid(id: &EventId) -> String {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&id.0[..16]);
    bytes[6] = bytes[6] & 0x0f | 0x80;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let hex = crate::ids::hex(&bytes);
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Formats a time as RFC 3339 in whole seconds. Returns `None` after the year 9999.
fn timestamp(time_ms: u64) -> Option<String> {
    let seconds = i64::try_from(time_ms / 1_000).ok()?;
    jiff::Timestamp::from_second(seconds).ok().map(|time| time.to_string())
}

/// Returns whether deeper registers hide a value of this register.
fn is_shadowed(state: &DocumentState, path: &str, values: &[Stamped]) -> bool {
    !all_empty_maps(values) && state.has_below(path)
}

fn has_below(wanted: &BTreeMap<String, Arc<str>>, path: &str) -> bool {
    let below = format!("{path}/");
    wanted
        .range::<str, _>((Bound::Included(below.as_str()), Bound::Unbounded))
        .next()
        .is_some_and(|(deeper, _)| deeper.starts_with(&below))
}

fn all_empty_maps(values: &[Stamped]) -> bool {
    values.iter().all(|stamped| is_empty_map(&stamped.value))
}

#[cfg(test)]
mod tests;

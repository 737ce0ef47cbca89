//! Conversion between the nested JSON of a resource and the flat registers of its document.
//!
//! API clients use nested JSON, while a document stores one register per RFC 6901 path. [`resource`] builds the JSON
//! from the registers, and [`flatten`] splits it again. [`difference`] returns the operations that turn the current
//! state into the desired one.
//!
//! Some fields are derived from the document's name or history: kind, name, uid, generation and timestamps.
//! [`resource`] adds them and [`flatten`] ignores them, so they are never stored as registers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use serde_json::{Map, Value};

use super::{DOCUMENT_BYTES_MAX, DOCUMENT_VALUES_MAX, DocumentState, Stamped, is_empty_map, same_value};
use crate::event::{DEPTH_MAX, PATH_BYTES_MAX, RegisterOperation, VALUE_BYTES_MAX};
use crate::ids::EventId;
use crate::json::pointer::{escape, unescape};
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
    with_implied(document, state, nested(state.registers().map(winner)))
}

/// Returns the same as [`resource`] by reusing `written`, of which the state must [show](FlatResource::is_shown_by)
/// exactly the registers.
pub(crate) fn resource_from(
    document: &Document,
    state: &DocumentState,
    mut written: Map<String, Value>,
) -> Value {
    let metadata = map_at(&mut written, "metadata");
    metadata.remove("resourceVersion");
    metadata.remove("managedFields");
    with_implied(document, state, written)
}

fn with_implied(document: &Document, state: &DocumentState, mut root: Map<String, Value>) -> Value {
    set_or_remove(&mut root, "apiVersion", Some(API_VERSION));
    set_or_remove(&mut root, "kind", Some(document.kind().name()));
    let metadata = map_at(&mut root, "metadata");
    set_or_remove(metadata, "name", Some(document.name()));
    set_or_remove(
        metadata,
        "namespace",
        Some(document.namespace()).filter(|namespace| !namespace.is_empty()),
    );
    set_or_remove(metadata, "generation", Some(state.generation()));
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
    Ok(FlatResource::of(resource)?.registers().map(|(path, value)| (path.to_owned(), value.into())).collect())
}

/// Returns the operations, sorted by path, that make the document's visible values equal `wanted`.
///
/// An unchanged value is rewritten only to resolve a conflict. For a deleted or absent document every value is written,
/// because the event starts a new incarnation.
pub fn difference(state: &DocumentState, wanted: &BTreeMap<String, Arc<str>>) -> Vec<RegisterOperation> {
    operations_to(state, wanted.iter().map(|(path, value)| (path.as_str(), Arc::clone(value))))
}

/// Implements [`difference`] for registers that are sorted by path.
fn operations_to<'a, V: AsRef<str> + Into<Arc<str>> + Clone>(
    state: &DocumentState,
    wanted: impl Iterator<Item = (&'a str, V)> + Clone,
) -> Vec<RegisterOperation> {
    let put =
        |(path, value): (&str, V)| RegisterOperation::Put { path: path.to_owned(), value: value.into() };
    if !state.is_live() {
        return wanted.map(put).collect();
    }
    // Both sides are sorted by path, so this is a merge join.
    let mut operations = Vec::new();
    let mut rest = wanted.peekable();
    let mut registers = state.registers().peekable();
    while let Some((path, values)) = registers.next() {
        while let Some(new) = rest.next_if(|(new, _)| *new < path) {
            operations.push(put(new));
        }
        match rest.next_if(|(same, _)| *same == path) {
            Some(same) => {
                let may_be_hidden = registers.peek().is_some_and(|(next, _)| next.starts_with(path));
                let is_up_to_date = state.removals(path).is_empty()
                    && values.iter().all(|own| same_value(&own.value, same.1.as_ref()))
                    && !(may_be_hidden && is_shadowed(state, path, values));
                operations.extend((!is_up_to_date).then(|| put(same)));
            }
            None if all_empty_maps(values) && has_below(rest.clone().map(|(next, _)| next), path) => {}
            None => operations.push(RegisterOperation::Delete { path: path.to_owned() }),
        }
    }
    operations.extend(rest.map(put));
    operations
}

/// The result of [`flatten`] in one buffer, so that a write allocates only for the registers that it changes.
#[derive(Debug, Clone)]
pub(crate) struct FlatResource {
    text: String,
    /// The path and the JSON value of each register within `text`, sorted by path.
    registers: Vec<[Range<usize>; 2]>,
}

impl FlatResource {
    pub(crate) fn of(resource: &Value) -> Result<Self, FlattenError> {
        let mut flat = Flattener {
            path: String::with_capacity(128),
            text: Vec::with_capacity(2_048),
            registers: Vec::with_capacity(48),
        };
        let root = resource.as_object().ok_or_else(|| FlattenError::NotAMap(String::new()))?;
        for (key, value) in root.iter().filter(|(key, _)| !IMPLIED.contains(&key.as_str())) {
            if key != "metadata" {
                flat.split(key, value, 1)?;
                continue;
            }
            flat.path.push_str("/metadata");
            let metadata = value.as_object().ok_or_else(|| FlattenError::NotAMap(flat.path.clone()))?;
            for (key, value) in metadata.iter().filter(|(key, _)| !IMPLIED_METADATA.contains(&key.as_str())) {
                flat.split(key, value, 2)?;
            }
            flat.path.clear();
        }
        let Flattener { text, mut registers, .. } = flat;
        registers.sort_unstable_by_key(|[path, _]| &text[path.clone()]);
        Ok(Self { text: String::from_utf8(text).expect("paths and JSON are UTF-8"), registers })
    }

    /// Returns the JSON text of the register at `path`.
    pub(crate) fn value(&self, path: &str) -> Option<&str> {
        let index = self.registers.binary_search_by_key(&path, |[path, _]| &self.text[path.clone()]).ok()?;
        Some(&self.text[self.registers[index][1].clone()])
    }

    /// Returns the [`difference`] from `state` to these registers.
    pub(crate) fn difference_from(&self, state: &DocumentState) -> Vec<RegisterOperation> {
        operations_to(state, self.registers())
    }

    /// Returns whether the visible values of `state` are exactly these registers.
    pub(crate) fn is_shown_by(&self, state: &DocumentState) -> bool {
        let winners = state.registers().map(|(path, values)| (path, &*values[0].value));
        winners.filter(|(path, value)| *value != "{}" || !state.has_below(path)).eq(self.registers())
    }

    fn registers(&self) -> impl Iterator<Item = (&str, &str)> + Clone {
        self.registers.iter().map(|[path, value]| (&self.text[path.clone()], &self.text[value.clone()]))
    }
}

/// Accumulates the registers of a resource while enforcing the size limits.
struct Flattener {
    /// Pointer to the value that is being split.
    path: String,
    text: Vec<u8>,
    registers: Vec<[Range<usize>; 2]>,
}

impl Flattener {
    /// Splits the value under `key` of the current map, which lies `depth` maps below the root.
    fn split(&mut self, key: &str, value: &Value, depth: usize) -> Result<(), FlattenError> {
        let parent_end = self.path.len();
        self.path.push('/');
        self.path.push_str(&escape(key));
        if self.path.len() > PATH_BYTES_MAX {
            return Err(FlattenError::PathTooLong(self.path.chars().take(80).collect()));
        }
        if depth > DEPTH_MAX {
            return Err(FlattenError::TooDeep(self.path.clone()));
        }
        match value.as_object().filter(|map| !map.is_empty()) {
            Some(map) => map.iter().try_for_each(|(key, value)| self.split(key, value, depth + 1))?,
            None => self.add_register(value)?,
        }
        self.path.truncate(parent_end);
        Ok(())
    }

    fn add_register(&mut self, value: &Value) -> Result<(), FlattenError> {
        if !nests_within(value, DEPTH_MAX) {
            return Err(FlattenError::TooDeep(self.path.clone()));
        }
        let path = self.text.len()..self.text.len() + self.path.len();
        self.text.extend_from_slice(self.path.as_bytes());
        serde_json::to_writer(&mut self.text, value).expect("a value is JSON, and memory takes it");
        let value = path.end..self.text.len();
        if value.len() > VALUE_BYTES_MAX {
            return Err(FlattenError::ValueTooLarge { path: self.path.clone(), bytes: value.len() });
        }
        self.registers.push([path, value]);
        match (self.text.len(), self.registers.len()) {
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
fn map_at<'a>(map: &'a mut Map<String, Value>, key: &str) -> &'a mut Map<String, Value> {
    if !map.get(key).is_some_and(Value::is_object) {
        map.insert(key.into(), Value::Object(Map::new()));
    }
    map.get_mut(key).and_then(Value::as_object_mut).expect("the value was made a map")
}

fn set_or_remove(
    map: &mut Map<String, Value>,
    key: &str,
    value: Option<impl Into<Value> + PartialEq<Value>>,
) {
    match value {
        Some(value) if map.get(key).is_some_and(|present| value == *present) => {}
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

/// Returns whether any of the sorted paths that follow `path` lies below it.
fn has_below<'a>(following: impl Iterator<Item = &'a str>, path: &str) -> bool {
    following.map_while(|next| next.strip_prefix(path)).any(|rest| rest.starts_with('/'))
}

fn all_empty_maps(values: &[Stamped]) -> bool {
    values.iter().all(|stamped| is_empty_map(&stamped.value))
}

#[cfg(test)]
mod tests;

//! Field-level comparison, merging and removal for server-side apply.
//!
//! Maps merge by key, and lists are atomic, except that finalizers and owner references merge by element, as in
//! Kubernetes. The functions are pure.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::json::canonical::same_value;
use driftless_model::{decode, encode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::field_set::FieldSet;

/// Merge strategy of a value, determined by its position in a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MergeShape {
    /// The whole resource.
    Resource,
    /// The metadata of the resource.
    Metadata,
    /// The spec, whose fields the schema declares.
    Spec,
    /// A selector, whose fields the schema also declares.
    Selector,
    /// Schemaless content: its maps merge by key, and its lists are atomic.
    Free,
    /// A list of strings that merges as a set.
    Texts,
    /// A list of maps, keyed by `uid`.
    Owners,
    /// An atomic value.
    Whole,
}

impl MergeShape {
    /// Returns the merge strategy of a child element, and whether the schema declares that element.
    pub(super) fn below(self, element: &str) -> (Self, bool) {
        match (self, element) {
            (Self::Resource, "f:metadata") => (Self::Metadata, true),
            (Self::Metadata, "f:finalizers") => (Self::Texts, true),
            (Self::Metadata, "f:ownerReferences") => (Self::Owners, true),
            (Self::Resource, "f:spec") => (Self::Spec, true),
            (Self::Spec, "f:selector") => (Self::Selector, true),
            (Self::Resource | Self::Metadata | Self::Spec | Self::Selector, _) => (Self::Free, true),
            (Self::Free, _) => (Self::Free, false),
            (Self::Texts | Self::Owners | Self::Whole, _) => (Self::Whole, false),
        }
    }
}

/// Differences between two resources.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FieldDiff {
    /// Fields that only the first resource has.
    pub(super) removed: FieldSet,
    /// Fields that only the second resource has, or that have another value there.
    pub(super) changed: FieldSet,
}

/// Compares two values that have the merge strategy `shape`. `None` is an absent value.
pub(super) fn compare(before: Option<&Value>, after: Option<&Value>, shape: MergeShape) -> FieldDiff {
    let is_changed = match (before, after) {
        (Some(before), Some(after)) if before == after => return FieldDiff::default(),
        (Some(before), Some(after)) => !merges(before, after, shape) && !same_value(before, after),
        (None, Some(_)) => true,
        (_, None) => false,
    };
    let is_removed = before.is_some() && after.is_none();
    let mut found =
        FieldDiff { removed: FieldSet::at_root(is_removed), changed: FieldSet::at_root(is_changed) };
    if let (Some(Value::Object(before)), Some(Value::Object(after))) =
        (before, after.filter(|after| is_container(after, shape)))
    {
        let kept_or_gone = before.iter().map(|(key, old)| (key, Some(old), after.get(key)));
        let added = after.iter().filter(|(key, _)| !before.contains_key(*key));
        let all = kept_or_gone.chain(added.map(|(key, new)| (key, None, Some(new))));
        all.filter(|(_, old, new)| old != new)
            .for_each(|(key, old, new)| found.take(field(key), old, new, shape));
        return found;
    }
    let before = before.map(|value| parts(value, shape)).unwrap_or_default();
    let after = after.map(|value| parts(value, shape)).unwrap_or_default();
    let elements: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    for element in elements {
        found.take(element.clone(), before.get(element).copied(), after.get(element).copied(), shape);
    }
    found
}

impl FieldDiff {
    /// Adds the differences in the child `element` of a value with the merge strategy `shape`.
    fn take(&mut self, element: String, before: Option<&Value>, after: Option<&Value>, shape: MergeShape) {
        let below = compare(before, after, shape.below(&element).0);
        self.removed.put(element.clone(), below.removed);
        self.changed.put(element, below.changed);
    }
}

/// Returns the fields that a manager owns after creating a value: the value and all its descendants.
pub(super) fn every_field(value: &Value, shape: MergeShape) -> FieldSet {
    let branch = |element: String, part| {
        let fields = every_field(part, shape.below(&element).0);
        (element, fields)
    };
    FieldSet::with_root(match value {
        _ if !is_container(value, shape) => BTreeMap::new(),
        Value::Object(map) => map.iter().map(|(key, part)| branch(field(key), part)).collect(),
        _ => items(value).map(|item| branch(element(item, shape), item)).collect(),
    })
}

/// Returns the path element of a map's key.
pub(super) fn field(key: &str) -> String {
    let mut element = String::with_capacity(2 + key.len());
    element.push_str("f:");
    element + key
}

/// Returns the fields that a manager owns after applying a value.
///
/// A map that the schema declares has no owner unless it is empty, so two managers can apply different labels.
pub(super) fn fields_of(value: &Value, shape: MergeShape) -> FieldSet {
    let mut fields = FieldSet::default();
    for (element, value) in parts(value, shape) {
        let below = fields_below(&element, value, shape);
        fields.put(element, below);
    }
    fields
}

/// Returns the part of [`fields_of`] at and below one child element.
pub(super) fn fields_below(element: &str, value: &Value, shape: MergeShape) -> FieldSet {
    let (below, is_named) = shape.below(element);
    let mut fields = fields_of(value, below);
    let is_empty_map = value.as_object().is_some_and(Map::is_empty);
    fields.add(&FieldSet::at_root(!is_named || is_empty_map || !is_container(value, below)));
    fields
}

/// Adds the maps that the schema declares to a set that has members below them.
pub(super) fn with_named(fields: &FieldSet, shape: MergeShape) -> FieldSet {
    let mut named = FieldSet::at_root(fields.has_root());
    for (element, fields) in fields.branches() {
        let (below, is_named) = shape.below(element);
        named.put(element.clone(), FieldSet::at_root(is_named).union(&with_named(fields, below)));
    }
    named
}

/// Merges an applied configuration into a live resource.
pub(super) fn merged(live: &Value, config: &Value, shape: MergeShape) -> Value {
    if !merges(live, config, shape) {
        return config.clone();
    }
    if let (Value::Object(live), Value::Object(config)) = (live, config) {
        let mut all = live.clone();
        for (key, value) in config {
            let value = match live.get(key) {
                Some(live) => merged(live, value, shape.below(&field(key)).0),
                None => value.clone(),
            };
            all.insert(key.clone(), value);
        }
        return all.into();
    }
    let wanted = parts(config, shape);
    let known = parts(live, shape);
    let kept = items(live).map(|item| wanted.get(&element(item, shape)).copied().unwrap_or(item));
    let added = items(config).filter(|item| !known.contains_key(&element(item, shape)));
    kept.chain(added).cloned().collect()
}

/// Removes fields from a value.
pub(super) fn without(value: &Value, fields: &FieldSet, shape: MergeShape) -> Value {
    let left = |element: &str, value: &Value| match fields.below(element) {
        Some(fields) if fields.has_root() => None,
        Some(fields) => Some(without(value, fields, shape.below(element).0)),
        None => Some(value.clone()),
    };
    match value {
        Value::Object(map) if is_container(value, shape) => {
            let left = map.iter().filter_map(|(key, value)| Some((key.clone(), left(&field(key), value)?)));
            left.collect::<Map<String, Value>>().into()
        }
        Value::Array(items) if is_container(value, shape) => {
            items.iter().filter_map(|item| left(&element(item, shape), item)).collect()
        }
        _ => value.clone(),
    }
}

/// Returns whether both values are maps or lists whose parts merge.
fn merges(one: &Value, other: &Value, shape: MergeShape) -> bool {
    is_container(one, shape) && is_container(other, shape) && one.is_object() == other.is_object()
}

fn is_container(value: &Value, shape: MergeShape) -> bool {
    match shape {
        MergeShape::Resource
        | MergeShape::Metadata
        | MergeShape::Spec
        | MergeShape::Selector
        | MergeShape::Free => value.is_object(),
        MergeShape::Texts | MergeShape::Owners => value.is_array(),
        MergeShape::Whole => false,
    }
}

/// Returns the parts of a map or list that merge, by element.
fn parts(value: &Value, shape: MergeShape) -> BTreeMap<String, &Value> {
    match value {
        Value::Object(map) if is_container(value, shape) => {
            map.iter().map(|(key, value)| (field(key), value)).collect()
        }
        Value::Array(items) if is_container(value, shape) => {
            items.iter().map(|item| (element(item, shape), item)).collect()
        }
        _ => BTreeMap::new(),
    }
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the path element of a list's item.
fn element(item: &Value, shape: MergeShape) -> String {
    match shape {
        MergeShape::Owners => format!("k:{}", encode(&decode::<OwnerMergeKey>(item))),
        _ => format!("v:{item}"),
    }
}

/// The field by which owner references merge, as the client sent it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct OwnerMergeKey {
    uid: Value,
}

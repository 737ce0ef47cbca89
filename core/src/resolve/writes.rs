//! Reads a configuration tree as a sequence of writes.
//!
//! A single walk interprets markers, keyed lists and limits. Merging, enforcement, ambiguity and provenance
//! all use it. A write is a leaf: a scalar, a whole list, a removal or a replacement. An empty map or an
//! empty keyed list is also a leaf. It only ensures that the map or list exists.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::ResolutionFailure;
use super::path::{PATH_DEPTH_MAX, ValuePath, print_keys, push_pointer_key};
use crate::schema::names::type_with_article;
use crate::schema::objects::{self, ObjectKey};
use crate::schema::values::{DELETE, NULL, REPLACE};

/// One step of a path. It borrows from the walked tree.
#[derive(Debug, Clone)]
pub(super) enum PathStep<'a> {
    /// A key of a map.
    Key(&'a str),
    /// The key of a Kubernetes object. It begins each path of `spec.objects`.
    Object(&'a str),
    /// An element of a keyed list.
    Element(Element<'a>),
}

/// An element of a keyed list, with its position and its key.
#[derive(Debug, Clone)]
pub(super) struct Element<'a> {
    pub(super) index: usize,
    pub(super) name: Cow<'a, str>,
    pub(super) key_field: &'a str,
    pub(super) key: &'a Value,
}

/// The content of a write.
#[derive(Debug, Clone, Copy)]
pub(super) enum TreeWrite<'a> {
    /// A scalar, a literal null, or a list that is not keyed.
    Set(&'a Value),
    /// `{$delete: true}`.
    Delete,
    /// `{}`, or an element with only its key.
    EmptyMap,
    /// `[]` for a keyed list.
    EmptyList,
    /// `{$replace: …}`, with the value below the marker.
    Replace(&'a Value),
}

/// Whether the walk continues into a `$replace` or a list that is not keyed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Descend {
    /// The walk continues.
    Walk,
    /// The walk does not continue, for example because the write is refused.
    Skip,
}

/// The keyed lists, by path.
#[derive(Debug, Default)]
pub(super) struct ListKeys<'a> {
    key_field: Option<&'a str>,
    children: BTreeMap<String, ListKeys<'a>>,
}

/// A trie of paths, each with the index of the layer that owns it.
#[derive(Debug, Default)]
pub(super) struct PathSet {
    owner: Option<usize>,
    owner_below: Option<usize>,
    children: BTreeMap<String, PathSet>,
}

/// The relation of a path to a set of paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    /// The path is a member or lies below one.
    Within(usize),
    /// A member lies below the path.
    Above(usize),
    /// The path is unrelated to all members.
    Unrelated,
}

impl PathStep<'_> {
    /// Returns the key, or the name of the element.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Key(key) | Self::Object(key) => key,
            Self::Element(element) => &element.name,
        }
    }
}

impl<'a> ListKeys<'a> {
    /// Declares a list as keyed. A later declaration of a path replaces an earlier one.
    pub(super) fn declare(&mut self, path: &ValuePath, key_field: &'a str) {
        let mut node = self;
        for key in path.keys() {
            node = node.children.entry(key.clone()).or_default();
        }
        node.key_field = Some(key_field);
    }

    /// Returns the key of the elements if the list at this path is keyed.
    pub(super) fn key_field(&self) -> Option<&'a str> {
        self.key_field
    }

    /// Returns the declarations below a key.
    pub(super) fn child(&self, key: &str) -> Option<&Self> {
        self.children.get(key)
    }
}

impl PathSet {
    /// Adds a path. If it has several owners, the greatest counts.
    pub(super) fn insert<'k>(&mut self, keys: impl Iterator<Item = &'k str>, owner: usize) {
        let mut node = self;
        for key in keys {
            node.owner_below = node.owner_below.max(Some(owner));
            node = node.children.entry(key.to_owned()).or_default();
        }
        node.owner = node.owner.max(Some(owner));
    }

    /// Returns the relation of a path to the set. If there are several owners, the greatest counts.
    pub(super) fn relate(&self, path: &[PathStep<'_>]) -> Relation {
        let mut node = self;
        let mut within = node.owner;
        for step in path {
            match node.children.get(step.name()) {
                Some(child) => node = child,
                None => return within.map_or(Relation::Unrelated, Relation::Within),
            }
            within = within.max(node.owner);
        }
        match (within, node.owner_below) {
            (Some(owner), _) => Relation::Within(owner),
            (None, Some(owner)) => Relation::Above(owner),
            (None, None) => Relation::Unrelated,
        }
    }
}

/// Walks a tree in key order and calls `visit` for each write.
pub(super) fn walk<'a, F>(
    values: &'a Map<String, Value>,
    keys: &ListKeys<'a>,
    visit: F,
) -> Result<(), ResolutionFailure>
where
    F: FnMut(&[PathStep<'a>], TreeWrite<'a>) -> Result<Descend, ResolutionFailure>,
{
    if let Some(marker) = [DELETE, NULL, REPLACE].into_iter().find(|marker| values.contains_key(*marker)) {
        let message = format!("{marker} must be nested under a key, not at the root of values");
        return Err(ResolutionFailure::new("InvalidValues", message));
    }
    TreeWalker { path: Vec::new(), visit }.map(values, Some(keys), None)
}

/// Walks `spec.objects` as [`walk`] walks values. Kubernetes decides which lists are keyed.
pub(super) fn walk_objects<'a, F>(objects: &'a Map<String, Value>, visit: F) -> Result<(), ResolutionFailure>
where
    F: FnMut(&[PathStep<'a>], TreeWrite<'a>) -> Result<Descend, ResolutionFailure>,
{
    let mut walk = TreeWalker { path: Vec::new(), visit };
    for (key, object) in objects {
        walk.path = vec![PathStep::Object(key)];
        key.parse::<ObjectKey>().map_err(|why| ResolutionFailure::new("InvalidObjects", why))?;
        if !object.get(REPLACE).unwrap_or(object).is_object() || object.get(NULL).is_some() {
            return Err(ResolutionFailure::new("InvalidObjects", "must be a map").at(print(&walk.path)));
        }
        walk.value(object, None)?;
    }
    Ok(())
}

/// Returns whether a path leads into a field of an object that takes no variables.
pub(super) fn is_verbatim(path: &[PathStep<'_>]) -> bool {
    matches!(path, [PathStep::Object(key), PathStep::Key(field), ..] if objects::is_verbatim(key, field))
}

/// Prints a path in dotted form.
pub(super) fn print(path: &[PathStep<'_>]) -> String {
    print_keys(path.iter().map(PathStep::name))
}

/// Returns the RFC 6901 pointer of a path in the walked resource.
pub(super) fn pointer(spec: &Value, path: &[PathStep<'_>]) -> String {
    let field = if let [PathStep::Object(_), ..] = path { "objects" } else { "values" };
    let mut out = format!("/spec/{field}");
    let mut value = spec.get(field);
    for step in path {
        if let Some(replaced) = value.and_then(|value| value.get(REPLACE)) {
            push_pointer_key(&mut out, REPLACE);
            value = Some(replaced);
        }
        let index;
        let key = match step {
            PathStep::Key(key) | PathStep::Object(key) => key,
            PathStep::Element(element) => {
                index = element.index.to_string();
                index.as_str()
            }
        };
        push_pointer_key(&mut out, key);
        value = value.and_then(|value| match step {
            PathStep::Key(key) | PathStep::Object(key) => value.get(*key),
            PathStep::Element(element) => value.get(element.index),
        });
    }
    out
}

/// How the elements of a keyed list are identified.
#[derive(Clone, Copy)]
enum Naming<'a> {
    /// By this field, which `listKeys` declares.
    Declared(&'a str),
    /// By the Kubernetes merge key for the list of this name.
    Kubernetes(&'a str),
}

struct TreeWalker<'a, F> {
    path: Vec<PathStep<'a>>,
    visit: F,
}

impl<'a, F> TreeWalker<'a, F>
where
    F: FnMut(&[PathStep<'a>], TreeWrite<'a>) -> Result<Descend, ResolutionFailure>,
{
    fn map(
        &mut self,
        map: &'a Map<String, Value>,
        keys: Option<&ListKeys<'a>>,
        skipped: Option<&str>,
    ) -> Result<(), ResolutionFailure> {
        for (key, value) in map.iter().filter(|(key, _)| Some(key.as_str()) != skipped) {
            self.path.push(PathStep::Key(key));
            self.value(value, keys.and_then(|keys| keys.children.get(key)))?;
            self.path.pop();
        }
        Ok(())
    }

    fn value(&mut self, value: &'a Value, keys: Option<&ListKeys<'a>>) -> Result<(), ResolutionFailure> {
        if self.path.len() > PATH_DEPTH_MAX {
            return Err(self.invalid(format!("nested deeper than {PATH_DEPTH_MAX} levels")));
        }
        match value {
            Value::Null => Err(self.invalid("null; write {$delete: true} or {$null: true}")),
            Value::Bool(_) | Value::Number(_) | Value::String(_) => self.write(TreeWrite::Set(value)),
            Value::Array(items) => match self.naming(items, keys) {
                Some(naming) => self.keyed(items, keys, naming),
                None => match (self.visit)(&self.path, TreeWrite::Set(value))? {
                    Descend::Walk => check_list(items, 0).map_err(|reason| self.invalid(reason)),
                    Descend::Skip => Ok(()),
                },
            },
            Value::Object(map) if map.is_empty() => self.write(TreeWrite::EmptyMap),
            Value::Object(map) => match marker(map).map_err(|reason| self.invalid(reason))? {
                None => self.map(map, keys, None),
                Some(NULL) => self.write(TreeWrite::Set(value)),
                Some(DELETE) => self.write(TreeWrite::Delete),
                Some(_) => self.replace(&map[REPLACE], keys),
            },
        }
    }

    fn replace(&mut self, value: &'a Value, keys: Option<&ListKeys<'a>>) -> Result<(), ResolutionFailure> {
        if value.get(REPLACE).is_some() {
            return Err(self.invalid("$replace inside $replace"));
        }
        match (self.visit)(&self.path, TreeWrite::Replace(value))? {
            Descend::Walk => self.value(value, keys),
            Descend::Skip => Ok(()),
        }
    }

    /// Returns how the elements of the list at the current path are identified, or `None` if it is not keyed.
    fn naming(&self, items: &[Value], keys: Option<&ListKeys<'a>>) -> Option<Naming<'a>> {
        match self.path[..] {
            [PathStep::Object(_), .., PathStep::Key(list)] => {
                objects::is_keyed(list, items).then_some(Naming::Kubernetes(list))
            }
            _ => keys?.key_field.map(Naming::Declared),
        }
    }

    fn keyed(
        &mut self,
        items: &'a [Value],
        keys: Option<&ListKeys<'a>>,
        naming: Naming<'a>,
    ) -> Result<(), ResolutionFailure> {
        if items.is_empty() {
            return self.write(TreeWrite::EmptyList);
        }
        let mut seen = BTreeSet::new();
        for (index, item) in items.iter().enumerate() {
            let fault = |message: String| {
                ResolutionFailure::new("KeyedList", format!("element {index} {message}"))
                    .at(print(&self.path))
            };
            let (key_field, name) = match naming {
                Naming::Declared(key_field) => (key_field, item.get(key_field).and_then(key_name)),
                Naming::Kubernetes(list) => objects::element_of(list, item)
                    .map_or(("name", None), |(field, name)| (field, Some(name))),
            };
            let Value::Object(map) = item else {
                return Err(fault(format!(
                    "is {}, not a map with the key {key_field:?}",
                    type_with_article(item)
                )));
            };
            let key = map.get(key_field).ok_or_else(|| fault(format!("has no key {key_field:?}")))?;
            let has_protocol = matches!(naming, Naming::Kubernetes("ports")) && map.contains_key("protocol");
            let name = name
                .ok_or_else(|| fault(format!("has {} as its key {key_field:?}", type_with_article(key))))?;
            if !seen.insert(name.clone()) {
                return Err(fault(format!("repeats the key {key_field}={name}")));
            }
            let keys = keys.and_then(|keys| keys.children.get(name.as_ref()));
            self.path.push(PathStep::Element(Element { index, name, key_field, key }));
            match map.get(DELETE) {
                Some(Value::Bool(true)) if map.len() == 2 + usize::from(has_protocol) => {
                    self.write(TreeWrite::Delete)?
                }
                Some(_) => {
                    return Err(self.invalid("an element is deleted by its key and $delete: true alone"));
                }
                None if map.contains_key(NULL) || map.contains_key(REPLACE) => {
                    return Err(self.invalid(
                        "$null and $replace must be nested under a key, not used as elements of a keyed list",
                    ));
                }
                None if map.len() == 1 => self.write(TreeWrite::EmptyMap)?,
                None => self.map(map, keys, Some(key_field))?,
            }
            self.path.pop();
        }
        Ok(())
    }

    fn write(&mut self, write: TreeWrite<'a>) -> Result<(), ResolutionFailure> {
        (self.visit)(&self.path, write).map(|_| ())
    }

    fn invalid(&self, message: impl Into<String>) -> ResolutionFailure {
        ResolutionFailure::new("InvalidValues", message).at(print(&self.path))
    }
}

/// Returns the name of an element. Only strings and integers are valid keys, so that their printed forms stay
/// distinct.
pub(super) fn key_name(key: &Value) -> Option<Cow<'_, str>> {
    match key {
        Value::String(text) => Some(Cow::Borrowed(text)),
        Value::Number(number) if !number.is_f64() => Some(Cow::Owned(number.to_string())),
        _ => None,
    }
}

/// Returns the marker in a map, if any. A marker with other keys beside it is an error.
fn marker(map: &Map<String, Value>) -> Result<Option<&'static str>, String> {
    let Some(marker) = [DELETE, NULL, REPLACE].into_iter().find(|marker| map.contains_key(*marker)) else {
        return Ok(None);
    };
    if map.len() > 1 {
        return Err(format!("{marker} must be the only key in its map"));
    }
    if marker != REPLACE && map[marker] != Value::Bool(true) {
        return Err(format!("{marker} accepts only the value true"));
    }
    Ok(Some(marker))
}

/// Checks the contents of a list that is not keyed. Only the marker `$null` is valid there.
fn check_list(items: &[Value], depth: usize) -> Result<(), String> {
    items.iter().try_for_each(|item| check_inside_list(item, depth + 1))
}

fn check_inside_list(value: &Value, depth: usize) -> Result<(), String> {
    if depth > PATH_DEPTH_MAX {
        return Err(format!("nested deeper than {PATH_DEPTH_MAX} levels"));
    }
    match value {
        Value::Null => Err("null in a list; write {$null: true}".into()),
        Value::Array(items) => check_list(items, depth),
        Value::Object(map) => match map.keys().find(|key| matches!(key.as_str(), DELETE | REPLACE)) {
            Some(marker) => Err(format!("{marker} in a list that is not keyed; declare it in listKeys")),
            None => {
                marker(map)?;
                map.values()
                    .filter(|_| !map.contains_key(NULL))
                    .try_for_each(|v| check_inside_list(v, depth + 1))
            }
        },
        Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
    }
}

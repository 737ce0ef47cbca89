//! The tree into which resolution merges the layers.
//!
//! Leaves borrow from the resources and store the layer that wrote them. Nothing is cloned until the result
//! is rendered. Maps and scalars merge as in RFC 7396. Keyed lists merge by element.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::ResolutionFailure;
use super::path::print_keys;
use super::writes::{Element, PathStep, TreeWrite, key_name, print};
use crate::schema::objects::element_of;
use crate::schema::values::{DELETE, NULL};

/// The merged values and Kubernetes objects of all layers, before rendering.
#[derive(Debug, Default)]
pub(super) struct MergeTree<'a> {
    root: NodeSlot<'a>,
    objects: NodeSlot<'a>,
    /// The paths within objects that a layer removed or replaced, each with that layer's index.
    cuts: Vec<(Vec<PathStep<'a>>, usize)>,
}

/// The value at one path, or `None` after a removal.
type NodeSlot<'a> = Option<MergeNode<'a>>;

#[derive(Debug)]
enum MergeNode<'a> {
    Map(BTreeMap<&'a str, NodeSlot<'a>>),
    Keyed(KeyedList<'a>),
    Leaf { value: &'a Value, layer: usize },
}

/// A keyed list. Every element, even a removed one, keeps the position of its first appearance.
#[derive(Debug, Default)]
struct KeyedList<'a> {
    elements: Vec<KeyedEntry<'a>>,
    index_by_name: BTreeMap<Cow<'a, str>, usize>,
}

/// An element of a keyed list, with the layer in which it first appeared.
#[derive(Debug)]
struct KeyedEntry<'a> {
    element: Element<'a>,
    layer: usize,
    slot: NodeSlot<'a>,
}

/// Converts a leaf to its final value.
pub(super) trait RenderLeaf {
    /// Renders one scalar. `layer` is the layer that wrote it, and `path` is for error messages.
    fn scalar(&mut self, value: &Value, layer: usize, path: &[&str]) -> Result<Value, ResolutionFailure>;

    /// Returns whether Kubernetes objects are being rendered, rather than values.
    fn is_object(&self) -> bool;
}

impl<'a> MergeTree<'a> {
    /// Applies one write of a layer. Fails if a map would silently become another type, or the reverse.
    pub(super) fn apply(
        &mut self,
        path: &[PathStep<'a>],
        write: TreeWrite<'a>,
        layer: usize,
    ) -> Result<(), ResolutionFailure> {
        let Some((last, parents)) = path.split_last() else { return Ok(()) };
        let is_object = matches!(path, [PathStep::Object(_), ..]);
        if is_object && matches!(write, TreeWrite::Delete | TreeWrite::Replace(_)) {
            self.cuts.push((path.to_vec(), layer));
        }
        let mut slot = if is_object { &mut self.objects } else { &mut self.root };
        for (depth, step) in parents.iter().enumerate() {
            slot = slot_below(slot, step, layer).map_err(|clash| clash.at(print(&path[..depth])))?;
        }
        if let (TreeWrite::Delete, PathStep::Element(element)) = (write, last) {
            // Removing an absent element must not reserve a position for it.
            let list = keyed(slot).map_err(|clash| clash.at(print(parents)))?;
            if let Some(entry) = list.index_by_name.get(&element.name) {
                list.elements[*entry].slot = None;
            }
            return Ok(());
        }
        let slot = slot_below(slot, last, layer).map_err(|clash| clash.at(print(parents)))?;
        write_slot(slot, write, layer).map_err(|clash| clash.at(print(path)))
    }

    /// Renders the tree. The root is a map even if no layer wrote anything.
    pub(super) fn render(&self, render: &mut impl RenderLeaf) -> Result<Value, ResolutionFailure> {
        match &self.root {
            Some(node) => render_node(node, &mut Vec::new(), render),
            None => Ok(Value::Object(Map::new())),
        }
    }

    /// Renders the Kubernetes objects by key.
    ///
    /// An object may patch a manifest, which resolution does not see. Its `$delete` therefore lists the paths to remove
    /// from the manifest before the other fields are merged in. `true` removes the whole manifest.
    pub(super) fn render_objects(&self, render: &mut impl RenderLeaf) -> Result<Value, ResolutionFailure> {
        let Some(node) = &self.objects else { return Ok(Value::Object(Map::new())) };
        let mut objects = render_node(node, &mut Vec::new(), render)?;
        let mut cuts = BTreeSet::new();
        for (path, layer) in &self.cuts {
            let written: Vec<&str> = path.iter().map(PathStep::name).collect();
            let mut name = |step: &PathStep<'_>| match step {
                PathStep::Key(key) | PathStep::Object(key) => Ok((*key).to_owned()),
                PathStep::Element(element) => render
                    .scalar(&Value::from(element.name.as_ref()), *layer, &written)
                    .map(|name| name.as_str().map_or_else(|| name.to_string(), str::to_owned)),
            };
            cuts.insert(path.iter().map(&mut name).collect::<Result<Vec<_>, _>>()?);
        }
        let mut above: Option<&[String]> = None;
        for cut in &cuts {
            let Some((key, below)) = cut.split_first() else { continue };
            if above.is_some_and(|above| cut.starts_with(above)) {
                continue;
            }
            above = Some(cut);
            let path = Value::from(print_keys(below.iter().map(String::as_str)));
            match &mut objects[key][DELETE] {
                removed if below.is_empty() => *removed = Value::Bool(true),
                Value::Array(paths) => paths.push(path),
                removed => *removed = Value::Array(vec![path]),
            }
        }
        Ok(objects)
    }

    /// Returns whether a path refers to a Kubernetes object. If the values have its first key too, it refers to the
    /// value.
    pub(super) fn is_object(&self, keys: &[String]) -> bool {
        let has = |root: &NodeSlot<'_>| matches!((root, keys.first()), (Some(MergeNode::Map(map)), Some(key)) if map.contains_key(key.as_str()));
        has(&self.objects) && !has(&self.root)
    }

    fn root_of(&self, keys: &[String]) -> Option<&MergeNode<'a>> {
        if self.is_object(keys) { self.objects.as_ref() } else { self.root.as_ref() }
    }

    /// Returns the layer that set the key of an element, if `keys` leads to such a key.
    pub(super) fn key_layer(&self, keys: &[String]) -> Option<usize> {
        let (field, above) = keys.split_last()?;
        let mut slot = self.root_of(keys);
        let mut element = None;
        for key in above {
            (slot, element) = match slot? {
                MergeNode::Map(map) => (map.get(key.as_str())?.as_ref(), None),
                MergeNode::Keyed(list) => {
                    let entry = &list.elements[*list.index_by_name.get(key.as_str())?];
                    (entry.slot.as_ref(), Some(entry))
                }
                MergeNode::Leaf { .. } => return None,
            };
        }
        element.filter(|entry| slot.is_some() && entry.element.key_field == field).map(|entry| entry.layer)
    }

    /// Renders the value at a path, which names elements by their keys as written. Returns `None` if there is
    /// no value.
    pub(super) fn render_at<'t>(
        &'t self,
        keys: &'t [String],
        render: &mut impl RenderLeaf,
    ) -> Result<Option<Value>, ResolutionFailure> {
        let mut slot = self.root_of(keys);
        let mut element = None;
        let mut path: Vec<&str> = Vec::with_capacity(keys.len());
        for key in keys {
            if let Some(KeyedEntry { element, layer, .. }) = element
                .filter(|entry: &&KeyedEntry<'_>| entry.slot.is_some() && entry.element.key_field == key)
            {
                return render.scalar(element.key, *layer, &path).map(Some);
            }
            (slot, element) = match slot {
                Some(MergeNode::Map(map)) => (map.get(key.as_str()).and_then(Option::as_ref), None),
                Some(MergeNode::Keyed(list)) => {
                    let entry = list.index_by_name.get(key.as_str()).map(|entry| &list.elements[*entry]);
                    (entry.and_then(|entry| entry.slot.as_ref()), entry)
                }
                Some(MergeNode::Leaf { .. }) | None => return Ok(None),
            };
            path.push(key);
        }
        match (slot, element) {
            (_, Some(entry)) => entry.render(&mut path, render),
            (Some(node), None) => render_node(node, &mut path, render).map(Some),
            (None, None) => Ok(None),
        }
    }
}

fn slot_below<'t, 'a>(
    slot: &'t mut NodeSlot<'a>,
    step: &PathStep<'a>,
    layer: usize,
) -> Result<&'t mut NodeSlot<'a>, ResolutionFailure> {
    match step {
        PathStep::Key(key) | PathStep::Object(key) => {
            let node = slot.get_or_insert_with(|| MergeNode::Map(BTreeMap::new()));
            match node {
                MergeNode::Map(map) => Ok(map.entry(key).or_default()),
                MergeNode::Keyed(_) => Err(clash("a list", "a map")),
                MergeNode::Leaf { value, .. } => Err(clash(noun(value), "a map")),
            }
        }
        PathStep::Element(element) => keyed(slot).map(|list| list.slot_for(element, layer)),
    }
}

/// Returns the keyed list in a slot, and creates it if the slot is empty or contains a leaf.
fn keyed<'t, 'a>(slot: &'t mut NodeSlot<'a>) -> Result<&'t mut KeyedList<'a>, ResolutionFailure> {
    if let None | Some(MergeNode::Leaf { .. }) = slot {
        *slot = Some(MergeNode::Keyed(KeyedList::default()));
    }
    match slot {
        Some(MergeNode::Keyed(list)) => Ok(list),
        _ => Err(clash("a map", "a list")),
    }
}

fn write_slot<'a>(
    slot: &mut NodeSlot<'a>,
    write: TreeWrite<'a>,
    layer: usize,
) -> Result<(), ResolutionFailure> {
    match (write, slot.as_ref()) {
        (TreeWrite::Delete | TreeWrite::Replace(_), _) => *slot = None,
        (TreeWrite::Set(value), Some(MergeNode::Map(_))) => return Err(clash("a map", noun(value))),
        (TreeWrite::Set(value), _) => *slot = Some(MergeNode::Leaf { value, layer }),
        (TreeWrite::EmptyMap, Some(MergeNode::Map(_)))
        | (TreeWrite::EmptyList, Some(MergeNode::Keyed(_))) => {}
        (TreeWrite::EmptyMap, None) => *slot = Some(MergeNode::Map(BTreeMap::new())),
        (TreeWrite::EmptyMap, Some(MergeNode::Keyed(_))) => return Err(clash("a list", "a map")),
        (TreeWrite::EmptyMap, Some(MergeNode::Leaf { value, .. })) => {
            return Err(clash(noun(value), "a map"));
        }
        (TreeWrite::EmptyList, Some(MergeNode::Map(_))) => return Err(clash("a map", "a list")),
        (TreeWrite::EmptyList, None | Some(MergeNode::Leaf { .. })) => {
            *slot = Some(MergeNode::Keyed(KeyedList::default()))
        }
    }
    Ok(())
}

impl<'a> KeyedList<'a> {
    fn slot_for(&mut self, element: &Element<'a>, layer: usize) -> &mut NodeSlot<'a> {
        let entry = *self.index_by_name.entry(element.name.clone()).or_insert_with(|| {
            self.elements.push(KeyedEntry { element: element.clone(), layer, slot: None });
            self.elements.len() - 1
        });
        &mut self.elements[entry].slot
    }

    fn render<'t>(
        &'t self,
        path: &mut Vec<&'t str>,
        render: &mut impl RenderLeaf,
    ) -> Result<Value, ResolutionFailure> {
        let mut out = Vec::new();
        let mut seen = BTreeSet::new();
        for entry in &self.elements {
            path.push(&entry.element.name);
            let item = entry.render(path, render)?;
            path.pop();
            let Some(item) = item else { continue };
            // Substituted variables may make two keys equal, or a key invalid.
            let field = entry.element.key_field;
            let key = &item[entry.element.key_field];
            let of_kubernetes =
                path.last().filter(|_| render.is_object()).and_then(|list| element_of(list, &item));
            if !of_kubernetes
                .map(|(_, name)| name)
                .or_else(|| key_name(key))
                .is_some_and(|name| seen.insert(name.into_owned()))
            {
                let message = format!("{key} is not a valid key {field:?}, or is the key of another element");
                return Err(ResolutionFailure::new("KeyedList", message).at(print_keys(path.iter().copied())));
            }
            out.push(item);
        }
        Ok(Value::Array(out))
    }
}

impl KeyedEntry<'_> {
    /// Renders the element with its key. Returns `None` for a removed element.
    fn render<'t>(
        &'t self,
        path: &mut Vec<&'t str>,
        render: &mut impl RenderLeaf,
    ) -> Result<Option<Value>, ResolutionFailure> {
        let Some(node) = &self.slot else { return Ok(None) };
        let mut item = render_node(node, path, render)?;
        if let Value::Object(map) = &mut item {
            let key = render.scalar(self.element.key, self.layer, path)?;
            map.insert(self.element.key_field.to_owned(), key);
        }
        Ok(Some(item))
    }
}

fn render_node<'t>(
    node: &'t MergeNode<'_>,
    path: &mut Vec<&'t str>,
    render: &mut impl RenderLeaf,
) -> Result<Value, ResolutionFailure> {
    match node {
        MergeNode::Leaf { value, layer } => literal(value, *layer, path, render),
        MergeNode::Map(map) => {
            let mut out = Map::new();
            for (key, slot) in map {
                if let Some(child) = slot {
                    path.push(key);
                    out.insert((*key).to_owned(), render_node(child, path, render)?);
                    path.pop();
                }
            }
            Ok(Value::Object(out))
        }
        MergeNode::Keyed(list) => list.render(path, render),
    }
}

/// Renders a leaf: `{$null: true}` becomes null, and variables in strings are substituted.
fn literal(
    value: &Value,
    layer: usize,
    path: &[&str],
    render: &mut impl RenderLeaf,
) -> Result<Value, ResolutionFailure> {
    match value {
        Value::Object(map) if map.contains_key(NULL) => Ok(Value::Null),
        Value::Object(map) => {
            let entries =
                map.iter().map(|(key, item)| Ok((key.clone(), literal(item, layer, path, render)?)));
            entries.collect::<Result<Map<_, _>, _>>().map(Value::Object)
        }
        Value::Array(items) => {
            let items = items.iter().map(|item| literal(item, layer, path, render));
            items.collect::<Result<Vec<_>, _>>().map(Value::Array)
        }
        scalar => render.scalar(scalar, layer, path),
    }
}

fn clash(below: &str, above: &str) -> ResolutionFailure {
    ResolutionFailure::new(
        "TypeChange",
        format!(
            "a lower layer holds {below}, this one writes {above}; to replace the value, write {{$replace: …}}"
        ),
    )
}

fn noun(value: &Value) -> &'static str {
    match value {
        Value::Array(_) => "a list",
        Value::Object(_) | Value::Null => "a null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
    }
}

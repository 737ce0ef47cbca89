//! The tree into which resolution merges the layers.
//!
//! Leaves borrow from the resources and store the layer that wrote them. Nothing is cloned until the result
//! is rendered. Maps and scalars merge as in RFC 7396. Keyed lists merge by element.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::Failure;
use super::path::print_keys;
use super::writes::{Element, Step, Write, key_name, print};
use crate::schema::objects::element_of;
use crate::schema::values::{DELETE, NULL};

/// The merged values and Kubernetes objects of all layers, before rendering.
#[derive(Debug, Default)]
pub(super) struct Tree<'a> {
    root: Slot<'a>,
    objects: Slot<'a>,
    /// The paths within objects that a layer removed or replaced, each with that layer's index.
    cuts: Vec<(Vec<Step<'a>>, usize)>,
}

/// The value at one path, or `None` after a removal.
type Slot<'a> = Option<Node<'a>>;

#[derive(Debug)]
enum Node<'a> {
    Map(BTreeMap<&'a str, Slot<'a>>),
    Keyed(Keyed<'a>),
    Leaf { value: &'a Value, layer: usize },
}

/// A keyed list. Every element, even a removed one, keeps the position of its first appearance.
#[derive(Debug, Default)]
struct Keyed<'a> {
    elements: Vec<Place<'a>>,
    places: BTreeMap<Cow<'a, str>, usize>,
}

/// An element of a keyed list, with the layer in which it first appeared.
#[derive(Debug)]
struct Place<'a> {
    element: Element<'a>,
    layer: usize,
    slot: Slot<'a>,
}

/// Converts a leaf to its final value.
pub(super) trait Render {
    /// Renders one scalar. `layer` is the layer that wrote it, and `path` is for error messages.
    fn scalar(&mut self, value: &Value, layer: usize, path: &[&str]) -> Result<Value, Failure>;

    /// Returns whether Kubernetes objects are being rendered, rather than values.
    fn is_object(&self) -> bool;
}

impl<'a> Tree<'a> {
    /// Applies one write of a layer. Fails if a map would silently become another type, or the reverse.
    pub(super) fn apply(&mut self, path: &[Step<'a>], write: Write<'a>, layer: usize) -> Result<(), Failure> {
        let Some((last, parents)) = path.split_last() else { return Ok(()) };
        let is_object = matches!(path, [Step::Object(_), ..]);
        if is_object && matches!(write, Write::Delete | Write::Replace(_)) {
            self.cuts.push((path.to_vec(), layer));
        }
        let mut slot = if is_object { &mut self.objects } else { &mut self.root };
        for (depth, step) in parents.iter().enumerate() {
            slot = slot_below(slot, step, layer).map_err(|clash| clash.at(print(&path[..depth])))?;
        }
        if let (Write::Delete, Step::Element(element)) = (write, last) {
            // Removing an absent element must not reserve a position for it.
            let list = keyed(slot).map_err(|clash| clash.at(print(parents)))?;
            if let Some(place) = list.places.get(&element.name) {
                list.elements[*place].slot = None;
            }
            return Ok(());
        }
        let slot = slot_below(slot, last, layer).map_err(|clash| clash.at(print(parents)))?;
        write_slot(slot, write, layer).map_err(|clash| clash.at(print(path)))
    }

    /// Renders the tree. The root is a map even if no layer wrote anything.
    pub(super) fn render(&self, render: &mut impl Render) -> Result<Value, Failure> {
        match &self.root {
            Some(node) => render_node(node, &mut Vec::new(), render),
            None => Ok(Value::Object(Map::new())),
        }
    }

    /// Renders the Kubernetes objects by key.
    ///
    /// An object may patch a manifest, which resolution does not see. Its `$delete` therefore lists the paths to remove
    /// from the manifest before the other fields are merged in. `true` removes the whole manifest.
    pub(super) fn render_objects(&self, render: &mut impl Render) -> Result<Value, Failure> {
        let Some(node) = &self.objects else { return Ok(Value::Object(Map::new())) };
        let mut objects = render_node(node, &mut Vec::new(), render)?;
        let mut cuts = BTreeSet::new();
        for (path, layer) in &self.cuts {
            let written: Vec<&str> = path.iter().map(Step::name).collect();
            let mut name = |step: &Step<'_>| match step {
                Step::Key(key) | Step::Object(key) => Ok((*key).to_owned()),
                Step::Element(element) => render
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
        let has = |root: &Slot<'_>| matches!((root, keys.first()), (Some(Node::Map(map)), Some(key)) if map.contains_key(key.as_str()));
        has(&self.objects) && !has(&self.root)
    }

    fn root_of(&self, keys: &[String]) -> Option<&Node<'a>> {
        if self.is_object(keys) { self.objects.as_ref() } else { self.root.as_ref() }
    }

    /// Returns the layer that set the key of an element, if `keys` leads to such a key.
    pub(super) fn key_layer(&self, keys: &[String]) -> Option<usize> {
        let (field, above) = keys.split_last()?;
        let mut slot = self.root_of(keys);
        let mut element = None;
        for key in above {
            (slot, element) = match slot? {
                Node::Map(map) => (map.get(key.as_str())?.as_ref(), None),
                Node::Keyed(list) => {
                    let place = &list.elements[*list.places.get(key.as_str())?];
                    (place.slot.as_ref(), Some(place))
                }
                Node::Leaf { .. } => return None,
            };
        }
        element.filter(|place| slot.is_some() && place.element.key_field == field).map(|place| place.layer)
    }

    /// Renders the value at a path, which names elements by their keys as written. Returns `None` if there is
    /// no value.
    pub(super) fn render_at<'t>(
        &'t self,
        keys: &'t [String],
        render: &mut impl Render,
    ) -> Result<Option<Value>, Failure> {
        let mut slot = self.root_of(keys);
        let mut element = None;
        let mut path: Vec<&str> = Vec::with_capacity(keys.len());
        for key in keys {
            if let Some(Place { element, layer, .. }) =
                element.filter(|place: &&Place<'_>| place.slot.is_some() && place.element.key_field == key)
            {
                return render.scalar(element.key, *layer, &path).map(Some);
            }
            (slot, element) = match slot {
                Some(Node::Map(map)) => (map.get(key.as_str()).and_then(Option::as_ref), None),
                Some(Node::Keyed(list)) => {
                    let place = list.places.get(key.as_str()).map(|place| &list.elements[*place]);
                    (place.and_then(|place| place.slot.as_ref()), place)
                }
                Some(Node::Leaf { .. }) | None => return Ok(None),
            };
            path.push(key);
        }
        match (slot, element) {
            (_, Some(place)) => place.render(&mut path, render),
            (Some(node), None) => render_node(node, &mut path, render).map(Some),
            (None, None) => Ok(None),
        }
    }
}

fn slot_below<'t, 'a>(
    slot: &'t mut Slot<'a>,
    step: &Step<'a>,
    layer: usize,
) -> Result<&'t mut Slot<'a>, Failure> {
    match step {
        Step::Key(key) | Step::Object(key) => {
            let node = slot.get_or_insert_with(|| Node::Map(BTreeMap::new()));
            match node {
                Node::Map(map) => Ok(map.entry(key).or_default()),
                Node::Keyed(_) => Err(clash("a list", "a map")),
                Node::Leaf { value, .. } => Err(clash(noun(value), "a map")),
            }
        }
        Step::Element(element) => keyed(slot).map(|list| list.place(element, layer)),
    }
}

/// Returns the keyed list in a slot, and creates it if the slot is empty or contains a leaf.
fn keyed<'t, 'a>(slot: &'t mut Slot<'a>) -> Result<&'t mut Keyed<'a>, Failure> {
    if let None | Some(Node::Leaf { .. }) = slot {
        *slot = Some(Node::Keyed(Keyed::default()));
    }
    match slot {
        Some(Node::Keyed(list)) => Ok(list),
        _ => Err(clash("a map", "a list")),
    }
}

fn write_slot<'a>(slot: &mut Slot<'a>, write: Write<'a>, layer: usize) -> Result<(), Failure> {
    match (write, slot.as_ref()) {
        (Write::Delete | Write::Replace(_), _) => *slot = None,
        (Write::Set(value), Some(Node::Map(_))) => return Err(clash("a map", noun(value))),
        (Write::Set(value), _) => *slot = Some(Node::Leaf { value, layer }),
        (Write::EmptyMap, Some(Node::Map(_))) | (Write::EmptyList, Some(Node::Keyed(_))) => {}
        (Write::EmptyMap, None) => *slot = Some(Node::Map(BTreeMap::new())),
        (Write::EmptyMap, Some(Node::Keyed(_))) => return Err(clash("a list", "a map")),
        (Write::EmptyMap, Some(Node::Leaf { value, .. })) => return Err(clash(noun(value), "a map")),
        (Write::EmptyList, Some(Node::Map(_))) => return Err(clash("a map", "a list")),
        (Write::EmptyList, None | Some(Node::Leaf { .. })) => *slot = Some(Node::Keyed(Keyed::default())),
    }
    Ok(())
}

impl<'a> Keyed<'a> {
    fn place(&mut self, element: &Element<'a>, layer: usize) -> &mut Slot<'a> {
        let place = *self.places.entry(element.name.clone()).or_insert_with(|| {
            self.elements.push(Place { element: element.clone(), layer, slot: None });
            self.elements.len() - 1
        });
        &mut self.elements[place].slot
    }

    fn render<'t>(&'t self, path: &mut Vec<&'t str>, render: &mut impl Render) -> Result<Value, Failure> {
        let mut out = Vec::new();
        let mut seen = BTreeSet::new();
        for place in &self.elements {
            path.push(&place.element.name);
            let item = place.render(path, render)?;
            path.pop();
            let Some(item) = item else { continue };
            // Substituted variables may make two keys equal, or a key invalid.
            let field = place.element.key_field;
            let key = &item[place.element.key_field];
            let of_kubernetes =
                path.last().filter(|_| render.is_object()).and_then(|list| element_of(list, &item));
            if !of_kubernetes
                .map(|(_, name)| name)
                .or_else(|| key_name(key))
                .is_some_and(|name| seen.insert(name.into_owned()))
            {
                let message = format!("{key} is no key {field:?}, or the key of another element");
                return Err(Failure::new("KeyedList", message).at(print_keys(path.iter().copied())));
            }
            out.push(item);
        }
        Ok(Value::Array(out))
    }
}

impl Place<'_> {
    /// Renders the element with its key. Returns `None` for a removed element.
    fn render<'t>(
        &'t self,
        path: &mut Vec<&'t str>,
        render: &mut impl Render,
    ) -> Result<Option<Value>, Failure> {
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
    node: &'t Node<'_>,
    path: &mut Vec<&'t str>,
    render: &mut impl Render,
) -> Result<Value, Failure> {
    match node {
        Node::Leaf { value, layer } => literal(value, *layer, path, render),
        Node::Map(map) => {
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
        Node::Keyed(list) => list.render(path, render),
    }
}

/// Renders a leaf: `{$null: true}` becomes null, and variables in strings are substituted.
fn literal(value: &Value, layer: usize, path: &[&str], render: &mut impl Render) -> Result<Value, Failure> {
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

fn clash(below: &str, above: &str) -> Failure {
    Failure::new(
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

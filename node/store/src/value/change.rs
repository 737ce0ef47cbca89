//! Applies what a program changed to a stored value: a three-way merge of the stored node with the program's value
//! before and after the change.
//!
//! Whatever the program left as it was keeps its stored form, including fields that its type does not declare. An
//! object keeps its stored layout unless the new value needs another one.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;

use super::context::{Baseline, Location, MergedType, ReadOrigin};
use super::encode::{Encoded, Fields, Shape};
use super::{Children, ObjectKind, ValueNode};
use crate::merged::{Counter, Text};

/// Stored fields that the program's structs were seen to ignore, each with the struct's name.
pub(crate) type IgnoredFields = BTreeSet<(&'static str, String)>;

/// State of the three-way merge of one value into its stored form.
pub(crate) struct ValueMerge<'a> {
    /// Unique name under which this store adds to counters and edits texts until it is closed.
    pub(crate) writer: &'a str,
    /// Stored fields that the program's types do not declare, which a write without a previous read must keep.
    pub(crate) ignored: &'a IgnoredFields,
    /// The new baselines of the merged types in the value, which take effect once the write is committed.
    pub(crate) baselines: Vec<(ReadOrigin, Baseline)>,
}

/// A position in the value, with what is stored there and what the program read there.
#[derive(Clone, Copy)]
pub(crate) struct ValueSlot<'a> {
    pub(crate) stored: Option<&'a ValueNode>,
    pub(crate) before: Option<&'a Encoded>,
    pub(crate) location: Location,
    pub(crate) nesting: Nesting,
}

/// What contains a value, which decides whether an object is split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nesting {
    /// The entry itself or a struct, from which the value cannot be removed.
    Field,
    /// A map, a list or an option.
    Element,
    /// A register.
    Register,
}

impl<'a> ValueSlot<'a> {
    /// A new position within a register.
    pub(super) const NEW: Self =
        Self { stored: None, before: None, location: Location::NOWHERE, nesting: Nesting::Register };

    pub(super) fn child(self, key: &str, stored: Option<&'a ValueNode>, nesting: Nesting) -> Self {
        let before = self.before.and_then(Encoded::fields).and_then(|fields| fields.get(key));
        let nesting = if self.nesting == Nesting::Register { self.nesting } else { nesting };
        Self { stored, before, location: self.location.child(key), nesting }
    }

    /// Returns the baseline of a merged type if it was read at this very position.
    pub(crate) fn baseline(self, source: Option<&ReadOrigin>) -> Option<Baseline> {
        source.filter(|source| source.is_at(self.location) && self.stored.is_some()).map(ReadOrigin::baseline)
    }
}

impl Encoded {
    /// Returns the value as it would be stored where there was none.
    pub(crate) fn to_node(&self) -> ValueNode {
        ValueMerge { writer: "0000000000000000", ignored: &IgnoredFields::new(), baselines: vec![] }
            .apply(ValueSlot::NEW, self)
    }
}

impl ValueMerge<'_> {
    /// Returns what a slot holds after the program has set it to `after`.
    pub(crate) fn apply(&mut self, slot: ValueSlot<'_>, after: &Encoded) -> ValueNode {
        if let Some(stored) = slot.stored.filter(|_| slot.before == Some(after)) {
            return stored.clone();
        }
        match (after, slot.stored) {
            (Encoded::Scalar(Value::Number(number)), Some(ValueNode::Object(ObjectKind::Counter, _)))
                if number.is_i64() =>
            {
                Counter::new(number.as_i64().unwrap_or(0)).apply(self, slot)
            }
            (Encoded::Scalar(Value::String(new)), Some(ValueNode::Object(ObjectKind::Text, _))) => {
                Text::new(new).apply(self, slot)
            }
            (Encoded::Scalar(scalar), _) => ValueNode::Scalar(scalar.clone()),
            (Encoded::Skipped, _) => ValueNode::NULL,
            (Encoded::Some(inner), _) => self.some(slot, inner),
            (Encoded::Sequence(items), Some(ValueNode::Object(ObjectKind::Set, _))) => {
                self.set_of_items(slot, items)
            }
            (Encoded::Sequence(items), Some(ValueNode::Object(ObjectKind::List, stored))) => {
                self.list_of_items(slot, stored, &Vec::from_iter(items))
            }
            (Encoded::Sequence(items), _) => self.sequence(slot, items),
            (Encoded::Object(shape, fields), _) => self.object(slot, *shape, fields, after.has_merged()),
            (Encoded::Merged(MergedType::Counter(counter), _), _) => counter.apply(self, slot),
            (Encoded::Merged(MergedType::Text(text), _), _) => text.apply(self, slot),
            (Encoded::Merged(MergedType::Set(source), keys), _) => {
                self.set(slot, source.as_ref(), keys.keys())
            }
            (Encoded::Merged(MergedType::List(source), elements), _) => {
                self.list(slot, source.as_ref(), elements)
            }
            (Encoded::Merged(MergedType::Map(source), elements), _) => {
                let stored =
                    slot.stored.filter(|node| matches!(node, ValueNode::Object(kind, _) if kind.is_plain()));
                let stored = stored.and_then(ValueNode::children).cloned().unwrap_or_default();
                let read =
                    slot.baseline(source.as_ref()).and_then(|baseline| baseline.node.children().cloned());
                let kind =
                    if slot.nesting == Nesting::Register { ObjectKind::Whole } else { ObjectKind::Split };
                let source = source.as_ref().filter(|_| read.is_some());
                self.keyed(slot, kind, (source, read.as_ref().unwrap_or(&stored)), &stored, elements)
            }
        }
    }

    /// Returns whether setting a slot to `after` would change nothing.
    pub(super) fn is_unchanged(&self, slot: ValueSlot<'_>, after: &Encoded) -> bool {
        match slot.before {
            Some(before) => before == after,
            None => slot.stored == Some(&ValueMerge { baselines: vec![], ..*self }.apply(slot, after)),
        }
    }

    fn some(&mut self, slot: ValueSlot<'_>, inner: &Encoded) -> ValueNode {
        let stored = match slot.stored {
            Some(ValueNode::Some(inner)) => Some(&**inner),
            stored => stored,
        };
        let before = match slot.before {
            Some(Encoded::Some(inner)) => Some(&**inner),
            _ => None,
        };
        let nesting = if slot.nesting == Nesting::Field { Nesting::Element } else { slot.nesting };
        match self.apply(ValueSlot { stored, before, nesting, ..slot }, inner) {
            node @ (ValueNode::Scalar(Value::Null) | ValueNode::Some(_)) => ValueNode::Some(Arc::new(node)),
            node => node,
        }
    }

    fn object(&mut self, slot: ValueSlot<'_>, shape: Shape, fields: &Fields, has_merged: bool) -> ValueNode {
        let none = Children::new();
        let (stored_kind, stored) = match slot.stored {
            Some(ValueNode::Object(kind, children)) if kind.is_plain() => (Some(*kind), &**children),
            _ => (None, &none),
        };
        let before = slot.before.and_then(Encoded::fields).filter(|_| stored_kind.is_some());
        let slot = ValueSlot { before: slot.before.filter(|_| before.is_some()), ..slot };
        let is_unknown = |key: &String| match (before, shape) {
            (Some(before), _) => !before.contains_key(key),
            (None, Shape::Struct(name)) => self.ignored.contains(&(name, key.clone())),
            (None, Shape::Map | Shape::Atomic) => false,
        };
        let (unknown, lost): (Vec<_>, Vec<_>) =
            stored.keys().filter(|key| !fields.contains_key(*key)).partition(|key| is_unknown(key));
        let is_replaced = shape != Shape::Map && !lost.is_empty();
        let kind = layout(slot, shape, is_replaced, has_merged);
        let nesting = match shape {
            _ if kind != ObjectKind::Split => Nesting::Register,
            Shape::Map => Nesting::Element,
            Shape::Struct(_) | Shape::Atomic => Nesting::Field,
        };
        let kept = unknown.into_iter().filter(|_| !is_replaced || shape != Shape::Atomic);
        let mut children: Children = kept.map(|key| (key.clone(), stored[key].clone())).collect();
        for (key, field) in fields {
            let child = slot.child(key, stored.get(key), nesting);
            match child.stored {
                // The program has filled in a default, or has left out one that is stored.
                None if child.before == Some(field) && !is_replaced => {}
                Some(stored) if child.before == Some(field) => {
                    drop(children.insert(key.clone(), stored.clone()))
                }
                _ if matches!(field, Encoded::Skipped) => {}
                _ => drop(children.insert(key.clone(), self.apply(child, field))),
            }
        }
        match slot.stored {
            Some(node) if stored_kind.is_some() && children == *stored => node.clone(),
            _ => ValueNode::object(kind, children),
        }
    }

    /// Applies the changes of a list or map since it was `read` to its `stored` elements.
    pub(super) fn keyed(
        &mut self,
        slot: ValueSlot<'_>,
        kind: ObjectKind,
        (source, read): (Option<&ReadOrigin>, &Children),
        stored: &Children,
        elements: &Fields,
    ) -> ValueNode {
        let nesting = if kind == ObjectKind::List { Nesting::Element } else { Nesting::Field };
        let (mut children, mut baseline) = (stored.clone(), read.clone());
        children.retain(|key, _| elements.contains_key(key) || !read.contains_key(key));
        baseline.retain(|key, _| elements.contains_key(key));
        for (key, element) in elements {
            let as_read = slot.child(key, read.get(key), nesting);
            if as_read.stored.is_some() && self.is_unchanged(as_read, element) {
                continue;
            }
            baseline.insert(key.clone(), ValueMerge { baselines: vec![], ..*self }.apply(as_read, element));
            let as_stored = slot.child(key, stored.get(key).or(as_read.stored), nesting);
            children.insert(key.clone(), self.apply(as_stored, element));
        }
        self.advance(source, ValueNode::object(kind, baseline), 0);
        ValueNode::object(kind, children)
    }

    pub(crate) fn advance(&mut self, source: Option<&ReadOrigin>, node: ValueNode, written: i64) {
        self.baselines.extend(source.map(|source| (source.clone(), Baseline { node, written })));
    }
}

/// Chooses the layout of an object. `is_replaced` says that it lacks fields that the stored one has.
fn layout(slot: ValueSlot<'_>, shape: Shape, is_replaced: bool, has_merged: bool) -> ObjectKind {
    let may_split = slot.nesting == Nesting::Field || has_merged;
    let is_split = match slot.stored {
        _ if shape == Shape::Atomic || slot.nesting == Nesting::Register => false,
        // An untagged enum serializes like a struct, and shows itself only when its variant changes. A plain `put` of
        // a struct with merged types is more likely that of a version without some field.
        _ if is_replaced && (slot.before.is_some() || !has_merged) => return ObjectKind::Variant,
        Some(ValueNode::Object(ObjectKind::Variant, _) | ValueNode::Sequence(_)) => {
            return ObjectKind::Variant;
        }
        Some(ValueNode::Scalar(scalar)) if !scalar.is_null() && shape != Shape::Map => {
            return ObjectKind::Variant;
        }
        Some(ValueNode::Object(ObjectKind::Whole, _)) => has_merged || (may_split && shape != Shape::Map),
        Some(ValueNode::Object(ObjectKind::Split, _)) => true,
        _ => may_split,
    };
    if is_split { ObjectKind::Split } else { ObjectKind::Whole }
}

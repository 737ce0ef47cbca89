//! Applies changes to sequences, lists and sets, whose elements have to be matched with the stored ones first.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::change::{Nesting, ValueMerge, ValueSlot};
use super::context::ReadOrigin;
use super::encode::{Encoded, Fields};
use super::{Children, ObjectKind, ValueNode};
use crate::merged::{list, position, set};

/// Maximum number of comparisons in the search for moved elements. Elements still unmatched are written as new ones.
const COMPARISONS_MAX: usize = 250_000;

impl ValueMerge<'_> {
    /// Applies a `Vec` or tuple, which is one register. Its elements keep their unknown fields and counters.
    pub(super) fn sequence(&mut self, slot: ValueSlot<'_>, items: &[Encoded]) -> ValueNode {
        let stored = match slot.stored {
            Some(ValueNode::Sequence(stored))
                if items.iter().any(|item| !matches!(item, Encoded::Scalar(_))) =>
            {
                &**stored
            }
            _ => &[],
        };
        let slots = item_slots(slot, stored.iter().enumerate().map(|(at, node)| (at.to_le_bytes(), node)));
        let slots: Vec<ValueSlot<'_>> =
            slots.into_iter().map(|slot| ValueSlot { nesting: Nesting::Register, ..slot }).collect();
        let origins =
            align(slots.len(), items.len(), true, |old, new| self.is_unchanged(slots[old], &items[new]));
        let apply = |(item, origin): (&Encoded, Option<usize>)| {
            self.apply(origin.map_or(ValueSlot::NEW, |at| slots[at]), item)
        };
        ValueNode::Sequence(items.iter().zip(origins).map(apply).collect())
    }

    pub(super) fn list(
        &mut self,
        slot: ValueSlot<'_>,
        source: Option<&ReadOrigin>,
        elements: &Fields,
    ) -> ValueNode {
        let stored = slot.stored.and_then(list::elements).unwrap_or_default();
        match slot.baseline(source).and_then(|baseline| list::elements(&baseline.node)) {
            Some(read) => self.keyed(slot, ObjectKind::List, (source, &read), &stored, elements),
            None if stored.is_empty() => {
                self.keyed(slot, ObjectKind::List, (None, &stored), &stored, elements)
            }
            None => self.list_of_items(slot, &stored, &Vec::from_iter(elements.values())),
        }
    }

    /// Makes a stored list equal to plain items, which carry no list positions, by aligning them with its elements.
    pub(super) fn list_of_items(
        &mut self,
        slot: ValueSlot<'_>,
        stored: &Children,
        items: &[&Encoded],
    ) -> ValueNode {
        let (slots, positions) = (item_slots(slot, stored.iter()), Vec::from_iter(stored.keys()));
        let origins =
            align(slots.len(), items.len(), false, |old, new| self.is_unchanged(slots[old], items[new]));
        let fresh = slot.child("", None, Nesting::Element);
        let (mut children, tag) = (Children::new(), position::tag());
        for (index, item) in items.iter().enumerate() {
            let position = origins[index].map_or_else(
                || {
                    let next = origins[index..].iter().flatten().next().map(|old| positions[*old].as_str());
                    position::between(children.keys().next_back().map(String::as_str), next, &tag)
                },
                |old| positions[old].clone(),
            );
            children.insert(position, self.apply(origins[index].map_or(fresh, |old| slots[old]), item));
        }
        ValueNode::object(ObjectKind::List, children)
    }

    pub(super) fn set_of_items(&mut self, slot: ValueSlot<'_>, items: &[Encoded]) -> ValueNode {
        let keys: Vec<String> = items.iter().map(|item| item.to_node().plain().to_string()).collect();
        self.set(slot, None, keys.iter())
    }

    /// Applies a set whose elements have these JSON texts.
    pub(super) fn set<'k>(
        &mut self,
        slot: ValueSlot<'_>,
        source: Option<&ReadOrigin>,
        keys: impl Iterator<Item = &'k String>,
    ) -> ValueNode {
        let mut children = slot.stored.and_then(set::elements).unwrap_or_default();
        let baseline = slot.baseline(source).and_then(|baseline| set::elements(&baseline.node));
        let source = source.filter(|_| baseline.is_some());
        let mut read = baseline.unwrap_or_else(|| children.clone());
        let keys: BTreeSet<&String> = keys.collect();
        // Another type may spell an element with more or fewer fields, or with the same in another order.
        let parse = |key: &str| key.contains('{').then(|| serde_json::from_str::<Value>(key).ok()).flatten();
        let removed = read.keys().filter(|key| !keys.contains(key)).map(|key| (key.clone(), parse(key)));
        let mut removed: BTreeMap<String, Option<Value>> = removed.collect();
        for key in keys.into_iter().filter(|key| !read.contains_key(*key)).collect::<Vec<_>>() {
            let new = parse(key);
            let is_same =
                |old: &Option<Value>| old.as_ref().zip(new.as_ref()).is_some_and(|(a, b)| agree(a, b));
            let same = new.as_ref().and_then(|_| removed.iter().find(|(_, old)| is_same(old)));
            match same.map(|(old, _)| old.clone()) {
                Some(old) => drop(removed.remove(&old)),
                None => [&mut children, &mut read]
                    .into_iter()
                    .for_each(|it| drop(it.insert(key.clone(), set::PRESENT))),
            }
        }
        children.retain(|key, _| !removed.contains_key(key));
        read.retain(|key, _| !removed.contains_key(key));
        self.advance(source, ValueNode::object(ObjectKind::Set, read), 0);
        ValueNode::object(ObjectKind::Set, children)
    }
}

/// Returns the slots of stored elements, each with the element that the program read at its index.
fn item_slots<'a>(
    slot: ValueSlot<'a>,
    stored: impl ExactSizeIterator<Item = (impl AsRef<[u8]>, &'a ValueNode)>,
) -> Vec<ValueSlot<'a>> {
    let before: Vec<&Encoded> = match slot.before {
        Some(Encoded::Sequence(items)) => items.iter().collect(),
        Some(Encoded::Merged(_, elements)) => elements.values().collect(),
        _ => vec![],
    };
    let before = if before.len() == stored.len() { before } else { vec![] };
    let nesting = if slot.nesting == Nesting::Register { slot.nesting } else { Nesting::Element };
    let item = |(index, (key, node)): (usize, (_, &'a ValueNode))| ValueSlot {
        stored: Some(node),
        before: before.get(index).copied(),
        location: slot.location.child(key),
        nesting,
    };
    stored.enumerate().map(item).collect()
}

/// Returns for each new element the old one that it continues, if any.
///
/// Equal elements are matched first. Between two matches, as many new elements as there are old ones count as edits.
fn align(
    old: usize,
    new: usize,
    may_reorder: bool,
    is_equal: impl Fn(usize, usize) -> bool,
) -> Vec<Option<usize>> {
    let prefix = (0..old.min(new)).take_while(|index| is_equal(*index, *index)).count();
    let suffix = (1..=old.min(new) - prefix).take_while(|back| is_equal(old - back, new - back)).count();
    let mut origins: Vec<Option<usize>> = (0..new).map(|index| (index < prefix).then_some(index)).collect();
    (1..=suffix).for_each(|back| origins[new - back] = Some(old - back));
    let mut free: BTreeSet<usize> = (prefix..old - suffix).collect();
    let (mut from, mut budget) = (prefix, COMPARISONS_MAX);
    for (index, origin) in origins.iter_mut().enumerate().take(new - suffix).skip(prefix) {
        let earlier = free.range(..from).filter(|_| may_reorder);
        let mut candidates = free.range(from..).chain(earlier).take(budget).inspect(|_| budget -= 1);
        *origin = candidates.find(|old| is_equal(**old, index)).copied();
        if let Some(found) = *origin {
            free.remove(&found);
            from = found + 1;
        }
    }
    let mut start = 0;
    while start < new {
        let end = (start..new).find(|index| origins[*index].is_some()).unwrap_or(new);
        let first = start.checked_sub(1).and_then(|index| origins[index]).map_or(0, |old| old + 1);
        let gap = first..origins.get(end).copied().flatten().unwrap_or(old);
        if gap.len() == end - start && gap.clone().all(|old| free.contains(&old)) {
            for (origin, old) in origins[start..end].iter_mut().zip(gap) {
                *origin = free.take(&old);
            }
        }
        start = end + 1;
    }
    origins
}

/// Returns whether two values are equal, allowing one object of each pair to have additional fields.
fn agree(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(a), Value::Object(b)) => {
            let (fewer, more) = if a.len() <= b.len() { (a, b) } else { (b, a) };
            fewer.iter().all(|(key, value)| more.get(key).is_some_and(|other| agree(value, other)))
        }
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| agree(a, b)),
        _ => a == b,
    }
}

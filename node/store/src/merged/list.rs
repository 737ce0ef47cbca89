//! A list whose elements merge one by one. Each is stored under its [position](super::position).

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::de::{DeserializeOwned, Deserializer, Error as _};
use serde::{Deserialize, Serialize, Serializer};

use super::position;
use crate::value::context::{self, MergedType, ReadOrigin};
use crate::value::{Children, ObjectKind, ValueNode, decode};

/// A list that several stores change concurrently.
///
/// After a merge it has every element that a store inserted and no store removed, in the order that each store had.
/// Elements that one store inserted in a row stay together. An element that one store changes and another one removes
/// stays, changed, unless it contains a merged type such as a [`Counter`](crate::Counter); either way the conflict is
/// listed.
///
/// Move an element by removing and inserting it. Two stores that move one element concurrently leave it twice.
#[derive(Debug, Clone)]
pub struct List<T> {
    elements: BTreeMap<String, T>,
    /// The tag of the positions that this value creates.
    tag: Option<String>,
    source: Option<ReadOrigin>,
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self { elements: BTreeMap::new(), tag: None, source: None }
    }
}

impl<T> List<T> {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        self.elements.len()
    }

    /// Returns whether the list has no elements.
    pub fn is_empty(&self) -> bool {
        self.elements.is_empty()
    }

    /// Returns the element at an index.
    pub fn get(&self, index: usize) -> Option<&T> {
        self.elements.values().nth(index)
    }

    /// Returns the element at an index, to change it.
    pub fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        self.elements.values_mut().nth(index)
    }

    /// Returns the elements in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.elements.values()
    }

    /// Returns the elements in order, to change them.
    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut T> {
        self.elements.values_mut()
    }

    /// Adds an element at the end.
    pub fn push(&mut self, element: T) {
        self.insert(usize::MAX, element);
    }

    /// Inserts an element before the one at an index, or at the end.
    pub fn insert(&mut self, index: usize, element: T) {
        let next = (index < self.len()).then(|| self.elements.keys().nth(index)).flatten();
        let last = match next {
            Some(next) => {
                self.elements.range::<str, _>((Bound::Unbounded, Bound::Excluded(next.as_str()))).next_back()
            }
            None => self.elements.last_key_value(),
        };
        let tag = self.tag.get_or_insert_with(position::tag);
        let position = position::between(last.map(|(last, _)| last.as_str()), next.map(String::as_str), tag);
        self.elements.insert(position, element);
    }

    /// Removes the element at an index and returns it.
    pub fn remove(&mut self, index: usize) -> Option<T> {
        let position = self.elements.keys().nth(index)?.clone();
        self.elements.remove(&position)
    }

    /// Keeps only the elements for which `keep` returns true.
    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.elements.retain(|_, element| keep(element));
    }
}

impl<T: PartialEq> PartialEq for List<T> {
    fn eq(&self, other: &Self) -> bool {
        self.elements.values().eq(other.elements.values())
    }
}

impl<T: Eq> Eq for List<T> {}

impl<T> FromIterator<T> for List<T> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        let mut list = Self::default();
        elements.into_iter().for_each(|element| list.push(element));
        list
    }
}

/// Returns the elements of a list in any stored form, including a plain one, by position.
pub(crate) fn elements(node: &ValueNode) -> Option<Children> {
    match node {
        ValueNode::Object(ObjectKind::List | ObjectKind::Split | ObjectKind::Whole, elements) => {
            Some(Children::clone(elements))
        }
        ValueNode::Sequence(items) => {
            Some((0..).map(position::of_index).zip(items.iter().cloned()).collect())
        }
        _ => None,
    }
}

impl<T: Serialize> Serialize for List<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if context::is_active() {
            context::send(serializer, MergedType::List(self.source.clone()), &self.elements)
        } else {
            serializer.collect_seq(self.iter())
        }
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !context::is_active() {
            return Vec::deserialize(deserializer).map(Self::from_iter);
        }
        let source = context::receive(deserializer, ObjectKind::List)?;
        let stored = elements(&source.baseline().node).ok_or_else(|| D::Error::custom("expected a list"))?;
        let element = |(position, node): (String, ValueNode)| {
            decode::element(&node, source.location.child(&position)).map(|element| (position, element))
        };
        let elements = stored.into_iter().map(element).collect::<Result<_, D::Error>>()?;
        Ok(Self { elements, tag: context::writer_tag(), source: Some(source) })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn positions_at_the_end_stay_short() {
        let mut list: List<u32> = (0..10_000).collect();
        (0..1_000).for_each(|number| list.insert(0, number));
        assert!(list.elements.keys().all(|position| position.len() <= 19));
        assert!(list.iter().copied().eq((0..1_000).rev().chain(0..10_000)));
    }

    proptest! {
        #[test]
        fn a_list_is_like_a_vector(steps in prop::collection::vec((0_usize..12, any::<bool>()), 0..200)) {
            let mut list = List::default();
            let mut model = vec![];
            for (number, (at, removes)) in steps.into_iter().enumerate() {
                if removes {
                    let removed = (at < model.len()).then(|| model.remove(at));
                    prop_assert_eq!(list.remove(at), removed);
                } else {
                    list.insert(at, number);
                    model.insert(at.min(model.len()), number);
                }
                prop_assert!(list.iter().eq(&model), "{:?}", list);
            }
        }
    }
}

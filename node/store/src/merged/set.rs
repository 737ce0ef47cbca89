//! An add-wins set. Each element is a key, in the form of its JSON text.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

use serde::de::{DeserializeOwned, Deserializer, Error as _};
use serde::ser::Error as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use crate::value::context::{self, MergedType, ReadOrigin};
use crate::value::{Children, ObjectKind, ValueNode};

/// The value of each key.
pub(crate) const PRESENT: ValueNode = ValueNode::Scalar(Value::Bool(true));

/// A set to which several stores add, and from which they remove, concurrently.
///
/// After a merge it has every element that a store added and that no store removed after seeing that addition. It
/// dereferences to a `BTreeSet`.
#[derive(Debug, Clone)]
pub struct Set<T: Ord> {
    elements: BTreeSet<T>,
    source: Option<ReadOrigin>,
}

impl<T: Ord> Default for Set<T> {
    fn default() -> Self {
        Self::from_iter([])
    }
}

impl<T: Ord> Deref for Set<T> {
    type Target = BTreeSet<T>;

    fn deref(&self) -> &BTreeSet<T> {
        &self.elements
    }
}

impl<T: Ord> DerefMut for Set<T> {
    fn deref_mut(&mut self) -> &mut BTreeSet<T> {
        &mut self.elements
    }
}

impl<T: Ord> FromIterator<T> for Set<T> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        Self { elements: elements.into_iter().collect(), source: None }
    }
}

impl<T: Ord> PartialEq for Set<T> {
    fn eq(&self, other: &Self) -> bool {
        self.elements == other.elements
    }
}

impl<T: Ord> Eq for Set<T> {}

impl<T: Ord> PartialOrd for Set<T> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Ord> Ord for Set<T> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.elements.cmp(&other.elements)
    }
}

/// Returns the keys of a set in any stored form, including a plain list.
pub(crate) fn elements(node: &ValueNode) -> Option<Children> {
    match node {
        ValueNode::Object(ObjectKind::Set | ObjectKind::Split | ObjectKind::Whole, keys) => {
            Some(Children::clone(keys))
        }
        ValueNode::Sequence(items) => {
            Some(items.iter().map(|item| (item.plain().to_string(), PRESENT)).collect())
        }
        _ => None,
    }
}

impl<T: Ord + Serialize> Serialize for Set<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !context::is_active() {
            return self.elements.serialize(serializer);
        }
        let key = |element| serde_json::to_string(element).map(|key| (key, Value::Null));
        let keys: Result<serde_json::Map<_, _>, _> = context::suspended(|| self.iter().map(key).collect());
        context::send(serializer, MergedType::Set(self.source.clone()), &keys.map_err(S::Error::custom)?)
    }
}

impl<'de, T: Ord + DeserializeOwned> Deserialize<'de> for Set<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !context::is_active() {
            return BTreeSet::deserialize(deserializer).map(|elements| Self { elements, source: None });
        }
        let source = context::receive(deserializer, ObjectKind::Set)?;
        let keys = elements(&source.baseline().node).ok_or_else(|| D::Error::custom("expected a set"))?;
        let parsed: Result<_, _> =
            context::suspended(|| keys.keys().map(|key| serde_json::from_str(key)).collect());
        Ok(Self { elements: parsed.map_err(D::Error::custom)?, source: Some(source) })
    }
}

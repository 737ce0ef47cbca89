//! A map whose values merge field by field.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use serde::de::{DeserializeOwned, Deserializer, Error as _};
use serde::{Deserialize, Serialize, Serializer};

use crate::value::context::{self, MergedType, ReadOrigin};
use crate::value::{ObjectKind, ValueNode, decode};

/// A map in which concurrent changes to different fields of one value both stay.
///
/// In a plain `BTreeMap` or `HashMap`, a value changes as a whole. Here the removal of a key wins over a concurrent
/// change of its fields, which is listed as a conflict. The type dereferences to a `BTreeMap`.
#[derive(Debug, Clone)]
pub struct Map<K, V> {
    entries: BTreeMap<K, V>,
    source: Option<ReadOrigin>,
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), source: None }
    }
}

impl<K, V> Deref for Map<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &BTreeMap<K, V> {
        &self.entries
    }
}

impl<K, V> DerefMut for Map<K, V> {
    fn deref_mut(&mut self) -> &mut BTreeMap<K, V> {
        &mut self.entries
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for Map<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Self { entries: entries.into_iter().collect(), source: None }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Map<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl<K: Eq, V: Eq> Eq for Map<K, V> {}

impl<K: Serialize, V: Serialize> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if context::is_active() {
            context::send(serializer, MergedType::Map(self.source.clone()), &self.entries)
        } else {
            self.entries.serialize(serializer)
        }
    }
}

impl<'de, K: Ord + DeserializeOwned, V: DeserializeOwned> Deserialize<'de> for Map<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !context::is_active() {
            return BTreeMap::deserialize(deserializer).map(|entries| Self { entries, source: None });
        }
        let source = context::receive(deserializer, ObjectKind::Split)?;
        let stored = match source.baseline().node {
            ValueNode::Object(kind, stored) if kind.is_plain() => stored,
            _ => return Err(D::Error::custom("expected a map")),
        };
        let entry = |(key, node): (&String, &ValueNode)| {
            Ok((
                decode::key::<_, D::Error>(key)?,
                decode::element::<_, D::Error>(node, source.location.child(key))?,
            ))
        };
        let entries = stored.iter().map(entry).collect::<Result<_, D::Error>>()?;
        Ok(Self { entries, source: Some(source) })
    }
}

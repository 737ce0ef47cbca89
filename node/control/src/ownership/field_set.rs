//! Sets of fields, as `metadata.managedFields` writes them in the format `FieldsV1`.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

/// `FieldsV1` key that marks a field as a member when it also has members below it.
const SELF: &str = ".";

/// A set of fields, as a tree of path elements.
///
/// An element is `f:NAME` for a field, `v:VALUE` for a value of a list, or `k:KEYS` for a list's map with
/// these keys. A branch without any member is left out, so equal sets are equal trees.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FieldSet {
    is_member: bool,
    below: BTreeMap<String, FieldSet>,
}

impl FieldSet {
    /// Creates a set that contains only the root, or is empty if `is_member` is false.
    pub(super) fn at_root(is_member: bool) -> Self {
        Self { is_member, below: BTreeMap::new() }
    }

    /// Creates a set that contains the root and the given subtrees.
    pub(super) fn with_root(below: BTreeMap<String, Self>) -> Self {
        Self { is_member: true, below }
    }

    /// Returns whether the field at the root is a member.
    pub(super) fn has_root(&self) -> bool {
        self.is_member
    }

    /// Returns whether the set has no member.
    pub(super) fn is_empty(&self) -> bool {
        !self.is_member && self.below.is_empty()
    }

    /// Returns the number of members.
    pub(super) fn len(&self) -> usize {
        usize::from(self.is_member) + self.below.values().map(Self::len).sum::<usize>()
    }

    /// Returns the members at and below an element.
    pub(super) fn below(&self, element: &str) -> Option<&Self> {
        self.below.get(element)
    }

    /// Returns all branches, by element.
    pub(super) fn branches(&self) -> impl Iterator<Item = (&String, &Self)> {
        self.below.iter()
    }

    /// Sets the members at and below an element.
    pub(super) fn put(&mut self, element: String, set: Self) {
        if set.is_empty() {
            self.below.remove(&element);
        } else {
            self.below.insert(element, set);
        }
    }

    /// Returns whether the other set has every member of this one.
    pub(super) fn is_subset(&self, other: &Self) -> bool {
        (!self.is_member || other.is_member)
            && self
                .below
                .iter()
                .all(|(element, here)| other.below(element).is_some_and(|there| here.is_subset(there)))
    }

    /// Returns the members of either set.
    pub(super) fn union(&self, other: &Self) -> Self {
        let mut union = self.clone();
        union.add(other);
        union
    }

    /// Returns the members of both sets.
    pub(super) fn intersection(&self, other: &Self) -> Self {
        let mut both = Self::at_root(self.is_member && other.is_member);
        for (element, there) in &other.below {
            if let Some(here) = self.below.get(element) {
                both.put(element.clone(), here.intersection(there));
            }
        }
        both
    }

    /// Returns the members that the other set lacks.
    pub(super) fn difference(&self, other: &Self) -> Self {
        let mut difference = self.clone();
        difference.remove(other);
        difference
    }

    /// Adds the members of another set. Costs the size of that set.
    pub(super) fn add(&mut self, other: &Self) {
        self.is_member |= other.is_member;
        for (element, there) in &other.below {
            self.below.entry(element.clone()).or_default().add(there);
        }
    }

    /// Removes the members of another set. Costs the size of that set.
    pub(super) fn remove(&mut self, other: &Self) {
        self.is_member &= !other.is_member;
        for (element, there) in &other.below {
            let Some(here) = self.below.get_mut(element) else { continue };
            here.remove(there);
            if here.is_empty() {
                self.below.remove(element);
            }
        }
    }

    /// Returns the paths of all members as error messages show them: `.spec.values.port`.
    pub(super) fn paths(&self) -> Vec<String> {
        let mut paths = vec![];
        self.collect_paths("", &mut paths);
        paths
    }

    fn collect_paths(&self, above: &str, paths: &mut Vec<String>) {
        let below = self.below.iter().map(|(element, set)| (format!("{above}{}", shown(element)), set));
        let below: Vec<(String, &Self)> = below.collect();
        paths.extend(below.iter().filter(|(_, set)| set.is_member).map(|(path, _)| path.clone()));
        for (path, set) in below {
            set.collect_paths(&path, paths);
        }
    }

    /// Returns the set in the format `FieldsV1`.
    pub(super) fn to_json(&self) -> Value {
        json!(self)
    }

    /// Parses the format `FieldsV1`. Returns `None` if it is anything else.
    pub(super) fn from_json(fields: &Value) -> Option<Self> {
        let mut set = Self::default();
        for (element, below) in fields.as_object()? {
            if element == SELF {
                set.is_member = true;
                continue;
            }
            if !["f:", "v:", "k:", "i:"].iter().any(|kind| element.starts_with(kind)) {
                return None;
            }
            let mut below = Self::from_json(below)?;
            // An element with nothing below it is a member itself.
            below.is_member |= below.below.is_empty();
            set.put(element.clone(), below);
        }
        Some(set)
    }
}

/// Writes the format `FieldsV1`.
impl Serialize for FieldSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let nothing = Self::default();
        let own = (self.is_member && !self.below.is_empty()).then_some((SELF, &nothing));
        serializer
            .collect_map(own.into_iter().chain(self.below.iter().map(|(element, set)| (&**element, set))))
    }
}

/// Returns a path element as errors show it.
fn shown(element: &str) -> String {
    match element.split_once(':') {
        Some(("f", name)) => format!(".{name}"),
        Some(("v", value)) => format!("[={value}]"),
        Some(("k", keys)) => {
            let keys: Map<String, Value> = serde_json::from_str(keys).unwrap_or_default();
            let keys: Vec<String> = keys.iter().map(|(key, value)| format!("{key}={value}")).collect();
            format!("[{}]", keys.join(","))
        }
        _ => format!("[{element}]"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn field_set_round_trips_through_fields_v1() {
        let fields = json!({
            "f:metadata": {"f:finalizers": {".": {}, "v:\"a.com/b\"": {}}, "f:ownerReferences": {"k:{\"uid\":\"7\"}": {}}},
            "f:spec": {"f:priority": {}, "f:values": {".": {}, "f:pos": {}}},
        });
        let set = FieldSet::from_json(&fields).unwrap();
        assert_eq!(set.to_json(), fields);
        assert_eq!(
            set.paths(),
            [
                ".metadata.finalizers",
                ".metadata.finalizers[=\"a.com/b\"]",
                ".metadata.ownerReferences[uid=\"7\"]",
                ".spec.priority",
                ".spec.values",
                ".spec.values.pos",
            ]
        );
        assert_eq!(FieldSet::from_json(&json!({"spec": {}})), None);
    }

    #[test]
    fn field_and_its_children_are_distinct_members() {
        let set = |fields: Value| FieldSet::from_json(&fields).unwrap();
        let both = set(json!({"f:a": {".": {}, "f:b": {}}}));
        let parent = set(json!({"f:a": {}}));
        let child = set(json!({"f:a": {"f:b": {}}}));
        assert_eq!(both.difference(&parent), child);
        assert_eq!(both.difference(&child), parent);
        assert_eq!(parent.union(&child), both);
        assert!(parent.intersection(&child).is_empty());
    }
}

//! The mapping between a program's values and the registers of an entry.
//!
//! ```text
//! registers --read--> ValueNode --decode--> T --encode--> Encoded --change--> ValueNode --write--> operations
//! ```
//!
//! A [`ValueNode`] is the merged value with its layout. A write applies to it only what the program changed, and stores
//! only the registers that then differ. So it keeps unknown fields, concurrent changes and unrelated conflicts.
//!
//! The layout decides the unit of merging. A merged value must still be a value of its type, so an object whose parts
//! only make sense together is one register:
//!
//! | part of a value | registers |
//! | --- | --- |
//! | struct, map | one or more for each field or key |
//! | enum, `Vec`, tuple, `Duration`, [`Whole`](crate::Whole) | one |
//! | struct in a map, a `List` or a `Some` | one, unless it contains a merged type |
//! | [`Counter`](crate::Counter), [`Set`](crate::Set), [`List`](crate::List), [`Text`](crate::Text) | one for each writer, element or edit |

pub(crate) mod change;
pub(crate) mod context;
pub(crate) mod counter;
pub(crate) mod decode;
pub(crate) mod encode;
pub(crate) mod read;
pub(crate) mod registers;
mod scalar;
mod sequence;
pub(crate) mod text;
pub(crate) mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The path of an entry's value in its document.
pub(crate) const ROOT: &str = "/spec";
/// Begins the list that wraps an object within a register, which cannot hold a bare object: `["$one", object]`.
///
/// A tag may stand before the object. A list of the program that begins with this string gets another `$`.
const ONE: &str = "$one";

/// A stored value. Its serde form is that of the [cache](crate::member::cache), and never reaches a disk or a peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum ValueNode {
    /// Null, a boolean, a number or a string.
    Scalar(#[serde(with = "scalar")] Value),
    /// `Some` of a value that is itself null, which JSON cannot tell from `None`.
    Some(Arc<ValueNode>),
    Sequence(Arc<[ValueNode]>),
    Object(ObjectKind, Arc<Children>),
}

pub(crate) type Children = BTreeMap<String, ValueNode>;

/// The layout or merge rule of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ObjectKind {
    /// A struct or map in one register.
    Whole,
    /// An object in one register that has replaced a value of another shape, as the variants of an untagged enum do.
    ///
    /// It is never split, because two variants would then mix.
    Variant,
    /// A struct or map whose children have registers of their own.
    Split,
    Counter,
    Set,
    List,
    Text,
}

impl ObjectKind {
    pub(crate) fn is_plain(self) -> bool {
        matches!(self, Self::Whole | Self::Variant | Self::Split)
    }

    pub(crate) fn is_one_register(self) -> bool {
        matches!(self, Self::Whole | Self::Variant)
    }

    /// Returns the stored name of a kind that its keys do not reveal.
    fn tag(self) -> Option<&'static str> {
        match self {
            Self::Variant => Some("variant"),
            Self::Set => Some("set"),
            Self::List => Some("list"),
            Self::Whole | Self::Split | Self::Counter | Self::Text => None,
        }
    }

    /// Recognises a merged type by its tag or its keys, and returns `plain` for any other object.
    fn of(tag: Option<&str>, children: &Children, plain: Self) -> Self {
        match tag {
            Some("variant") if plain == Self::Whole => Self::Variant,
            Some("set") => Self::Set,
            Some("list") => Self::List,
            _ if text::is_text(children) => Self::Text,
            _ if counter::is_counter(children) => Self::Counter,
            _ => plain,
        }
    }
}

impl ValueNode {
    pub(crate) const NULL: Self = Self::Scalar(Value::Null);

    pub(crate) fn object(kind: ObjectKind, children: Children) -> Self {
        Self::Object(kind, Arc::new(children))
    }

    pub(crate) fn children(&self) -> Option<&Children> {
        match self {
            Self::Object(_, children) => Some(children),
            _ => None,
        }
    }

    pub(crate) fn scalar(&self) -> Option<&Value> {
        match self {
            Self::Scalar(value) => Some(value),
            _ => None,
        }
    }

    /// Returns the descendant at a path of object keys.
    pub(crate) fn at(&self, keys: &[String]) -> Option<&Self> {
        keys.iter().try_fold(self, |node, key| node.children()?.get(key))
    }

    /// Returns a copy in which the descendant at a path is replaced or removed, or `None` if its parent is missing.
    pub(crate) fn with(&self, keys: &[String], descendant: Option<Self>) -> Option<Self> {
        let Some((key, rest)) = keys.split_first() else { return descendant };
        let Self::Object(kind, children) = self else { return None };
        let child =
            if rest.is_empty() { descendant } else { Some(children.get(key)?.with(rest, descendant)?) };
        let mut children = Children::clone(children);
        match child {
            Some(child) => children.insert(key.clone(), child),
            None => children.remove(key),
        };
        Some(Self::object(*kind, children))
    }

    /// Returns the JSON that a program sees: counters as numbers, sets and lists as arrays, and texts as strings.
    pub(crate) fn plain(&self) -> Value {
        match self {
            Self::Scalar(value) => value.clone(),
            Self::Some(inner) => inner.plain(),
            Self::Sequence(items) => items.iter().map(Self::plain).collect(),
            Self::Object(ObjectKind::Counter, children) => counter::sum(children).into(),
            Self::Object(ObjectKind::Text, children) => text::render(children).into(),
            Self::Object(ObjectKind::List, children) => children.values().map(Self::plain).collect(),
            Self::Object(ObjectKind::Set, children) => {
                let element =
                    |key: &String| serde_json::from_str(key).unwrap_or_else(|_| Value::from(&**key));
                children.keys().map(element).collect()
            }
            Self::Object(ObjectKind::Whole | ObjectKind::Variant | ObjectKind::Split, children) => {
                children.iter().map(|(key, child)| (key.clone(), child.plain())).collect()
            }
        }
    }

    /// Parses the value of a register.
    pub(crate) fn from_register(json: Value) -> Self {
        let object = |tag: Option<&str>, map: serde_json::Map<String, Value>| {
            let children = map.into_iter().map(|(key, value)| (key, Self::from_register(value))).collect();
            Self::object(ObjectKind::of(tag, &children, ObjectKind::Whole), children)
        };
        match json {
            Value::Object(map) => object(None, map),
            Value::Array(mut items) if items.len() > 1 && items[0] == ONE => match items.pop() {
                Some(Value::Object(map)) => object(items.get(1).and_then(Value::as_str), map),
                inner => Self::Some(Arc::new(Self::from_register(inner.unwrap_or_default()))),
            },
            Value::Array(mut items) => {
                if let Some(Value::String(first)) = items.first_mut().filter(|first| is_marked(first)) {
                    first.remove(0);
                }
                Self::Sequence(items.into_iter().map(Self::from_register).collect())
            }
            scalar => Self::Scalar(scalar),
        }
    }

    /// Returns the value of a register that holds all of this node.
    pub(crate) fn to_register(&self) -> Value {
        match self.nested() {
            object @ Value::Object(_) => Value::Array(vec![ONE.into(), object]),
            other => other,
        }
    }

    /// Returns the JSON text of a value that is stored outside of registers: an event of a log, or a projected value.
    pub(crate) fn to_json(&self) -> String {
        self.nested().to_string()
    }

    /// Parses what [`ValueNode::to_json`] returned. Malformed text, which only a faulty peer writes, reads as null.
    pub(crate) fn parse(json: &[u8]) -> Self {
        Self::from_register(serde_json::from_slice(json).unwrap_or_default())
    }

    fn nested(&self) -> Value {
        match self {
            Self::Scalar(value) => value.clone(),
            Self::Some(inner) => Value::Array(vec![ONE.into(), inner.nested()]),
            Self::Sequence(items) => {
                let mut items: Vec<Value> = items.iter().map(Self::nested).collect();
                if let Some(Value::String(first)) = items.first_mut().filter(|first| is_marked(first)) {
                    first.insert(0, '$');
                }
                items.into()
            }
            Self::Object(kind, children) => {
                let object = children.iter().map(|(key, child)| (key.clone(), child.nested())).collect();
                match kind.tag() {
                    Some(tag) => Value::Array(vec![ONE.into(), tag.into(), object]),
                    None => object,
                }
            }
        }
    }
}

/// Converts JSON of a program, in which no list is a wrapper.
impl From<Value> for ValueNode {
    fn from(json: Value) -> Self {
        match json {
            Value::Object(map) => Self::object(
                ObjectKind::Whole,
                map.into_iter().map(|(key, value)| (key, value.into())).collect(),
            ),
            Value::Array(items) => Self::Sequence(items.into_iter().map(Self::from).collect()),
            scalar => Self::Scalar(scalar),
        }
    }
}

/// Returns whether a value is `$one` with any number of further `$` before it.
fn is_marked(first: &Value) -> bool {
    first.as_str().is_some_and(|text| text.starts_with('$') && text.trim_start_matches('$') == &ONE[1..])
}

#[cfg(test)]
mod tests;

//! The stored form of a string that several stores edit concurrently.
//!
//! It is a base string and one register for each insertion or deletion since. Peers exchange these like any other
//! register, and [`merge`] orders them with automerge. The hash of the base is the text's *generation*, which the keys
//! of its edits carry.

mod edit;
mod editor;
mod merge;

use self::edit::Character;
pub(crate) use self::edit::deleted_characters;
pub(crate) use self::editor::{Editor, Splice};
use super::{Children, ObjectKind, ValueNode};

/// The key of the base string.
pub(crate) const BASE: &str = "$text";
/// A register that every write of the text rewrites, so that the replica notices concurrent ones.
pub(crate) const EDITED: &str = "$edited";

pub(crate) fn based_on(string: &str) -> ValueNode {
    ValueNode::object(ObjectKind::Text, Children::from([(BASE.to_owned(), ValueNode::Scalar(string.into()))]))
}

/// Returns the keys of a text in any stored form, including a plain string.
pub(crate) fn keys(node: &ValueNode) -> Option<Children> {
    match node {
        ValueNode::Object(ObjectKind::Text, keys) => Some(Children::clone(keys)),
        ValueNode::Scalar(string) if string.is_string() => {
            Some(Children::from([(BASE.to_owned(), node.clone())]))
        }
        _ => None,
    }
}

fn base(keys: &Children) -> Option<&str> {
    keys.get(BASE)?.scalar()?.as_str()
}

pub(crate) fn is_text(keys: &Children) -> bool {
    base(keys).is_some()
        && keys.iter().all(|(key, node)| key == BASE || matches!(node, ValueNode::Sequence(_)))
}

pub(crate) fn generation(keys: &Children) -> String {
    blake3::hash(base(keys).unwrap_or_default().as_bytes()).to_hex()[..8].to_owned()
}

/// Lists the keys of edits that belong to another generation.
pub(crate) fn stale_edits(keys: &Children) -> Vec<String> {
    let generation = generation(keys);
    keys.keys().filter(|key| *key != BASE && !key.starts_with(&generation)).cloned().collect()
}

/// Returns the merged string.
pub(crate) fn render(keys: &Children) -> String {
    match base(keys) {
        Some(base) if keys.len() == 1 => base.to_owned(),
        _ => merge::characters(keys).iter().map(|Character { value, .. }| value).collect(),
    }
}

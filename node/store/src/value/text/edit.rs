//! The stored edits of a text.
//!
//! Every character has an id: a Lamport counter and its writer. The key of an edit is `GENERATION.COUNTER.WRITER`, and
//! the edit takes one counter for each character that it inserts or deletes. Its value is `[counter, writer, string]`
//! to insert after that character, or `[counter, writer, count]` to delete characters with consecutive counters.

use std::sync::Arc;

use serde_json::Value;

use super::{BASE, base};
use crate::value::{Children, ValueNode};

/// Counter of the base's first character. Lower counters denote the start of the text.
const FIRST_COUNTER: u64 = 2;
/// Largest counter. Automerge's have 32 bits.
const COUNTER_MAX: u64 = 1 << 30;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CharacterId {
    pub(super) counter: u64,
    /// Empty for the base.
    pub(super) writer: Arc<str>,
}

#[derive(Debug, Clone)]
pub(super) struct Character {
    pub(super) id: CharacterId,
    pub(super) value: char,
}

#[derive(Debug, Clone)]
pub(super) struct TextEdit {
    pub(super) id: CharacterId,
    /// The character after which it inserts, or the first that it deletes.
    pub(super) target: CharacterId,
    /// Number of characters that it inserts or deletes.
    pub(super) length: u64,
    /// `None` for a deletion.
    pub(super) inserted: Option<String>,
}

impl CharacterId {
    pub(super) fn start() -> Self {
        Self { counter: 0, writer: "".into() }
    }

    pub(super) fn plus(&self, count: u64) -> Self {
        Self { counter: self.counter + count, writer: self.writer.clone() }
    }
}

impl TextEdit {
    pub(super) fn insertion(id: CharacterId, target: CharacterId, string: &str) -> Self {
        Self { id, target, length: string.chars().count() as u64, inserted: Some(string.to_owned()) }
    }

    fn parse(key: &str, node: &ValueNode) -> Option<Self> {
        let (counter, writer) = key.split_once('.')?.1.split_once('.')?;
        let id = CharacterId { counter: counter.parse().ok()?, writer: writer.into() };
        let ValueNode::Sequence(parts) = node else { return None };
        let part = |index: usize| parts.get(index)?.scalar();
        let target = CharacterId { counter: part(0)?.as_u64()?, writer: part(1)?.as_str()?.into() };
        let edit = match part(2)? {
            Value::String(string) => Self::insertion(id, target, string),
            count => Self { id, target, length: count.as_u64()?, inserted: None },
        };
        let is_bounded = edit.id.counter.max(edit.length) < COUNTER_MAX && edit.length > 0;
        (is_bounded && edit.target.counter < edit.id.counter && !writer.is_empty()).then_some(edit)
    }

    pub(super) fn stored(&self, generation: &str) -> (String, ValueNode) {
        let last = self.inserted.as_deref().map_or(self.length.into(), Value::from);
        let parts =
            [self.target.counter.into(), Value::from(&*self.target.writer), last].map(ValueNode::Scalar);
        (format!("{generation}.{}.{}", self.id.counter, self.id.writer), ValueNode::Sequence(parts.into()))
    }
}

/// Returns the well-formed edits of a text by ascending id, beginning with the insertion of its base.
pub(super) fn edits(keys: &Children) -> Vec<TextEdit> {
    let first = TextEdit::insertion(
        CharacterId::start().plus(FIRST_COUNTER),
        CharacterId::start(),
        base(keys).unwrap_or_default(),
    );
    let mut edits: Vec<TextEdit> = keys
        .iter()
        .filter(|(key, _)| *key != BASE)
        .filter_map(|(key, node)| TextEdit::parse(key, node))
        .collect();
    edits.retain(|edit| edit.id.counter >= FIRST_COUNTER);
    edits.push(first);
    edits.sort_by(|a, b| a.id.cmp(&b.id));
    edits
}

pub(crate) fn deleted_characters(keys: &Children) -> usize {
    edits(keys).iter().filter(|edit| edit.inserted.is_none()).map(|edit| edit.length as usize).sum()
}

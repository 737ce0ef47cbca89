//! A string that several stores edit concurrently. [`crate::value::text`] has its stored form.

use std::fmt;
use std::ops::{Bound, Deref, Range, RangeBounds};

use serde::de::{Deserializer, Error as _};
use serde::{Deserialize, Serialize, Serializer};
use similar::{Algorithm, DiffTag, capture_diff_slices};

use crate::value::change::{ValueMerge, ValueSlot};
use crate::value::context::{self, MergedType, ReadOrigin};
use crate::value::text::{Editor, Splice, based_on, deleted_characters, keys, render};
use crate::value::{ObjectKind, ValueNode};

/// Number of edits above which a write makes the present string the base of a new generation.
const EDITS_MAX: usize = 1_000;
/// Bytes of inserted and since deleted text above which a write does the same.
const DELETED_BYTES_MAX: usize = 48 << 10;
/// Maximum number of differing words for which an assignment is diffed word by word. A larger change is a single
/// replacement.
const DIFF_WORDS_MAX: usize = 8_000;
/// Maximum number of consecutive differing words that are diffed as corrections of single words. More count as one
/// rewritten passage.
const PAIRED_WORDS_MAX: usize = 3;

/// A string whose concurrent edits merge character by character, as in a shared editor.
///
/// It dereferences to `str`, and offsets are bytes as in a `String`. Assigning a new `Text`, or a plain string through
/// another type, stores the words that differ.
///
/// After 1,000 separate edits, a write folds them into the string. Edits that are concurrent with that write are listed
/// as a conflict, as are different strings with which two stores create a text.
#[derive(Debug, Clone, Default)]
pub struct Text {
    string: String,
    /// The edits since the text was read.
    splices: Vec<Splice>,
    source: Option<ReadOrigin>,
}

impl Text {
    /// Creates a text.
    pub fn new(string: impl Into<String>) -> Self {
        Self { string: string.into(), splices: vec![], source: None }
    }

    /// Returns the string.
    pub fn as_str(&self) -> &str {
        &self.string
    }

    /// Replaces a range of bytes with a string.
    ///
    /// # Panics
    /// If the range is out of bounds or does not lie on character boundaries, as [`String::replace_range`] does.
    pub fn replace_range(&mut self, range: impl RangeBounds<usize>, with: &str) {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        let removed = self.string[bounds].chars().count();
        let start = self.string.chars().count() - self.string[(bounds.0, Bound::Unbounded)].chars().count();
        self.splices.push(Splice { start, removed, inserted: with.to_owned() });
        self.string.replace_range(bounds, with);
    }

    /// Inserts a string at a byte offset.
    ///
    /// # Panics
    /// If the offset is out of bounds or not a character boundary.
    pub fn insert_str(&mut self, offset: usize, string: &str) {
        self.replace_range(offset..offset, string);
    }

    /// Appends a string.
    pub fn push_str(&mut self, string: &str) {
        self.insert_str(self.len(), string);
    }

    /// Replaces the string, and records the words that differ as edits.
    pub fn set(&mut self, string: &str) {
        self.splices.extend(difference(&self.string, string));
        string.clone_into(&mut self.string);
    }

    /// Stores the pending edits in a slot. A text that was not read there replaces the stored string.
    pub(crate) fn apply(&self, change: &mut ValueMerge<'_>, slot: ValueSlot<'_>) -> ValueNode {
        let Some((node, mut stored)) = slot.stored.and_then(|node| Some((node, keys(node)?))) else {
            return based_on(&self.string);
        };
        let replayed = slot.baseline(self.source.as_ref()).and_then(|baseline| {
            let mut read = keys(&baseline.node)?;
            let mut editor = Editor::new(&read, &stored, change.writer)?;
            self.splices
                .get(usize::try_from(baseline.written).ok()?..)?
                .iter()
                .for_each(|it| editor.splice(it));
            // Clones of a text share their baseline, and their splices may have diverged.
            let edits = (editor.string() == self.string).then(|| editor.into_edits())?;
            read.extend(edits.clone());
            change.advance(
                self.source.as_ref(),
                ValueNode::object(ObjectKind::Text, read),
                self.splices.len() as i64,
            );
            Some(edits)
        });
        let edits = replayed.or_else(|| {
            let mut editor = Editor::new(&stored, &stored, change.writer)?;
            difference(&editor.string(), &self.string).iter().for_each(|splice| editor.splice(splice));
            Some(editor.into_edits())
        });
        let Some(edits) = edits.filter(|edits| !edits.is_empty()) else { return node.clone() };
        stored.extend(edits);
        if stored.len() > EDITS_MAX || deleted_characters(&stored) > DELETED_BYTES_MAX {
            return based_on(&render(&stored));
        }
        ValueNode::object(ObjectKind::Text, stored)
    }
}

/// Returns splices, last first, that turn one string into another.
fn difference(old: &str, new: &str) -> Vec<Splice> {
    let words = |text| str::split_inclusive(text, char::is_whitespace).collect::<Vec<&str>>();
    let (old, new) = (words(old), words(new));
    let prefix = old.iter().zip(&new).take_while(|(a, b)| a == b).count();
    let suffix =
        old[prefix..].iter().rev().zip(new[prefix..].iter().rev()).take_while(|(a, b)| a == b).count();
    let (old_rest, new_rest) = (&old[prefix..old.len() - suffix], &new[prefix..new.len() - suffix]);
    let hunks: Vec<_> = if old_rest.len() + new_rest.len() > DIFF_WORDS_MAX {
        vec![(0..old_rest.len(), 0..new_rest.len())]
    } else {
        let changes = capture_diff_slices(Algorithm::Myers, old_rest, new_rest).into_iter();
        // Words that are replaced one for one are compared in pairs, which keeps the characters that they share.
        let pairs = |(old, new): (Range<usize>, Range<usize>)| match old.len() == new.len() {
            true if old.len() <= PAIRED_WORDS_MAX => {
                old.zip(new).map(|(old, new)| (old..old + 1, new..new + 1)).collect()
            }
            _ => vec![(old, new)],
        };
        changes
            .filter(|op| op.tag() != DiffTag::Equal)
            .map(|op| (op.old_range(), op.new_range()))
            .flat_map(pairs)
            .collect()
    };
    let mut offsets = vec![0];
    old.iter().for_each(|word| offsets.push(offsets[offsets.len() - 1] + word.chars().count()));
    let splice = |(from, to): (Range<usize>, Range<usize>)| {
        let [old, new] =
            [&old_rest[from.clone()], &new_rest[to]].map(|words| Vec::from_iter(words.concat().chars()));
        let head = old.iter().zip(&new).take_while(|(a, b)| a == b).count();
        let tail = old[head..].iter().rev().zip(new[head..].iter().rev()).take_while(|(a, b)| a == b).count();
        let inserted = new[head..new.len() - tail].iter().collect();
        Splice { start: offsets[prefix + from.start] + head, removed: old.len() - head - tail, inserted }
    };
    hunks.into_iter().rev().map(splice).collect()
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        &self.string
    }
}

impl From<&str> for Text {
    fn from(string: &str) -> Self {
        Self::new(string)
    }
}

impl From<String> for Text {
    fn from(string: String) -> Self {
        Self::new(string)
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        self.string == other.string
    }
}

impl Eq for Text {}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.string.fmt(f)
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if context::is_active() {
            context::send(serializer, MergedType::Text(self.clone()), &())
        } else {
            serializer.serialize_str(&self.string)
        }
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !context::is_active() {
            return String::deserialize(deserializer).map(Self::new);
        }
        let source = context::receive(deserializer, ObjectKind::Text)?;
        let keys = keys(&source.baseline().node).ok_or_else(|| D::Error::custom("expected a text"))?;
        Ok(Self { string: render(&keys), splices: vec![], source: Some(source) })
    }
}

//! Export of a document and its history as an [Automerge](https://automerge.org) file.
//!
//! [`replay`] computes the state after each write, the caller turns each state into JSON, and [`AutomergeExport`]
//! records the differences as Automerge changes. The changes form one line, in which Driftless has already resolved
//! concurrent writes, so Automerge shows exactly the values that a replica shows. An export is a copy for other tools:
//! no replica reads it back.

mod changes;
mod states;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use automerge::legacy::ObjectId;
use automerge::{ActorId, Automerge, Change, ExpandedChange};
use serde_json::{Map, Value};

use crate::document::RebuildError;
use crate::event::Header;
use crate::ids::Author;
use changes::{ChangeOperations, ExportedMap};

pub use states::replay;

/// Why a document cannot be exported.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// The value is not a JSON object, as the root of an Automerge document must be. The export is unchanged.
    #[error("only a JSON object can be the root of an Automerge document")]
    NotAnObject,
    /// The document's state cannot be rebuilt from its events. The states visited so far are valid.
    #[error("the history cannot be replayed")]
    Replay(#[source] Box<RebuildError>),
}

/// An Automerge file under construction, with one change for each write.
///
/// Objects become maps, arrays become lists, and strings become text objects, which the JavaScript package shows as
/// plain strings. Equal calls give equal bytes.
#[derive(Debug, Default)]
pub struct AutomergeExport {
    root: ExportedMap,
    changes: Vec<Change>,
    /// The sequence number of each actor's last change.
    sequences: BTreeMap<Author, u64>,
    /// The number of operations in all changes.
    operations: u64,
}

impl AutomergeExport {
    /// Creates an export without changes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends the change that leads to `value`, the JSON object that the document shows after a write.
    ///
    /// `None` stands for a deleted document, and removes all keys. The change has the writer's public key as its actor,
    /// `BY: REASON` as its message, and the writer's time in seconds. A write that changes no value becomes an empty
    /// change. Costs the size of `value`.
    pub fn add(&mut self, header: &Header, value: Option<&Value>) -> Result<(), ExportError> {
        let deleted = Map::new();
        let object = value.map_or(Some(&deleted), Value::as_object).ok_or(ExportError::NotAnObject)?;
        let actor_id = ActorId::from(&header.chain.author.0[..]);
        let mut change = ChangeOperations::after(self.operations, actor_id.clone());
        change.update_map(&ObjectId::Root, &mut self.root, object);
        let operations = change.finish();
        let start_op = NonZeroU64::MIN.saturating_add(self.operations);
        self.operations += operations.len() as u64;
        let seq = self.sequences.entry(header.chain.author).or_default();
        *seq += 1;
        self.changes.push(Change::from(ExpandedChange {
            operations,
            actor_id,
            hash: None,
            seq: *seq,
            start_op,
            time: i64::try_from(header.time_ms / 1000).unwrap_or(i64::MAX),
            message: message(header),
            deps: self.changes.last().map(Change::hash).into_iter().collect(),
            extra_bytes: Vec::new(),
            author: None,
        }));
        Ok(())
    }

    /// Returns the file, in Automerge's compressed document format.
    pub fn finish(self) -> Vec<u8> {
        let mut document = Automerge::new();
        document.apply_changes(self.changes).expect("each change builds on the one before it");
        document.save()
    }
}

fn message(header: &Header) -> Option<String> {
    match (header.by.as_str(), header.reason.as_str()) {
        ("", "") => None,
        (only, "") | ("", only) => Some(only.to_owned()),
        (by, reason) => Some(format!("{by}: {reason}")),
    }
}

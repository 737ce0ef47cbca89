//! Conflict reporting: the values that lost and the value that won. A later write that has seen them all resolves it.

use std::ops::Bound;

use super::{DELETED_PATH, DocumentState, Stamp, Stamped};
use crate::json::pointer::unescape;

/// Prefix of internal annotations, which only nodes read and write.
pub const NODE_ANNOTATIONS: &str = "meta.driftless.dev/";

/// Returns whether a register path is an internal annotation, which only nodes read and write.
pub fn is_node_annotation(path: &str) -> bool {
    let annotation = path.strip_prefix("/metadata/annotations/");
    annotation.is_some_and(|annotation| unescape(annotation).starts_with(NODE_ANNOTATIONS))
}

/// Why a value that no later write has superseded is nevertheless not visible in the document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConflictKind {
    /// Different values of one register, or a value and its removal, were written concurrently.
    Concurrent,
    /// The register has a value, and so do paths below it. The deeper ones win.
    Shadowed,
    /// The value was written concurrently with the document's deletion, which wins.
    DeletedUnder,
}

/// A conflict in one register: the values or removals that lost, and the value that won.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterConflict {
    /// Path of the losers' register.
    pub path: String,
    /// The winner: a value of this register or of a deeper one, or the deletion.
    pub winner: Stamped,
    /// Losing values, greatest stamp first.
    pub losers: Vec<Stamped>,
    /// Removals that lost to the register's value, greatest stamp first. Empty unless the kind is `Concurrent`.
    pub removals: Vec<Stamp>,
    /// The reason for the loss.
    pub kind: ConflictKind,
}

impl DocumentState {
    /// Returns the conflicts by ascending path, one for each register with losing writes.
    ///
    /// Concurrent writes of equal values are not a conflict, and internal annotations are skipped.
    pub fn conflicts(&self) -> Vec<RegisterConflict> {
        let deletion = self.values(DELETED_PATH).first();
        let conflict_at = |(path, values): (&str, &[Stamped])| match deletion {
            Some(_) if path == DELETED_PATH => None,
            Some(deletion) => Some(RegisterConflict {
                path: path.to_owned(),
                winner: deletion.clone(),
                losers: values.to_vec(),
                removals: Vec::new(),
                kind: ConflictKind::DeletedUnder,
            }),
            None => self.conflict_at(path, values),
        };
        // In sorted order, a path is directly followed by the paths that it prefixes, so most registers need no search.
        let mut following = self.registers.keys().skip(1);
        let may_lose = |(path, values): &(&str, &[Stamped])| {
            let may_be_hidden =
                following.next().is_some_and(|next| next.len() > path.len() && next.starts_with(path));
            may_be_hidden || deletion.is_some() || values.len() > 1 || self.removals.contains_key(*path)
        };
        self.registers()
            .filter(may_lose)
            .filter(|(path, _)| !is_node_annotation(path))
            .filter_map(conflict_at)
            .collect()
    }

    fn conflict_at(&self, path: &str, values: &[Stamped]) -> Option<RegisterConflict> {
        let (winner, kind) = match self.winner_below(path) {
            Some(below) => (below.clone(), ConflictKind::Shadowed),
            None => (values[0].clone(), ConflictKind::Concurrent),
        };
        let lost = |stamped: &&Stamped| match kind {
            ConflictKind::Shadowed => !is_empty_map(&stamped.value),
            _ => !same_value(&stamped.value, &winner.value),
        };
        let losers: Vec<Stamped> = values.iter().filter(lost).cloned().collect();
        let removals = match kind {
            ConflictKind::Concurrent => self.removals(path).to_vec(),
            ConflictKind::Shadowed | ConflictKind::DeletedUnder => Vec::new(),
        };
        let lost = !losers.is_empty() || !removals.is_empty();
        lost.then(|| RegisterConflict { path: path.to_owned(), winner, losers, removals, kind })
    }

    /// Returns whether there are registers below `path`.
    pub(crate) fn has_below(&self, path: &str) -> bool {
        self.winner_below(path).is_some()
    }

    /// Returns the winner with the greatest stamp among the registers below `path`.
    fn winner_below(&self, path: &str) -> Option<&Stamped> {
        let below = format!("{path}/");
        self.registers
            .range::<str, _>((Bound::Included(below.as_str()), Bound::Unbounded))
            .take_while(|(deeper, _)| deeper.starts_with(&below))
            .map(|(_, values)| &values[0])
            .max_by_key(|winner| winner.stamp)
    }
}

/// Returns whether JSON text is the empty map. An empty map is compatible with deeper paths.
pub(crate) fn is_empty_map(text: &str) -> bool {
    let inner = text.trim().strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
    inner.is_some_and(|inner| inner.trim().is_empty())
}

/// Returns whether two JSON texts parse to equal values.
pub(crate) fn same_value(a: &str, b: &str) -> bool {
    let parse = |text| serde_json::from_str::<serde_json::Value>(text).ok();
    a == b || matches!((parse(a), parse(b)), (Some(a), Some(b)) if a == b)
}

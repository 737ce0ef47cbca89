//! Computes the merged value of an entry from its registers.
//!
//! Within one register the replica has chosen the winner. Three rules keep concurrent writes to *different* registers
//! from adding up to a value that nobody wrote. They need no type, so every store reads the same:
//!
//! 1. A value that replaces an object as a whole wins over concurrent edits within the object.
//! 2. The removal of an object wins over concurrent edits within it. Each edit rewrites the object's `{}` marker and
//!    the removal deletes it, so the replica reports the two as a conflict on the marker.
//! 3. The totals of counters are joined and never conflict, also within a register whose values differ in nothing else.

use std::collections::BTreeMap;

use driftless_core::document::{DocumentState, Stamp, Stamped};
use driftless_core::json::pointer::{below, unescape};

use super::registers::{MARKER, joined_chunks, kind_path};
use super::{Children, ObjectKind, ROOT, ValueNode, counter, text};

/// The merged value of an entry, with its conflicts.
#[derive(Debug, Clone, Default)]
pub(crate) struct MergedValue {
    /// `None` if the entry has no value, or concurrent removals have left no register of it.
    pub(crate) root: Option<ValueNode>,
    /// Conflicts, in which concurrent writes lost, by ascending path.
    pub(crate) conflicts: Vec<PathConflict>,
}

/// A conflict: a path at which concurrent writes differ.
#[derive(Debug, Clone)]
pub(crate) struct PathConflict {
    pub(crate) path: String,
    pub(crate) winner: Stamp,
    /// The writes that lost, each with what it did at the path.
    pub(crate) losers: Vec<(Stamp, Loser)>,
    /// Registers at or below the path that are not shown. The next write to the path deletes them.
    pub(crate) hidden: Vec<String>,
}

#[derive(Debug, Clone)]
pub(crate) enum Loser {
    Value(ValueNode),
    Removal,
    /// An edit within an object, whose other parts are gone. Only the history has the whole value.
    Edit,
}

/// The registers at and below one path.
#[derive(Default)]
struct RegisterTree<'a> {
    path: &'a str,
    values: &'a [Stamped],
    children: BTreeMap<&'a str, RegisterTree<'a>>,
}

impl MergedValue {
    pub(crate) fn of(state: &DocumentState) -> Self {
        let mut root = RegisterTree { path: ROOT, ..RegisterTree::default() };
        let mut has_kinds = false;
        for (path, values) in state.registers() {
            let Some(rest) = path.strip_prefix(ROOT).filter(|rest| rest.is_empty() || rest.starts_with('/'))
            else {
                has_kinds = true;
                continue;
            };
            let (mut branch, mut end) = (&mut root, ROOT.len());
            for key in rest.split('/').skip(1) {
                end += 1 + key.len();
                branch = branch
                    .children
                    .entry(key)
                    .or_insert_with(|| RegisterTree { path: &path[..end], ..RegisterTree::default() });
            }
            branch.values = values;
        }
        let mut reader = RegisterReader { entry_state: state, has_kinds, conflicts: vec![] };
        let root = reader.node(&root);
        reader.conflicts.sort_by(|a, b| a.path.cmp(&b.path));
        Self { root, conflicts: reader.conflicts }
    }
}

struct RegisterReader<'a> {
    entry_state: &'a DocumentState,
    has_kinds: bool,
    conflicts: Vec<PathConflict>,
}

impl RegisterReader<'_> {
    fn node(&mut self, branch: &RegisterTree<'_>) -> Option<ValueNode> {
        if branch.values.iter().any(|stamped| *stamped.value != *MARKER) {
            return self.register(branch);
        }
        if branch.values.is_empty() && branch.children.is_empty() {
            return None;
        }
        let tag = self.has_kinds.then(|| self.entry_state.values(&kind_path(branch.path)).first()).flatten();
        let tag = tag.map(|stamped| stamped.value.trim_matches('"'));
        // Any subset of a set or list is a valid one, so its new elements survive its removal.
        if let Some(removal) = self.entry_state.removals(branch.path).first().filter(|_| tag.is_none()) {
            let losers = branch.values.iter().map(|stamped| (stamped.stamp, Loser::Edit)).collect();
            self.record_conflict(branch.path, *removal, losers, branch.registers());
            return None;
        }
        let mut children = Children::new();
        for (key, child) in branch.children.iter().filter(|(key, _)| **key != text::EDITED) {
            children.extend(self.node(child).map(|node| (unescape(key).into_owned(), node)));
        }
        let kind = ObjectKind::of(tag, &children, ObjectKind::Split);
        if kind == ObjectKind::Text {
            self.drop_stale_edits(branch, &mut children);
        }
        Some(ValueNode::object(kind, children))
    }

    /// Reads a register that holds a value, and hides what is below it.
    fn register(&mut self, branch: &RegisterTree<'_>) -> Option<ValueNode> {
        let removals = self.entry_state.removals(branch.path);
        if let ([only], [], true) = (branch.values, removals, branch.children.is_empty()) {
            return Some(self.parse(&only.value));
        }
        let values = branch.values.iter().filter(|stamped| *stamped.value != *MARKER);
        let mut values = values.map(|stamped| (stamped.stamp, self.parse(&stamped.value)));
        let (winner, mut node) = values.next()?;
        let is_total = branch.path.rsplit('/').next().is_some_and(counter::is_total);
        if let Some(removal) = removals.first().filter(|_| is_total) {
            // The total includes what was removed with the counter, and must not count towards its successor.
            let parent = branch.path.rsplit_once('/').map_or(ROOT, |(parent, _)| parent);
            self.record_conflict(parent, *removal, vec![(winner, Loser::Edit)], branch.registers());
            return None;
        }
        let mut losers = vec![];
        for (stamp, other) in values {
            match if is_total { counter::join_totals(&node, &other) } else { counter::join(&node, &other) } {
                Some(joined) => node = joined,
                None => losers.push((stamp, Loser::Value(other))),
            }
        }
        losers.extend(removals.iter().map(|stamp| (*stamp, Loser::Removal)));
        let mut hidden = branch.registers();
        hidden.retain(|path| path != branch.path);
        let edits =
            branch.values.iter().filter(|stamped| *stamped.value == *MARKER).map(|stamped| stamped.stamp);
        let below = hidden.iter().flat_map(|path| self.entry_state.values(path)).map(|stamped| stamped.stamp);
        losers.extend(edits.chain(below).max().map(|stamp| (stamp, Loser::Edit)));
        if !losers.is_empty() {
            self.record_conflict(branch.path, winner, losers, hidden);
        }
        Some(node)
    }

    /// Hides the edits of a text that a concurrent write has replaced.
    fn drop_stale_edits(&mut self, branch: &RegisterTree<'_>, children: &mut Children) {
        let stale = text::stale_edits(children);
        stale.iter().for_each(|key| drop(children.remove(key)));
        let hidden: Vec<String> = stale.iter().map(|key| below(branch.path, key)).collect();
        let base = below(branch.path, text::BASE);
        let mut losers: Vec<Stamp> =
            hidden.iter().flat_map(|path| self.entry_state.values(path)).map(|it| it.stamp).collect();
        for contest in self.conflicts.extract_if(.., |contest| contest.path == base) {
            losers.extend(contest.losers.iter().map(|(stamp, _)| *stamp));
        }
        if let (Some(winner), Some(loser)) =
            (self.entry_state.values(&base).first(), losers.into_iter().max())
        {
            self.record_conflict(branch.path, winner.stamp, vec![(loser, Loser::Edit)], hidden);
        }
    }

    fn record_conflict(
        &mut self,
        path: &str,
        winner: Stamp,
        losers: Vec<(Stamp, Loser)>,
        hidden: Vec<String>,
    ) {
        match self.conflicts.iter_mut().rev().take(64).find(|contest| contest.path == path) {
            Some(contest) => {
                contest.losers.extend(losers);
                contest.hidden.extend(hidden);
            }
            None => self.conflicts.push(PathConflict { path: path.to_owned(), winner, losers, hidden }),
        }
    }

    fn parse(&self, json: &str) -> ValueNode {
        let joined = joined_chunks(json, |path| Some(&*self.entry_state.values(path).first()?.value));
        ValueNode::parse(joined.as_deref().unwrap_or(json).as_bytes())
    }
}

impl RegisterTree<'_> {
    /// Lists the paths of the registers at and below this one.
    fn registers(&self) -> Vec<String> {
        let own = (!self.values.is_empty()).then(|| self.path.to_owned());
        own.into_iter().chain(self.children.values().flat_map(Self::registers)).collect()
    }
}

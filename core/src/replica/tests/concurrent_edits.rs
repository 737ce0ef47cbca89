#![allow(clippy::unwrap_used)]
//! Concurrent edits of one document on two partitioned hubs: the specified outcome for each pair of edit types, in
//! every delivery order. `docs/concepts/consistency.md` describes these outcomes for operators.

mod cases;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use super::{assert_converged, document, fleet};
use crate::document::{ConflictKind, DELETED_PATH, DocumentState, RegisterConflict, Stamped};
use crate::event::RegisterOperation;
use crate::name::{Document, Kind};
use crate::replica::*;
use crate::store::MemoryStore;
use crate::testing::{carry, open, put};

#[test]
#[ignore = "second tier: large"]
fn every_pair_of_edits_has_its_outcome_in_every_order_of_delivery() {
    let cases = cases::all();
    let names: BTreeSet<&str> = cases.iter().map(|case| case.name).collect();
    assert_eq!(names.len(), cases.len(), "each has a name of its own");
    for case in &cases {
        for later in [PartitionSide::Left, PartitionSide::Right] {
            let expected = match (later, &case.if_left_is_later) {
                (PartitionSide::Left, Some(outcome)) => outcome,
                _ => &case.outcome,
            };
            PartitionedHubs::play(case, later).check(expected);
        }
    }
}

#[test]
fn conflict_stays_listed_until_overwritten_or_acknowledged() {
    for case in cases::all().iter().filter(|case| !case.outcome.conflicts.is_empty()) {
        let [mut hub, mut other, _] = PartitionedHubs::play(case, PartitionSide::Right).joined();
        let name = document(case.kind, NAME);
        let before = shown(&hub, case.kind);
        let paths: Vec<String> = conflicts(&hub, case.kind).into_iter().map(|found| found.path).collect();
        // Acknowledge one path at a time, alternating between the hubs.
        for (done, path) in paths.iter().enumerate() {
            acknowledge(&mut hub, &name, vec![path.clone()]);
            assert_eq!(conflicts(&hub, case.kind).len(), paths.len() - done - 1, "{}: {path}", case.name);
            carry(&hub, &mut other);
            assert_converged(&hub, &other);
            std::mem::swap(&mut hub, &mut other);
        }
        assert_eq!(shown(&hub, case.kind), before, "{}: an acknowledgement changes nothing", case.name);
        let position = hub.position();
        let nothing = vec![];
        acknowledge(&mut hub, &name, nothing);
        assert_eq!(hub.position(), position, "{}: there is nothing left to confirm", case.name);
        // Replacing the whole resource on a hub that has both edits also resolves the conflict.
        let [mut hub, ..] = PartitionedHubs::play(case, PartitionSide::Right).joined();
        if let Some(view) = hub.get(&name).unwrap() {
            let whole = ChangeRequest::Replace(view.resource.as_ref().clone());
            hub.write(DocumentWrite::new(name, whole, "eve", 9)).unwrap();
            assert!(conflicts(&hub, case.kind).is_empty(), "{}", case.name);
            assert_eq!(shown(&hub, case.kind), before, "{}", case.name);
        }
    }
}

#[test]
fn write_to_another_path_resolves_no_conflict() {
    for case in cases::all().iter().filter(|case| case.kind == Kind::Profile) {
        let [mut hub, ..] = PartitionedHubs::play(case, PartitionSide::Right).joined();
        let before = conflicts(&hub, case.kind);
        if hub.get(&document(case.kind, NAME)).unwrap().is_some() {
            edit(
                &mut hub,
                case.kind,
                "eve",
                &UserEdit::Patch(json!({"metadata": {"annotations": {"eve": "1"}}})),
            );
            assert_eq!(conflicts(&hub, case.kind), before, "{}", case.name);
        }
    }
}

const NAME: &str = "store-base";

/// Two concurrent edits and their expected outcome.
struct MergeCase {
    name: &'static str,
    kind: Kind,
    /// The resource before both edits, or `None` if it did not exist.
    base: Option<Value>,
    left: Vec<UserEdit>,
    right: Vec<UserEdit>,
    /// The expected outcome if the right edit has the greater stamp.
    outcome: MergeOutcome,
    /// The expected outcome if the left edit has the greater stamp, where it differs.
    if_left_is_later: Option<MergeOutcome>,
}

/// One user's edit of the document.
#[derive(Debug, Clone)]
enum UserEdit {
    /// A merge patch of the resource.
    Patch(Value),
    /// Deletion of the document.
    Delete,
    /// Creation of a document with the same name.
    Create(Value),
}

/// The converged result of two concurrent edits.
#[derive(Debug, Clone, PartialEq)]
struct MergeOutcome {
    /// The user-written part of the resource, or null if it is deleted.
    shown: Value,
    /// The rows of `conflicts`, as [`row`] prints them.
    conflicts: Vec<&'static str>,
    /// Writes that appear only in `history`, neither in the resource nor in `conflicts`.
    history_alone: Vec<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PartitionSide {
    Left,
    Right,
}

/// Two hubs that have edited concurrently, and a third replica that has only the base.
struct PartitionedHubs<'c> {
    case: &'c MergeCase,
    later: PartitionSide,
    left: Replica<MemoryStore>,
    right: Replica<MemoryStore>,
    third: Replica<MemoryStore>,
}

impl<'c> PartitionedHubs<'c> {
    fn play(case: &'c MergeCase, later: PartitionSide) -> Self {
        let (mut left, mut right, mut third) = fleet();
        if let Some(base) = &case.base {
            put(&mut left, case.kind, "acme", NAME, base.clone());
            left.commit().unwrap();
            carry(&left, &mut right);
        }
        carry(&left, &mut third);
        for (side, hub, by, edits) in [
            (PartitionSide::Left, &mut left, "ada", &case.left),
            (PartitionSide::Right, &mut right, "ben", &case.right),
        ] {
            // Write and revert an unrelated field to advance this hub's Lamport clock.
            for annotations in [json!({"ahead": by}), Value::Null] {
                if side == later && case.base.is_some() {
                    let ahead = UserEdit::Patch(json!({"metadata": {"annotations": annotations}}));
                    edit(hub, case.kind, by, &ahead);
                }
            }
            edits.iter().for_each(|made| edit(hub, case.kind, by, made));
        }
        Self { case, later, left, right, third }
    }

    /// Heals the partition, and returns both hubs and the third replica.
    fn joined(mut self) -> [Replica<MemoryStore>; 3] {
        carry(&self.left, &mut self.right);
        carry(&self.right, &mut self.left);
        carry(&self.left, &mut self.third);
        [self.left, self.right, self.third]
    }

    /// Asserts the outcome on both hubs, and on a third replica for every order in which their changes can arrive.
    fn check(self, expected: &MergeOutcome) {
        let case = self.case;
        let later = self.later;
        let scope = document(case.kind, NAME).scope();
        let after = self.third.vector(&scope);
        let records = |hub: &Replica<MemoryStore>| -> Vec<Arc<[u8]>> {
            let from = hub.start_for(&scope, &after).unwrap();
            hub.log(&scope, from, usize::MAX).unwrap().entries.into_iter().map(|entry| entry.bytes).collect()
        };
        let left = records(&self.left);
        let right = records(&self.right);
        let third_store = || self.third.store().fork();
        let third: Vec<Replica<MemoryStore>> = interleavings(&left, &right)
            .into_iter()
            .zip(100..)
            .map(|(order, boot)| {
                let mut third = open(third_store(), 3, boot);
                for record in order {
                    let merged = third.merge(&[record]).unwrap();
                    assert!(merged.wanted.is_empty() && merged.refused.is_empty(), "{merged:?}");
                    third.commit().unwrap();
                }
                third
            })
            .collect();
        let [left, right, last] = self.joined();
        for other in third.iter().chain([&right, &last]) {
            assert_converged(&left, other);
        }
        assert_eq!(&outcome(&left, case), expected, "{}, {later:?} later", case.name);
    }
}

/// Returns all interleavings of two sequences that preserve the order within each.
fn interleavings<'r>(left: &'r [Arc<[u8]>], right: &'r [Arc<[u8]>]) -> Vec<Vec<&'r Arc<[u8]>>> {
    let with = |first: &'r Arc<[u8]>, rest: Vec<Vec<&'r Arc<[u8]>>>| {
        rest.into_iter().map(move |order| [vec![first], order].concat())
    };
    match (left, right) {
        ([], rest) | (rest, []) => vec![rest.iter().collect()],
        ([first, left_rest @ ..], [second, right_rest @ ..]) => with(first, interleavings(left_rest, right))
            .chain(with(second, interleavings(left, right_rest)))
            .collect(),
    }
}

/// Writes and commits one edit as its own event.
fn edit(hub: &mut Replica<MemoryStore>, kind: Kind, by: &str, made: &UserEdit) {
    let change = match made {
        UserEdit::Patch(patch) => ChangeRequest::MergePatch(patch.clone()),
        UserEdit::Delete => ChangeRequest::Delete,
        UserEdit::Create(resource) => ChangeRequest::Create(resource.clone()),
    };
    hub.write(DocumentWrite::new(document(kind, NAME), change, by, 7)).unwrap();
    hub.commit().unwrap();
}

fn acknowledge(hub: &mut Replica<MemoryStore>, name: &Document, paths: Vec<String>) {
    hub.write(DocumentWrite::new(name.clone(), ChangeRequest::Acknowledge(paths), "eve", 8)).unwrap();
    hub.commit().unwrap();
}

fn conflicts(hub: &Replica<MemoryStore>, kind: Kind) -> Vec<RegisterConflict> {
    hub.state(&document(kind, NAME)).unwrap().map(|state| state.conflicts()).unwrap_or_default()
}

/// Returns the user-written part of the resource, without the fields that every profile requires.
fn shown(hub: &Replica<MemoryStore>, kind: Kind) -> Value {
    let Some(view) = hub.get(&document(kind, NAME)).unwrap() else { return Value::Null };
    let mut shown = view.resource["spec"].clone();
    if kind == Kind::Profile {
        shown = json!({"values": shown["values"]});
    }
    let labels = &view.resource["metadata"]["labels"];
    if !labels.is_null() {
        shown["labels"] = labels.clone();
    }
    shown
}

fn outcome(hub: &Replica<MemoryStore>, case: &MergeCase) -> MergeOutcome {
    let rows = conflicts(hub, case.kind);
    let state = hub.state(&document(case.kind, NAME)).unwrap().unwrap();
    let leak = |row: String| -> &'static str { row.leak() };
    MergeOutcome {
        shown: shown(hub, case.kind),
        conflicts: rows.iter().map(|found| leak(row(&state, found))).collect(),
        history_alone: unlisted(hub, case, &state, &rows).into_iter().map(leak).collect(),
    }
}

/// Formats a conflict as `path kind: winner by user, over loser by user, …`. Panics if a value has no author or time.
fn row(state: &DocumentState, conflict: &RegisterConflict) -> String {
    let by = |id: &crate::ids::EventId| {
        let origin = state.origin(id).expect("each value of a conflict has an author");
        assert!(origin.time_ms > 0);
        origin.by.to_string()
    };
    let value = |stamped: &Stamped| format!("{} by {}", stamped.value, by(&stamped.stamp.id));
    let lost = conflict.losers.iter().map(value);
    let lost = lost.chain(conflict.removals.iter().map(|stamp| format!("removal by {}", by(&stamp.id))));
    let kind = match conflict.kind {
        ConflictKind::Concurrent => "",
        ConflictKind::Shadowed => " below",
        ConflictKind::DeletedUnder => " deleted",
    };
    let won = value(&conflict.winner);
    format!("{}{kind}: {won} over {}", conflict.path, lost.collect::<Vec<_>>().join(", "))
}

/// Returns the two users' writes that appear neither in the resource nor in a conflict. They must all be in the
/// history.
fn unlisted(
    hub: &Replica<MemoryStore>,
    case: &MergeCase,
    state: &DocumentState,
    rows: &[RegisterConflict],
) -> Vec<String> {
    let history = hub.history(&document(case.kind, NAME)).unwrap();
    let mut last: BTreeMap<(&str, &str), (&HistoryEntry, &RegisterOperation)> = BTreeMap::new();
    for entry in history.iter().filter(|entry| entry.event.header().by != "tester") {
        assert!(entry.effect.is_effective());
        // A value that its own writer overwrote was not lost to concurrency.
        for operation in entry.event.operations() {
            last.insert((&entry.event.header().by, operation.path()), (entry, operation));
        }
    }
    let edits = history.iter().filter(|entry| entry.event.header().by != "tester").count();
    assert!(edits >= case.left.len() + case.right.len(), "{}: an edit is in no history", case.name);
    let mut unlisted: Vec<String> = vec![];
    for ((by, path), (entry, operation)) in last {
        let id = entry.event.id();
        let is_over = entry.event.header().incarnation < state.incarnation();
        let row = rows.iter().find(|conflict| conflict.path == path);
        let is_listed = row.is_some_and(|row| {
            row.losers.iter().any(|loser| loser.stamp.id == id)
                || row.removals.iter().any(|lost| lost.id == id)
        });
        let values = state.values(path);
        let is_hidden = row.is_some_and(|row| row.kind != ConflictKind::Concurrent);
        let stands = match operation {
            _ if path == DELETED_PATH => true,
            RegisterOperation::Put { value, .. } => {
                !is_over && values.first().is_some_and(|winner| winner.value == *value)
            }
            _ => is_over || values.is_empty() || is_hidden,
        };
        if !stands && !is_listed {
            let what = match operation {
                RegisterOperation::Put { value, .. } => format!("{path} = {value} by {by}"),
                _ => format!("removal of {path} by {by}"),
            };
            unlisted.push(what);
        }
    }
    unlisted
}

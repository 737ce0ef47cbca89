//! Lattice joins: fields where the highest-ranked concurrent value wins, regardless of stamps.
//!
//! A join is not reported as a conflict: lower-ranked values remain only in the history. It applies only to concurrent
//! writes, so a later write may set any value, even a lower one.

use super::automerge::MergedRegisters;
use crate::name::Kind;

/// Joined registers by kind, each with its values in ascending rank. Other values, and absence, rank lowest.
const JOINS: [(Kind, &str, &[&str]); 2] = [
    // A stop of a rollout must prevail over concurrent changes of its state.
    (Kind::Rollout, "/spec/state", &["\"Run\"", "\"Pause\"", "\"Abort\"", "\"Undo\""]),
    // A concurrent write must not un-yank a release.
    (Kind::Release, "/spec/yanked", &["false", "true"]),
];

/// Keeps only the values of the highest rank in each joined register.
pub(super) fn apply_joins(kind: Kind, standing: &mut MergedRegisters) {
    for (_, path, ranks) in JOINS.iter().filter(|(joined, ..)| *joined == kind) {
        let Some(values) = standing.values.get_mut(*path) else { continue };
        let rank = |value: &str| ranks.iter().position(|ranked| *ranked == value.trim());
        let highest = values.iter().map(|stamped| rank(&stamped.value)).max().flatten();
        if highest.is_some() {
            values.retain(|stamped| rank(&stamped.value) == highest);
            standing.removals.remove(*path);
        }
    }
}

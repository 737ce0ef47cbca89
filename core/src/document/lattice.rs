//! Lattice joins: fields where the highest-ranked concurrent value wins, regardless of stamps.
//!
//! A join is not reported as a conflict: lower-ranked values remain only in the history. It applies only to concurrent
//! writes, so a later write may set any value, even a lower one. The table of kinds lists the joined fields.

use super::automerge::MergedRegisters;
use crate::name::Kind;

/// Keeps only the values of the highest rank in each joined register.
pub(super) fn apply_joins(kind: Kind, standing: &mut MergedRegisters) {
    for join in kind.definition().joins {
        let Some(values) = standing.values.get_mut(join.pointer) else { continue };
        let rank = |value: &str| join.ascending.iter().position(|ranked| *ranked == value.trim());
        let highest = values.iter().map(|stamped| rank(&stamped.value)).max().flatten();
        if highest.is_some() {
            values.retain(|stamped| rank(&stamped.value) == highest);
            standing.removals.remove(join.pointer);
        }
    }
}

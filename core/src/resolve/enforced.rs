//! Enforced paths of profiles.

use super::writes::{PathSet, PathStep, Relation, TreeWrite};

/// Determines which writes of one profile are enforced, during a walk over its values.
///
/// - A lower profile cannot enforce anything at or below a leaf that a higher profile enforces.
/// - An empty map or keyed list sets no leaf, so it enforces nothing. Within a replacement it does, because a
///   replacement is enforced as a whole.
/// - An element with only its key enforces that key.
/// - The walk continues into a replacement above an enforced path.
pub(super) struct EnforcedWrites<'s> {
    paths: &'s PathSet,
    /// Index of the profile among the layers.
    owner: usize,
    replaced: PathSet,
}

impl<'s> EnforcedWrites<'s> {
    pub(super) fn new(paths: &'s PathSet, owner: usize) -> Self {
        Self { paths, owner, replaced: PathSet::default() }
    }

    /// Returns whether a write is enforced. `leaves` must contain at least the enforced leaves of all higher
    /// profiles.
    pub(super) fn contain(&mut self, path: &[PathStep<'_>], write: TreeWrite<'_>, leaves: &PathSet) -> bool {
        let is_beaten = matches!(leaves.relate(path), Relation::Within(owner) if owner > self.owner);
        if is_beaten || !matches!(self.paths.relate(path), Relation::Within(_)) {
            return false;
        }
        match write {
            TreeWrite::Set(_) | TreeWrite::Delete => true,
            TreeWrite::Replace(_) => {
                self.replaced.insert(path.iter().map(PathStep::name), 0);
                true
            }
            TreeWrite::EmptyMap if matches!(path.last(), Some(PathStep::Element(_))) => true,
            TreeWrite::EmptyMap | TreeWrite::EmptyList => self.is_replaced(path),
        }
    }

    /// Returns whether an enforced `$replace` of this profile covers a path.
    pub(super) fn is_replaced(&self, path: &[PathStep<'_>]) -> bool {
        matches!(self.replaced.relate(path), Relation::Within(_))
    }
}

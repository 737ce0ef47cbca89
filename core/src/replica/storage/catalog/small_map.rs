//! An ordered map for tables that exist once per site and usually have a few rows.
//!
//! A `BTreeMap` allocates room for eleven rows with its first one, which would be most of a site's memory at a hub.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Maximum number of rows that are kept in a sorted list.
const LIST_ROWS_MAX: usize = 32;

/// An ordered map that is a sorted list without spare capacity until it outgrows [`LIST_ROWS_MAX`].
#[derive(Debug, Clone)]
pub(crate) enum SmallMap<K, V> {
    List(Vec<(K, V)>),
    Tree(BTreeMap<K, V>),
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self::List(vec![])
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::List(rows) => rows.len(),
            Self::Tree(rows) => rows.len(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        match self {
            Self::List(rows) => search(rows, key).ok().map(|at| &rows[at].1),
            Self::Tree(rows) => rows.get(key),
        }
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Returns the map's own copy of a key, and its value for modification.
    pub(crate) fn row_mut(&mut self, key: &K) -> Option<(&K, &mut V)> {
        match self {
            Self::List(rows) => {
                let at = search(rows, key).ok()?;
                let (key, value) = &mut rows[at];
                Some((key, value))
            }
            Self::Tree(rows) => rows.range_mut(key..).next().filter(|(found, _)| *found == key),
        }
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        match self {
            Self::List(rows) => match search(rows, &key) {
                Ok(at) => rows[at].1 = value,
                Err(at) if rows.len() < LIST_ROWS_MAX => {
                    rows.reserve_exact(1);
                    rows.insert(at, (key, value));
                }
                Err(_) => *self = Self::Tree(rows.drain(..).chain([(key, value)]).collect()),
            },
            Self::Tree(rows) => drop(rows.insert(key, value)),
        }
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        match self {
            Self::List(rows) => search(rows, key).ok().map(|at| rows.remove(at).1),
            Self::Tree(rows) => rows.remove(key),
        }
    }

    /// Iterates in order over the rows from a lower bound on.
    pub(crate) fn iter_from<'a>(
        &'a self,
        from: Bound<&K>,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        let (list, tree) = match self {
            Self::List(rows) => {
                let start = rows.partition_point(|(key, _)| match from {
                    Bound::Included(from) => key < from,
                    Bound::Excluded(from) => key <= from,
                    Bound::Unbounded => false,
                });
                (&rows[start..], None)
            }
            Self::Tree(rows) => (&[][..], Some(rows.range::<K, _>((from, Bound::Unbounded)))),
        };
        list.iter().map(|(key, value)| (key, value)).chain(tree.into_iter().flatten())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.iter_from(Bound::Unbounded)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Visits the rows in order, and removes those for which `keep` returns false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        match self {
            Self::List(rows) => rows.retain_mut(|(key, value)| keep(key, value)),
            Self::Tree(rows) => rows.retain(keep),
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SmallMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(rows: I) -> Self {
        let mut map = Self::default();
        rows.into_iter().for_each(|(key, value)| map.insert(key, value));
        map
    }
}

fn search<K: Ord, V>(rows: &[(K, V)], key: &K) -> Result<usize, usize> {
    rows.binary_search_by(|(found, _)| found.cmp(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::random::{Random, seeds};

    #[test]
    fn small_map_behaves_like_a_btree_map() {
        for seed in seeds(40) {
            let mut random = Random::new(seed);
            let (mut map, mut model) = (SmallMap::default(), BTreeMap::new());
            for step in 0..200 {
                let key = random.below(80);
                match random.below(8) {
                    0 => assert_eq!(map.remove(&key), model.remove(&key)),
                    1 => {
                        map.retain(|found, _| *found != key);
                        model.remove(&key);
                    }
                    _ => {
                        map.insert(key, step);
                        model.insert(key, step);
                    }
                }
                let key = random.below(80);
                assert_eq!((map.len(), map.get(&key)), (model.len(), model.get(&key)), "seed {seed}");
                assert_eq!(map.row_mut(&key).map(|(_, value)| value), model.get_mut(&key), "seed {seed}");
                for from in [Bound::Included(&key), Bound::Excluded(&key), Bound::Unbounded] {
                    let expected = model.range::<u64, _>((from, Bound::Unbounded));
                    assert!(map.iter_from(from).eq(expected), "seed {seed}");
                }
            }
            assert!(matches!(map, SmallMap::Tree(_)), "seed {seed}");
        }
    }
}

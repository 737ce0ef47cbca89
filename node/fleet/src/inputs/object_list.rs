//! A persistent sorted list of resolution inputs.
//!
//! Snapshots share unchanged chunks, so that replacing an object copies one chunk and the pointers to the others, and
//! comparing two snapshots skips the chunks that they share.

use std::cmp::Ordering;
use std::sync::Arc;

use super::InputObject;

/// Number of objects at which a chunk is split in half.
const CHUNK_OBJECTS_MAX: usize = 64;

/// Objects of one kind, sorted by name, in chunks that are never empty.
#[derive(Debug, Clone, Default)]
pub(super) struct ObjectList(Arc<Vec<Arc<Vec<InputObject>>>>);

impl ObjectList {
    pub(super) fn iter(&self) -> impl Iterator<Item = &InputObject> {
        self.0.iter().flat_map(|chunk| chunk.iter())
    }

    pub(super) fn get(&self, name: &str) -> Option<&InputObject> {
        let (chunk, at) = self.locate(name);
        at.ok().map(|at| &self.0[chunk][at])
    }

    /// Returns the objects named `<owner>.<name>`.
    pub(super) fn owned_by(&self, owner: &str) -> impl Iterator<Item = &InputObject> + use<'_> {
        let prefix = if self.0.is_empty() { String::new() } else { [owner, "."].concat() };
        let (chunk, Ok(at) | Err(at)) = self.locate(&prefix);
        let following = self.0[chunk..].iter().flat_map(|chunk| chunk.iter()).skip(at);
        following.take_while(move |object| object.name.starts_with(&prefix))
    }

    /// Adds an object, or replaces the one with its name.
    pub(super) fn insert(&mut self, object: InputObject) {
        let (chunk, at) = self.locate(&object.name);
        let chunks = Arc::make_mut(&mut self.0);
        let Some(objects) = chunks.get_mut(chunk).map(Arc::make_mut) else {
            return chunks.push(Arc::new(vec![object]));
        };
        match at {
            Ok(at) => objects[at] = object,
            Err(at) => objects.insert(at, object),
        }
        if objects.len() >= CHUNK_OBJECTS_MAX {
            let upper = objects.split_off(CHUNK_OBJECTS_MAX / 2);
            chunks.insert(chunk + 1, Arc::new(upper));
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        let (chunk, Ok(at)) = self.locate(name) else { return };
        let chunks = Arc::make_mut(&mut self.0);
        Arc::make_mut(&mut chunks[chunk]).remove(at);
        if chunks[chunk].is_empty() {
            chunks.remove(chunk);
        }
    }

    /// Returns the names of the objects that are in only one list or have different versions, in order.
    pub(super) fn differing<'a>(&'a self, other: &'a Self) -> Vec<&'a str> {
        let mut names = Vec::new();
        if Arc::ptr_eq(&self.0, &other.0) {
            return names;
        }
        let mut chunks = [self.0.iter(), other.0.iter()];
        let mut rests: [&[InputObject]; 2] = [&[], &[]];
        loop {
            for (rest, chunks) in rests.iter_mut().zip(&mut chunks).filter(|(rest, _)| rest.is_empty()) {
                *rest = chunks.next().map_or(&[], |chunk| chunk.as_slice());
            }
            let [left, right] = rests;
            let order = match (left.first(), right.first()) {
                (None, None) => return names,
                _ if std::ptr::eq(left, right) => {
                    rests = [&[], &[]];
                    continue;
                }
                (Some(one), Some(two)) => one.name.cmp(&two.name),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };
            if order.is_ne() || left[0].version != right[0].version {
                names.push(if order.is_le() { &*left[0].name } else { &*right[0].name });
            }
            rests = [&left[usize::from(order.is_le())..], &right[usize::from(order.is_ge())..]];
        }
    }

    /// Returns the chunk to which a name belongs, and its index or insertion point there.
    fn locate(&self, name: &str) -> (usize, Result<usize, usize>) {
        let chunk = self.0.partition_point(|chunk| *chunk[0].name <= *name).saturating_sub(1);
        let objects = self.0.get(chunk).map_or(&[][..], |chunk| chunk.as_slice());
        (chunk, objects.binary_search_by(|object| (*object.name).cmp(name)))
    }
}

impl FromIterator<InputObject> for ObjectList {
    fn from_iter<I: IntoIterator<Item = InputObject>>(objects: I) -> Self {
        let mut list = Self::default();
        objects.into_iter().for_each(|object| list.insert(object));
        list
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use driftless_core::testing::random::{Random, seeds};

    use super::*;

    #[test]
    fn snapshots_behave_like_copies_of_a_map() {
        for seed in seeds(8) {
            let mut random = Random::new(seed);
            let (mut list, mut model) = (ObjectList::default(), BTreeMap::<String, u64>::new());
            for version in 0..120 {
                let (earlier_list, earlier) = (list.clone(), model.clone());
                for _ in 0..random.below(40) {
                    let name = format!("s{}.{}", random.below(40), random.below(5));
                    if version > 40 || random.chance(200) {
                        list.remove(&name);
                        model.remove(&name);
                    } else {
                        let (written, root) = Default::default();
                        list.insert(InputObject {
                            name: name.as_str().into(),
                            version,
                            written,
                            root,
                            moving: None,
                        });
                        model.insert(name, version);
                    }
                }
                assert!(list.iter().map(|object| &*object.name).eq(model.keys()), "seed {seed}");
                let owned = model.keys().filter(|name| name.starts_with("s2."));
                assert!(list.owned_by("s2").map(|object| &*object.name).eq(owned), "seed {seed}");
                let names = model.keys().chain(earlier.keys());
                let changed: BTreeSet<_> =
                    names.filter(|name| model.get(*name) != earlier.get(*name)).collect();
                assert_eq!(list.differing(&earlier_list), Vec::from_iter(changed), "seed {seed}");
            }
        }
    }
}

//! Summary of a whole replica: a root digest over all scopes, and an IBLT from which a peer can decode the scopes that
//! differ. Each commit updates it for the scopes that changed.
//!
//! The [engine](crate::proto::engine) decides when and with whom it is compared.

use std::sync::Arc;

use driftless_core::ids::Digest;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use super::iblt::{Iblt, IbltItem};
use crate::proto::frame::{IBLT_CELLS, ScopeTag, ShortDigest};

/// The set of a replica's (scope, digest) pairs, as a root digest and as an IBLT.
///
/// Each pair has a 256-bit hash. The root digest hashes the number of pairs and the sum of their hashes modulo 2^256,
/// so equal sets have equal roots. This additive hash resists collisions well enough here. Roots are compared only
/// between mutually authenticated hubs, and a hub that lies about its root only harms itself. Other authors can choose
/// hash inputs only by forking their own chains, one scope at a time. With XOR, 256 forked scopes would suffice to
/// solve for a collision; with a sum, it takes a search among the forks of very many scopes (Wagner's generalised
/// birthday attack). Even then, only that author's forks go unnoticed, until one of its scopes changes again.
#[derive(Debug)]
pub(crate) struct ReplicaSummary {
    /// Log position of the replica that this summary reflects.
    position: u64,
    /// Sum of the pairs' hashes, least significant word first.
    sum: [u64; 4],
    /// The IBLT. It is copy-on-write, so sessions that are sending it keep their snapshot.
    sketch: Arc<Iblt>,
}

impl ReplicaSummary {
    /// Computes the summary from scratch, in time linear in the number of scopes.
    pub(crate) fn of(replica: &Replica) -> Self {
        let sketch = Arc::new(Iblt::new(IBLT_CELLS));
        let mut summary = Self { position: replica.position(), sum: [0; 4], sketch };
        for scope in replica.scopes() {
            summary.replace(scope, &Digest::default(), &replica.digest(scope));
        }
        summary
    }

    /// Updates the summary for the replica's last commit, which changed these scopes.
    pub(crate) fn update(&mut self, changed: &[Scope], replica: &Replica) {
        for scope in changed {
            if let Some(before) = replica.before(scope) {
                self.replace(scope, &before.digest, &replica.digest(scope));
            }
        }
        self.position = replica.position();
    }

    /// Returns whether the summary reflects the replica's current log position.
    pub(crate) fn is_current(&self, replica: &Replica) -> bool {
        self.position == replica.position()
    }

    /// Returns the root digest over all scopes.
    pub(crate) fn root(&self) -> ShortDigest {
        let mut hasher = blake3::Hasher::new_derive_key("driftless root digest v2");
        hasher.update(&self.sketch.items().to_be_bytes());
        self.sum.iter().for_each(|word| {
            hasher.update(&word.to_be_bytes());
        });
        first_bytes(hasher.finalize().as_bytes())
    }

    /// Returns the current IBLT.
    pub(crate) fn sketch(&self) -> &Arc<Iblt> {
        &self.sketch
    }

    #[cfg(test)]
    pub(crate) fn replace_sketch(&mut self, sketch: Arc<Iblt>) {
        self.sketch = sketch;
    }

    /// Replaces a scope's digest. The default digest means an empty scope, which is not in the set.
    fn replace(&mut self, scope: &Scope, before: &Digest, now: &Digest) {
        if before == now {
            return;
        }
        if *before != Digest::default() {
            let hash = hash(scope, before);
            self.sum = subtract(self.sum, words(&hash));
            Arc::make_mut(&mut self.sketch).remove(&item_of(scope, &hash));
        }
        if *now != Digest::default() {
            let hash = hash(scope, now);
            self.sum = add(self.sum, words(&hash));
            Arc::make_mut(&mut self.sketch).insert(&item_of(scope, &hash));
        }
    }
}

/// Returns the IBLT item for a scope with a digest: the scope's tag, and 96 bits of a hash of both. The tag lets a peer
/// look up its own scope of that name.
pub(crate) fn item(scope: &Scope, digest: &Digest) -> IbltItem {
    item_of(scope, &hash(scope, digest))
}

/// Returns a scope's tag, a truncated hash of its name. Among very many scopes, a few tags collide.
pub(crate) fn tag(scope: &Scope) -> ScopeTag {
    first_bytes(blake3::hash(scope.as_str().as_bytes()).as_bytes())
}

/// Extracts the scope's tag from an IBLT item.
pub(crate) fn tag_of(item: &IbltItem) -> ScopeTag {
    let mut tag = ScopeTag::default();
    tag.copy_from_slice(&item[..size_of::<ScopeTag>()]);
    tag
}

/// Truncates a hash to its first `N` bytes.
pub(crate) fn first_bytes<const N: usize>(bytes: &[u8; 32]) -> [u8; N] {
    let mut first = [0; N];
    first.copy_from_slice(&bytes[..N]);
    first
}

fn item_of(scope: &Scope, hash: &[u8; 32]) -> IbltItem {
    let mut item = IbltItem::default();
    let tag = tag(scope);
    let (front, back) = item.split_at_mut(tag.len());
    front.copy_from_slice(&tag);
    back.copy_from_slice(&hash[..back.len()]);
    item
}

fn hash(scope: &Scope, digest: &Digest) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("driftless scope and digest v1");
    hasher.update(scope.as_str().as_bytes()).update(&[0]).update(&digest.0);
    *hasher.finalize().as_bytes()
}

fn words(hash: &[u8; 32]) -> [u64; 4] {
    let mut words = [0; 4];
    for (word, bytes) in words.iter_mut().zip(hash.as_chunks::<8>().0) {
        *word = u64::from_le_bytes(*bytes);
    }
    words
}

/// Adds two 256-bit numbers modulo 2^256.
fn add(a: [u64; 4], b: [u64; 4]) -> [u64; 4] {
    let mut carry = 0;
    std::array::from_fn(|at| {
        let sum = u128::from(a[at]) + u128::from(b[at]) + carry;
        carry = sum >> 64;
        sum as u64
    })
}

fn subtract(a: [u64; 4], b: [u64; 4]) -> [u64; 4] {
    let negated = add(b.map(|word| !word), [1, 0, 0, 0]);
    add(a, negated)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::name::Kind;
    use driftless_core::store::MemoryStore;
    use driftless_core::testing;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn sums_carry_and_borrow() {
        let ones = [u64::MAX; 4];
        let one = [1, 0, 0, 0];
        assert_eq!(add(ones, one), [0; 4]);
        assert_eq!(subtract([0; 4], one), ones);
        assert_eq!(subtract(add([7, u64::MAX, 3, 9], ones), ones), [7, u64::MAX, 3, 9]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(testing::cases(24)))]

        /// After any writes, the incrementally updated summary equals one computed from scratch.
        #[test]
        fn incremental_summary_equals_recomputed_summary(commits in proptest::collection::vec(proptest::collection::vec(0u8..9, 0..4), 0..12)) {
            let mut replica = testing::open(MemoryStore::new(), 1, 1);
            testing::carry(&testing::enrolled(&[("hub-eu", 1)], &[]), &mut replica);
            let mut kept = ReplicaSummary::of(&replica);
            let mut roots = vec![kept.root()];
            for sites in commits {
                for site in &sites {
                    let name = format!("store-{site}");
                    testing::put(&mut replica, Kind::Site, "acme", &name, json!({"spec": {"region": roots.len().to_string()}}));
                }
                let changed: Vec<Scope> = replica.commit().unwrap().scopes.into_iter().collect();
                prop_assert_eq!(kept.is_current(&replica), sites.is_empty());
                kept.update(&changed, &replica);
                let anew = ReplicaSummary::of(&replica);
                prop_assert_eq!((kept.root(), kept.sum, &kept.sketch), (anew.root(), anew.sum, &anew.sketch));
                if !sites.is_empty() {
                    prop_assert!(!roots.contains(&kept.root()));
                    roots.push(kept.root());
                }
            }
        }
    }
}

//! The set hash: a 32-byte summary of the events that a replica can actually read back for a scope.
//!
//! A version vector says which events a replica accepted, and the set hash which of them its store still returns. It is
//! LtHash (Bellare and Micciancio, 1997; Lewi et al., 2019): each id is expanded to 1,024 lanes of 16 bits, which are
//! added lane by lane. It is therefore independent of event order and, unlike a plain 256-bit sum, collision-resistant.
//! Costs about 2 µs per event. It is always recomputed from the store, never maintained incrementally: see decision
//! 0013.

use crate::ids::{Digest, EventId};

const LANES: usize = 1_024;

/// An LtHash over a multiset of event ids: adding an id twice differs from adding it once.
#[derive(Clone)]
pub(crate) struct EventSetHash {
    lanes: Box<[u16; LANES]>,
    expander: blake3::Hasher,
}

impl std::fmt::Debug for EventSetHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "HeldHash({})", self.digest())
    }
}

impl Default for EventSetHash {
    fn default() -> Self {
        let expander = blake3::Hasher::new_derive_key("driftless held set lanes v1");
        Self { lanes: Box::new([0; LANES]), expander }
    }
}

impl EventSetHash {
    /// Adds an event.
    pub(crate) fn add(&mut self, id: &EventId) {
        let mut expanded = [0; LANES * 2];
        self.expander.clone().update(&id.0).finalize_xof().fill(&mut expanded);
        for (lane, bytes) in self.lanes.iter_mut().zip(expanded.chunks_exact(2)) {
            *lane = lane.wrapping_add(u16::from_le_bytes([bytes[0], bytes[1]]));
        }
    }

    /// Compresses the hash to 32 bytes. The empty set gives zero.
    pub(crate) fn digest(&self) -> Digest {
        if self.lanes.iter().all(|lane| *lane == 0) {
            return Digest::default();
        }
        let mut hasher = blake3::Hasher::new_derive_key("driftless held set v1");
        self.lanes.iter().for_each(|lane| {
            hasher.update(&lane.to_le_bytes());
        });
        Digest(*hasher.finalize().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_hash_ignores_order_and_depends_on_every_event() {
        let ids: Vec<EventId> = (0..5).map(|byte| EventId([byte; 32])).collect();
        let hash = |ids: &mut dyn Iterator<Item = &EventId>| {
            let mut hash = EventSetHash::default();
            ids.for_each(|id| hash.add(id));
            hash.digest()
        };
        assert_eq!(hash(&mut ids.iter()), hash(&mut ids.iter().rev()));
        assert_ne!(hash(&mut ids.iter()), hash(&mut ids.iter().take(4)));
        assert_ne!(hash(&mut ids.iter().take(1)), hash(&mut ids.iter().take(1).cycle().take(2)));
        assert_eq!(hash(&mut [].iter()), Digest::default());
    }
}

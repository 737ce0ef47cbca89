//! Pinned heads: a revocation records the ids of the last valid events, so that a revoked key cannot replace them.
//!
//! An attacker with the key can sign a second history for sequence numbers before the cutoff. That forks the chain,
//! which would invalidate all later events. The events that lead to a pinned head stay valid despite the fork.
//!
//! `spec.heads["<boot>"]["12"]` is one string that concatenates a short event id for each scope in
//! `spec.stands["<boot>"]["12"]`, in the same order. Older releases ignore it and invalidate all events after the fork.

use std::collections::{BTreeMap, BTreeSet};

use super::{Authority, Enrolment, KeyClaim, KeyStatement, RevocationList, put_value};
use crate::event::version_vector::ChainHead;
use crate::event::{ChainId, Event};
use crate::ids::{Author, EventId, WriterEpoch};
use crate::name::Scope;

/// Length in bytes of a truncated event id in a revocation. Finding a collision takes 2^72 attempts.
const SHORT_BYTES: usize = 18;
/// Length of a truncated event id in base64 characters.
pub(super) const SHORT_DIGITS: usize = SHORT_BYTES / 3 * 4;
/// Placeholder id for an event that the revoking hub does not store. A dot is not a base64 character.
const UNKNOWN_ID: [u8; SHORT_DIGITS] = [b'.'; SHORT_DIGITS];
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The last valid event of a chain, as a revocation pins it: sequence number and truncated id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PinnedHead {
    /// Sequence number in the chain.
    pub(crate) seq: u64,
    id: [u8; SHORT_DIGITS],
}

impl PinnedHead {
    /// Returns whether the pinned event has this sequence number and id.
    pub(crate) fn matches(&self, seq: u64, id: &EventId) -> bool {
        self.seq == seq && self.id == short(id)
    }
}

/// Parses the pinned heads of a revocation event, each with its scope and writer epoch.
pub(crate) fn pinned_heads(event: &Event) -> Vec<((Scope, WriterEpoch), PinnedHead)> {
    let mut named = vec![];
    for (boot, heads) in RevocationList::in_event(event).stands {
        for (seq, scopes) in heads {
            let ids = put_value(event, &format!("/spec/heads/{boot}/{seq}"));
            let ids = ids.as_ref().and_then(|ids| ids.as_str()).unwrap_or_default();
            let (ids, _) = ids.as_bytes().as_chunks();
            let Ok(boot) = boot.parse::<WriterEpoch>() else { continue };
            let known = scopes.iter().zip(ids).filter(|(_, id)| **id != UNKNOWN_ID);
            named.extend(
                known.filter_map(|(scope, id)| {
                    Some(((scope.parse().ok()?, boot), PinnedHead { seq, id: *id }))
                }),
            );
        }
    }
    named
}

/// Concatenates truncated event ids for `spec.heads`, with a placeholder for each `None`.
pub(crate) fn encode_short_ids(ids: &[Option<EventId>]) -> String {
    let digits = ids.iter().flat_map(|id| id.as_ref().map_or(UNKNOWN_ID, short));
    digits.map(char::from).collect()
}

/// Returns the first bytes of an id in URL-safe base64.
fn short(id: &EventId) -> [u8; SHORT_DIGITS] {
    std::array::from_fn(|at| {
        let group = &id.0[at / 4 * 3..][..3];
        let bits = u32::from_be_bytes([0, group[0], group[1], group[2]]);
        DIGITS[(bits >> (18 - at % 4 * 6) & 0x3f) as usize]
    })
}

/// The valid branch of a forked chain: the events from the fork up to the head that a revocation pins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PinnedBranch {
    /// The pinned head, which is the last event of the branch.
    pub(crate) last: ChainHead,
    pub(crate) ids: BTreeSet<EventId>,
    /// The enrolments and revocations that the branch's events make.
    pub(crate) statements: Vec<KeyStatement>,
}

impl Authority {
    /// Sets or clears the branch that stays valid after a chain's fork.
    ///
    /// Returns the keys that the old and the new branch enrol or revoke, or `None` if nothing changed.
    pub(crate) fn pin_branch(
        &mut self,
        scope: &Scope,
        chain: ChainId,
        branch: Option<PinnedBranch>,
    ) -> Option<BTreeSet<Author>> {
        let chains = self.branches.entry(scope.clone()).or_default();
        let before = chains.remove(&chain);
        let is_changed = before != branch;
        let said = before.iter().chain(&branch).flat_map(|branch| &branch.statements);
        let keys = said.map(|said| said.key).collect();
        branch.into_iter().for_each(|branch| drop(chains.insert(chain, branch)));
        self.version += u64::from(is_changed);
        is_changed.then_some(keys)
    }

    /// Returns the branch of a forked chain that stays valid because a revocation pins it.
    pub(crate) fn branch(&self, scope: &Scope, chain: &ChainId) -> Option<&PinnedBranch> {
        self.branches.get(scope)?.get(chain)
    }

    /// Returns whether a valid event on the pinned branch of a forked chain makes this enrolment.
    pub(super) fn enrols_on_branch(
        &self,
        key: &Author,
        enrolment: &Enrolment,
        (scope, chain): (&Scope, &ChainId),
    ) -> bool {
        let says_so = |said: &&KeyStatement| {
            said.key == *key && matches!(&said.claim, KeyClaim::Enrolled(what) if what == enrolment)
        };
        let said = self.branch(scope, chain).into_iter().flat_map(|branch| &branch.statements);
        said.filter(says_so).any(|said| self.survives_revocations(chain, scope, said.seq))
    }
}

/// Contents of `spec.heads` in a revocation: texts by boot and by last standing place.
pub type Heads = BTreeMap<String, BTreeMap<u64, String>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_id_is_base64_prefix_of_event_id() {
        let id = EventId(std::array::from_fn(|at| (at * 37) as u8));
        assert_eq!(encode_short_ids(&[Some(id), None]), "ACVKb5S53gMoTXKXvOEGK1B1........................");
    }
}

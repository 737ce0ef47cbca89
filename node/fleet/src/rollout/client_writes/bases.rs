//! Maintains `status.base`, `status.staged` and `status.released` in a client's write of a profile or app.
//!
//! They are written in the same event as the content, so no replica ever sees the content without the base that holds
//! it back. [`driftless_core::resolve::moves`] says how resolution reads them.

use std::collections::BTreeMap;

use driftless_core::name::Kind;
use driftless_core::replica::merge_patch;
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMoveState, RolloutMoves};
use driftless_core::schema::FieldError;
use driftless_model::meta::{RawResource, ResourceMut};
use driftless_model::resources::app::RawAppChannels;
use driftless_model::resources::profile::{ProfileSpecMut, ProfileSpecView};
use driftless_model::{decode, encode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{is_pinned, last_applied, refusal};
use crate::rollout::intent::RolloutIntent;

/// The bases and staged targets in the status of a profile or app.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::rollout) struct StoredBases {
    /// The last revision or version that was released to all sites, by slot.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::rollout) base: BTreeMap<String, String>,
    /// The name of the hub that staged each target, by slot and target.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::rollout) staged: BTreeMap<String, BTreeMap<String, String>>,
    /// The number of the next rollout when a revision was given to all sites at once, by slot and revision.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::rollout) released: BTreeMap<String, BTreeMap<String, u32>>,
}

/// A client's write of a profile or app at one hub.
pub(super) struct SubjectWrite<'a> {
    pub(super) kind: Kind,
    /// The stored resource, or null for a creation.
    pub(super) before: &'a Value,
    pub(super) hub: &'a str,
}

impl SubjectWrite<'_> {
    /// Keeps sites on their base in a resource that has a strategy. A new profile or channel has no base yet, and
    /// applies at once.
    pub(super) fn hold(&self, resource: &mut Value) {
        let earlier = RolloutIntent::of(self.kind, self.before);
        if self.kind == Kind::Profile && earlier.strategy.is_none() && self.has_leftover_pin(resource) {
            ProfileSpecMut::new(ResourceMut::new(resource).spec()).unpin();
        }
        let (moves, stored) = (RolloutMoves::of(self.before), StoredBases::of(self.before));
        let intent = RolloutIntent::of(self.kind, resource);
        let mut bases = StoredBases::default();
        for (slot, target) in intent.targets() {
            let was = earlier.target(slot).filter(|_| !self.before.is_null());
            let base = Some(moves.written(slot)).filter(|base| !base.is_empty()).or(was).unwrap_or(target);
            bases.base.insert(slot.to_owned(), base.to_owned());
            if was == Some(target) {
                bases.staged.extend(stored.staged.get(slot).map(|staged| (slot.to_owned(), staged.clone())));
            } else if !intent.is_same(base, target) {
                bases.stage(slot, target, self.hub);
            }
        }
        bases.store(resource);
    }

    /// Releases the content of a resource whose strategy is removed to all sites, which supersedes its rollouts.
    /// Refuses to release a target whose rollout was stopped.
    pub(super) fn release(&self, resource: &mut Value) -> Option<FieldError> {
        let intent = RolloutIntent::of(self.kind, resource);
        let is_pinned = self.kind == Kind::Profile && !ProfileSpecView::of(resource).revision.is_empty();
        for change in RolloutIntent::of(self.kind, self.before).undelivered() {
            let is_released = !is_pinned && intent.target(&change.slot) == Some(&change.target);
            if let Some(moved) =
                change.rollout.filter(|moved| is_released && moved.state != RolloutMoveState::Run)
            {
                let message = format!(
                    "removing it would deliver {} to all sites, although rollout {} of it was stopped; change the \
                     content too, or finish a rollout of it first",
                    change.target, moved.rollout
                );
                return refusal("spec.rollout", message);
            }
        }
        let base = intent.targets().map(|(slot, target)| (slot.to_owned(), target.to_owned())).collect();
        StoredBases { base, ..Default::default() }.store(resource);
        let moves = RolloutMoves::of(self.before);
        for moved in moves.all() {
            let patch = json!({"since": {&moved.slot: moves.next_number()}, "moves": null});
            merge_patch(ResourceMut::new(resource).status(), &patch);
        }
        None
    }

    /// Moves a base that a merge has left in the status of a resource without a strategy back into its spec, unless the
    /// write itself sets that slot.
    pub(super) fn restore_spec(&self, resource: &mut Value) {
        let moves = RolloutMoves::of(self.before);
        let mut bases = StoredBases::of(self.before);
        for slot in moves.slots_in_status() {
            let version = |app| RawAppChannels::of(app).versions().find(|(channel, _)| *channel == slot);
            if self.kind == Kind::App && version(self.before) == version(resource) {
                RawAppChannels::set(resource, slot, moves.written(slot));
            } else if self.kind == Kind::Profile
                && ["", ProfileSpecView::of(self.before).revision]
                    .contains(&ProfileSpecView::of(resource).revision)
            {
                ProfileSpecMut::new(ResourceMut::new(resource).spec()).pin(moves.written(slot));
            }
            bases.base.remove(slot);
        }
        bases.store(resource);
    }

    /// Records what a write without a strategy stages or releases: an edit under a pin is staged, and removing the pin
    /// releases the content.
    pub(super) fn follow_pin(&self, resource: &mut Value) {
        if self.kind == Kind::Profile && !is_pinned(self.before) && !is_pinned(resource) {
            return;
        }
        let mut bases = StoredBases::of(resource);
        let (earlier, intent) =
            (RolloutIntent::of(self.kind, self.before), RolloutIntent::of(self.kind, resource));
        let pin = ProfileSpecView::of(resource).revision;
        for (slot, target) in intent.targets() {
            let is_changed = earlier.target(slot) != Some(target);
            if self.kind == Kind::Profile && !pin.is_empty() {
                bases.base.remove(slot);
                if is_changed && intent.is_same(pin, target) {
                    bases.staged.remove(slot);
                } else if is_changed {
                    bases.stage(slot, target, self.hub);
                }
            } else if match self.kind {
                Kind::Profile => !ProfileSpecView::of(self.before).revision.is_empty(),
                _ => bases.base.contains_key(slot),
            } {
                bases.base.insert(slot.to_owned(), target.to_owned());
                bases.staged.remove(slot);
            }
        }
        bases.store(resource);
    }

    /// Records the revision that a write gives to all sites of a profile at once, so that a rollout which another hub
    /// starts concurrently cannot take it away. Without `has_rivals`, no hub can do that.
    pub(super) fn record_release(&self, resource: &mut Value, has_rivals: bool) {
        let mut bases = StoredBases::of(resource);
        let [earlier, intent] =
            [self.before, &*resource].map(|profile| RolloutIntent::of(Kind::Profile, profile));
        let is_held = intent.strategy.is_some() || !ProfileSpecView::of(resource).revision.is_empty();
        if is_held || earlier.target(REVISION_SLOT) != intent.target(REVISION_SLOT) {
            let target =
                intent.target(REVISION_SLOT).filter(|_| has_rivals && !is_held && !self.before.is_null());
            let entry =
                target.map(|target| [(target.to_owned(), RolloutMoves::of(resource).next_number())].into());
            bases.released = entry.map(|entry| (REVISION_SLOT.to_owned(), entry)).into_iter().collect();
        }
        bases.store(resource);
    }

    /// Returns whether a profile's pin is one that an earlier rollout left, rather than one that its manifest sets.
    fn has_leftover_pin(&self, resource: &Value) -> bool {
        ProfileSpecView::of(resource).revision == RolloutMoves::of(self.before).written(REVISION_SLOT)
            && ProfileSpecView::of(&last_applied(resource)).revision.is_empty()
    }
}

impl StoredBases {
    pub(in crate::rollout) fn of(resource: &Value) -> Self {
        decode(RawResource::new(resource).status())
    }

    /// Replaces the staged targets of a slot. Each target is a register of its own, so a concurrent removal of the
    /// earlier ones cannot remove it.
    fn stage(&mut self, slot: &str, target: &str, hub: &str) {
        self.staged.insert(slot.to_owned(), [(target.to_owned(), hub.to_owned())].into());
    }

    fn store(&self, resource: &mut Value) {
        if *self != Self::of(resource) {
            let status = ResourceMut::new(resource).status();
            merge_patch(status, &json!({"base": null, "staged": null, "released": null}));
            merge_patch(status, &encode(self));
        }
    }
}

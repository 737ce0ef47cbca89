//! Stops the rollouts that a client's write contradicts, in a profile or app without `spec.rollout`.
//!
//! Such a write starts no rollout, because it names no waves. But a target that the operator has taken back must not go
//! on to further sites: a return to the base undoes its rollout, and an edit of a value that it delivers pauses it.

use driftless_core::document::view::flatten;
use driftless_core::name::Kind;
use driftless_core::replica::{View, WriteError};
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMove, RolloutMoveState, RolloutMoves};
use driftless_core::resolve::revision;
use driftless_model::meta::RawResource;
use driftless_model::resources::profile::{ProfileSpecMut, ProfileSpecView};
use serde_json::{Value, json};

use super::RolloutWriter;
use super::converge::RolloutSlot;
use crate::inputs::spec_at;
use crate::rollout::client_writes::last_applied;
use crate::rollout::intent::RolloutIntent;

const WITHDRAWN: &str = "a later change has withdrawn its target";

impl RolloutWriter<'_> {
    /// Follows a write that replaced the resource `before`, and returns warnings for the client.
    pub(super) fn follow_pinned_edit(
        &mut self,
        subject: &View,
        before: &Value,
    ) -> Result<Vec<String>, WriteError> {
        match subject.document.kind() {
            _ if before.is_null() => Ok(vec![]),
            Kind::Profile => self.follow_profile_edit(subject, before),
            Kind::App => self.follow_app_edit(subject, before),
            _ => Ok(vec![]),
        }
    }

    fn follow_profile_edit(&mut self, profile: &View, before: &Value) -> Result<Vec<String>, WriteError> {
        if RolloutMoves::of(&profile.resource).base(REVISION_SLOT).is_empty() {
            let pin = ProfileSpecView::of(before).revision;
            let is_released = !pin.is_empty() && !revision(profile.spec()).starts_with(pin);
            let warning = || {
                format!("it is no longer pinned to revision {pin}, so its content reaches all sites at once")
            };
            return Ok(is_released.then(warning).into_iter().collect());
        }
        let [earlier, intent] =
            [before, &profile.resource].map(|resource| RolloutIntent::of(Kind::Profile, resource));
        let [was, target] =
            [&earlier, &intent].map(|intent| intent.target(REVISION_SLOT).unwrap_or_default());
        if was == target {
            return Ok(vec![]);
        }
        let Some(slot) = RolloutSlot::read(self.replica, &profile.document, REVISION_SLOT)? else {
            return Ok(vec![]);
        };
        let is_base = intent.is_same(slot.moves.base(REVISION_SLOT), target);
        let state = if is_base { RolloutMoveState::Abort } else { RolloutMoveState::Pause };
        for rollout in slot.pending().filter(|rollout| !rollout.aims_at(&intent, target)) {
            if rollout.aims_at(&intent, was) {
                self.request(rollout, state, WITHDRAWN)?;
            }
        }
        if is_base {
            return self.undo_all(&slot);
        }
        for moved in slot.moves.under_way(REVISION_SLOT) {
            if self.overwrites(profile, RawResource::new(before).spec(), moved)? {
                self.stop_move(&slot, moved, RolloutMoveState::Pause, WITHDRAWN)?;
            }
        }
        Ok(vec![])
    }

    /// Returns whether the edit from the spec `before` changed a value that the rollout delivers.
    fn overwrites(&self, profile: &View, before: &Value, moved: &RolloutMove) -> Result<bool, WriteError> {
        let [from, to] = [&moved.from, &moved.to].map(|revision| spec_at(self.replica, profile, revision));
        let Some((from, to)) = from?.zip(to?) else { return Ok(false) };
        let [from, to, before, now] = [from, to, before.clone(), profile.spec().clone()].map(|mut spec| {
            ProfileSpecMut::new(&mut spec).unpin();
            flatten(&json!({"spec": spec}))
        });
        let (from, to, before, now) = (from?, to?, before?, now?);
        Ok(from.keys().chain(to.keys()).any(|path| {
            from.get(path) != to.get(path)
                && before.get(path) == to.get(path)
                && now.get(path) != to.get(path)
        }))
    }

    /// A channel keeps its base during a rollout, so only the last applied manifest shows that an operator went back.
    fn follow_app_edit(&mut self, app: &View, before: &Value) -> Result<Vec<String>, WriteError> {
        let (manifest_before, manifest) = (last_applied(before), last_applied(&app.resource));
        let [earlier, applied_earlier, applied] =
            [before, &manifest_before, &manifest].map(|resource| RolloutIntent::of(Kind::App, resource));
        let mut warnings = vec![];
        for (channel, base) in RolloutIntent::of(Kind::App, &app.resource).targets() {
            let is_moved = earlier.target(channel).is_some_and(|was| was != base);
            let went_back = applied.target(channel).is_none_or(|now| now == base)
                && applied_earlier.target(channel).is_some_and(|was| was != base);
            if !is_moved && !went_back {
                continue;
            }
            let moves = RolloutMoves::of(before);
            let stopped =
                moves.counting().find(|moved| is_moved && moved.slot == channel && moved.to == base);
            warnings.extend(stopped.map(|moved| {
                format!(
                    "{base} reaches all sites at once, although rollout {} of it was stopped",
                    moved.rollout
                )
            }));
            let Some(slot) = RolloutSlot::read(self.replica, &app.document, channel)? else { continue };
            for rollout in slot.pending() {
                self.request(rollout, RolloutMoveState::Abort, WITHDRAWN)?;
            }
            warnings.extend(self.undo_all(&slot)?);
        }
        Ok(warnings)
    }
}

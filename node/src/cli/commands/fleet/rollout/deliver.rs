//! The part of `apply --rollout` that keeps sites on their base during the write, and then rolls the manifest out.

use driftless_core::name::Kind;
use driftless_core::replica::merge_patch;
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMoveState, RolloutMoves};
use driftless_core::resolve::{revision, short};
use driftless_model::decode;
use driftless_model::meta::{LAST_APPLIED_ANNOTATION, RawMetadata, RawResource, Resource, ResourceMut};
use driftless_model::resources::app::{AppResourceSpec, RawAppChannels};
use driftless_model::resources::profile::{ProfileSpecMut, ProfileSpecView};
use driftless_model::resources::rollout::{
    RolloutResource, RolloutStatusPhase, RolloutSubject, RolloutSubjectKind,
};
use serde_json::Value;

use super::create::NewRollout;
use super::start::Pace;
use super::{phase, rollouts_of, target};
use crate::cli::arguments::Intent;
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::output::note::note;

/// The revision or version that a manifest asks for in one slot.
pub(in crate::cli) struct ManifestTarget {
    subject: RolloutSubject,
    /// Whether the manifest that was applied before asked for something else.
    is_new: bool,
    /// Whether the target differs from the base.
    pub(in crate::cli) leaves_base: bool,
}

/// Rewrites the patch of a profile or app so that it keeps the current revision or versions, and so changes no site.
/// Returns what `manifest` asks for instead.
pub(in crate::cli) fn keep_base(live: &Value, manifest: &Value, patch: &mut Value) -> Vec<ManifestTarget> {
    let mut after = live.clone();
    if patch.is_object() {
        merge_patch(&mut after, patch);
    }
    let moves = RolloutMoves::of(live);
    let Resource { kind, metadata, .. }: Resource = decode(live);
    let untargeted = RolloutSubject { kind: kind.as_str().into(), name: metadata.name, ..Default::default() };
    let applied = RawMetadata::of(live).annotation(LAST_APPLIED_ANNOTATION);
    let applied: Value = applied.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    if untargeted.kind == RolloutSubjectKind::Profile {
        let [present, newest] = [live, &after].map(|profile| revision(RawResource::new(profile).spec()));
        let base =
            Some(moves.written(REVISION_SLOT)).filter(|pin| !pin.is_empty()).unwrap_or(short(&present));
        let pin_of = |profile: &Value| {
            Some(ProfileSpecView::of(profile).revision.to_owned()).filter(|pin| !pin.is_empty())
        };
        let to = pin_of(patch).unwrap_or(newest);
        let leaves_base = !to.starts_with(base) && !base.starts_with(&to);
        let has_rollouts = moves.counting().next().is_some();
        if (leaves_base || has_rollouts) && ProfileSpecView::of(&after).revision != base {
            ProfileSpecMut::new(ResourceMut::new(patch).spec()).pin(base);
        }
        let subject = RolloutSubject { to_revision: Some(short(&to).to_owned()), ..untargeted };
        return vec![ManifestTarget {
            subject,
            is_new: to != present && Some(&to) != pin_of(&applied).as_ref(),
            leaves_base,
        }];
    }
    let applied = AppResourceSpec::of(&applied).channels;
    let mut targets = vec![];
    // A version that is not a string stays in the patch, which the node then rejects.
    for (channel, to) in RawAppChannels::of(manifest).versions() {
        let base = moves.written(channel);
        if base.is_empty() {
            continue;
        }
        if to != base {
            RawAppChannels::set(patch, channel, base);
        }
        let subject = RolloutSubject {
            channel: Some(channel.to_owned()),
            to: Some(to.to_owned()),
            ..untargeted.clone()
        };
        let is_new = applied.get(channel).is_none_or(|applied| applied != to);
        targets.push(ManifestTarget { subject, is_new, leaves_base: to != base });
    }
    targets
}

impl Pace {
    /// Makes a target of [`keep_base`] the one that sites converge on, replacing the rollouts to other targets. Returns a
    /// line for the operator if it creates a rollout.
    pub(in crate::cli) async fn deliver(
        &self,
        session: &CliSession,
        namespace: &str,
        wanted: &ManifestTarget,
        intent: &Intent,
    ) -> Result<Option<String>, CliError> {
        let ManifestTarget { subject, is_new, .. } = wanted;
        let to = subject.to.as_deref().or(subject.to_revision.as_deref()).unwrap_or_default();
        let slot = subject.channel.as_deref().unwrap_or(REVISION_SLOT);
        let kind = if subject.kind == RolloutSubjectKind::App { Kind::App } else { Kind::Profile };
        // The write may have stopped rollouts, and another one may have finished since.
        let live =
            session.get(&CliResourceType::of_kind(kind).path(Some(namespace), Some(&subject.name))).await?;
        let moves = RolloutMoves::of(&live);
        let is_base = moves.base(slot).is_empty() || moves.base(slot) == to || !wanted.leaves_base;
        let has_strays = moves.counting().any(|moved| {
            moved.slot == slot && moved.state != RolloutMoveState::Undo && moved.to != moves.base(slot)
        });
        if is_base && !has_strays {
            return Ok(None);
        }
        let rollouts = rollouts_of(session, namespace, subject).await?;
        if let Some(last) = rollouts.last().filter(|last| target(last) == to)
            && is_covered_by(last, *is_new)?
        {
            return Ok(None);
        }
        let open = rollouts.iter().filter(|rollout| phase(rollout).is_open());
        NewRollout::replacing(self.spec(subject), open).create(session, namespace, intent).await.map(Some)
    }
}

/// Returns whether the latest rollout, which has the manifest's target, makes another needless. Fails if it failed and
/// the manifest is unchanged, because a pipeline that runs again must not deliver a bad change again.
fn is_covered_by(rollout: &RolloutResource, is_new: bool) -> Result<bool, CliError> {
    let (name, failure) =
        (&rollout.metadata.name, rollout.status.as_ref().map_or("", |status| &status.failure));
    match phase(rollout) {
        RolloutStatusPhase::Running => {}
        _ if is_new => return Ok(false),
        RolloutStatusPhase::Paused | RolloutStatusPhase::Blocked => {}
        RolloutStatusPhase::Undone if !failure.is_empty() => {
            return Err(CliError::Refused(format!(
                "rollout {name} of this content failed and was undone ({failure}); change the content, or run \
                 `driftless rollout retry {name}`"
            )));
        }
        _ => return Ok(false),
    }
    note(&format!("rollout/{name} already delivers this content, and is {}", phase(rollout)));
    Ok(true)
}

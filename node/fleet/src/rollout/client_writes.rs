//! Validates client writes to rollouts, their subjects and releases. Clients cannot write status, so it is carried over
//! from the stored resource.

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{Replica, View};
use driftless_core::resolve::moves::{RolloutMoveState, RolloutMoves};
use driftless_core::schema::FieldError;
use driftless_core::store::StoreError;
use driftless_model::meta::RawResource;
use driftless_model::meta::ResourceField;
use driftless_model::meta::ResourceMut;
use driftless_model::resources::profile::ProfileSpecMut;
use driftless_model::resources::rollout::{RawRolloutSpec, RolloutStatus, RolloutStatusPhase};
use serde_json::{Value, json};

use super::record::{Rollout, active_rollout};
use super::spec::{PROMOTED_ALL, RolloutSpec};
use crate::hubs;

/// Copies the hub-written status of `before` into the `resource` that will replace it.
///
/// Returns a field error if the change conflicts with a rollout.
pub fn keep_status(
    replica: &Replica,
    document: &Document,
    before: Option<&View>,
    resource: &mut Value,
) -> Result<Option<FieldError>, StoreError> {
    let has_status = matches!(document.kind(), Kind::Profile | Kind::App | Kind::Rollout | Kind::Release);
    if !has_status || !RawResource::new(resource).spec().is_object() {
        return Ok(None);
    }
    let kept = before.filter(|before| before.status().is_object());
    let Some(before) = kept else {
        // Older releases stored rollouts without running them. Those have no status, and must not start merely because
        // of an upgrade.
        if document.kind() == Kind::Rollout
            && before.is_none_or(|before| before.spec() != RawResource::new(resource).spec())
        {
            let pending = RolloutStatus { phase: RolloutStatusPhase::Pending, ..Default::default() };
            ResourceMut::new(resource).set(ResourceField::Status, json!(pending));
        }
        return Ok(None);
    };
    ResourceMut::new(resource).set(ResourceField::Status, before.status().clone());
    match document.kind() {
        Kind::Rollout => {
            let spec = ResourceMut::new(resource).spec();
            let refused = check_rollout_write(&Rollout::of(replica, before.clone())?, spec);
            Ok(refused.or(check_coordinator(replica, before.spec(), spec)?))
        }
        Kind::Release => Ok(None),
        _ => check_subject_write(replica, before, resource),
    }
}

/// Validates a write to a rollout's subject. A new base reaches all sites at once, so it supersedes ended rollouts and
/// is rejected during active ones.
fn check_subject_write(
    replica: &Replica,
    before: &View,
    resource: &mut Value,
) -> Result<Option<FieldError>, StoreError> {
    let moves = RolloutMoves::of(&before.resource);
    let wanted = RolloutMoves::of(resource);
    let is_profile = before.document.kind() == Kind::Profile;
    for moved in moves.all().iter().filter(|moved| moves.written(&moved.slot) != wanted.written(&moved.slot))
    {
        let slot = &moved.slot;
        match active_rollout(replica, before.document.namespace(), &moves, slot)? {
            // A manifest need not include the revision pin that the rollout has set.
            Some(_) if is_profile && wanted.written(slot).is_empty() => {
                ProfileSpecMut::new(ResourceMut::new(resource).spec()).pin(moves.written(slot));
            }
            Some(rollout) => {
                let field =
                    if is_profile { "spec.revision".to_owned() } else { format!("spec.channels.{slot}") };
                return Ok(refusal(
                    &field,
                    format!(
                        "rollout {rollout} is in progress for it; promote, abort or undo the rollout first"
                    ),
                ));
            }
            None => {
                let patch = json!({"since": {slot: moves.next_number()}, "moves": {&moved.rollout: null}});
                driftless_core::replica::merge_patch(ResourceMut::new(resource).status(), &patch);
            }
        }
    }
    Ok(None)
}

/// Validates a write to a rollout, and carries over the fields that a manifest may omit.
///
/// The spec has not passed the schema yet, so it is compared as JSON: decoding would hide a field of the wrong type.
fn check_rollout_write(rollout: &Rollout, spec: &mut Value) -> Option<FieldError> {
    let before = RawRolloutSpec::new(rollout.view.spec());
    if rollout.status().id.is_empty() {
        return None;
    }
    if let Some(field) = before.changed_immutable_field(spec) {
        return refusal(&format!("spec.{field}"), "cannot change after the start; create another rollout");
    }
    before.carry_over_to(spec);
    let wanted = match RolloutSpec::read(spec) {
        Ok(wanted) => wanted,
        Err(why) => return refusal("spec", why),
    };
    if !["", PROMOTED_ALL].into_iter().chain(wanted.wave_names()).any(|name| name == wanted.promoted) {
        return refusal("spec.promoted", format!("is neither the name of a wave nor {PROMOTED_ALL}"));
    }
    match wanted.state {
        state if state == rollout.programme.state => None,
        RolloutMoveState::Undo if rollout.can_be_undone() => None,
        RolloutMoveState::Undo => {
            refusal("spec.state", "a later change has replaced this rollout, so it cannot be undone")
        }
        _ if rollout.phase().is_over() => {
            refusal("spec.state", format!("the rollout is {:?}; start another", rollout.phase()))
        }
        _ => None,
    }
}

/// Rejects an unknown hub as coordinator, because the rollout would stall silently.
fn check_coordinator(
    replica: &Replica,
    before: &Value,
    spec: &Value,
) -> Result<Option<FieldError>, StoreError> {
    let hub = RawRolloutSpec::new(spec).coordinator();
    if hub == RawRolloutSpec::new(before).coordinator()
        || hubs::enrolled(replica)?.iter().any(|(name, _)| hub == name)
    {
        return Ok(None);
    }
    Ok(refusal("spec.coordinator", format!("the fleet has no hub {hub}")))
}

fn refusal(field: &str, message: impl Into<String>) -> Option<FieldError> {
    Some(FieldError { field: field.to_owned(), message: message.into() })
}

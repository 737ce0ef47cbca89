//! `POST /v1/revert/{event}` reverts one event by writing a compensating event.
//!
//! Every path at which the event's value still wins gets the value that it would have without the event: the previous
//! value, or a concurrent one from another hub. Later writes at the path, an ancestor or a descendant are kept and
//! listed, unless `?force=true` overwrites them too.
//!
//! Reverting a creation deletes the resource. Reverting a deletion recreates it, including writes that were concurrent
//! with the deletion.
//!
//! The new event is subject to the same checks and limits as any other write. `?dryRun=All` writes nothing. `?all=true`
//! reverts all writes of the command that produced the event: see [`batch`].

mod batch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::{Extension, Path, State};
use axum::http::Uri;
use driftless_control::as_of::gone;
use driftless_control::error::StatusError;
use driftless_control::impact::check_together;
use driftless_control::metadata;
use driftless_control::provenance::value_of;
use driftless_control::provenance::{is_below, removal_json, value_json};
use driftless_control::read_model::statuses::affects_status;
use driftless_control::resource_version::LAST_APPLIED;
use driftless_control::trace::{ChangeName, find_readable};
use driftless_control::write::site_limits::BlastRadiusLimits;
use driftless_control::write::{WriteOperation, WriteRequest, reason_with, write_in_command};
use driftless_core::document::{DELETED_PATH, DocumentState, Stamped, is_node_annotation, view};
use driftless_core::event::{EXTENSION_CHECKPOINT, Event, NOTE_BYTES_MAX, RegisterOperation};
use driftless_core::name::Kind;
use driftless_core::replica::{HistoryEntry, PastError, attributed, before, whole_writes, without};
use driftless_fleet::inputs::HistoryCompacted;
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::http::request::{self, WriteQuery, is_true};
use crate::kubernetes::resources::writes::new_write;
use crate::{Api, Caller};

#[derive(Default, Deserialize)]
#[serde(default)]
struct RevertQuery {
    force: Option<String>,
    all: Option<String>,
}

/// JSON values by pointer.
type Registers = BTreeMap<String, Value>;

/// Planned write that reverts an event.
struct RevertPlan {
    operation: WriteOperation,
    /// Changed paths, with their values before and after.
    changed: Vec<Value>,
    /// Later writes by other events, which the revert keeps.
    left: Vec<Value>,
}

/// Reverts the event identified by an id prefix.
pub(crate) async fn revert(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path(event): Path<String>,
    uri: Uri,
) -> Result<Json<Value>, StatusError> {
    let query: RevertQuery = request::query(&uri)?;
    let mut written: WriteQuery = request::query(&uri)?;
    let subject = find_readable(&api, &caller, &ChangeName::Event(event)).await?;
    let event = subject.event;
    if written.reason.is_empty() {
        let original_reason = &event.header().reason;
        let original_reason =
            if original_reason.is_empty() { String::new() } else { format!(": {original_reason}") };
        written.reason = shortened(format!("revert {}{original_reason}", event.id().short()), NOTE_BYTES_MAX);
    }
    let is_forced = is_true(query.force.as_deref());
    if is_true(query.all.as_deref()) {
        return batch::revert(&api, &caller, event, &written, is_forced).await.map(Json);
    }
    let document = event.header().document.clone();
    let mut request = new_write(&api, document, WriteOperation::Delete, caller, &written).await?;
    if let Some(why) = subject.void {
        return Err(StatusError::unprocessable(format!(
            "there is nothing to revert: the event is {}",
            why.message
        )));
    }
    let run = async |request| {
        let (own, event) = (api.clone(), Arc::clone(&event));
        api.write(move |held| apply_revert(&own, held, &event, request, is_forced)).await?
    };
    let mut answer = run(WriteRequest { dry_run: true, ..request.clone() }).await?;
    let mut sites = 0;
    if affects_status(request.document.kind(), Kind::Site) && answer["changed"] != json!([]) {
        let (document, requested_max) = (request.document.clone(), written.max_sites()?);
        let limits = api.read(move |held| BlastRadiusLimits::on(held, &document, requested_max)).await??;
        let planned =
            vec![(request.document.clone(), Some(answer["after"].clone()).filter(Value::is_object))];
        let limits = limits.permitted_by(&answer["before"]);
        let (limits, changed) = check_together(&api, request.document.namespace(), planned, limits).await?;
        sites = changed;
        if let Some(words) = limits.record() {
            request.reason = reason_with(&request.reason, &words);
        }
    }
    if !request.dry_run {
        answer = run(request).await?;
    }
    answer["sites"] = json!(sites);
    answer["inBatch"] = json!(event.header().batch().is_some());
    Ok(Json(answer))
}

/// Plans and writes the revert in a single command on the writer thread, so that no other write can interleave.
fn apply_revert(
    api: &Api,
    held: &mut NodeReplica,
    event: &Event,
    request: WriteRequest,
    is_forced: bool,
) -> Result<Value, StatusError> {
    let document = request.document.clone();
    let history = held.history(&document).map_err(StatusError::internal)?;
    let state = held.state(&document).map_err(StatusError::internal)?.unwrap_or_default();
    let state = attributed(state, &history);
    let shown =
        held.get(&document).map_err(StatusError::internal)?.map(|view| metadata::to_served(&view.resource));
    let plan = plan(event, &history, &state, shown.as_ref(), is_forced)?;
    let is_dry_run = request.dry_run;
    let mut answer = json!({
        "reverts": event.id().to_string(),
        "kind": document.kind().name(),
        "namespace": document.namespace(),
        "name": document.name(),
        "reason": &request.reason,
        "changed": plan.changed,
        "left": plan.left,
        "dryRun": is_dry_run,
        "before": shown,
    });
    if plan.changed.is_empty() {
        answer["after"] = answer["before"].clone();
        return Ok(answer);
    }
    let is_deletion = matches!(plan.operation, WriteOperation::Delete);
    let outcome = write_in_command(api, held, WriteRequest { operation: plan.operation, ..request })?;
    answer["after"] = if is_deletion { Value::Null } else { metadata::to_served(&outcome.view.resource) };
    if !is_dry_run {
        let history = held.history(&document).map_err(StatusError::internal)?;
        let now = held.state(&document).map_err(StatusError::internal)?.unwrap_or_default();
        let now = attributed(now, &history);
        answer["event"] = json!(whole_writes(history).last().map(|written| written.event.id().to_string()));
        answer["settled"] = json!(discarded_losers(&state, &now, &answer["after"], event));
    }
    Ok(answer)
}

fn plan(
    event: &Event,
    history: &[HistoryEntry],
    state: &DocumentState,
    shown: Option<&Value>,
    is_forced: bool,
) -> Result<RevertPlan, StatusError> {
    let header = event.header();
    let document = &header.document;
    if event.needs_newer_version() || header.extensions.contains_key(&EXTENSION_CHECKPOINT) {
        return Err(StatusError::unprocessable(
            "this event cannot be reverted: it is a checkpoint, or needs newer software",
        ));
    }
    let was = before(history, &event.id()).map_err(|error| match error {
        PastError::Forgotten { since_ms } => gone(&HistoryCompacted { document: document.clone(), since_ms }),
        PastError::Rebuild(error) => StatusError::internal(error),
    })?;
    let was = was.map(|past| past.state).unwrap_or_default();
    let is_deletion = event.operations().iter().any(|operation| operation.path() == DELETED_PATH);
    if !is_deletion && (header.incarnation < state.incarnation() || state.is_deleted()) {
        return Err(StatusError::unprocessable(format!(
            "{} {:?} was deleted after this event, and took what it wrote along; revert the deletion instead",
            document.kind(),
            document.name()
        )));
    }
    if was.incarnation() < header.incarnation {
        return plan_creation_revert(event, state, is_forced);
    }
    let without = without(history, &event.id()).map_err(StatusError::internal)?;
    if is_deletion {
        let to = if without.is_live() { &without } else { &was };
        return Ok(plan_deletion_revert(event, to, state, shown, is_forced));
    }
    Ok(plan_update_revert(event, &was, &without, state, is_forced))
}

/// Plans the revert of an event that neither created nor deleted its resource.
fn plan_update_revert(
    event: &Event,
    was: &DocumentState,
    without: &DocumentState,
    state: &DocumentState,
    is_forced: bool,
) -> RevertPlan {
    let document = &event.header().document;
    let [was, without, shown] =
        [was, without, state].map(|state| registers(&view::resource(document, state)));
    let mut plan = RevertPlan { operation: WriteOperation::Delete, changed: vec![], left: vec![] };
    let mut wanted = shown.clone();
    for operation in event.operations().iter().filter(|operation| !is_node_annotation(operation.path())) {
        let path = operation.path();
        let since = written_since(state, event, operation);
        let still_wins = since.is_empty();
        // kubectl's last-applied-configuration annotation may have changed since, but is not reported as a later write.
        if path != LAST_APPLIED {
            plan.left.extend(since);
        }
        if still_wins || is_forced {
            // An empty map does not shadow its descendants, so later writes into it are kept.
            let reaches_below = is_forced || !is_empty_map(operation);
            restore(&mut wanted, if still_wins { &without } else { &was }, path, reaches_below);
        }
    }
    let paths: BTreeSet<&String> = shown.keys().chain(wanted.keys()).collect();
    let differing = paths.into_iter().filter(|path| shown.get(*path) != wanted.get(*path));
    let change = |path: &String| json!({"path": path, "from": shown.get(path), "to": wanted.get(path)});
    plan.changed = differing.map(change).collect();
    if !plan.left.is_empty() && plan.changed.iter().all(|change| change["path"] == LAST_APPLIED) {
        plan.changed.clear();
    }
    plan.operation = WriteOperation::Merge(merge_patch_to(&nested(&shown), &nested(&wanted)));
    plan
}

/// Returns the later writes by other events that are visible at the operation's path, an ancestor or a descendant.
fn written_since(state: &DocumentState, event: &Event, operation: &RegisterOperation) -> Vec<Value> {
    let path = operation.path();
    let is_others = |values: &[Stamped]| values.first().is_some_and(|winner| winner.stamp.id != event.id());
    let is_empty_map =
        |values: &[Stamped]| values.first().is_some_and(|value| value_of(&value.value) == json!({}));
    let here = state.values(path);
    if is_others(here) {
        return vec![kept_write_json(state, path)];
    }
    if is_empty_map(here) {
        return vec![];
    }
    let is_near = |other: &str, values: &[Stamped]| {
        is_below(other, path) || (here.is_empty() && is_below(path, other) && !is_empty_map(values))
    };
    let near = state.registers().filter(|(other, values)| is_near(other, values) && is_others(values));
    let near: Vec<Value> = near.map(|(other, _)| kept_write_json(state, other)).collect();
    match operation {
        RegisterOperation::Put { .. } if near.is_empty() && here.is_empty() => {
            vec![kept_write_json(state, path)]
        }
        _ => near,
    }
}

fn is_empty_map(operation: &RegisterOperation) -> bool {
    matches!(operation, RegisterOperation::Put { value, .. } if value_of(value) == json!({}))
}

/// Replaces the values at `path` and its ancestors with those of `from`, and also its descendants if `reaches_below` is
/// set.
fn restore(wanted: &mut Registers, from: &Registers, path: &str, reaches_below: bool) {
    let is_related =
        |other: &str| other == path || (reaches_below && is_below(other, path)) || is_below(path, other);
    wanted.retain(|other, _| !is_related(other));
    for (other, value) in from.iter().filter(|(other, _)| is_related(other)) {
        // A value at an ancestor would shadow writes by other events.
        if !wanted.keys().any(|known| is_below(known, other)) {
            wanted.insert(other.clone(), value.clone());
        }
    }
}

/// Plans the revert of a deletion: recreates the resource in the state that it would have without the deletion.
fn plan_deletion_revert(
    event: &Event,
    without: &DocumentState,
    state: &DocumentState,
    shown: Option<&Value>,
    is_forced: bool,
) -> RevertPlan {
    let to = metadata::to_served(&view::resource(&event.header().document, without));
    let changed = vec![json!({"path": DELETED_PATH, "from": shown, "to": to})];
    match shown {
        None => RevertPlan { operation: WriteOperation::Create(to), changed, left: vec![] },
        Some(_) if is_forced => RevertPlan { operation: WriteOperation::Replace(to), changed, left: vec![] },
        // Another resource of this name was created since.
        Some(_) => {
            let mut left = json!({"path": DELETED_PATH});
            if let Some((first, origin)) =
                state.first().and_then(|first| Some((first, state.origin(&first.id)?)))
            {
                left["event"] = json!(first.id.to_string());
                left["by"] = json!(&*origin.by);
                left["reason"] = json!(&*origin.reason);
                left["time"] = json!(rfc3339(origin.time_ms));
            }
            RevertPlan { operation: WriteOperation::Delete, changed: vec![], left: vec![left] }
        }
    }
}

/// Plans the revert of a creation: deletes the resource, unless other events have since modified it and the revert is
/// not forced.
fn plan_creation_revert(
    event: &Event,
    state: &DocumentState,
    is_forced: bool,
) -> Result<RevertPlan, StatusError> {
    let others =
        state.registers().filter(|(_, values)| values.iter().any(|value| value.stamp.id != event.id()));
    let gone = event.operations().iter().filter(|operation| state.values(operation.path()).is_empty());
    let paths = others.map(|(path, _)| path).chain(gone.map(RegisterOperation::path));
    let paths = paths.filter(|path| !is_node_annotation(path));
    let left: Vec<Value> = paths.map(|path| kept_write_json(state, path)).collect();
    let mut changed = vec![];
    if left.is_empty() || is_forced {
        changed.push(json!({"path": DELETED_PATH, "from": "created", "to": null}));
    }
    Ok(RevertPlan { operation: WriteOperation::Delete, changed, left })
}

/// Returns the current value of a path and its provenance, or only the path if it was removed.
fn kept_write_json(state: &DocumentState, path: &str) -> Value {
    let mut left = state.values(path).first().map_or_else(|| json!({}), |winner| value_json(state, winner));
    left["path"] = json!(path);
    left
}

/// Shortens a text to a number of bytes, and marks the cut with an ellipsis.
fn shortened(mut text: String, bytes_max: usize) -> String {
    const MORE: &str = "…";
    if text.len() > bytes_max {
        let fits = (0..=bytes_max - MORE.len()).rev().find(|end| text.is_char_boundary(*end));
        text.truncate(fits.unwrap_or(0));
        text.push_str(MORE);
    }
    text
}

/// Returns the registers of a resource that a write may change.
fn registers(resource: &Value) -> Registers {
    let flat = view::flatten(resource).unwrap_or_default();
    let seen = flat.into_iter().filter(|(path, _)| !is_node_annotation(path));
    seen.map(|(path, text)| (path, value_of(&text))).collect()
}

/// Returns the losing values of other events whose conflicts the revert resolved without making those values visible.
fn discarded_losers(
    before: &DocumentState,
    now: &DocumentState,
    shown: &Value,
    reverted: &Event,
) -> Vec<Value> {
    let own = json!(reverted.id().to_string());
    let listed = lost(now);
    let is_shown = |lost: &Value| {
        let shown = shown.pointer(lost["path"].as_str().unwrap_or_default());
        if lost["removed"] == true { shown.is_none() } else { shown == lost.get("value") }
    };
    lost(before)
        .into_iter()
        .filter(|lost| lost["event"] != own && !listed.contains(lost) && !is_shown(lost))
        .collect()
}

/// Returns the losing values of all conflicts, each with its path.
fn lost(state: &DocumentState) -> Vec<Value> {
    let conflicts = state.conflicts();
    let all = conflicts.iter().filter(|conflict| conflict.path != LAST_APPLIED).flat_map(|conflict| {
        let values = conflict.losers.iter().map(|loser| value_json(state, loser));
        let removals = conflict.removals.iter().map(|stamp| removal_json(state, stamp));
        values.chain(removals).map(|mut lost| {
            lost["path"] = json!(conflict.path);
            lost
        })
    });
    all.collect()
}

/// Builds a nested value from registers.
fn nested(registers: &Registers) -> Value {
    view::nested(registers.iter().map(|(path, value)| (path.as_str(), value.clone()))).into()
}

/// Returns the RFC 7396 patch that leads from one resource to another.
fn merge_patch_to(from: &Value, to: &Value) -> Value {
    let (Value::Object(from), Value::Object(to)) = (from, to) else { return to.clone() };
    let mut patch = Map::new();
    for key in from.keys().filter(|key| !to.contains_key(*key)) {
        patch.insert(key.clone(), Value::Null);
    }
    for (key, value) in to {
        match from.get(key) {
            Some(present) if present == value => {}
            Some(present) if value.is_object() && present.is_object() => {
                patch.insert(key.clone(), merge_patch_to(present, value));
            }
            _ => drop(patch.insert(key.clone(), value.clone())),
        }
    }
    Value::Object(patch)
}

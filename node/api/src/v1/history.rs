//! `GET /v1/history/{kind}/{namespace}/{name}` returns every stored change of a document, oldest first.
//!
//! Each entry gives the author, node, time, reason and operations, and whether the event takes effect. The kind may be
//! singular or plural. A large write is one entry, even though it spans several events. With `format=automerge`, the
//! response is an Automerge file instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Extension, Path, State};
use axum::http::Uri;
use axum::response::{IntoResponse as _, Response};
use driftless_control::documents::readable;
use driftless_control::error::{StatusError, named};
use driftless_control::provenance::value_of;
use driftless_control::resource_version::{LAST_APPLIED, ResourceVersionCodec};
use driftless_control::threads::blocking;
use driftless_control::trace::{node_of, void};
use driftless_core::document::{DocumentState, Effect, is_node_annotation};
use driftless_core::event::{Event, RegisterOperation};
use driftless_core::ids::EventId;
use driftless_core::name::Document;
use driftless_core::replica::{HistoryEntry, before, whole_writes};
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use serde_json::{Value, json};

use super::automerge;
use crate::{Api, Caller};

/// Maximum number of most recent merge events for which a history reports losing writes. Each costs a pass over the
/// history.
const MERGES_MAX: usize = 32;

type HistoryResult = Result<Response, StatusError>;

/// Serves the history of a fleet-wide (non-namespaced) document.
pub(crate) async fn fleet_wide(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path((kind, name)): Path<(String, String)>,
    uri: Uri,
) -> HistoryResult {
    history(&api, readable(&api, &caller, &kind, None, &name)?, &uri).await
}

/// Serves the history of a namespaced document.
pub(crate) async fn namespaced(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path((kind, namespace, name)): Path<(String, String, String)>,
    uri: Uri,
) -> HistoryResult {
    history(&api, readable(&api, &caller, &kind, Some(&namespace), &name)?, &uri).await
}

async fn history(api: &Api, document: Document, uri: &Uri) -> HistoryResult {
    if automerge::is_requested(uri)? {
        return automerge::export(api, document).await;
    }
    let requested = document.clone();
    let entries = api.read(move |held| {
        let (history, state) = (held.history(&requested)?, held.attributed_state(&requested)?);
        let rows: Vec<HistoryRow> =
            whole_writes(history.clone()).into_iter().map(|entry| HistoryRow::of(held, entry)).collect();
        Ok((rows, history, state))
    });
    let (entries, history, state) =
        entries.await?.map_err(|error: StoreError| StatusError::internal(error))?;
    if entries.is_empty() {
        return Err(StatusError::not_found(named(&document)));
    }
    let mut lost = blocking(move || losses(&history, state.map(Arc::unwrap_or_clone))).await?;
    let entry = |row: &HistoryRow| {
        let mut shown = row.to_json(api.versions());
        if let Some(lost) = lost.remove(&row.entry.event.id()) {
            shown["lost"] =
                lost.into_iter().map(|(path, to)| json!({"path": path, "to": to.to_string()})).collect();
        }
        shown
    };
    Ok(Json(json!({
        "kind": document.kind().name(),
        "namespace": document.namespace(),
        "name": document.name(),
        "entries": entries.iter().map(entry).collect::<Vec<Value>>(),
    }))
    .into_response())
}

/// Returns, for each event, the paths at which it lost a conflict and the event that won.
///
/// A conflict is visible either in the current state, or in the state just before the first write that depends on both
/// sides.
fn losses(
    history: &[HistoryEntry],
    now: Option<DocumentState>,
) -> BTreeMap<EventId, BTreeMap<String, EventId>> {
    let merges =
        history.iter().rev().filter(|entry| entry.event.header().dependencies.len() > 1).take(MERGES_MAX);
    // That state may be unavailable because its events were compacted into a checkpoint.
    let earlier = merges.filter_map(|merge| Some(before(history, &merge.event.id()).ok()??.state));
    let mut lost: BTreeMap<EventId, BTreeMap<String, EventId>> = BTreeMap::new();
    for conflict in now.into_iter().chain(earlier).flat_map(|state| state.conflicts()) {
        let losers = conflict.losers.iter().map(|loser| &loser.stamp).chain(&conflict.removals);
        for loser in losers.filter(|_| conflict.path != LAST_APPLIED) {
            lost.entry(loser.id).or_default().insert(conflict.path.clone(), conflict.winner.stamp.id);
        }
    }
    lost
}

/// History entry, annotated with information that requires access to the replica.
pub(crate) struct HistoryRow {
    pub(crate) entry: HistoryEntry,
    /// Node that wrote the event.
    node: String,
    /// Reason why the event has no effect, if it has none.
    void: Option<String>,
}

impl HistoryRow {
    pub(crate) fn of(held: &NodeReplica, entry: HistoryEntry) -> Self {
        let header = entry.event.header();
        let node = node_of(held, &header.chain.author);
        let void = (!entry.effect.is_effective()).then(|| void(held.authority(), &entry.event).message);
        Self { entry, node, void }
    }

    pub(crate) fn to_json(&self, versions: ResourceVersionCodec) -> Value {
        let Self { entry, node, void } = self;
        let header = entry.event.header();
        let mut shown = json!({
            "event": entry.event.id().to_string(),
            "resourceVersion": versions.format(entry.position),
            "time": rfc3339(header.time_ms),
            "timeMs": header.time_ms,
            "by": header.by,
            "reason": header.reason,
            "node": node,
            "author": header.chain.author.to_string(),
            "boot": header.chain.boot.to_string(),
            "authorSeq": header.author_seq,
            "lamport": header.lamport,
            "incarnation": header.incarnation,
            "dependencies": header.dependencies.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "effect": match entry.effect {
                Effect::Effective => "Effective",
                Effect::Void | Effect::Withdrawn | Effect::Forked => "Void",
            },
            "needsNewerVersion": entry.event.needs_newer_version(),
            "operations": operations(&entry.event),
        });
        if let Some(why) = void {
            shown["why"] = json!(why);
        }
        shown
    }
}

fn operations(event: &Event) -> Vec<Value> {
    let operation = |operation: &RegisterOperation| match operation {
        RegisterOperation::Put { path, value } => {
            json!({"op": "put", "path": path, "value": value_of(value)})
        }
        RegisterOperation::Delete { path } => json!({"op": "delete", "path": path}),
        RegisterOperation::Unknown { code, path, .. } => json!({"op": "unknown", "code": code, "path": path}),
    };
    event
        .operations()
        .iter()
        .filter(|operation| !is_node_annotation(operation.path()))
        .map(operation)
        .collect()
}

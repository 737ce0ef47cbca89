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
use driftless_control::metadata::is_internal_register;
use driftless_control::provenance::value_of;
use driftless_control::resource_version::{LAST_APPLIED, ResourceVersionCodec};
use driftless_control::threads::blocking;
use driftless_control::trace::{node_of, void};
use driftless_core::document::{DocumentState, Effect};
use driftless_core::event::{Event, RegisterOperation};
use driftless_core::ids::EventId;
use driftless_core::name::Document;
use driftless_core::replica::{HistoryEntry, before, whole_writes};
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use driftless_model::encode;
use driftless_model::v1::history::{
    HistoryRecord, HistoryResponse, LostPath, RecordEffect, RecordedOperation, RecordedOperationType,
};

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
    let record = |row: &HistoryRow| {
        let lost = lost.remove(&row.entry.event.id()).into_iter().flatten();
        let lost = lost.map(|(path, to)| LostPath { path, to: to.to_string(), ..Default::default() });
        HistoryRecord { lost: lost.collect(), ..row.to_record(api.versions()) }
    };
    let response = HistoryResponse {
        kind: document.kind().name().to_owned(),
        namespace: document.namespace().to_owned(),
        name: document.name().to_owned(),
        entries: entries.iter().map(record).collect(),
        ..Default::default()
    };
    Ok(Json(encode(&response)).into_response())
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

    pub(crate) fn to_record(&self, versions: ResourceVersionCodec) -> HistoryRecord {
        let Self { entry, node, void } = self;
        let header = entry.event.header();
        HistoryRecord {
            event: entry.event.id().to_string(),
            resource_version: versions.format(entry.position),
            time: rfc3339(header.time_ms),
            time_ms: header.time_ms,
            by: header.by.clone(),
            reason: header.reason.clone(),
            node: node.clone(),
            author: header.chain.author.to_string(),
            boot: header.chain.boot.to_string(),
            author_seq: header.author_seq,
            lamport: header.lamport,
            incarnation: header.incarnation,
            dependencies: header.dependencies.iter().map(ToString::to_string).collect(),
            effect: match entry.effect {
                Effect::Effective => RecordEffect::Effective,
                Effect::Void | Effect::Withdrawn | Effect::Forked => RecordEffect::Void,
            },
            why: void.clone(),
            needs_newer_version: entry.event.needs_newer_version(),
            operations: operations(&entry.event),
            ..Default::default()
        }
    }
}

fn operations(event: &Event) -> Vec<RecordedOperation> {
    let recorded = |operation: &RegisterOperation| {
        let (op, value, code) = match operation {
            RegisterOperation::Put { value, .. } => (RecordedOperationType::Put, Some(value_of(value)), None),
            RegisterOperation::Delete { .. } => (RecordedOperationType::Delete, None, None),
            RegisterOperation::Unknown { code, .. } => (RecordedOperationType::Unknown, None, Some(*code)),
        };
        RecordedOperation { op, path: operation.path().to_owned(), value, code, ..Default::default() }
    };
    event
        .operations()
        .iter()
        .filter(|operation| !is_internal_register(operation.path()))
        .map(recorded)
        .collect()
}

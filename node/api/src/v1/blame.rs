//! `GET /v1/blame/{kind}/{namespace}/{name}` returns the author, time and reason of each value of a resource.
//!
//! The response contains the resource and one entry per visible register, which a client can look up by JSON pointer
//! while it prints the resource. `?at=` selects a past time.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Extension, Path, State};
use axum::http::Uri;
use driftless_control::as_of;
use driftless_control::documents::readable;
use driftless_control::error::{StatusError, named};
use driftless_control::metadata;
use driftless_control::provenance::value_json;
use driftless_control::trace::node_of;
use driftless_core::document::{DocumentState, is_node_annotation, view};
use driftless_core::event::ChainId;
use driftless_core::ids::EventId;
use driftless_core::name::Document;
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::http::request;
use crate::{Api, Caller};

type TraceResult = Result<Json<Value>, StatusError>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct BlameQuery {
    at: Option<String>,
}

/// Serves blame for a fleet-wide (non-namespaced) document.
pub(crate) async fn fleet_wide(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path((kind, name)): Path<(String, String)>,
    uri: Uri,
) -> TraceResult {
    blame(&api, readable(&api, &caller, &kind, None, &name)?, &uri).await
}

/// Serves blame for a namespaced document.
pub(crate) async fn namespaced(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path((kind, namespace, name)): Path<(String, String, String)>,
    uri: Uri,
) -> TraceResult {
    blame(&api, readable(&api, &caller, &kind, Some(&namespace), &name)?, &uri).await
}

async fn blame(api: &Api, document: Document, uri: &Uri) -> TraceResult {
    let query: BlameQuery = request::query(uri)?;
    let at_ms = as_of::moment_of(api, query.at.as_deref()).await?;
    let state = state(api, &document, at_ms).await?;
    let state =
        state.filter(|state| state.is_live()).ok_or_else(|| StatusError::not_found(named(&document)))?;
    let resource = metadata::to_served(&view::resource(&document, &state));
    let answer = json!({
        "kind": document.kind().name(),
        "namespace": document.namespace(),
        "name": document.name(),
        "resource": resource,
        "asOf": at_ms.or(api.backend().freshness().as_of_ms).map(rfc3339),
    });
    let values = api.read(move |held| {
        let created = state.first().map(|first| origin_json(held, &state, &first.id));
        (created, values(held, &state))
    });
    let (created, values) = values.await?;
    let mut answer = answer;
    answer["created"] = json!(created);
    answer["values"] = Value::Array(values);
    Ok(Json(answer))
}

async fn state(
    api: &Api,
    document: &Document,
    at_ms: Option<u64>,
) -> Result<Option<Arc<DocumentState>>, StatusError> {
    let requested = document.clone();
    match at_ms {
        None => api.read(move |held| held.attributed_state(&requested)).await?.map_err(StatusError::internal),
        Some(at_ms) => {
            let past = as_of::documents(api, [requested].into(), at_ms).await?;
            past.state(document).map_err(|forgotten| as_of::gone(&forgotten))
        }
    }
}

/// Returns the winning value of each register with its provenance, in ascending path order.
fn values(held: &NodeReplica, state: &DocumentState) -> Vec<Value> {
    let entry = |(path, values): (&str, &[driftless_core::document::Stamped])| {
        let winner = values.first()?;
        let mut entry = value_json(state, winner);
        entry["path"] = json!(path);
        entry["concurrent"] = json!(values.len() - 1);
        if let Some(origin) = state.origin(&winner.stamp.id) {
            entry["node"] = json!(node(held, &origin.chain));
        }
        Some(entry)
    };
    state.registers().filter(|(path, _)| !is_node_annotation(path)).filter_map(entry).collect()
}

/// Returns the provenance of an event that a state refers to.
fn origin_json(held: &NodeReplica, state: &DocumentState, id: &EventId) -> Value {
    match state.origin(id) {
        Some(origin) => json!({
            "event": id.to_string(),
            "by": &*origin.by,
            "reason": &*origin.reason,
            "time": rfc3339(origin.time_ms),
            "author": origin.chain.author.to_string(),
            "node": node(held, &origin.chain),
        }),
        None => json!({"event": id.to_string()}),
    }
}

fn node(held: &NodeReplica, chain: &ChainId) -> String {
    node_of(held, &chain.author)
}

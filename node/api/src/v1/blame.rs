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
use driftless_control::provenance::{attributed_event, attributed_value};
use driftless_control::trace::node_of;
use driftless_core::document::{DocumentState, Stamped, view};
use driftless_core::ids::EventId;
use driftless_core::name::Document;
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use driftless_model::encode;
use driftless_model::v1::blame::{BlameResponse, BlamedValue};
use driftless_model::v1::provenance::AttributedWrite;
use serde::Deserialize;
use serde_json::Value;

use crate::http::request;
use crate::{Api, Caller};

type BlameResult = Result<Json<Value>, StatusError>;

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
) -> BlameResult {
    blame(&api, readable(&api, &caller, &kind, None, &name)?, &uri).await
}

/// Serves blame for a namespaced document.
pub(crate) async fn namespaced(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path((kind, namespace, name)): Path<(String, String, String)>,
    uri: Uri,
) -> BlameResult {
    blame(&api, readable(&api, &caller, &kind, Some(&namespace), &name)?, &uri).await
}

async fn blame(api: &Api, document: Document, uri: &Uri) -> BlameResult {
    let query: BlameQuery = request::query(uri)?;
    let at_ms = as_of::moment_of(api, query.at.as_deref()).await?;
    let state = state(api, &document, at_ms).await?;
    let state =
        state.filter(|state| state.is_live()).ok_or_else(|| StatusError::not_found(named(&document)))?;
    let resource = metadata::to_served(&view::resource(&document, &state));
    let as_of = at_ms.or(api.backend().freshness().as_of_ms).map(rfc3339);
    let values = api.read(move |held| {
        let created = state.first().map(|first| AttributedWrite {
            node: writing_node(held, &state, &first.id),
            ..attributed_event(&state, &first.id)
        });
        (created, values(held, &state))
    });
    let (created, values) = values.await?;
    Ok(Json(encode(&BlameResponse {
        kind: document.kind().name().to_owned(),
        namespace: document.namespace().to_owned(),
        name: document.name().to_owned(),
        resource,
        as_of,
        created,
        values,
        ..Default::default()
    })))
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
fn values(held: &NodeReplica, state: &DocumentState) -> Vec<BlamedValue> {
    let entry = |(path, values): (&str, &[Stamped])| {
        let winner = values.first()?;
        let node = writing_node(held, state, &winner.stamp.id);
        let write = AttributedWrite { node, ..attributed_value(state, winner) };
        Some(BlamedValue { path: path.to_owned(), concurrent: values.len() - 1, write })
    };
    state.registers().filter(|(path, _)| !metadata::is_internal_register(path)).filter_map(entry).collect()
}

/// Returns the name of the node that wrote an event to which a state refers.
fn writing_node(held: &NodeReplica, state: &DocumentState, id: &EventId) -> Option<String> {
    state.origin(id).map(|origin| node_of(held, &origin.chain.author))
}

//! `POST /v1/resources`: batch read of resources by name.
//!
//! It lets a client compare thousands of manifests with the fleet without listing everything. The response omits
//! computed statuses, such as those of sites. Profiles and apps have the stored state of their rollouts, without which a
//! client cannot tell whether sites run a manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use driftless_control::authorization::check_reading;
use driftless_control::error::StatusError;
use driftless_control::feed::ResourceType;
use driftless_control::feed::object;
use driftless_control::metadata::to_served;
use driftless_control::write::warnings::of_provisional;
use driftless_core::name::{Document, Kind};
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_model::meta::{ResourceField, ResourceMut};
use driftless_model::v1::batch_get::{BatchGetItem, BatchGetRequest, BatchGetResponse};
use serde_json::Value;

use crate::http::request;
use crate::http::warnings;
use crate::{Api, Caller};

/// Maximum number of resources per request.
const NAMED_MAX: usize = 1_024;
/// Maximum number of warnings in one response. Proxies limit the size of headers.
const WARNINGS_MAX: usize = 10;

/// Returns the requested resources in request order, with null for each missing one.
pub(crate) async fn batch_get(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, StatusError> {
    let refused = |why: &dyn Display| {
        StatusError::bad_request(format!("expected {{resources: [{{kind, namespace, name}}]}}: {why}"))
    };
    let batch: BatchGetRequest =
        serde_json::from_value(request::json(&headers, body).await?).map_err(|error| refused(&error))?;
    if batch.resources.len() > NAMED_MAX {
        return Err(StatusError::bad_request(format!("one request reads at most {NAMED_MAX} resources")));
    }
    let mut documents = Vec::with_capacity(batch.resources.len());
    for BatchGetItem { kind, namespace, name } in batch.resources {
        let kind: Kind = kind.parse().map_err(|error| refused(&error))?;
        let namespace = if kind.is_fleet_wide() { "" } else { &namespace };
        // No resource can have an invalid name.
        documents.push(Document::new(kind, namespace, &name).ok());
    }
    let valid: Vec<Document> = documents.iter().flatten().cloned().collect();
    valid.iter().try_for_each(|document| check_reading(&api, &caller, document))?;
    let kinds: BTreeSet<Kind> = valid.iter().map(Document::kind).collect();
    let mut feeds = BTreeMap::new();
    for kind in kinds {
        let feed = api.feed(ResourceType::Documents(kind));
        let own: Vec<Document> = valid.iter().filter(|document| document.kind() == kind).cloned().collect();
        feed.update_named(&api, &own).await?;
        feeds.insert(kind, feed);
    }
    // A client would mistake a damaged resource for a missing one, and plan to create it.
    let damaged = api.damaged().all();
    if valid.iter().any(|document| damaged.contains(document)) {
        api.fail_if_damaged(valid.iter().filter(|document| damaged.contains(document)).cloned().collect())
            .await?;
    }
    // Warn about provisional events: a client that finds its manifest unchanged sends no write, and would assume that
    // sites already run it.
    let read = api.read(move |held| {
        let found = valid.iter().filter_map(|document| of_provisional(held, document).transpose());
        Ok::<_, StoreError>((
            found.take(WARNINGS_MAX).collect::<Result<Vec<_>, _>>()?,
            rollout_states(held, &valid)?,
        ))
    });
    let (provisional, rollout_states) = read.await?.map_err(StatusError::internal)?;
    let resource = |document: &Option<Document>| {
        let document = document.as_ref()?;
        let feed = &feeds[&document.kind()];
        let object = feed.changes().object(&object::FeedKey::of(document)).cloned()?;
        let mut resource = object.written_json(feed, &api.feeds().versions().format(object.number));
        if let Some(status) = rollout_states.get(document) {
            ResourceMut::new(&mut resource).set(ResourceField::Status, status.clone());
        }
        Some(resource)
    };
    let response = BatchGetResponse { resources: documents.iter().map(resource).collect() };
    Ok(warnings::with(Json(response).into_response(), &provisional))
}

/// Returns the stored statuses of the profiles and apps among `documents` that have one.
fn rollout_states(
    held: &NodeReplica,
    documents: &[Document],
) -> Result<BTreeMap<Document, Value>, StoreError> {
    let mut states = BTreeMap::new();
    for document in documents.iter().filter(|document| matches!(document.kind(), Kind::Profile | Kind::App)) {
        let view = held.get(document)?.filter(|view| view.status().is_object());
        let status = view.map(|view| ResourceMut::new(&mut to_served(&view.resource)).status().take());
        states.extend(status.filter(Value::is_object).map(|status| (document.clone(), status)));
    }
    Ok(states)
}

//! `GET /v1/conflicts` and `POST /v1/conflicts/ack`: lists and acknowledges the losing values of concurrent writes.
//!
//! All replicas pick the same winner. Losers stay listed until a causally later write or an acknowledgement supersedes
//! them. Conflicts in kubectl's last-applied-configuration annotation are omitted.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use driftless_control::authorization::{check_reading_in, check_reading_site};
use driftless_control::conflicts::{conflicted, held_back_conflicts};
use driftless_control::documents::document;
use driftless_control::error::StatusError;
use driftless_control::provenance::attributed_conflict;
use driftless_control::read_model::sites::some_sites;
use driftless_control::resource_version::LAST_APPLIED;
use driftless_control::write::acknowledge_conflicts;
use driftless_core::document::DocumentState;
use driftless_core::name::{Document, Kind};
use driftless_model::encode;
use driftless_model::v1::conflicts::{
    AcknowledgeConflictsRequest, AcknowledgeConflictsResponse, AttributedConflict, ConflictedDocument,
    ConflictsRequest, ConflictsResponse, MaskedSiteValue,
};
use serde_json::Value;

use crate::http::request;
use crate::{Api, Caller};

/// Maximum number of documents per response.
const DOCUMENTS_MAX: usize = 1_000;

/// Lists documents with conflicts, ordered by kind, namespace and name. `truncated` indicates further pages, and
/// `continue` is the token for the next. The first page also has `masked` if local overrides mask centrally configured
/// values.
pub(crate) async fn list(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Response, StatusError> {
    let query: ConflictsRequest = request::query(&uri)?;
    check_reading_in(&caller, query.namespace.as_deref())?;
    let after = query.continue_token.as_deref().map(parse_token).transpose()?;
    let may_have_masks =
        after.is_none() && query.kind.as_deref().is_none_or(|kind| kind == Kind::Override.name());
    let (local, reader) = (api.local().clone(), caller.clone());
    let (own, namespace) = (api.clone(), query.namespace.clone());
    let wanted = move |document: &Document| {
        let is =
            |wanted: &Option<String>, found: &str| wanted.as_deref().is_none_or(|wanted| wanted == found);
        after.as_ref().is_none_or(|after| document > after)
            && is(&query.namespace, document.namespace())
            && is(&query.kind, document.kind().name())
            && is(&query.name, document.name())
            && caller.may_read_document(&local, document).is_ok()
    };
    let may_read_site = |local: &Document| {
        let site = local.owner().and_then(|site| Document::new(Kind::Site, local.namespace(), site).ok());
        site.is_some_and(|site| check_reading_site(&api, &reader, &site).is_ok())
    };
    let masked = match may_have_masks {
        true => masks(&api, |local| wanted(local) && may_read_site(local)).await?,
        false => vec![],
    };
    let (items, next) = api
        .read(move |held| {
            let documents: Vec<Document> =
                conflicted(&own, held)?.into_iter().filter(|document| wanted(document)).collect();
            let is_more = documents.len() > DOCUMENTS_MAX;
            let next = documents.get(DOCUMENTS_MAX - 1).filter(|_| is_more).map(token);
            let items = documents.into_iter().take(DOCUMENTS_MAX).map(|document| {
                let state = own.damaged().skip(&document, held.attributed_state(&document))?.flatten();
                let held_back = held_back_conflicts(held, &document)?;
                Ok(state.and_then(|state| conflicted_document(&document, &state, held_back)))
            });
            let items: Result<Vec<Option<ConflictedDocument>>, driftless_core::store::StoreError> =
                items.collect();
            items.map(|items| (items, next))
        })
        .await?
        .map_err(StatusError::internal)?;
    let response: ConflictsResponse = ConflictsResponse {
        items: items.into_iter().flatten().collect(),
        truncated: next.is_some(),
        continue_token: next,
        masked,
        ..Default::default()
    };
    Ok(api.warn_of_damage(&reader, namespace.as_deref(), None, Json(encode(&response))))
}

/// Lists the values masked by the local overrides that `is_wanted` accepts.
async fn masks(
    api: &Api,
    is_wanted: impl Fn(&Document) -> bool,
) -> Result<Vec<MaskedSiteValue>, StatusError> {
    let overrides = api.read(|held| held.names(Kind::Override, None, &BTreeMap::new())).await?;
    let mut sites: BTreeMap<&str, Vec<Document>> = BTreeMap::new();
    for local in overrides.iter().filter(|document| document.is_local_override() && is_wanted(document)) {
        let site = local.owner().and_then(|site| Document::new(Kind::Site, local.namespace(), site).ok());
        sites.entry(local.namespace()).or_default().extend(site);
    }
    let mut rows = vec![];
    for (namespace, sites) in sites {
        for site in some_sites(api, namespace, api.undamaged_views(sites).await?).await? {
            let name = site.facts.document.name();
            rows.extend(site.outcome.masks.iter().map(|mask| MaskedSiteValue {
                namespace: namespace.to_owned(),
                site: name.to_owned(),
                path: mask.path.clone(),
                local: mask.local.clone().unwrap_or_default(),
                hidden: mask.hidden.clone(),
                object: mask.object.clone(),
                ..Default::default()
            }));
        }
    }
    Ok(rows)
}

/// Encodes the last document of a page as a `continue` token.
fn token(document: &Document) -> String {
    format!("{}/{}/{}", document.kind().name(), document.namespace(), document.name())
}

fn parse_token(token: &str) -> Result<Document, StatusError> {
    let document = || {
        let (kind, rest) = token.split_once('/')?;
        let (namespace, name) = rest.split_once('/')?;
        Document::new(kind.parse().ok()?, namespace, name).ok()
    };
    document().ok_or_else(|| {
        StatusError::bad_request(format!(
            "continue: {token:?} is not a token of this node; omit it to start again"
        ))
    })
}

/// Acknowledges conflicts by confirming their winning values, which resolves them.
pub(crate) async fn acknowledge(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Value>, StatusError> {
    let body = request::json(&headers, body).await?;
    let acknowledgement: AcknowledgeConflictsRequest = serde_json::from_value(body).map_err(|error| {
        StatusError::bad_request(format!("expected {{kind, namespace, name, paths, reason}}: {error}"))
    })?;
    let document =
        document(&api, &acknowledgement.kind, acknowledgement.namespace.as_deref(), &acknowledgement.name)?;
    let event =
        acknowledge_conflicts(&api, &caller, document, acknowledgement.paths, &acknowledgement.reason)
            .await?;
    let event = event.map(|event| event.to_string());
    Ok(Json(encode(&AcknowledgeConflictsResponse { event, ..Default::default() })))
}

fn conflicted_document(
    document: &Document,
    state: &DocumentState,
    held_back: Vec<AttributedConflict>,
) -> Option<ConflictedDocument> {
    let conflicts: Vec<_> = state
        .conflicts()
        .iter()
        .filter(|conflict| conflict.path != LAST_APPLIED)
        .map(|conflict| attributed_conflict(state, conflict))
        .chain(held_back)
        .collect();
    (!conflicts.is_empty()).then(|| ConflictedDocument {
        kind: document.kind().name().to_owned(),
        namespace: document.namespace().to_owned(),
        name: document.name().to_owned(),
        conflicts,
        ..Default::default()
    })
}

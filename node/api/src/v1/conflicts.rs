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
use driftless_control::documents::document;
use driftless_control::error::StatusError;
use driftless_control::provenance::conflict_json;
use driftless_control::read_model::masks::MaskedValue;
use driftless_control::read_model::sites::some_sites;
use driftless_control::resource_version::LAST_APPLIED;
use driftless_control::write::acknowledge_conflicts;
use driftless_core::document::DocumentState;
use driftless_core::name::{Document, Kind};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::http::request;
use crate::{Api, Caller};

/// Maximum number of documents per response.
const DOCUMENTS_MAX: usize = 1_000;

#[derive(Default, Deserialize)]
#[serde(default)]
struct ConflictsQuery {
    namespace: Option<String>,
    kind: Option<String>,
    name: Option<String>,
    #[serde(rename = "continue")]
    continued: Option<String>,
}

/// Lists documents with conflicts, ordered by kind, namespace and name. `truncated` indicates further pages, and
/// `continue` is the token for the next. The first page also has `masked` if local overrides mask centrally configured
/// values.
pub(crate) async fn list(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Response, StatusError> {
    let query: ConflictsQuery = request::query(&uri)?;
    check_reading_in(&caller, query.namespace.as_deref())?;
    let after = query.continued.as_deref().map(parse_token).transpose()?;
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
                held.conflicted().into_iter().filter(|document| wanted(document)).collect();
            let is_more = documents.len() > DOCUMENTS_MAX;
            let next = documents.get(DOCUMENTS_MAX - 1).filter(|_| is_more).map(token);
            let items = documents.into_iter().take(DOCUMENTS_MAX).map(|document| {
                let state = own.damaged().skip(&document, held.attributed_state(&document))?.flatten();
                Ok(state.and_then(|state| document_json(&document, &state)))
            });
            let items: Result<Vec<Option<Value>>, driftless_core::store::StoreError> = items.collect();
            items.map(|items| (items, next))
        })
        .await?
        .map_err(StatusError::internal)?;
    let items: Vec<Value> = items.into_iter().flatten().collect();
    let mut answer = json!({"items": items, "truncated": next.is_some(), "continue": next});
    if !masked.is_empty() {
        answer["masked"] = json!(masked);
    }
    Ok(api.warn_of_damage(&reader, namespace.as_deref(), None, Json(answer)))
}

/// Lists the values masked by the local overrides that `is_wanted` accepts.
async fn masks(api: &Api, is_wanted: impl Fn(&Document) -> bool) -> Result<Vec<Value>, StatusError> {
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
            rows.extend(site.outcome.masks.iter().map(|MaskedValue { path, local, hidden, object }| {
                json!({"namespace": namespace, "site": name, "path": path, "local": local, "hidden": hidden, "object": object})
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
            "continue: {token:?} is not a token of this node; leave it out to begin again"
        ))
    })
}

#[derive(Deserialize)]
struct Acknowledgement {
    kind: String,
    namespace: Option<String>,
    name: String,
    /// JSON pointers of the conflicts to acknowledge; empty for all conflicts of the document.
    #[serde(default)]
    paths: Vec<String>,
    #[serde(default)]
    reason: String,
}

/// Acknowledges conflicts by confirming their winning values, which resolves them.
pub(crate) async fn acknowledge(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Value>, StatusError> {
    let body = request::json(&headers, body).await?;
    let acknowledgement: Acknowledgement = serde_json::from_value(body).map_err(|error| {
        StatusError::bad_request(format!("expected {{kind, namespace, name, paths, reason}}: {error}"))
    })?;
    let document =
        document(&api, &acknowledgement.kind, acknowledgement.namespace.as_deref(), &acknowledgement.name)?;
    let event =
        acknowledge_conflicts(&api, &caller, document, acknowledgement.paths, &acknowledgement.reason)
            .await?;
    Ok(Json(json!({"event": event.map(|event| event.to_string())})))
}

fn document_json(document: &Document, state: &DocumentState) -> Option<Value> {
    let conflicts: Vec<Value> = state
        .conflicts()
        .iter()
        .filter(|conflict| conflict.path != LAST_APPLIED)
        .map(|conflict| conflict_json(state, conflict))
        .collect();
    (!conflicts.is_empty()).then(|| {
        json!({
            "kind": document.kind().name(),
            "namespace": document.namespace(),
            "name": document.name(),
            "conflicts": conflicts,
        })
    })
}

//! `GET /v1/status`: an overview of the fleet, or of one namespace for a caller that belongs to another site.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Extension, State};
use axum::response::Response;
use driftless_control::error::StatusError;
use driftless_core::name::{Document, Kind, Scope};
use driftless_identity::caller::Right;
use serde_json::{Map, Value, json};

use super::content;
use super::operations::operate;
use crate::http::metrics::sites;
use crate::v1::rollouts;
use crate::{Api, Caller, NodeOperation};

/// Number of recent changes included in the status.
const CHANGES_SHOWN: usize = 5;
/// Status fields that describe the node itself and reveal nothing about a namespace. All other fields are hidden from
/// callers of other sites, unless [`of_namespace`] computes them.
const NODE_FIELDS: [&str; 10] =
    ["node", "role", "fleet", "addresses", "position", "scopes", "diskBytes", "hubs", "peers", "lastContact"];

/// `GET /v1/status`.
pub(crate) async fn status(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, StatusError> {
    let Json(mut status) = operate(&api, NodeOperation::Status).await?;
    if let Some(site) = caller.site.as_ref().filter(|_| caller.may(Right::Read, None).is_err()) {
        let status = of_namespace(&api, &caller, site, &status).await?;
        return Ok(api.warn_of_damage(&caller, Some(&site.0), None, Json(status)));
    }
    let [drift, by_content, apps] = sites::states(&api, None).await?;
    status["drift"] = drift;
    status["apps"] = apps;
    status["content"] = content::summary(&api).await?;
    status["content"]["sites"] = by_content;
    status["rollouts"] = rollouts::open(&api).await?.into();
    // Only hubs know of other sites.
    if api.local().site.is_none() {
        status["changes"] = api.progress(CHANGES_SHOWN).await?.into();
    }
    Ok(api.warn_of_damage(&caller, None, None, Json(status)))
}

/// Returns the status for a caller of another site: the node's own fields, and counts and changes of its namespace.
async fn of_namespace(
    api: &Api,
    caller: &Caller,
    (namespace, site): &(String, String),
    whole: &Value,
) -> Result<Value, StatusError> {
    let fields = NODE_FIELDS.into_iter().map(|field| (field.to_owned(), whole[field].clone()));
    let mut status = Value::Object(fields.collect::<Map<_, _>>());
    let own = namespace.clone();
    let counted = api.read(move |held| {
        let names = |kind| held.names(kind, Some(&own), &BTreeMap::new());
        let conflicts = held.conflicted().iter().filter(|document| document.namespace() == own).count();
        let profiles = driftless_fleet::document_counts::listed_count(held, Kind::Profile, Some(&own));
        (names(Kind::Site), profiles, conflicts)
    });
    let (site_names, profiles, conflicts) = counted.await?;
    status["sites"] = presence_of(api, &site_names);
    status["profiles"] = profiles.into();
    status["conflicts"] = conflicts.into();
    let [drift, by_content, apps] = sites::states(api, Some((namespace, site))).await?;
    status["drift"] = drift;
    status["apps"] = apps;
    status["content"] = json!({"sites": by_content});
    let open = rollouts::open(api).await?;
    status["rollouts"] = open.into_iter().filter(|rollout| rollout["namespace"] == **namespace).collect();
    let conditions = whole["conditions"].as_array().into_iter().flatten();
    status["conditions"] = conditions.map(|condition| redacted(api, caller, condition)).collect();
    if api.local().site.is_none() {
        status["changes"] = api.readable_progress(caller, CHANGES_SHOWN).await?.into();
    }
    Ok(status)
}

fn presence_of(api: &Api, sites: &[Document]) -> Value {
    let mut phases: BTreeMap<&str, usize> = BTreeMap::new();
    let presences: Vec<_> =
        sites.iter().map(|site| api.backend().presence(site.namespace(), site.name())).collect();
    for presence in &presences {
        *phases.entry(presence.phase(api.now_ms())).or_default() += 1;
    }
    let as_of_ms = presences.iter().filter_map(|presence| presence.as_of_ms).min();
    json!({"total": sites.len(), "phases": phases, "asOf": as_of_ms})
}

/// Removes the details of a condition, which can name any site or resource, unless it concerns a scope of the caller.
fn redacted(api: &Api, caller: &Caller, condition: &Value) -> Value {
    let scope = condition["scope"].as_str().and_then(|scope| scope.parse::<Scope>().ok());
    if scope.is_some_and(|scope| caller.may_see(api.local(), &scope).is_ok()) {
        return condition.clone();
    }
    json!({"type": condition["type"], "message": "the details need the role viewer for the whole fleet"})
}

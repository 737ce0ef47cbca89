//! `GET /v1/why` and `/v1/why-not` explain a site's value, down to the author of the deciding write.
//!
//! Resolution identifies the deciding object and the path in it. The replica supplies the author, time and reason of
//! the write at that path, and any concurrent values that are still listed as conflicts.

pub(crate) mod values;

use std::sync::Arc;

use axum::Json;
use axum::extract::{Extension, State};
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use driftless_control::as_of;
use driftless_control::error::StatusError;
use driftless_control::provenance::{attributed_conflict, attributed_value, is_related, register};
use driftless_control::threads::blocking;
use driftless_core::document::DocumentState;
use driftless_core::json::pointer::below;
use driftless_core::name::{Document, Kind};
use driftless_core::resolve::moves::REVISION_SLOT;
use driftless_core::resolve::path::ValuePath;
use driftless_core::resolve::{
    Contribution, ExplainError, Explanation, Layer, Variable, VariableOrigin, WhyNot, resolve_and_explain,
    revision, short, why_not as term,
};
use driftless_fleet::inputs::{applying_state, state_at};
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use driftless_model::meta::Resource;
use driftless_model::v1::provenance::AttributedWrite;
use driftless_model::v1::why::{
    ContributionLayer, ExplainedVariable, OutdatedProfileRevision, ValueContribution, ValueExplanation,
    WhyNotReason, WhyNotRequest, WhyNotResponse, WhyRequest, WhyResponse,
};
use driftless_model::{decode, encode};
use serde_json::Value;

use super::resolve::{
    SiteResolutionInputs, current_site_inputs, past_site_inputs, readable_site, site_inputs,
};
use crate::http::request;
use crate::http::warnings;
use crate::{Api, Caller};

/// Maximum number of existing keys suggested when a path is not found.
const SUGGESTED_KEYS_MAX: usize = 20;
/// Warning about an explanation that includes provisional events.
const PROVISIONAL: &str = "this node holds changes from a transfer that has not finished (see `driftless status`). \
                           The explanation includes them, but the site does not run them yet";

/// Explains one value.
pub(crate) async fn why(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Response, StatusError> {
    let query: WhyRequest = request::query(&uri)?;
    let at_ms = as_of::moment_of(&api, query.at.as_deref()).await?;
    let site = readable_site(&api, &caller, &query.site, query.namespace.as_deref())?;
    let namespace = site.namespace().to_owned();
    let path = query.path;
    let explained = match at_ms {
        Some(at_ms) => {
            let about = past_site_inputs(&api, site, at_ms).await?;
            blocking(move || ExplainedValue::of(&about, &path, |document| past_state(&about, document)))
                .await??
        }
        // Read the value and its author in a single read of the replica, so that no write can interleave.
        None => {
            let own = api.clone();
            let explained = api.read(move |held| {
                let about = current_site_inputs(&own, held, &site)?;
                ExplainedValue::of(&about, &path, |document| present_state(held, &about, document))
            });
            explained.await??
        }
    };
    let response = WhyResponse {
        explanation: value_explanation(&explained.explanation, &query.site, &explained.states),
        site: query.site,
        namespace: namespace.clone(),
        node: api.local().node.clone(),
        as_of: at_ms.or(api.backend().freshness().as_of_ms).map(rfc3339),
        config_hash: explained.config_hash,
        pinned: explained.pinned,
    };
    let is_provisional =
        at_ms.is_none() && api.read_briefly(move |held| held.is_stalled_in(&namespace)).await?;
    let warning = is_provisional.then(|| PROVISIONAL.to_owned());
    Ok(warnings::with(Json(encode(&response)).into_response(), warning.as_slice()))
}

/// An explained value, with the documents that contributed to it.
struct ExplainedValue {
    explanation: Explanation,
    config_hash: String,
    states: ContributingStates,
    /// Profiles that apply to the site at a revision other than their newest, each with both revisions.
    pinned: Vec<OutdatedProfileRevision>,
}

impl ExplainedValue {
    /// Resolves a site and explains one value. `state` must read documents as of the same time as the inputs.
    fn of(
        about: &SiteResolutionInputs,
        path: &str,
        state: impl Fn(&Document) -> Result<Option<Arc<DocumentState>>, StatusError>,
    ) -> Result<Self, StatusError> {
        let (resolution, explanation) = resolve_and_explain(&about.desired.inputs(&about.site), path);
        let explanation = explanation.map_err(|error| match error {
            ExplainError::Path(error) => StatusError::bad_request(format!("path: {error}")),
            ExplainError::Unset(_) => {
                StatusError::absent(format!("{error}{}", nearby_keys_hint(&resolution.values, path)))
            }
            ExplainError::Failed(_) => StatusError::unprocessable(error.to_string()),
        })?;
        let mut states = ContributingStates::new();
        for document in documents(&about.site.document, &explanation) {
            if let Some(state) = state(&document)? {
                states.push((document, state));
            }
        }
        let pinned = resolution.profiles.iter().filter_map(|used| {
            let written = about.desired.profiles([&*used.name].into_iter()).pop()?;
            let newest = revision(&decode::<Resource<Value>>(&written).spec);
            (newest != used.revision).then(|| OutdatedProfileRevision {
                name: used.name.clone(),
                revision: short(&used.revision).to_owned(),
                newest: short(&newest).to_owned(),
                ..Default::default()
            })
        });
        let pinned = pinned.collect();
        Ok(Self { explanation, config_hash: resolution.config_hash, states, pinned })
    }
}

/// Returns the state of a document at the revision that applies to the site.
fn present_state(
    held: &NodeReplica,
    about: &SiteResolutionInputs,
    document: &Document,
) -> Result<Option<Arc<DocumentState>>, StatusError> {
    let state = match about.desired.content_at(document, REVISION_SLOT, &about.site) {
        Some(revision) => state_at(held, document, revision),
        None => applying_state(held, document),
    };
    state.map_err(StatusError::internal)
}

fn past_state(
    about: &SiteResolutionInputs,
    document: &Document,
) -> Result<Option<Arc<DocumentState>>, StatusError> {
    let Some(past) = &about.past else { return Ok(None) };
    let state = match about.desired.content_at(document, REVISION_SLOT, &about.site) {
        Some(revision) => past.state_at(document, revision),
        None => past.applying_state(document),
    };
    state.map_err(|forgotten| as_of::gone(&forgotten))
}

/// Formats a hint that lists the existing keys nearest to a missing path, in case of a typo.
fn nearby_keys_hint(values: &Value, path: &str) -> String {
    let Ok(path) = ValuePath::parse(path) else { return String::new() };
    let mut at = values;
    let mut found = Vec::new();
    for key in path.keys() {
        let Some(below) = at.get(key) else { break };
        at = below;
        found.push(key.clone());
    }
    let keys: Vec<&str> = at.as_object().into_iter().flatten().map(|(key, _)| key.as_str()).collect();
    let listed = keys.iter().take(SUGGESTED_KEYS_MAX).copied().collect::<Vec<_>>().join(", ");
    let more = if keys.len() > SUGGESTED_KEYS_MAX { ", …" } else { "" };
    match (keys.is_empty(), ValuePath::new(found)) {
        (true, _) => String::new(),
        (false, Ok(found)) => format!("; in {found} there is {listed}{more}"),
        (false, Err(_)) => format!("; its values are in {listed}{more}"),
    }
}

/// Reports whether a profile applies to a site, and if not, which selector term failed.
pub(crate) async fn why_not(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Json<Value>, StatusError> {
    let query: WhyNotRequest = request::query(&uri)?;
    let at_ms = as_of::moment_of(&api, query.at.as_deref()).await?;
    let SiteResolutionInputs { desired, site, .. } =
        site_inputs(&api, &caller, &query.site, query.namespace.as_deref(), at_ms).await?;
    let profile = query.profile.clone();
    let found = blocking(move || term(&desired.inputs(&site), &profile)).await?;
    let (reason, message) = match found {
        WhyNot::Matches => (WhyNotReason::Matches, "the profile applies to the site".to_owned()),
        WhyNot::Unknown => {
            (WhyNotReason::Unknown, "there is no such profile in the site's namespace".to_owned())
        }
        WhyNot::Lifecycle(lifecycle) => {
            (WhyNotReason::Lifecycle, format!("the profile is {lifecycle:?}, not Published"))
        }
        WhyNot::Selector(term) => (WhyNotReason::Selector, term),
        WhyNot::Invalid(message) => (WhyNotReason::Invalid, message),
    };
    Ok(Json(encode(&WhyNotResponse {
        site: query.site,
        profile: query.profile,
        matches: reason == WhyNotReason::Matches,
        reason,
        message,
        ..Default::default()
    })))
}

/// States of the documents that contributed to a value.
type ContributingStates = Vec<(Document, Arc<DocumentState>)>;

/// Returns the documents that contributed to a value, including those that set its variables.
fn documents(site: &Document, explanation: &Explanation) -> Vec<Document> {
    let namespace = site.namespace();
    let contributed = contributions(explanation).filter_map(|found| document(namespace, found));
    let variables = explanation.variables.iter().filter_map(|(_, variable)| variable.as_ref());
    let given = variables.filter_map(|variable| {
        let source = variable_source(variable, site.name(), "")?;
        Document::new(source.kind, namespace, &source.name).ok()
    });
    let mut documents: Vec<Document> = contributed.chain(given).collect();
    documents.sort();
    documents.dedup();
    documents
}

/// Document and JSON pointer from which a variable got its value.
struct VariableLocation {
    kind: Kind,
    name: String,
    pointer: String,
}

/// Finds the document and JSON pointer that give a variable its value.
fn variable_source(found: &Variable, site: &str, variable: &str) -> Option<VariableLocation> {
    let at = |kind, name: &str, pointer| Some(VariableLocation { kind, name: name.to_owned(), pointer });
    let of_site = |pointer| at(Kind::Site, site, pointer);
    match found.origin()? {
        VariableOrigin::Override(name) => at(Kind::Override, name, below("/spec/vars", variable)),
        VariableOrigin::Default(name) => at(Kind::Profile, name, "/spec/variables".to_owned()),
        VariableOrigin::Site => of_site(below("/spec/vars", variable)),
        VariableOrigin::Fact("site.region") => of_site("/spec/region".to_owned()),
        VariableOrigin::Fact(fact) => match (fact.strip_prefix("site.labels."), fact.strip_prefix("claims."))
        {
            (Some(label), _) => of_site(below("/metadata/labels", label)),
            (_, Some(claim)) => {
                let pointer = below("/status/claims", claim);
                Some(VariableLocation { kind: Kind::SiteStatus, name: site.to_owned(), pointer })
            }
            // A site's name is not written by any event.
            _ => None,
        },
    }
}

fn contributions(explanation: &Explanation) -> impl Iterator<Item = &Contribution> {
    std::iter::once(&explanation.source).chain(&explanation.shadowed).chain(&explanation.denied)
}

fn document(namespace: &str, contribution: &Contribution) -> Option<Document> {
    let kind: Kind = contribution.kind.parse().ok()?;
    Document::new(kind, namespace, &contribution.name).ok()
}

fn value_explanation(explanation: &Explanation, site: &str, states: &ContributingStates) -> ValueExplanation {
    let all = |contributions: &[Contribution]| {
        contributions.iter().map(|found| value_contribution(found, states)).collect()
    };
    let variables = explanation.variables.iter().map(|(name, variable)| {
        let explained = variable.as_ref().map(|found| ExplainedVariable {
            value: found.value.clone(),
            source: found.source.clone(),
            writer: variable_source(found, site, name).and_then(|source| writer_at(states, &source)),
            ..Default::default()
        });
        (name.clone(), explained)
    });
    ValueExplanation {
        path: explanation.path.clone(),
        value: explanation.value.clone().unwrap_or_default(),
        is_set: explanation.value.is_some(),
        source: value_contribution(&explanation.source, states),
        shadowed: all(&explanation.shadowed),
        denied: all(&explanation.denied),
        ambiguous: explanation.ambiguous,
        leaves: explanation.leaves.clone(),
        variables: variables.collect(),
        ..Default::default()
    }
}

/// Returns the provenance of a variable's value.
fn writer_at(states: &ContributingStates, source: &VariableLocation) -> Option<AttributedWrite> {
    let is_it = |(document, _): &&(Document, Arc<DocumentState>)| {
        document.kind() == source.kind && document.name() == source.name
    };
    let (_, state) = states.iter().find(is_it)?;
    register(state, &source.pointer).map(|register| attributed_value(state, register))
}

fn value_contribution(contribution: &Contribution, states: &ContributingStates) -> ValueContribution {
    let is_of = |(document, _): &&(Document, Arc<DocumentState>)| {
        document.kind().name() == contribution.kind && document.name() == contribution.name
    };
    let state = states.iter().find(is_of).map(|(_, state)| state);
    let pointer = &contribution.pointer;
    let conflicts = state.map(|state| {
        let related = state.conflicts().into_iter().filter(|conflict| is_related(&conflict.path, pointer));
        related.map(|conflict| attributed_conflict(state, &conflict)).collect()
    });
    ValueContribution {
        layer: match contribution.layer {
            Layer::Profile => ContributionLayer::Profile,
            Layer::SelectorOverride => ContributionLayer::SelectorOverride,
            Layer::SiteOverride => ContributionLayer::SiteOverride,
            Layer::LocalOverride => ContributionLayer::LocalOverride,
            Layer::Enforced => ContributionLayer::Enforced,
        },
        kind: contribution.kind.to_owned(),
        name: contribution.name.clone(),
        priority: contribution.priority,
        revision: short(&contribution.revision).to_owned(),
        pointer: pointer.clone(),
        value: contribution.value.clone(),
        writer: state.and_then(|state| Some(attributed_value(state, register(state, pointer)?))),
        conflicts,
        ..Default::default()
    }
}

//! Survey of a node's own site: the site's desired configuration, and the scopes that the node needs for it.
//!
//! Resolution is pure and lives in [`driftless_core::resolve`]. [`crate::inputs`] collects its inputs, both
//! for the edge that applies a configuration and for the API. This module writes nothing.

pub mod goal;

use std::collections::BTreeSet;

use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::{Replica, ReplicaView};
use driftless_core::resolve::{Cluster, Inputs, Resolution, resolve, resolve_with_cluster};
use driftless_core::store::StoreError;
use driftless_sync::proto::RequiredScopes;
use serde_json::Value;

use crate::inputs::{NamespaceInputs, Relevant, SiteFacts};

/// Maximum number of apps that the nodes of one site fetch, in order of name. Resolution lacks the others.
const APPS_MAX: usize = 1_024;

/// The result of surveying the replica.
#[derive(Debug, Clone)]
pub struct Survey {
    /// The site and its desired configuration; `None` if this node does not hold the site.
    pub site: Option<(SiteFacts, Resolution)>,
    /// The scopes that the node wants to hold.
    pub interest: BTreeSet<Scope>,
}

/// What a survey has found besides the desired configuration.
#[derive(Debug, Clone)]
pub struct Background {
    /// The objects that may matter to the site.
    pub inputs: NamespaceInputs,
    /// The configuration after the next waves of rollouts, if one of them reaches the site.
    pub next: Option<Resolution>,
    /// What the layers say about the site's cluster.
    pub cluster: Cluster,
}

/// Resolves a site's desired configuration, and returns the scopes that it takes. They are the fleet, the
/// namespace's profiles, the site itself, and the apps that profiles, overrides and next waves name. Entries of
/// the site's programs belong to it once there are any.
///
/// The node wants an app before it holds anything of it, because the channels are unknown until then. An
/// invalid selector can hide which profiles apply. The node then wants the apps of every profile that may
/// apply, and keeps its catalog.
pub fn survey(
    held: &Replica,
    namespace: &str,
    site: &str,
    relevant: &mut Relevant,
) -> Result<Survey, StoreError> {
    survey_with_inputs(held, namespace, site, relevant).map(|(survey, _)| survey)
}

/// Surveys as [`survey`] does, and also returns the background of a site that the node holds.
pub fn survey_with_inputs(
    held: &Replica,
    namespace: &str,
    site: &str,
    relevant: &mut Relevant,
) -> Result<(Survey, Option<Background>), StoreError> {
    survey_in(&held.latest(), namespace, site, relevant)
}

/// Returns the function that tells the sync engine which scopes a state of a site depends on.
pub fn required_scopes(namespace: String, site: String) -> RequiredScopes {
    let (mut relevant, mut scopes) = (Relevant::default(), BTreeSet::new());
    Box::new(move |view| {
        if !relevant.passes_over_in(view) {
            match survey_in(view, &namespace, &site, &mut relevant) {
                Ok((survey, _)) => scopes = survey.interest,
                // The applier meets the same error, reports it, and keeps the active configuration.
                Err(error) => tracing::warn!(%error, "the scopes that the site needs cannot be determined"),
            }
        }
        scopes.clone()
    })
}

/// Does the same as [`survey_with_inputs`] in a view of the replica. An edge applies that of [`Replica::complete`].
pub fn survey_in(
    held: &ReplicaView<'_>,
    namespace: &str,
    site: &str,
    relevant: &mut Relevant,
) -> Result<(Survey, Option<Background>), StoreError> {
    let own = Scope::site(namespace, site);
    let mut interest: BTreeSet<Scope> = [Scope::fleet(), Scope::profiles(namespace), own].into();
    let entries = Scope::entries(namespace, site);
    if held.replica().documents_in(&entries) > 0 {
        interest.insert(entries);
    }
    let facts = match Document::new(Kind::Site, namespace, site) {
        Ok(document) => SiteFacts::collect_in(held, &document)?,
        Err(_) => None,
    };
    let Some(facts) = facts else { return Ok((Survey { site: None, interest }, None)) };
    let collected = NamespaceInputs::collect_in(held, &facts, relevant)?;
    let inputs = collected.inputs(&facts);
    let (resolution, cluster) = resolve_with_cluster(&inputs);
    // An invalid name has no scope; resolution reports the error.
    let scope = |app: &str| Some(Document::new(Kind::App, namespace, app).ok()?.scope());
    interest.extend(wanted_apps(&inputs, &resolution).into_iter().filter_map(scope).take(APPS_MAX));
    let next = collected.after_next_waves(&facts).map(|later| {
        let inputs = collected.inputs(&later);
        let next = resolve(&inputs);
        interest.extend(wanted_apps(&inputs, &next).into_iter().filter_map(scope).take(APPS_MAX));
        next
    });
    Ok((
        Survey { site: Some((facts, resolution)), interest },
        Some(Background { inputs: collected, next, cluster }),
    ))
}

fn wanted_apps<'i>(inputs: &Inputs<'i>, resolution: &Resolution) -> BTreeSet<&'i str> {
    let unknown = resolution.failed.is_some() && resolution.profiles.is_empty();
    let profile = |name: &str| resolution.profiles.iter().any(|matched| matched.name == name);
    let exception = |name: &str| resolution.overrides.iter().any(|applied| applied == name);
    let profiles = inputs.profiles.iter().filter(|object| unknown || profile(object.name));
    let overrides = inputs.overrides.iter().filter(|object| unknown || exception(object.name));
    profiles.chain(overrides).flat_map(|object| apps_of(object.spec)).collect()
}

/// Returns the apps that a spec names, except those that it removes.
fn apps_of(spec: &Value) -> impl Iterator<Item = &str> {
    let entries = spec.get("apps").and_then(Value::as_array).into_iter().flatten();
    entries.filter(|entry| entry["$delete"] != true).filter_map(|entry| entry["app"].as_str())
}

#[cfg(test)]
mod tests;

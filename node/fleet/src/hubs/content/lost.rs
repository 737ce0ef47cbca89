//! Warns about a write that sends sites to a release whose content no hub stores.
//!
//! Such a write is accepted, because sites that ran the release usually still store it, and a rollback must not depend
//! on a hub's disk.

use std::collections::BTreeSet;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{Replica, View};
use driftless_core::store::StoreError;
use driftless_model::decode;
use driftless_model::meta::RawResource;
use driftless_model::resources::app::AppResourceSpec;
use driftless_model::resources::profile::ProfileSpecView;
use driftless_model::resources::rollout::{RolloutDesiredState, RolloutResourceSpec};
use serde::Deserialize;
use serde_json::Value;

use super::rollouts::{RolloutVersions, unless_damaged};
use super::{LOST, names, replication, with_content};
use crate::inputs::versions_in;
use crate::rollout::Rollout;

type AppVersionSet = BTreeSet<(String, String)>;

/// The fields of a profile or override that determine which sites it applies to.
#[derive(Default, PartialEq, Deserialize)]
#[serde(default)]
struct LayerReachView {
    selector: Value,
    lifecycle: Value,
}

/// Returns a warning for each lost release that sites need because `document` changes from `before` to `after`.
///
/// Reads releases only if the write selects a version that it did not select before.
pub fn lost_content_warnings(
    replica: &Replica,
    document: &Document,
    before: Option<&Value>,
    after: &Value,
) -> Result<Vec<String>, StoreError> {
    let needed = unless_damaged(match document.kind() {
        Kind::App => Ok(moved_channels(document, before, after)),
        Kind::Profile | Kind::Override => newly_selected(replica, document, before, after),
        Kind::Rollout => undone_to(replica, document, before, after),
        _ => return Ok(vec![]),
    })?;
    if needed.is_empty() {
        return Ok(vec![]);
    }
    let is_needed = |release: &Document| needed.iter().any(|(app, _)| release.owner() == Some(app));
    let releases = unless_damaged(with_content(replica, document.namespace(), is_needed))?;
    let hubs = names(replica)?;
    let lost = releases.iter().filter(|release| {
        needed.contains(&(release.version.app.clone(), release.version.version.clone()))
            && replication(release, &hubs).0 == LOST
    });
    let warnings = lost.map(|release| {
        format!(
            "no hub holds the content of {} {} (release/{}), so sites that lack it cannot fetch it; push it again \
             with `driftless catalog push`",
            release.version.app, release.version.version, release.name
        )
    });
    Ok(warnings.collect())
}

fn moved_channels(app: &Document, before: Option<&Value>, after: &Value) -> AppVersionSet {
    let before = before.map(|before| AppResourceSpec::of(before).channels).unwrap_or_default();
    let channels = AppResourceSpec::of(after).channels.into_iter();
    let moved = channels.filter(|(channel, version)| before.get(channel) != Some(version));
    moved.map(|(_, version)| (app.name().to_owned(), version)).collect()
}

/// Returns the versions that a profile or override adds, or all of its versions if it may apply to other sites.
fn newly_selected(
    replica: &Replica,
    layer: &Document,
    before: Option<&Value>,
    after: &Value,
) -> Result<AppVersionSet, StoreError> {
    let [old, new] = [before.unwrap_or(&Value::Null), after].map(|layer| RawResource::new(layer).spec());
    let [old_pin, new_pin] = [old, new].map(|spec| decode::<ProfileSpecView<'_>>(spec).revision);
    let mut versions = versions_in(replica, layer.namespace(), new)?;
    if old_pin != new_pin && !new_pin.is_empty() {
        let view = View { document: layer.clone(), resource: after.clone().into(), version: 0 };
        versions.extend(versions_at(replica, &view, new_pin)?);
    }
    if versions.is_empty() || old_pin != new_pin || decode::<LayerReachView>(old) != decode(new) {
        return Ok(versions);
    }
    Ok(&versions - &versions_in(replica, layer.namespace(), old)?)
}

/// Returns the versions of a rollout's base if the write undoes the rollout.
fn undone_to(
    replica: &Replica,
    document: &Document,
    before: Option<&Value>,
    after: &Value,
) -> Result<AppVersionSet, StoreError> {
    let is_undo = |rollout: &Value| {
        decode::<RolloutResourceSpec>(RawResource::new(rollout).spec()).state
            == Some(RolloutDesiredState::Undo)
    };
    let Some(before) = before.filter(|before| !is_undo(before) && is_undo(after)) else {
        return Ok(AppVersionSet::new());
    };
    let view = View { document: document.clone(), resource: before.clone().into(), version: 0 };
    let rollout = Rollout::of(replica, view)?;
    match &rollout.subject {
        Some(subject) if !rollout.status().from.is_empty() => {
            versions_at(replica, subject, &rollout.status().from)
        }
        _ => Ok(AppVersionSet::new()),
    }
}

fn versions_at(replica: &Replica, subject: &View, at: &str) -> Result<AppVersionSet, StoreError> {
    RolloutVersions::default().versions_at(replica, subject, at, &RolloutVersions::default())
}

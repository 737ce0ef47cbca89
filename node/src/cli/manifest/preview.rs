//! Impact preview: asks the node which sites a set of changes would affect, and formats the response.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::Kind;
use driftless_core::schema;
use driftless_fleet::hubs::site_limit::{PERMIT, permit};
use driftless_model::request::{Parameter, RequestPath};
use serde_json::{Value, json};

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::commands::fleet::limit;
use crate::cli::failure::CliError;

/// Maximum number of entries printed in each list of sites, paths or overrides.
const LISTED_MAX: usize = 10;
/// Maximum number of characters printed of a value.
const VALUE_CHARS_MAX: usize = 40;

/// A set of pending changes and deletions whose impact on sites is evaluated together.
#[derive(Debug, Default)]
pub(in crate::cli) struct PlannedChanges {
    apply: Vec<Value>,
    delete: Vec<Value>,
}

impl PlannedChanges {
    /// Adds a change from `live` (null for a new resource) to `would_be`.
    ///
    /// Invalid resources are skipped, so that the preview still covers the others. The node rejects them when the
    /// command sends them.
    pub(in crate::cli) fn change(&mut self, resource: CliResourceType, live: &Value, would_be: Value) {
        let name = would_be["metadata"]["name"].as_str().unwrap_or_default();
        let is_valid = || schema::validate_change(resource.kind, name, Some(live), &would_be).is_ok();
        if concerns_sites(resource) && is_valid() {
            self.apply.push(impact_fields(&would_be));
        }
    }

    /// Adds the deletion of a resource.
    pub(in crate::cli) fn delete(&mut self, resource: CliResourceType, namespace: &str, name: &str) {
        if concerns_sites(resource) {
            self.delete.push(json!({"kind": resource.kind, "namespace": namespace, "name": name}));
        }
    }

    /// Requests the impact of the changes from the node, which rejects the request if it exceeds `max_sites`.
    pub(in crate::cli) async fn impact(
        &self,
        session: &CliSession,
        max_sites: Option<Parameter<'_>>,
    ) -> Result<Value, CliError> {
        session.post(&RequestPath::new("/v1/impact"), &self.request_body(session, max_sites)).await
    }

    fn request_body(&self, session: &CliSession, max_sites: Option<Parameter<'_>>) -> Value {
        let mut body = json!({"namespace": session.namespace, "apply": self.apply, "delete": self.delete});
        max_sites.into_iter().for_each(|(name, value)| body[name] = json!(value));
        body
    }

    /// Fails if the changes together affect more sites than the limit allows. A single change is not checked here,
    /// because the node checks it during the write.
    pub(in crate::cli) async fn check(
        &self,
        session: &CliSession,
        max_sites: Option<Parameter<'_>>,
    ) -> Result<(), CliError> {
        if self.apply.len() + self.delete.len() <= 1 {
            return Ok(());
        }
        let all = self.apply.iter().map(|resource| &resource["metadata"]).chain(&self.delete);
        let namespaces = all.map(|named| named["namespace"].as_str().unwrap_or(&session.namespace));
        let mut is_limited = matches!(max_sites, Some(("maxSites", _)));
        for namespace in namespaces.collect::<BTreeSet<_>>() {
            is_limited = is_limited || limit::of(session, namespace).await?.is_some();
        }
        if !is_limited {
            return Ok(());
        }
        let mut body = self.request_body(session, max_sites);
        body["check"] = json!(true);
        session.post(&RequestPath::new("/v1/impact"), &body).await.map(drop)
    }
}

/// Reduces a resource to the fields that a site's configuration can depend on, dropping the status and most
/// annotations, which often make up the bulk of it.
fn impact_fields(resource: &Value) -> Value {
    let metadata = &resource["metadata"];
    let permit: BTreeMap<_, _> =
        permit(resource).map(|permit| (PERMIT, permit.to_string())).into_iter().collect();
    json!({
        "kind": resource["kind"],
        "metadata": {
            "namespace": metadata["namespace"],
            "name": metadata["name"],
            "labels": metadata["labels"].as_object().cloned().unwrap_or_default(),
            "annotations": permit,
        },
        "spec": resource["spec"],
    })
}

/// Returns whether a site's configuration can depend on resources of this kind.
fn concerns_sites(resource: CliResourceType) -> bool {
    let kinds = [Kind::Profile, Kind::Override, Kind::App, Kind::Release, Kind::Site];
    kinds.iter().any(|kind| CliResourceType::of_kind(*kind) == resource)
}

/// Formats an impact response as human-readable text.
pub(in crate::cli) fn text(impact: &Value) -> String {
    let count = |value: &Value| value.as_u64().unwrap_or_default();
    let list = |pointer: &str| impact.pointer(pointer).and_then(Value::as_array).cloned().unwrap_or_default();
    let name = |site: &Value| site["name"].as_str().unwrap_or_default().to_owned();
    let sites = list("/listed");
    let with = |effect: &str| -> Vec<String> {
        sites.iter().filter(|site| site["effect"] == effect).take(LISTED_MAX).map(name).collect()
    };
    let changed = count(&impact["changed"]);
    let mut out = format!("{changed} of {} sites would run something else", count(&impact["sites"]));
    match count(&impact["offline"]) {
        0 => {}
        offline => out.push_str(&format!(", {offline} of them offline")),
    }
    out.push('\n');
    for (effect, phrase) in [
        ("Changes", "change"),
        ("Fails", "would not resolve"),
        ("Recovers", "would resolve again"),
        ("LosesProfiles", "would match no profile"),
        ("Created", "would be new"),
        ("Deleted", "would be gone"),
    ] {
        match count(&impact["effects"][effect]) {
            0 => {}
            found => out.push_str(&format!("  {found} {phrase}: {}\n", listed(&with(effect), found))),
        }
    }
    for why in sites.iter().filter(|site| site["why"].is_string()).take(LISTED_MAX) {
        out.push_str(&format!("  site {}: {}\n", name(why), why["why"].as_str().unwrap_or_default()));
    }
    let paths = list("/paths/listed");
    for path in paths.iter().take(LISTED_MAX) {
        out.push_str(&format!("  {}\n", path_line(path)));
    }
    let total = count(&impact["paths"]["total"]);
    if total > LISTED_MAX as u64 {
        out.push_str(&format!("  and {} more paths; -o json lists them\n", total - LISTED_MAX as u64));
    }
    for mask in list("/masked/listed").iter().take(LISTED_MAX) {
        let paths: Vec<&str> =
            mask["paths"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        let name = mask["override"].as_str().unwrap_or_default();
        out.push_str(&format!("  override/{name} masks {}\n", paths.join(", ")));
    }
    out
}

fn listed(names: &[String], total: u64) -> String {
    match total.saturating_sub(names.len() as u64) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

fn path_line(path: &Value) -> String {
    let brief = |value: &Value| {
        let text = value.to_string();
        if text.chars().count() > VALUE_CHARS_MAX {
            format!("{}…", text.chars().take(VALUE_CHARS_MAX).collect::<String>())
        } else {
            text
        }
    };
    let change = path["change"].as_str().unwrap_or_default().to_lowercase();
    let sites = path["sites"].as_u64().unwrap_or_default();
    let values = match (path.get("before"), path.get("after")) {
        _ if path["varies"] == true => ", with other values from site to site".to_owned(),
        (Some(before), Some(after)) => format!(": {} -> {}", brief(before), brief(after)),
        (None, Some(after)) => format!(": {}", brief(after)),
        (Some(before), None) => format!(": was {}", brief(before)),
        (None, None) => String::new(),
    };
    let word = if sites == 1 { "site" } else { "sites" };
    format!("{change} {} at {sites} {word}{values}", path["path"].as_str().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preview_reports_number_of_affected_sites() {
        let site = |name: &str, effect: &str, why: Value| json!({"name": name, "effect": effect, "why": why});
        let impact = json!({
            "sites": 40, "changed": 13, "offline": 1,
            "effects": {"Changes": 12, "Fails": 1},
            "listed": [site("a", "Changes", Value::Null), site("b", "Fails", json!("Variable: x has no value"))],
            "paths": {"total": 12, "listed": [
                {"path": "pos.replicas", "change": "Changed", "sites": 12, "varies": false, "before": 2, "after": 3},
                {"path": "pos.x", "change": "Added", "sites": 1, "varies": false, "after": "y"},
                {"path": "pos.z", "change": "Removed", "sites": 2, "varies": true},
            ]},
            "masked": {"listed": [{"override": "c.x", "paths": ["pos.replicas"]}]},
        });
        let expected = "\
            13 of 40 sites would run something else, 1 of them offline\n  \
              12 change: a and 11 more\n  \
              1 would not resolve: b\n  \
              site b: Variable: x has no value\n  \
              changed pos.replicas at 12 sites: 2 -> 3\n  \
              added pos.x at 1 site: \"y\"\n  \
              removed pos.z at 2 sites, with other values from site to site\n  \
              and 2 more paths; -o json lists them\n  \
              override/c.x masks pos.replicas\n";
        assert_eq!(text(&impact), expected);
    }

    #[test]
    fn preview_request_has_only_fields_that_affect_sites() {
        let mut planned = PlannedChanges::default();
        planned.change(CliResourceType::of_kind(Kind::Machine), &Value::Null, json!({}));
        planned.delete(CliResourceType::of_kind(Kind::DriftReport), "acme", "a");
        planned.change(CliResourceType::of_kind(Kind::Profile), &Value::Null, json!({"kind": "Profile"}));
        assert_eq!((planned.apply.len(), planned.delete.len()), (0, 0));
        let site = json!({"kind": "Site", "metadata": {"name": "a"}});
        planned.change(CliResourceType::of_kind(Kind::Site), &Value::Null, site);
        planned.delete(CliResourceType::of_kind(Kind::Profile), "acme", "a");
        assert_eq!((planned.apply.len(), planned.delete.len()), (1, 1));
    }
}

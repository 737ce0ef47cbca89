//! Determines which sites an event affects and which of its writes are denied, according to the current resolution.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_control::error::StatusError;
use driftless_control::read_model::resolved_site::ResolvedSite;
use driftless_control::read_model::resolved_sites::every_site;
use driftless_control::selector::ListLabelSelector;
use driftless_core::json::pointer;
use driftless_core::name::{Document, Kind, ScopeKind};
use driftless_core::replica::HistoryEntry;
use driftless_core::resolve::path::ValuePath;
use driftless_core::schema::objects::ObjectKey;
use driftless_model::v1::audit::{AuditedDenial, AuditedSites};

use super::SITES_NAMED_MAX;
use crate::Api;

/// Per-namespace index from documents to the sites that they affect.
#[derive(Default)]
pub(super) struct AffectedSitesIndex(BTreeMap<String, NamespaceSiteIndex>);

#[derive(Default)]
struct NamespaceSiteIndex {
    sites: BTreeMap<String, Arc<ResolvedSite>>,
    /// Sites to which a profile, an override or an app applies, by kind and name.
    applies: BTreeMap<(Kind, String), BTreeSet<String>>,
    /// Denied writes of overrides, by the override's name.
    denied: BTreeMap<String, BTreeSet<DeniedWrite>>,
}

/// Denied write: its JSON pointer in the override, its configuration path, and the profile that enforces the path.
type DeniedWrite = (String, String, Option<String>);

impl AffectedSitesIndex {
    /// Resolves and indexes the sites of a namespace, unless it is already indexed.
    pub(super) async fn index_namespace(&mut self, api: &Api, namespace: &str) -> Result<(), StatusError> {
        if self.0.contains_key(namespace) {
            return Ok(());
        }
        let mut found = NamespaceSiteIndex::default();
        for resolved in every_site(api, namespace).await?.values() {
            let site = resolved.facts.document.name().to_owned();
            let outcome = &resolved.outcome;
            let profiles = outcome.profiles.iter().map(|name| (Kind::Profile, name));
            let overrides = outcome.overrides.iter().map(|name| (Kind::Override, name));
            let apps = outcome.apps.iter().map(|name| (Kind::App, name));
            for (kind, name) in profiles.chain(overrides).chain(apps) {
                found.applies.entry((kind, name.clone())).or_default().insert(site.clone());
            }
            for denied in &outcome.denied {
                let name = denied.object.strip_prefix("override/").unwrap_or(&denied.object).to_owned();
                let write = (pointer(&denied.path), denied.path.clone(), denied.profile.clone());
                found.denied.entry(name).or_default().insert(write);
            }
            found.sites.insert(site, Arc::clone(resolved));
        }
        self.0.insert(namespace.to_owned(), found);
        Ok(())
    }

    /// Returns whether a document affects a site that matches `site` and `labels`. A document that no longer applies to
    /// any site always matches, because its former sites are unknown.
    pub(super) fn include(
        &self,
        document: &Document,
        site: Option<&str>,
        labels: &ListLabelSelector,
    ) -> bool {
        let Some(namespace) = self.0.get(document.namespace()) else { return false };
        let is_meant = |name: &str| {
            site.is_none_or(|site| site == name)
                && (labels.is_empty()
                    || namespace
                        .sites
                        .get(name)
                        .is_some_and(|site| labels.matches_labels(|key| site.label(key))))
        };
        match self.sites(document) {
            Some(sites) => sites.iter().any(|name| is_meant(name)),
            None => true,
        }
    }

    /// Returns the sites that a document affects, or `None` if that is unknown.
    fn sites(&self, document: &Document) -> Option<BTreeSet<String>> {
        if let ScopeKind::Site { site, .. } | ScopeKind::Entries { collection: site, .. } =
            document.scope().kind()
        {
            return Some([site.to_owned()].into());
        }
        let key = match document.kind() {
            Kind::Release => (Kind::App, document.name().split('.').next().unwrap_or_default().to_owned()),
            kind => (kind, document.name().to_owned()),
        };
        self.0.get(document.namespace())?.applies.get(&key).cloned()
    }

    /// Counts the sites that a document affects and names the first few, or returns `None` if they are unknown.
    pub(super) fn audited_sites(&self, document: &Document) -> Option<AuditedSites> {
        self.sites(document).map(|sites| AuditedSites {
            count: sites.len(),
            names: sites.into_iter().take(SITES_NAMED_MAX).collect(),
            ..Default::default()
        })
    }

    /// Returns the writes of an event that resolution denies at any site.
    pub(super) fn denied(&self, entry: &HistoryEntry) -> Vec<&DeniedWrite> {
        let document = &entry.event.header().document;
        if !entry.effect.is_effective() || document.kind() != Kind::Override {
            return vec![];
        }
        let denied = self.0.get(document.namespace()).and_then(|found| found.denied.get(document.name()));
        let wrote = |pointer: &str| {
            entry.event.operations().iter().any(|operation| is_related(operation.path(), pointer))
        };
        denied.into_iter().flatten().filter(|(pointer, ..)| wrote(pointer)).collect()
    }

    pub(super) fn audited_denials(&self, entry: &HistoryEntry) -> Vec<AuditedDenial> {
        let denial = |(_, path, profile): &DeniedWrite| AuditedDenial {
            path: path.clone(),
            profile: profile.clone(),
            ..Default::default()
        };
        self.denied(entry).into_iter().map(denial).collect()
    }
}

/// Converts a path in the resolved configuration to the JSON pointer at which an override writes it.
fn pointer(path: &str) -> String {
    let Ok(parsed) = ValuePath::parse(path) else { return "/spec".to_owned() };
    let keys = parsed.keys();
    // Paths of variables and apps are relative to `/spec`, and all others to `/spec/objects` or `/spec/values`.
    let root = match keys.first().map(String::as_str) {
        Some("vars" | "apps") => "/spec",
        Some(key) if key.parse::<ObjectKey>().is_ok() => "/spec/objects",
        _ => "/spec/values",
    };
    keys.iter().fold(root.to_owned(), |above, key| pointer::below(&above, key))
}

fn is_related(a: &str, b: &str) -> bool {
    let below = |deep: &str, top: &str| {
        deep.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    // The deletion of a document has an empty path, which is related to nothing.
    !a.is_empty() && (below(a, b) || below(b, a))
}

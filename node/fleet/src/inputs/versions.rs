//! Determines the app versions that sites run or soon will, whose content nodes must retain.

use std::collections::BTreeSet;
use std::sync::Arc;

use driftless_content::signatures::TrustedSigningKeys;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;
use serde_json::Value;

use super::{InputObject, NamespaceInputs, SiteFacts};

/// A set of `(app, version)` pairs.
type AppVersionSet = BTreeSet<(String, String)>;

impl NamespaceInputs {
    /// Returns the `Release` resources.
    pub fn releases(&self) -> impl Iterator<Item = &Arc<Value>> {
        self.releases.iter().map(|release| &release.written)
    }

    /// Returns the apps with `waitForContent`, whose sites activate a release only once its content is downloaded.
    pub fn waiting_apps(&self) -> impl Iterator<Item = &str> {
        self.apps.iter().filter(|app| app.written["spec"]["waitForContent"] == true).map(|app| &*app.name)
    }

    /// Returns the trusted signing keys of each app that requires signatures.
    pub fn signing_keys(&self) -> impl Iterator<Item = (&str, TrustedSigningKeys)> {
        self.apps.iter().filter_map(|app| Some((&*app.name, TrustedSigningKeys::of(&app.written)?)))
    }

    /// Returns every app version that a channel, rollout, profile or override references.
    pub fn named_versions(&self) -> AppVersionSet {
        let mut named = AppVersionSet::new();
        for app in &self.apps {
            let channels = app.root["spec"]["channels"].as_object().into_iter().flatten();
            // For an app, the `spec` of a rollout target is the version string.
            let versions = channels.map(|(_, version)| version).chain(app.specs()).filter_map(Value::as_str);
            named.extend(versions.map(|version| (app.name.to_string(), version.to_owned())));
        }
        let layers = self
            .profiles
            .iter()
            .chain(&self.selector_overrides)
            .chain(self.site_overrides.values().flatten());
        let fixed = layers.flat_map(InputObject::specs).flat_map(entries);
        named.extend(
            fixed.filter_map(|(app, entry)| Some((app.to_owned(), entry["version"].as_str()?.to_owned()))),
        );
        named
    }

    /// Returns the site as it will be after the next wave of each rollout, or `None` if none of them changes it.
    pub fn after_next_waves(&self, site: &SiteFacts) -> Option<SiteFacts> {
        let subject = site.subject();
        let mut later = None;
        for (.., moves) in self.moving() {
            for near in moves.counting().filter(|found| found.nears(&subject)) {
                if site.admitted(moves, &near.slot).is_none_or(|run| run.id != near.id) {
                    later.get_or_insert_with(|| site.clone()).activated.insert(near.id.clone(), u64::MAX);
                }
            }
        }
        later
    }
}

/// Returns the app versions that a profile spec references, directly or through a channel.
pub(crate) fn versions_in(
    replica: &Replica,
    namespace: &str,
    spec: &Value,
) -> Result<AppVersionSet, StoreError> {
    let mut versions = AppVersionSet::new();
    for (app, entry) in entries(spec) {
        let version = match (entry["channel"].as_str(), Document::new(Kind::App, namespace, app)) {
            (Some(channel), Ok(app)) => replica
                .get(&app)?
                .map(|app| app.resource["spec"]["channels"][channel].clone())
                .unwrap_or_default(),
            _ => entry["version"].clone(),
        };
        versions.extend(version.as_str().map(|version| (app.to_owned(), version.to_owned())));
    }
    Ok(versions)
}

/// Returns the entries of `spec.apps`, each with its app.
fn entries(spec: &Value) -> impl Iterator<Item = (&str, &Value)> {
    spec["apps"].as_array().into_iter().flatten().filter_map(|entry| Some((entry["app"].as_str()?, entry)))
}

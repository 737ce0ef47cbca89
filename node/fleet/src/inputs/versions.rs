//! Determines the app versions that sites run or soon will, whose content nodes must retain.

use std::collections::BTreeSet;
use std::sync::Arc;

use driftless_content::signatures::TrustedSigningKeys;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;
use driftless_model::resources::app::{AppResourceSpec, LayerAppsView};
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
        self.apps
            .iter()
            .filter(|app| AppResourceSpec::of(&app.written).wait_for_content)
            .map(|app| &*app.name)
    }

    /// Returns the trusted signing keys of each app that requires signatures.
    pub fn signing_keys(&self) -> impl Iterator<Item = (&str, TrustedSigningKeys)> {
        self.apps.iter().filter_map(|app| Some((&*app.name, TrustedSigningKeys::of(&app.written)?)))
    }

    /// Returns every app version that a channel, rollout, profile or override references.
    pub fn named_versions(&self) -> AppVersionSet {
        let mut named = AppVersionSet::new();
        for app in &self.apps {
            let channels = AppResourceSpec::of(&app.root).channels.into_values();
            // For an app, the `spec` of a rollout target is the version string.
            let targets = app.specs().filter_map(Value::as_str).map(str::to_owned);
            named.extend(channels.chain(targets).map(|version| (app.name.to_string(), version)));
        }
        let layers = self
            .profiles
            .iter()
            .chain(&self.selector_overrides)
            .chain(self.site_overrides.values().flatten());
        let entries = layers.flat_map(InputObject::specs).flat_map(LayerAppsView::entries);
        named.extend(entries.filter_map(|entry| Some((entry.app.to_owned(), entry.version?.to_owned()))));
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
    for entry in LayerAppsView::entries(spec) {
        let version = match (entry.channel, Document::new(Kind::App, namespace, entry.app)) {
            (Some(channel), Ok(app)) => {
                replica.get(&app)?.and_then(|app| AppResourceSpec::of(&app.resource).channels.remove(channel))
            }
            _ => entry.version.map(str::to_owned),
        };
        versions.extend(version.map(|version| (entry.app.to_owned(), version)));
    }
    Ok(versions)
}

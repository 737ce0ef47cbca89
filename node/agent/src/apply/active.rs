//! Persists the active configuration in a node-local record.
//!
//! It is not derived from the current replica, so it survives a restart without a network, the removal of a profile,
//! and a failed resolution.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::event::watermark::Watermark;
use driftless_core::resolve::Resolution;
use driftless_core::store::StoreError;
use driftless_fleet::desired::profile_revisions;
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use driftless_identity::principal::SiteIdentity;
use driftless_model::resources::node_report::ReportedActiveConfig;
use driftless_model::v1::active::{ActiveConfig, ActiveProfile};
use driftless_model::{decode, encode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Name of the node-local record with the active configuration.
const KEY: &str = "active";
/// Name of the record with the BLAKE3 hash of [`KEY`]. Older releases replace that record without updating this one.
const CHECKSUM: &str = "active-checksum";
/// Name of the marker record that says an `--on-change` command may have given the application a configuration other
/// than the active one.
const ACTIVATING: &str = "taking-up";
/// Maximum number of profiles in a site's status, keeping those of highest priority. This many fit in one value
/// whatever their names' length.
const PROFILES_REPORTED_MAX: usize = 256;

/// Resolved configuration of a site, active or desired: an [`ActiveConfig`], or a desired cluster state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "Arc<Value>", into = "Arc<Value>")]
pub(crate) struct SiteConfig {
    /// The form that is stored and served. A record of another release is kept as it was read.
    json: Arc<Value>,
    outline: Arc<ConfigOutline>,
}

/// The fields that the applier decides on. It omits values and objects, so that they are in memory only once.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ConfigOutline {
    config_hash: String,
    applied_at: Option<String>,
    profiles: Vec<ActiveProfile>,
    apps: BTreeMap<String, SelectedRelease>,
}

/// What identifies the content of an app.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct SelectedRelease {
    pub(crate) version: String,
    /// The digest of the release; only in a configuration.
    pub(crate) digest: Option<String>,
    /// The digests of the release's artifacts; only in a desired cluster state. They are only compared.
    sources: Value,
}

impl SiteConfig {
    /// Builds the configuration from a resolution, and the objects that it resolved for the site's cluster.
    pub(crate) fn new(place: &SiteIdentity, resolution: &Resolution, objects: Map<String, Value>) -> Self {
        Self::from(Arc::new(encode(&ActiveConfig {
            site: place.site.clone(),
            namespace: place.namespace.clone(),
            config_hash: resolution.config_hash.clone(),
            values: resolution.values.clone(),
            apps: decode(&resolution.apps),
            profiles: profile_revisions(resolution),
            objects,
            ..ActiveConfig::default()
        })))
    }

    /// Returns the configuration with another value in one field.
    fn with(&self, field: &str, new: &Value) -> Self {
        let mut value = Arc::clone(&self.json);
        if value[field] != *new {
            Arc::make_mut(&mut value)[field] = new.clone();
        }
        Self::from(value)
    }

    /// Returns the configuration with the time at which it was applied.
    pub(crate) fn applied_at(&self, now_ms: u64) -> Self {
        self.with("appliedAt", &rfc3339(now_ms).into())
    }

    pub(crate) fn hash(&self) -> &str {
        &self.outline.config_hash
    }

    pub(crate) fn apps(&self) -> &BTreeMap<String, SelectedRelease> {
        &self.outline.apps
    }

    /// Returns the apps with all their fields, for comparisons.
    pub(crate) fn app_entries(&self) -> &Value {
        &self.json["apps"]
    }

    /// Returns the users' values; null in a desired cluster state.
    pub(crate) fn values(&self) -> &Value {
        &self.json["values"]
    }

    /// Returns the Kubernetes objects by key; null if there are none.
    pub(crate) fn objects(&self) -> &Value {
        &self.json["objects"]
    }

    pub(crate) fn value(&self) -> &Arc<Value> {
        &self.json
    }

    /// Returns the fields that the site's status reports.
    pub(crate) fn summary(&self) -> Value {
        let ConfigOutline { config_hash, applied_at, profiles, .. } = &*self.outline;
        encode(&ReportedActiveConfig {
            config_hash: config_hash.clone(),
            applied_at: applied_at.clone(),
            profiles: profiles[profiles.len().saturating_sub(PROFILES_REPORTED_MAX)..].to_vec(),
            ..Default::default()
        })
    }

    /// Returns `other` with this configuration's `appliedAt`, if the two have the same hash but different profiles or
    /// revisions.
    pub(crate) fn with_profiles_of(&self, other: &Self) -> Option<Self> {
        let differs = self.hash() == other.hash() && self.outline.profiles != other.outline.profiles;
        differs.then(|| other.with("appliedAt", &encode(&self.outline.applied_at)))
    }
}

/// The fields that only a desired cluster state has.
impl SiteConfig {
    /// Returns the cluster-related annotations of the profiles.
    pub(crate) fn rules(&self) -> &Value {
        &self.json["rules"]
    }

    /// Returns this state with the rules of another.
    pub(crate) fn with_rules_of(&self, other: &Self) -> Self {
        self.with("rules", other.rules())
    }

    /// Returns this state with the replication progress of a newer one, so that the cluster does not take it for that of
    /// a node that lags.
    pub(crate) fn with_progress_of(&self, newer: &Self) -> Self {
        self.with("known", &newer.json["known"])
    }

    /// Returns this state with a note of whether the maintenance window is closed.
    pub(crate) fn with_outside_window(&self, is_outside: bool) -> Self {
        self.with("isOutsideWindow", &is_outside.into())
    }

    /// Returns this state with each of its apps as last applied to the cluster. That is the app of `last` if
    /// `has_applied` accepts its name, and otherwise the fallback that `last` had.
    pub(crate) fn with_fallback_apps(&self, last: &Self, has_applied: impl Fn(&str) -> bool) -> Self {
        let (apps, fallbacks) = (&last.json["apps"], &last.json["before"]);
        if last.hash() == self.hash() {
            return self.with("before", fallbacks);
        }
        let before = self.apps().keys().filter_map(|name| {
            let applied = if has_applied(name) { apps } else { fallbacks };
            Some((name.clone(), applied.get(name)?.clone()))
        });
        self.with("before", &Value::Object(before.collect()))
    }
}

impl From<Arc<Value>> for SiteConfig {
    fn from(json: Arc<Value>) -> Self {
        Self { outline: Arc::new(decode(&json)), json }
    }
}

impl From<SiteConfig> for Arc<Value> {
    fn from(config: SiteConfig) -> Self {
        config.json
    }
}

/// Reads the configuration that was active when the node last ran.
pub(crate) fn load(held: &NodeReplica) -> Result<Option<SiteConfig>, StoreError> {
    let Some(bytes) = held.local(KEY)? else { return Ok(None) };
    match serde_json::from_slice(&bytes) {
        Ok(value) => Ok(Some(Arc::<Value>::new(value).into())),
        Err(error) => Err(StoreError::Damaged {
            key: None,
            reason: format!("the record of the active configuration cannot be read: {error}"),
        }),
    }
}

/// Stores the active configuration and clears the activation marker. Both are durable with the next commit.
pub(crate) fn store(held: &mut NodeReplica, config: &SiteConfig) -> Result<(), StoreError> {
    let record = config.json.to_string().into_bytes();
    held.set_locals_unsynced(vec![
        (CHECKSUM, Some(checksum(&record))),
        (KEY, Some(record)),
        (ACTIVATING, None),
    ])
}

/// Confirms all provisional events if an older release has applied a configuration since this release last ran.
///
/// Such a release applies every stored event, so returning to the last complete state would move the site backwards.
/// This must run before the first session, whose events it would confirm too.
pub fn adopt_from_older_release(held: &mut NodeReplica) -> Result<(), StoreError> {
    let Some(expected) = held.local(KEY)?.map(|record| checksum(&record)) else { return Ok(()) };
    if held.local(CHECKSUM)?.is_some_and(|stored| *stored == *expected) {
        return Ok(());
    }
    if held.is_catching_up() {
        let stored: Watermark = held.provisional_heads().collect();
        held.confirm(&stored);
        held.commit()?;
    }
    held.set_local(CHECKSUM, Some(expected))
}

fn checksum(record: &[u8]) -> Vec<u8> {
    blake3::hash(record).as_bytes().to_vec()
}

/// Marks that an activation has started, so that the application may no longer have the active configuration. Returns
/// whether the marker is new.
pub(crate) fn mark_activating(held: &mut NodeReplica, config: &SiteConfig) -> Result<bool, StoreError> {
    let is_new = !is_activating(held)?;
    if is_new {
        held.set_locals_unsynced(vec![(ACTIVATING, Some(config.hash().as_bytes().to_vec()))])?;
    }
    Ok(is_new)
}

/// Clears the activation marker, which records that the application has the active configuration.
pub(crate) fn clear_activating(held: &mut NodeReplica) -> Result<(), StoreError> {
    if is_activating(held)? { held.set_locals_unsynced(vec![(ACTIVATING, None)]) } else { Ok(()) }
}

/// Returns whether an activation was started but not completed, so that the application may not have the active
/// configuration.
pub(crate) fn is_activating(held: &NodeReplica) -> Result<bool, StoreError> {
    Ok(held.local(ACTIVATING)?.is_some())
}

//! Persists the active configuration in a node-local record.
//!
//! It is not derived from the current replica, so it survives a restart without a network, the removal of a profile,
//! and a failed resolution.

use std::sync::Arc;

use driftless_core::event::watermark::Watermark;
use driftless_core::resolve::{Resolution, short};
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_format::time::rfc3339;
use driftless_identity::principal::SiteIdentity;
use serde_json::{Value, json};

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

/// Resolved configuration of a site, active or desired.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SiteConfig(Arc<Value>);

impl SiteConfig {
    /// Builds the configuration from a resolution.
    pub(crate) fn new(place: &SiteIdentity, resolution: &Resolution) -> Self {
        let profiles = resolution.profiles.iter();
        let profiles: Vec<Value> = profiles
            .map(|profile| json!({"name": profile.name, "revision": short(&profile.revision)}))
            .collect();
        Self(Arc::new(json!({
            "site": place.site,
            "namespace": place.namespace,
            "configHash": resolution.config_hash,
            "values": resolution.values,
            "apps": resolution.apps,
            "profiles": profiles,
        })))
    }

    /// Returns the configuration with another value in one field.
    pub(crate) fn with(&self, field: &str, new: &Value) -> Self {
        let mut value = Arc::clone(&self.0);
        if value[field] != *new {
            Arc::make_mut(&mut value)[field] = new.clone();
        }
        Self(value)
    }

    /// Returns the configuration with the time at which it was applied.
    pub(crate) fn applied_at(&self, now_ms: u64) -> Self {
        self.with("appliedAt", &rfc3339(now_ms).into())
    }

    pub(crate) fn hash(&self) -> &str {
        self.0["configHash"].as_str().unwrap_or_default()
    }

    pub(crate) fn value(&self) -> &Arc<Value> {
        &self.0
    }

    /// Returns the fields that the site's status reports.
    pub(crate) fn summary(&self) -> Value {
        let profiles = self.0["profiles"].as_array().map_or(&[][..], Vec::as_slice);
        json!({
            "configHash": self.0["configHash"],
            "appliedAt": self.0["appliedAt"],
            "profiles": profiles[profiles.len().saturating_sub(PROFILES_REPORTED_MAX)..],
        })
    }

    /// Returns `other` with this configuration's `appliedAt`, if the two have the same hash but different profiles or
    /// revisions.
    pub(crate) fn with_profiles_of(&self, other: &Self) -> Option<Self> {
        if self.hash() != other.hash() || self.0["profiles"] == other.0["profiles"] {
            return None;
        }
        let mut value = Value::clone(&other.0);
        value["appliedAt"] = self.0["appliedAt"].clone();
        Some(Self(Arc::new(value)))
    }
}

impl From<Arc<Value>> for SiteConfig {
    fn from(value: Arc<Value>) -> Self {
        Self(value)
    }
}

/// Reads the configuration that was active when the node last ran.
pub(crate) fn load(held: &NodeReplica) -> Result<Option<SiteConfig>, StoreError> {
    let Some(bytes) = held.local(KEY)? else { return Ok(None) };
    match serde_json::from_slice(&bytes) {
        Ok(value) => Ok(Some(SiteConfig(Arc::new(value)))),
        Err(error) => Err(StoreError::Damaged {
            key: None,
            reason: format!("the record of the active configuration cannot be read: {error}"),
        }),
    }
}

/// Stores the active configuration and clears the activation marker. Both are durable when this returns.
pub(crate) fn store(held: &mut NodeReplica, config: &SiteConfig) -> Result<(), StoreError> {
    let record = config.0.to_string().into_bytes();
    held.set_locals(vec![(CHECKSUM, Some(checksum(&record))), (KEY, Some(record)), (ACTIVATING, None)])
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

/// Durably marks that an activation has started, so that the application may no longer have the active configuration.
pub(crate) fn mark_activating(held: &mut NodeReplica, config: &SiteConfig) -> Result<(), StoreError> {
    if is_activating(held)? {
        Ok(())
    } else {
        held.set_local(ACTIVATING, Some(config.hash().as_bytes().to_vec()))
    }
}

/// Clears the activation marker, which records that the application has the active configuration.
pub(crate) fn clear_activating(held: &mut NodeReplica) -> Result<(), StoreError> {
    if is_activating(held)? { held.set_local(ACTIVATING, None) } else { Ok(()) }
}

/// Returns whether an activation was started but not completed, so that the application may not have the active
/// configuration.
pub(crate) fn is_activating(held: &NodeReplica) -> Result<bool, StoreError> {
    Ok(held.local(ACTIVATING)?.is_some())
}

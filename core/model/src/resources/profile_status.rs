//! The status of a `Profile`, which the serving node computes from the sites that the profile applies to.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::Condition;

/// The status of a `Profile` as a node serves it.
///
/// Only `moves`, `since` and `base` are stored, so the past state of a profile has no revision, counts or conditions.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServedProfileStatus {
    /// The abbreviated hash of the current spec.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// The number of sites that the profile applies to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub matched: Option<u64>,
    /// The number of those sites that report the current revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    /// The number of sites at which a layer of equal priority sets one of its paths to another value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ambiguous: Option<u64>,
    /// The number of sites at which an override writes to a path that it enforces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub denied: Option<u64>,
    /// The number of sites that do not resolve, or could not apply their desired configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed: Option<u64>,
    /// The number of disconnected sites, whose reports may be outdated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stale: Option<u64>,
    /// `Matched`, `Applied`, `Ambiguous`, `Denied` and `Failed`, and `Masked` if a local override hides a value.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// The rollout steps that hubs have recorded, passed on as they are stored.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub moves: Value,
    /// The lowest number of a rollout step that is still in effect, by slot, passed on as it is stored.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub since: Value,
    /// The revision that sites outside a rollout run, if the profile has `spec.rollout`, passed on as it is stored.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub base: Value,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

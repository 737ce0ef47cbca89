//! Reports about a site's Kubernetes cluster, which the `driftless cluster` process sends to its edge.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::drift::DriftMode;

#[doc(hidden)]
pub use crate::compat::site_reports_cluster::*;

/// Pseudo app name under which a report lists the Kubernetes objects that profiles and overrides define directly. It is
/// not a valid app name, so it cannot collide with one.
pub const OBJECTS: &str = "Objects";

/// Report from the `driftless cluster` process to its edge.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterReport {
    /// Cluster status that the edge publishes in the site's status.
    pub status: ClusterStatus,
    /// Fields whose live value differs from the applied one.
    pub drift: Vec<Drifted>,
    /// Drifted fields that were restored since the last report that the edge accepted.
    pub restored: Vec<Drifted>,
    /// Whether the process has stopped restoring an object because another writer keeps changing it.
    pub is_fighting: bool,
    /// The cluster's Node objects, without volatile fields.
    pub nodes: Option<Vec<Value>>,
}

/// Status of a site's Kubernetes cluster, as one node's `driftless cluster` process reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterStatus {
    /// Hash of the desired cluster state that the statuses in `apps` refer to.
    pub goal: String,
    /// State of the reporting process.
    pub state: ClusterAgentState,
    /// The reason for a state other than `Active`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Status of each app, by name. Empty unless this process holds the leader-election Lease.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub apps: BTreeMap<String, AppStatus>,
    /// Secrets that apps require but the site lacks, as `NAMESPACE/NAME`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub missing_secrets: BTreeSet<String>,
    /// Warnings about patches that match no object, and about objects that pruning leaves in place.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub warnings: BTreeSet<String>,
}

/// State of one node's `driftless cluster` process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterAgentState {
    /// The process has not received a desired cluster state or reached the cluster yet.
    #[default]
    Starting,
    /// The process holds the leader-election Lease and reconciles the cluster.
    Active,
    /// Another node of the site holds the leader-election Lease.
    Standby,
    /// This node's replica is behind that of the node that last changed the cluster.
    Behind,
    /// The Kubernetes API server does not respond, or rejects the credential.
    Unreachable,
    /// The edge receives no reports from the process.
    NotRunning,
}

/// Status of one app in a site's cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AppStatus {
    /// Desired version of the app.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// Readiness of the app.
    pub state: Readiness,
    /// Whether all of the app's objects have been applied and its hooks have run.
    pub is_applied: bool,
    /// One-word reason why the app is not ready; empty if it is ready.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Message that names the affected Kubernetes object and its problem.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// Readiness of an app or a Kubernetes object, ordered from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Readiness {
    /// The app or object is ready.
    #[default]
    Ready,
    /// Not ready yet, but may become ready without intervention.
    Progressing,
    /// Will not become ready without an operator's intervention or another release.
    Failed,
}

/// Field of a Kubernetes object whose live value differs from the applied one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Drifted {
    /// The object's key, followed by the path of the field. The key alone means that the object is missing.
    pub path: Vec<String>,
    /// Applied value. Omitted for Secrets and for whole objects.
    pub desired: Option<Value>,
    /// Live value in the cluster.
    pub observed: Option<Value>,
    /// Whether the values are redacted from the report.
    pub is_hidden: bool,
    /// The field manager that wrote the value, if the object names one.
    pub manager: String,
    /// Drift mode that profiles configure for the field.
    pub mode: DriftMode,
}

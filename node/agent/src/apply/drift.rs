//! Drift tracking for one node: the current differences from the active configuration, their history, and the decision
//! to restore.
//!
//! The node creates its `DriftReport` only when it first detects a difference. The `Compliant` condition in the site's
//! status always carries the result, so a site without drift needs no extra document.

use std::time::Duration;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, WriteError};
use driftless_core::schema::objects::field_at;
use driftless_core::store::StoreError;
use driftless_fleet::drift::{ConfigDrift, DriftMode, Modes};
use driftless_fleet::node_replica::NodeReplica;
use driftless_fleet::site_reports::cluster::Drifted;
use driftless_fleet::site_reports::{CLUSTER, COMPLIANT};
use driftless_format::time::rfc3339;
use driftless_identity::principal::SiteIdentity;
use driftless_model::encode;
use driftless_model::meta::ResourceField;
use driftless_model::meta::ResourceMut;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::active::SiteConfig;
use super::target::{ApplyObstacle, Observation};
use crate::status::EdgeCondition;

/// Maximum number of current differences in a report. With the limits below, a report fits within the size limit of one
/// value.
const ITEMS_MAX: usize = 32;
/// Maximum number of resolved differences that a report keeps as history.
const PAST_MAX: usize = 16;
/// Maximum size in bytes of one difference's path and values. Larger values are omitted from the report.
const ITEM_BYTES_MAX: usize = 700;
/// Length in characters to which the path of an oversized difference, or a field manager's name, is truncated.
const PATH_CHARS_MAX: usize = 80;
/// The edge stops correcting drift after this many restorations within [`RESTORATION_WINDOW`].
const RESTORATIONS_MAX: usize = 5;
const RESTORATION_WINDOW: Duration = Duration::from_secs(3_600);
/// Interval at which the `lastSeen` time of unchanged differences is refreshed.
const RENEW_MS: u64 = 10 * 60_000;

/// A node's drift state: the report under construction and the rate limit on restorations.
#[derive(Debug, Default)]
pub(super) struct DriftTracker {
    report: NodeDriftRecord,
    /// The report as last written to the replica.
    written: NodeDriftRecord,
    renewed_ms: u64,
    unknown: Option<ApplyObstacle>,
    /// Differences at paths that are not in `Enforce` mode, which a restoration preserves.
    pub(super) kept: Vec<ConfigDrift>,
    has_enforced: bool,
    restorations: Vec<Instant>,
    is_restoring: bool,
    has_given_up: bool,
    /// Whether the cluster applier has given up restoring an object that something else keeps changing.
    is_fighting: bool,
    /// Hash of the configuration at the last observation.
    hash: String,
}

/// The fields of a `DriftReport`'s spec from which a node resumes after a restart.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct NodeDriftRecord {
    state: String,
    items: Vec<DriftItem>,
    total: usize,
    restored: u64,
    past: Vec<DriftItem>,
}

/// The spec of a `DriftReport` as it is written: the record, and the summary fields that are derived from it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct WrittenDriftSpec<'a> {
    #[serde(flatten)]
    record: &'a NodeDriftRecord,
    truncated: bool,
    first_observed: Option<&'a str>,
    last_observed: Option<&'a str>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DriftItem {
    source: String,
    path: String,
    mode: DriftMode,
    first_seen: String,
    last_seen: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    outcome: String,
    /// The field manager that wrote the value in a cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    manager: String,
    /// The `desired` and `observed` values. An absent key means that the path is missing, which differs from `null`.
    #[serde(flatten)]
    values: serde_json::Map<String, Value>,
}

impl DriftTracker {
    /// Loads the `DriftReport` that the node wrote before its restart, or starts an empty one.
    pub(super) fn load(held: &NodeReplica, place: &SiteIdentity) -> Result<Self, StoreError> {
        let stored = held.get(&document(place))?;
        let report =
            stored.and_then(|view| NodeDriftRecord::deserialize(view.spec()).ok()).unwrap_or_default();
        Ok(Self { written: report.clone(), report, ..Self::default() })
    }

    /// Updates the report from an observation, classifying each difference by the drift mode of its path.
    pub(super) fn record_observation(
        &mut self,
        observation: Observation,
        modes: &Modes,
        active: Option<&SiteConfig>,
        now_ms: u64,
    ) {
        let hash = active.map_or("", SiteConfig::hash);
        if self.hash != hash {
            self.hash = hash.to_owned();
            self.restorations.clear();
            self.has_given_up = false;
        }
        let lost = observation.lost.iter().map(|source| (ConfigDrift::whole(source), DriftMode::Enforce));
        let judged = observation.differences.into_iter().map(|difference| match modes.at(&difference.keys) {
            DriftMode::Enforce if observation.may_be_from_hook => {
                (ConfigDrift::whole(difference.source), DriftMode::Enforce)
            }
            mode => (difference, mode),
        });
        let mut all: Vec<(ConfigDrift, DriftMode)> = lost.chain(judged).collect();
        self.kept = all
            .iter()
            .filter(|(_, mode)| *mode != DriftMode::Enforce)
            .map(|(kept, _)| kept.clone())
            .collect();
        self.has_enforced = self.kept.len() < all.len();
        self.has_given_up &= self.has_enforced || observation.unknown.is_some();
        all.retain(|(_, mode)| *mode != DriftMode::Ignore);
        // The same edited value in several files counts as one difference.
        all.sort_by(|(a, _), (b, _)| a.keys.cmp(&b.keys));
        all.dedup_by(|(a, _), (b, _)| {
            (&a.keys, &a.observed) == (&b.keys, &b.observed) && (!a.keys.is_empty() || a.source == b.source)
        });
        self.unknown = observation.unknown;
        self.is_fighting = observation.is_fighting;
        let now = rfc3339(now_ms);
        let own = all.iter().map(|(difference, mode)| DriftItem::of(difference, *mode, &now));
        let all: Vec<DriftItem> = own
            .chain(observation.classified.iter().map(|drifted| DriftItem::in_cluster(drifted, &now)))
            .collect();
        self.report.restored += observation.restored.len() as u64;
        let restored = observation.restored.iter().map(|drifted| DriftItem::in_cluster(drifted, &now));
        self.report.past.extend(restored.map(|item| DriftItem { outcome: "Restored".to_owned(), ..item }));
        self.report.past.drain(..self.report.past.len().saturating_sub(PAST_MAX));
        self.report.state = match (all.is_empty(), &self.unknown) {
            (false, _) => "NonCompliant",
            (true, Some(_)) => "Unknown",
            (true, None) => "Compliant",
        }
        .to_owned();
        // An incomplete observation cannot prove that a difference is gone.
        if self.report.state != "Unknown" {
            self.update_items(&all, active, now_ms);
        }
    }

    /// Decides whether to restore the configuration now, and if so counts the restoration against the rate limit.
    pub(super) fn begin_restoration(&mut self) -> bool {
        self.restorations.retain(|at| at.elapsed() < RESTORATION_WINDOW);
        self.has_given_up |= self.has_enforced && self.restorations.len() >= RESTORATIONS_MAX;
        if !self.has_enforced || self.has_given_up {
            return false;
        }
        self.restorations.push(Instant::now());
        self.is_restoring = true;
        self.report.restored += 1;
        true
    }

    /// Returns the `Compliant` condition for the site's status.
    pub(super) fn condition(&self) -> EdgeCondition {
        let report = &self.report;
        let location = |item: &DriftItem| format!("{} {}", item.source, item.path).trim_end().to_owned();
        if let Some(first) = report.items.first().filter(|_| report.state == "NonCompliant") {
            let differs = format!("differences: {}, first at {}", report.total, location(first));
            if self.has_given_up || self.is_fighting {
                let message =
                    format!("{differs}; the edge stopped after {RESTORATIONS_MAX} restorations in an hour");
                return EdgeCondition::new(COMPLIANT, "False", "Fighting", message);
            }
            return EdgeCondition::new(COMPLIANT, "False", "Drifted", differs);
        }
        match (&self.unknown, report.past.last().filter(|last| last.outcome == "Restored")) {
            (Some(ApplyObstacle(reason, message)), _) => {
                EdgeCondition::new(COMPLIANT, "Unknown", *reason, message)
            }
            (None, Some(last)) => {
                let message = format!(
                    "restorations: {}, last of {} at {}",
                    report.restored,
                    location(last),
                    last.last_seen
                );
                EdgeCondition::new(COMPLIANT, "True", "Restored", message)
            }
            (None, None) => EdgeCondition::new(COMPLIANT, "True", "Compliant", ""),
        }
    }

    /// Returns the `DriftReport` spec to write, or `None` if it is unchanged or there has never been drift.
    pub(super) fn pending_spec(&self) -> Option<Value> {
        let report = &self.report;
        if *report == self.written || (report.items.is_empty() && report.past.is_empty()) {
            return None;
        }
        let shown = if report.items.is_empty() { &report.past } else { &report.items };
        Some(encode(&WrittenDriftSpec {
            record: report,
            truncated: report.total > report.items.len(),
            first_observed: shown.iter().map(|item| &*item.first_seen).min(),
            last_observed: shown.iter().map(|item| &*item.last_seen).max(),
        }))
    }

    /// Records that the current report has been written to the replica.
    pub(super) fn mark_written(&mut self) {
        self.written = self.report.clone();
    }

    /// Replaces the report's current differences with `all`, and moves those that disappeared into its history.
    fn update_items(&mut self, all: &[DriftItem], active: Option<&SiteConfig>, now_ms: u64) {
        let renews = now_ms.abs_diff(self.renewed_ms) >= RENEW_MS;
        if renews {
            self.renewed_ms = now_ms;
        }
        let mut before = std::mem::take(&mut self.report.items);
        for mut item in all.iter().take(ITEMS_MAX).cloned() {
            let is_same = |known: &DriftItem| {
                known.path == item.path && (!item.path.is_empty() || known.source == item.source)
            };
            if let Some(known) = before.iter().position(is_same).map(|at| before.remove(at)) {
                item.first_seen = known.first_seen;
                if known.values == item.values && !renews {
                    item.last_seen = known.last_seen;
                }
            }
            self.report.items.push(item);
        }
        let is_restoring = std::mem::take(&mut self.is_restoring);
        // If the list was truncated, a difference that dropped out of it may still exist.
        for ended in before.into_iter().filter(|_| all.len() <= ITEMS_MAX) {
            let outcome = match ended.mode {
                _ if ended.is_part_of(active) => "Accepted",
                DriftMode::Enforce if is_restoring => "Restored",
                _ => "Gone",
            };
            self.report.past.push(DriftItem { outcome: outcome.to_owned(), ..ended });
        }
        self.report.past.drain(..self.report.past.len().saturating_sub(PAST_MAX));
        self.report.total = all.len();
    }
}

impl DriftItem {
    fn of(difference: &ConfigDrift, mode: DriftMode, now: &str) -> Self {
        let values = [("desired", &difference.desired), ("observed", &difference.observed)].into_iter();
        let mut item = Self {
            source: difference.source.to_owned(),
            path: difference.path(),
            mode,
            first_seen: now.to_owned(),
            last_seen: now.to_owned(),
            outcome: String::new(),
            manager: String::new(),
            values: values.filter_map(|(key, value)| Some((key.to_owned(), value.clone()?))).collect(),
        };
        let payload = json!([item.path, item.values]);
        let is_valid = || {
            driftless_core::schema::validate("DriftReport", &json!({"spec": {"items": [payload]}})).is_ok()
        };
        if payload.to_string().len() > ITEM_BYTES_MAX || !is_valid() {
            item.path = item.path.chars().take(PATH_CHARS_MAX).collect();
            item.values = [("truncated".to_owned(), json!(true))].into_iter().collect();
        }
        item
    }

    fn in_cluster(drifted: &Drifted, now: &str) -> Self {
        let difference = ConfigDrift {
            source: CLUSTER,
            keys: [&["objects".to_owned()], &drifted.path[..]].concat(),
            desired: drifted.desired.clone(),
            observed: drifted.observed.clone(),
        };
        let mut item = Self::of(&difference, drifted.mode, now);
        item.manager = drifted.manager.chars().take(PATH_CHARS_MAX).collect();
        if drifted.is_hidden {
            item.values = [("truncated".to_owned(), json!(true))].into_iter().collect();
        }
        item
    }

    /// Returns whether `config` now contains the observed value, which means that an operator accepted the drift.
    fn is_part_of(&self, config: Option<&SiteConfig>) -> bool {
        let Ok(path) = driftless_core::resolve::path::ValuePath::parse(&self.path) else { return false };
        let observed = self.values.get("observed");
        let is_equal = match &*self.source {
            CLUSTER => {
                observed.is_some()
                    && config.and_then(|config| field_at(config.objects(), path.keys())) == observed
            }
            _ => config.and_then(|config| config.values().pointer(&path.to_pointer())) == observed,
        };
        is_equal && !self.values.contains_key("truncated")
    }
}

/// Writes `spec` to the node's `DriftReport`.
pub(super) fn write(
    held: &mut NodeReplica,
    place: &SiteIdentity,
    spec: Value,
    now_ms: u64,
) -> Result<(), WriteError> {
    let document = document(place);
    let mut resource = held.get(&document)?.map_or_else(|| json!({}), |view| Value::clone(&view.resource));
    ResourceMut::new(&mut resource).set(ResourceField::Spec, spec);
    held.write(DocumentWrite::new(document, ChangeRequest::Put(resource), &place.by(), now_ms)).map(drop)
}

fn document(place: &SiteIdentity) -> Document {
    let name = format!("{}.{}", place.site, place.node);
    Document::new(Kind::DriftReport, &place.namespace, &name).expect("a node's Member has this name too")
}

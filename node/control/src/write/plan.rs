//! Write plans: a client's request turned into one validated change of a document.
//!
//! Planning merges and validates the request once and stages nothing. The plan can then be written, provided that the
//! state it was based on has not changed.

use std::collections::BTreeSet;

use driftless_content::release::{CHART, ReleaseContent};
use driftless_core::capability::Capability;
use driftless_core::event::BatchId;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, Precondition, View};
use driftless_fleet::hubs::capabilities::{lacking, other_hubs};
use driftless_fleet::hubs::content::moved_tag;
use driftless_fleet::hubs::content_quota;
use driftless_fleet::node_replica::NodeReplica;
use driftless_fleet::rollout::{Rollout, RolloutWriter};
use driftless_format::time::rfc3339;
use serde_json::{Value, json};

use super::next_state::{NextState, next};
use super::site_limits::BlastRadiusLimits;
use super::{
    SERVER_METADATA, WriteOperation, WriteOutcome, WriteRequest, check_may_write, enforcement, older_sites,
    reason_with, refusal, with_identity,
};
use crate::Control;
use crate::error::{StatusCause, StatusError, named};

/// Validated change of one document that has not been staged yet.
#[derive(Debug, Clone)]
pub(crate) struct WritePlan {
    document: Document,
    /// The document on which the change was planned; `None` if it did not exist.
    before: Option<View>,
    after: NextState,
    /// Warnings about the request.
    warnings: Vec<String>,
    by: String,
    reason: String,
    batch: Option<BatchId>,
    time_ms: u64,
    is_dry_run: bool,
    is_within_bounds: bool,
}

impl WritePlan {
    /// Checks a request against the current state, and merges it into the document.
    pub(crate) fn new(
        control: &Control,
        held: &NodeReplica,
        request: WriteRequest,
    ) -> Result<Self, StatusError> {
        let _step = tracing::trace_span!("plan").entered();
        check_may_write(held)?;
        let before = held.get(&request.document).map_err(StatusError::internal)?;
        check_preconditions(&request, before.as_ref())?;
        let (after, mut warnings) = next(control, held, &request, before.as_ref())?;
        if let (Kind::Rollout, NextState::Resource(planned)) = (request.document.kind(), &after) {
            let view = View {
                document: request.document.clone(),
                resource: planned.resource().clone().into(),
                version: 0,
            };
            let obstacle = Rollout::of(held, view).and_then(|rollout| rollout.obstacle(held));
            warnings.extend(
                obstacle.map_err(StatusError::internal)?.map(|wait| format!("it waits: {}", wait.message)),
            );
        }
        let plan = Self {
            document: request.document,
            before,
            after,
            warnings,
            by: request.caller.name,
            reason: request.reason,
            batch: request.batch,
            time_ms: request.time_ms,
            is_dry_run: request.dry_run,
            is_within_bounds: request.is_within_bounds,
        };
        plan.check_release(held)?;
        plan.check_quota(held)?;
        plan.check_older_sites(control, held)?;
        plan.check_enforcement(control, held)?;
        Ok(plan)
    }

    pub(crate) fn document(&self) -> &Document {
        &self.document
    }

    pub(crate) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the resource after the change; `None` for a deletion.
    pub(crate) fn resource(&self) -> Option<&Value> {
        match &self.after {
            NextState::Resource(planned) => Some(planned.resource()),
            NextState::Gone(_) => None,
        }
    }

    /// Adds the permit in the resource's annotation to `limits`, and records any permit that overrides a namespace
    /// limit in the write's reason.
    pub(crate) fn apply_limits(&mut self, limits: BlastRadiusLimits) -> BlastRadiusLimits {
        let annotated = self.resource().or(self.before.as_ref().map(|view| &*view.resource));
        let limits = annotated.map_or(limits, |resource| limits.permitted_by(resource));
        if let Some(words) = limits.record() {
            self.reason = reason_with(&self.reason, &words);
        }
        limits
    }

    /// Returns whether the change can affect only sites that used the document at a log position.
    pub(crate) fn affects_only_users_at(&self, position: u64) -> bool {
        let Some(before) = &self.before else { return self.document.kind() != Kind::Profile };
        let is_same = |after: &Value| {
            ["selector", "lifecycle", "revision"]
                .iter()
                .all(|field| before.resource["spec"][field] == after["spec"][field])
        };
        before.version <= position
            && (self.document.kind() != Kind::Profile || self.resource().is_none_or(is_same))
    }

    /// Stages the change, in the same writer-thread command that planned it. A dry run stages nothing.
    pub(crate) fn write(
        self,
        control: &Control,
        held: &mut NodeReplica,
    ) -> Result<WriteOutcome, StatusError> {
        if self.is_dry_run {
            return Ok(self.preview());
        }
        let created = self.before.is_none();
        let last = matches!(self.after, NextState::Gone(_)).then(|| self.preview().view);
        let change = match self.after {
            NextState::Resource(resource) => ChangeRequest::Planned(resource),
            NextState::Gone(_) => ChangeRequest::Delete,
        };
        let write = DocumentWrite {
            document: self.document.clone(),
            change,
            by: self.by.clone(),
            reason: self.reason,
            time_ms: self.time_ms,
            author: None,
            precondition: Precondition::None,
        };
        let written = held.write_in(self.batch, write).map_err(|error| refusal(&self.document, error))?;
        if self.document.kind() == Kind::Rollout {
            // Update the rollout's subject in the same commit, so that a client that gets its response knows that the
            // rollout has stopped.
            let mut writer = RolloutWriter {
                replica: held,
                hub: &control.local().node,
                by: &self.by,
                now_ms: self.time_ms,
            };
            writer.follow(&self.document).map_err(|error| {
                StatusError::internal(format!("the Rollout is written, and its subject is not yet: {error}"))
            })?;
        }
        let deleted = last.is_some();
        let view =
            written.view.or(last).ok_or_else(|| StatusError::internal("the written document is gone"))?;
        Ok(WriteOutcome { view, created, deleted, warnings: vec![] })
    }

    /// Stages the change in a later writer-thread command. Returns `None` if the document has changed since planning.
    pub(crate) fn write_later(
        self,
        control: &Control,
        held: &mut NodeReplica,
    ) -> Result<Option<WriteOutcome>, StatusError> {
        check_may_write(held)?;
        let now = held.get(&self.document).map_err(StatusError::internal)?;
        let content = |view: &View| (view.version, view.resource.clone());
        if now.as_ref().map(content) != self.before.as_ref().map(content) {
            return Ok(None);
        }
        // The site of an override may have changed what it allows.
        self.check_enforcement(control, held)?;
        self.write(control, held).map(Some)
    }

    /// Returns the outcome of a dry run: the planned resource, with the server-managed metadata known so far.
    pub(crate) fn preview(&self) -> WriteOutcome {
        let before = self.before.as_ref().map(|view| &*view.resource);
        let resource = match &self.after {
            NextState::Resource(planned) => planned.resource(),
            NextState::Gone(last) => last,
        };
        let mut resource = with_identity(&self.document, resource.clone());
        if let Some(fields) = resource.as_object_mut()
            && !self.document.is_site_written()
        {
            fields.remove("status");
        }
        let is_changed = before.is_none_or(|before| before["spec"] != resource["spec"]);
        if let Some(metadata) = resource["metadata"].as_object_mut() {
            for key in SERVER_METADATA {
                match before.and_then(|before| before["metadata"].get(key)) {
                    Some(value) => drop(metadata.insert(key.to_owned(), value.clone())),
                    None => drop(metadata.remove(key)),
                }
            }
            let generation = before.and_then(|before| before["metadata"]["generation"].as_u64()).unwrap_or(0);
            let generation = generation + u64::from(is_changed);
            metadata.insert("generation".to_owned(), json!(generation));
            if before.is_none() {
                let now = rfc3339(self.time_ms / 1_000 * 1_000);
                metadata.insert("creationTimestamp".to_owned(), json!(now));
            }
        }
        let view = View {
            document: self.document.clone(),
            resource: resource.into(),
            version: self.before.as_ref().map_or(0, |view| view.version),
        };
        let deleted = matches!(self.after, NextState::Gone(_));
        WriteOutcome { view, created: self.before.is_none(), deleted, warnings: vec![] }
    }

    /// Rejects changes to a release's immutable fields, and a new release that points a known tag at another image or
    /// replaces the target of a running rollout.
    fn check_release(&self, held: &NodeReplica) -> Result<(), StatusError> {
        let (Kind::Release, Some(after)) = (self.document.kind(), self.resource()) else { return Ok(()) };
        let causes = match &self.before {
            Some(before) => immutable_field_changes(&before.resource, after),
            None => {
                let Some(new) = ReleaseContent::read(&with_identity(&self.document, after.clone())) else {
                    return Ok(());
                };
                let why = match moved_tag(held, &new).map_err(StatusError::internal)? {
                    None => {
                        Rollout::replaced_target(held, &self.document, &new).map_err(StatusError::internal)?
                    }
                    moved => moved,
                };
                why.map(|message| StatusCause { field: "spec.artifacts".to_owned(), message })
                    .into_iter()
                    .collect()
            }
        };
        if causes.is_empty() { Ok(()) } else { Err(StatusError::invalid(named(&self.document), causes)) }
    }

    /// Rejects a quota whose limit is not a valid size, or that some hub is too old to store and enforce.
    fn check_quota(&self, held: &NodeReplica) -> Result<(), StatusError> {
        let Some(quota) = self.resource().filter(|_| self.document.kind() == Kind::ContentQuota) else {
            return Ok(());
        };
        let older = lacking(other_hubs(held).map_err(StatusError::internal)?, Capability::ContentQuotas);
        let message = match (content_quota::limit(quota), older) {
            (Err(why), _) => why,
            (Ok(_), Some(older)) => format!("not all hubs enforce quotas: {older}; upgrade first"),
            (Ok(_), None) => return Ok(()),
        };
        Err(StatusError::invalid(
            named(&self.document),
            vec![StatusCause { field: "spec.limit".to_owned(), message }],
        ))
    }

    fn check_older_sites(&self, control: &Control, held: &NodeReplica) -> Result<(), StatusError> {
        let Some(after) = self.resource() else { return Ok(()) };
        let before = self.before.as_ref().map(|view| &*view.resource);
        match older_sites::refusal(control, held, &self.document, before, after)
            .map_err(StatusError::internal)?
        {
            Some(cause) => Err(StatusError::invalid(named(&self.document), vec![cause])),
            None => Ok(()),
        }
    }

    fn check_enforcement(&self, control: &Control, held: &NodeReplica) -> Result<(), StatusError> {
        match self.resource() {
            Some(resource) if !self.is_within_bounds => {
                enforcement::check(control, held, &self.document, resource, self.time_ms)
            }
            _ => Ok(()),
        }
    }
}

fn check_preconditions(request: &WriteRequest, current: Option<&View>) -> Result<(), StatusError> {
    let named = named(&request.document);
    let Some(current) = current else {
        return match request.operation {
            WriteOperation::Create(_) | WriteOperation::Apply { .. } => Ok(()),
            _ => Err(StatusError::not_found(named)),
        };
    };
    if matches!(request.operation, WriteOperation::Create(_)) {
        return Err(StatusError::already_exists(named));
    }
    let uid = current.resource.pointer("/metadata/uid").and_then(Value::as_str);
    let other_uid = request.uid.as_deref().is_some_and(|wanted| Some(wanted) != uid);
    let other_version = request.version.is_some_and(|wanted| wanted != current.version);
    if other_uid || other_version { Err(StatusError::conflict(named)) } else { Ok(()) }
}

/// Returns an error cause for each changed immutable field of a release. The mutable fields do not affect what a site
/// runs.
fn immutable_field_changes(current: &Value, candidate: &Value) -> Vec<StatusCause> {
    let empty = serde_json::Map::new();
    let before = current["spec"].as_object().unwrap_or(&empty);
    let after = candidate["spec"].as_object().unwrap_or(&empty);
    let may_change = |key: &&String| match key.as_str() {
        "yanked" | "deprecated" => true,
        // Imports of the first release left these out.
        "appVersion" | "kubeVersion" | "type" => !before.contains_key(*key),
        "artifacts" => {
            without_chart_urls(&current["spec"][key]) == without_chart_urls(&candidate["spec"][key])
        }
        _ => false,
    };
    let keys: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    keys.into_iter()
        .filter(|key| before.get(*key) != after.get(*key) && !may_change(key))
        .map(|key| StatusCause {
            field: format!("spec.{key}"),
            message: "a release is immutable; create another, or set yanked or deprecated".to_owned(),
        })
        .collect()
}

/// Returns the artifacts without their chart repository URLs. A chart's URL may change, because its digest pins the
/// content.
fn without_chart_urls(artifacts: &Value) -> Vec<Value> {
    let mut artifacts = artifacts.as_array().cloned().unwrap_or_default();
    for artifact in artifacts.iter_mut().filter(|artifact| artifact["mediaType"] == CHART) {
        if artifact["url"].as_str().is_some_and(|url| url.contains("://")) {
            artifact["url"] = Value::Null;
        }
    }
    artifacts.dedup();
    artifacts
}

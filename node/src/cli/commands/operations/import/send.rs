//! Writes one imported resource: creates it if missing, patches it if different, and skips it if unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::json::canonical::same_value;
use driftless_core::replica::merge_patch;
use driftless_format::import::{ImportExtras, ImportFormat, ImportOptions};
use driftless_model::meta::MetadataMut;
use driftless_model::meta::RawResource;
use driftless_model::meta::ResourceField;
use driftless_model::meta::ResourceMut;
use driftless_model::request::{Parameter, RequestPath};
use hyper::Method;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::known::{ExistingResources, HIERA_MANAGER, LiveResource};
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::{CliResourceType, of_manifest};
use crate::cli::client::{ClientError, ClientRequest};
use crate::cli::failure::CliError;
use crate::cli::manifest::preview::PlannedChanges;
use crate::cli::manifest::three_way;

/// Default maximum number of concurrent requests.
pub(super) const DEFAULT_CONCURRENCY: usize = 16;

/// Session and options of one `import` command.
pub(in crate::cli) struct ImportJob<'a> {
    pub(super) session: &'a CliSession,
    pub(super) options: ImportOptions,
    pub(super) extras: ImportExtras,
    pub(super) concurrency: usize,
    reason: Option<&'a str>,
    pub(super) dry_run: Option<&'static str>,
    /// Batch id shared by all writes of the import, so that `revert --all` can undo them together.
    pub(super) batch: Option<String>,
    /// Whether `--max-sites` or the namespace limits the number of sites that a file may change.
    pub(super) is_limited: bool,
    pub(super) max_sites: Option<Parameter<'a>>,
    pub(super) max_sites_of_channels: Option<Parameter<'a>>,
    pub(super) fetches: bool,
    pub(super) moves_channels: bool,
    pub(super) prunes: bool,
}

/// Result of importing one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImportResult {
    pub(super) plural: &'static str,
    pub(super) outcome: ImportOutcome,
    /// Message to show the user: the node's reason for a rejection, or a warning about an outdated resource.
    pub(super) warning: Option<String>,
}

/// What an import did to one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ImportOutcome {
    Created,
    Configured,
    Unchanged,
    Moved,
    Deleted,
    Outdated,
    Refused,
}

/// Writes the resources of one imported file to the node.
pub(super) struct ImportSender<'a> {
    pub(super) job: &'a ImportJob<'a>,
    format: ImportFormat,
    /// Cache of existing resources by plural kind name; each kind is listed once.
    known: Mutex<BTreeMap<&'static str, Arc<ExistingResources>>>,
}

impl<'a> ImportJob<'a> {
    pub(in crate::cli) fn new(
        session: &'a CliSession,
        options: ImportOptions,
        reason: Option<&'a str>,
    ) -> Self {
        Self {
            session,
            options,
            extras: ImportExtras::default(),
            concurrency: DEFAULT_CONCURRENCY,
            reason,
            dry_run: None,
            batch: None,
            is_limited: false,
            max_sites: None,
            max_sites_of_channels: None,
            fetches: false,
            moves_channels: false,
            prunes: false,
        }
    }

    /// Returns the path for a write, without a limit.
    pub(super) fn path(&self, resource: CliResourceType, name: Option<&str>) -> RequestPath {
        let path = resource.path(Some(&self.session.namespace), name);
        path.with_some("reason", self.reason)
            .with_some("dryRun", self.dry_run)
            .with_some("batch", self.batch.as_deref())
    }
}

impl ImportResult {
    /// Converts the response to a write into a result. A rejection by the node is recorded; any other error aborts the
    /// import.
    pub(super) fn of(
        resource: CliResourceType,
        name: &str,
        written: Result<ImportOutcome, CliError>,
    ) -> Result<Self, CliError> {
        match written {
            Ok(outcome) => Ok(Self { plural: resource.plural, outcome, warning: None }),
            Err(failure) => {
                let Some(why) = refusal(&failure) else { return Err(failure) };
                let complaint = Some(format!("{}: {why}", resource.reported(name)));
                Ok(Self { plural: resource.plural, outcome: ImportOutcome::Refused, warning: complaint })
            }
        }
    }
}

impl<'a> ImportSender<'a> {
    pub(super) fn new(job: &'a ImportJob<'a>, format: ImportFormat) -> Self {
        Self { job, format, known: Mutex::default() }
    }

    /// Adds a resource to the change set that is checked against `--max-sites` as a whole. The node checks new releases
    /// individually.
    pub(super) async fn plan(&self, planned: &mut PlannedChanges, desired: &Value) -> Result<(), CliError> {
        let (resource, name) = identity(desired)?;
        match self.existing(resource).await?.get(&name) {
            None if matches!(resource.kind, "Profile" | "Override") => {
                planned.change(resource, &Value::Null, desired.clone())
            }
            None => {}
            Some(live) => self
                .patch(&live, desired)
                .iter()
                .for_each(|patch| plan_patch(planned, resource, &live, patch)),
        }
        Ok(())
    }

    pub(super) async fn send(&self, desired: &Value) -> Result<ImportResult, CliError> {
        let (resource, name) = identity(desired)?;
        ImportResult::of(resource, &name, self.write(resource, &name, desired).await)
    }

    async fn write(
        &self,
        resource: CliResourceType,
        name: &str,
        desired: &Value,
    ) -> Result<ImportOutcome, CliError> {
        let session = self.job.session;
        let manager = (self.format == ImportFormat::Hiera).then_some(HIERA_MANAGER);
        let path = |name| {
            self.job
                .path(resource, name)
                .with_parameter(self.job.max_sites)
                .with_some("fieldManager", manager)
                // Profiles are imported before their sites, and many Hiera files target sites that do not exist yet.
                .with("ignoreWarning", "NothingMatched")
        };
        // Hubs before 0.3.0 ignore `ignoreWarning`, so filter the warning by its text as well.
        let should_print = |warning: &str| !warning.contains("its selector matches no site");
        let send = async |method, path: &RequestPath, media_type, body: &Value| {
            let answer = session
                .client
                .send_filtering_warnings(
                    ClientRequest::send_as(method, path.as_str(), media_type, body),
                    &should_print,
                )
                .await;
            answer.map(drop).map_err(CliError::from)
        };
        let live = match self.existing(resource).await?.get(name) {
            Some(live) => live,
            None => match send(Method::POST, &path(None), "application/json", desired).await {
                // Another client created the resource concurrently; patch it instead.
                Err(failure) if failure.is_already_exists() => {
                    LiveResource::of(session.get(&resource.path(Some(&session.namespace), Some(name))).await?)
                }
                created => return created.map(|()| ImportOutcome::Created),
            },
        };
        match self.patch(&live, desired) {
            None => Ok(ImportOutcome::Unchanged),
            Some(patch) => send(Method::PATCH, &path(Some(name)), "application/merge-patch+json", &patch)
                .await
                .map(|()| ImportOutcome::Configured),
        }
    }

    pub(super) async fn existing(
        &self,
        resource: CliResourceType,
    ) -> Result<Arc<ExistingResources>, CliError> {
        // Hold the lock across the request, so that concurrent writes of the same kind share one list.
        let mut known = self.known.lock().await;
        if !known.contains_key(resource.plural) {
            known.insert(
                resource.plural,
                Arc::new(ExistingResources::list(self.job.session, resource).await?),
            );
        }
        Ok(Arc::clone(&known[resource.plural]))
    }

    /// Returns the merge patch that sets the imported values, or `None` if the resource already has them.
    fn patch(&self, live: &LiveResource, desired: &Value) -> Option<Value> {
        let mut desired = desired.clone();
        desired.as_object_mut()?.retain(|key, _| key != "apiVersion" && key != "kind");
        if let Some(spec) = ResourceMut::new(&mut desired)
            .spec()
            .as_object_mut()
            .filter(|_| self.format == ImportFormat::HelmIndex)
        {
            // `helm repo index` rewrites timestamps, but a release keeps its first one. Only `channels.rs` updates
            // channels.
            spec.retain(|key, _| key != "created" && key != "channels");
        }
        let patch = match self.format {
            ImportFormat::Hiera => three_way::difference(&replaced(live, &desired), &desired)?,
            _ => three_way::patch(&live.resource, &desired)?,
        };
        // Compare semantically: a node may store 1.0 as 1, and drops empty metadata.
        let mut patched = live.resource.clone();
        merge_patch(&mut patched, &patch);
        let is_empty = |value: &Value| value.is_null() || *value == json!({});
        let is_same = |pointer: &&str| {
            let [before, after] =
                [&live.resource, &patched].map(|resource| resource.pointer(pointer).unwrap_or(&Value::Null));
            same_value(before, after) || (is_empty(before) && is_empty(after))
        };
        (!["/metadata/labels", "/metadata/annotations", "/spec", "/status"].iter().all(is_same))
            .then_some(patch)
    }
}

/// Returns the current values of the fields that a Hiera import replaces: those that it sets now or set last time.
fn replaced(live: &LiveResource, desired: &Value) -> Value {
    let mut replaced = desired.clone();
    for (above, field) in [("metadata", "labels"), ("spec", "values")]
        .into_iter()
        .filter(|(above, field)| desired[above][field].is_object())
    {
        let last = &live.hiera_fields[format!("f:{above}")][format!("f:{field}")];
        let is_ours = |(key, _): &(&String, &Value)| {
            desired[above][field].get(key).is_some() || last.get(format!("f:{key}")).is_some()
        };
        let entries = live.resource[above][field].as_object().into_iter().flatten();
        replaced[above][field] =
            entries.filter(is_ours).map(|(key, value)| (key.clone(), value.clone())).collect();
    }
    for (field, value) in ResourceMut::new(&mut replaced)
        .spec()
        .as_object_mut()
        .into_iter()
        .flatten()
        .filter(|(field, _)| *field != "values")
    {
        value.clone_from(&RawResource::new(&live.resource).spec()[field]);
    }
    replaced
}

/// Adds the effect of a merge patch to the change set that is checked against `--max-sites` as a whole.
pub(super) fn plan_patch(
    planned: &mut PlannedChanges,
    resource: CliResourceType,
    live: &LiveResource,
    patch: &Value,
) {
    let mut would_be = live.resource.clone();
    merge_patch(&mut would_be, patch);
    ResourceMut::new(&mut would_be).set(ResourceField::Kind, resource.kind);
    MetadataMut::of(&mut would_be).remove_nulls();
    planned.change(resource, &live.resource, would_be);
}

/// Returns the node's message if it rejected only this request, or `None` for errors that would affect every request.
pub(super) fn refusal(failure: &CliError) -> Option<&str> {
    match failure {
        CliError::Client(ClientError::Refused(refusal)) if refusal.code != 401 => Some(&refusal.message),
        _ => None,
    }
}

pub(super) fn identity(desired: &Value) -> Result<(CliResourceType, String), CliError> {
    let (resource, _, name) = of_manifest(desired)
        .map_err(|why| CliError::Refused(format!("an imported resource is incomplete: {why}")))?;
    Ok((resource, name))
}

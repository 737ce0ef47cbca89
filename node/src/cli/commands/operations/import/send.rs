//! Writes one imported resource: creates it if missing, patches it if different, and skips it if unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::json::canonical::same_value;
use driftless_core::replica::merge_patch;
use driftless_format::import::{Extras, Format, Options};
use driftless_model::request::{Parameter, RequestPath};
use hyper::Method;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::known::{HIERA_MANAGER, Known, Live};
use crate::cli::client::context::Session;
use crate::cli::client::resource_names::{Resource, of_manifest};
use crate::cli::client::{Ask, ClientError};
use crate::cli::failure::Failure;
use crate::cli::manifest::preview::Planned;
use crate::cli::manifest::three_way;

/// Default maximum number of concurrent requests.
pub(super) const REQUESTS: usize = 16;

/// Session and options of one `import` command.
pub(in crate::cli) struct Job<'a> {
    pub(super) session: &'a Session,
    pub(super) options: Options,
    pub(super) extras: Extras,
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
pub(super) struct Sent {
    pub(super) plural: &'static str,
    pub(super) outcome: Outcome,
    /// Message to show the user: the node's reason for a rejection, or a warning about an outdated resource.
    pub(super) complaint: Option<String>,
}

/// What an import did to one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Created,
    Configured,
    Unchanged,
    Moved,
    Deleted,
    Outdated,
    Refused,
}

/// Writes the resources of one imported file to the node.
pub(super) struct Sender<'a> {
    pub(super) job: &'a Job<'a>,
    format: Format,
    /// Cache of existing resources by plural kind name; each kind is listed once.
    known: Mutex<BTreeMap<&'static str, Arc<Known>>>,
}

impl<'a> Job<'a> {
    pub(in crate::cli) fn new(session: &'a Session, options: Options, reason: Option<&'a str>) -> Self {
        Self {
            session,
            options,
            extras: Extras::default(),
            concurrency: REQUESTS,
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
    pub(super) fn path(&self, resource: Resource, name: Option<&str>) -> RequestPath {
        let path = resource.path(Some(&self.session.namespace), name);
        path.with_some("reason", self.reason)
            .with_some("dryRun", self.dry_run)
            .with_some("batch", self.batch.as_deref())
    }
}

impl Sent {
    /// Converts the response to a write into a result. A rejection by the node is recorded; any other error aborts the
    /// import.
    pub(super) fn of(
        resource: Resource,
        name: &str,
        written: Result<Outcome, Failure>,
    ) -> Result<Self, Failure> {
        match written {
            Ok(outcome) => Ok(Self { plural: resource.plural, outcome, complaint: None }),
            Err(failure) => {
                let Some(why) = refusal(&failure) else { return Err(failure) };
                let complaint = Some(format!("{}: {why}", resource.reported(name)));
                Ok(Self { plural: resource.plural, outcome: Outcome::Refused, complaint })
            }
        }
    }
}

impl<'a> Sender<'a> {
    pub(super) fn new(job: &'a Job<'a>, format: Format) -> Self {
        Self { job, format, known: Mutex::default() }
    }

    /// Adds a resource to the change set that is checked against `--max-sites` as a whole. The node checks new releases
    /// individually.
    pub(super) async fn plan(&self, planned: &mut Planned, wanted: &Value) -> Result<(), Failure> {
        let (resource, name) = identity(wanted)?;
        match self.known(resource).await?.get(&name) {
            None if matches!(resource.kind, "Profile" | "Override") => {
                planned.change(resource, &Value::Null, wanted.clone())
            }
            None => {}
            Some(live) => {
                self.patch(&live, wanted).iter().for_each(|patch| plan_patch(planned, resource, &live, patch))
            }
        }
        Ok(())
    }

    pub(super) async fn send(&self, wanted: &Value) -> Result<Sent, Failure> {
        let (resource, name) = identity(wanted)?;
        Sent::of(resource, &name, self.write(resource, &name, wanted).await)
    }

    async fn write(&self, resource: Resource, name: &str, wanted: &Value) -> Result<Outcome, Failure> {
        let session = self.job.session;
        let manager = (self.format == Format::Hiera).then_some(HIERA_MANAGER);
        let path = |name| {
            self.job
                .path(resource, name)
                .with_parameter(self.job.max_sites)
                .with_some("fieldManager", manager)
                // Profiles are imported before their sites, and many Hiera files target sites that do not exist yet.
                .with("ignoreWarning", "NothingMatched")
        };
        // Hubs before 0.3.0 ignore `ignoreWarning`, so filter the warning by its text as well.
        let is_told = |warning: &str| !warning.contains("its selector matches no site");
        let send = async |method, path: &RequestPath, media_type, body: &Value| {
            let answer = session
                .client
                .answer_telling(Ask::send_as(method, path.as_str(), media_type, body), &is_told)
                .await;
            answer.map(drop).map_err(Failure::from)
        };
        let live = match self.known(resource).await?.get(name) {
            Some(live) => live,
            None => match send(Method::POST, &path(None), "application/json", wanted).await {
                // Another client created the resource concurrently; patch it instead.
                Err(failure) if failure.is_already_there() => {
                    Live::of(session.get(&resource.path(Some(&session.namespace), Some(name))).await?)
                }
                created => return created.map(|()| Outcome::Created),
            },
        };
        match self.patch(&live, wanted) {
            None => Ok(Outcome::Unchanged),
            Some(patch) => send(Method::PATCH, &path(Some(name)), "application/merge-patch+json", &patch)
                .await
                .map(|()| Outcome::Configured),
        }
    }

    pub(super) async fn known(&self, resource: Resource) -> Result<Arc<Known>, Failure> {
        // Hold the lock across the request, so that concurrent writes of the same kind share one list.
        let mut known = self.known.lock().await;
        if !known.contains_key(resource.plural) {
            known.insert(resource.plural, Arc::new(Known::list(self.job.session, resource).await?));
        }
        Ok(Arc::clone(&known[resource.plural]))
    }

    /// Returns the merge patch that sets the imported values, or `None` if the resource already has them.
    fn patch(&self, live: &Live, wanted: &Value) -> Option<Value> {
        let mut wanted = wanted.clone();
        wanted.as_object_mut()?.retain(|key, _| key != "apiVersion" && key != "kind");
        if let Some(spec) = wanted["spec"].as_object_mut().filter(|_| self.format == Format::HelmIndex) {
            // `helm repo index` rewrites timestamps, but a release keeps its first one. Only `channels.rs` updates
            // channels.
            spec.retain(|key, _| key != "created" && key != "channels");
        }
        let patch = match self.format {
            Format::Hiera => three_way::difference(&replaced(live, &wanted), &wanted)?,
            _ => three_way::patch(&live.resource, &wanted)?,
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
fn replaced(live: &Live, wanted: &Value) -> Value {
    let mut replaced = wanted.clone();
    for (above, field) in [("metadata", "labels"), ("spec", "values")]
        .into_iter()
        .filter(|(above, field)| wanted[above][field].is_object())
    {
        let last = &live.of_hiera[format!("f:{above}")][format!("f:{field}")];
        let is_ours = |(key, _): &(&String, &Value)| {
            wanted[above][field].get(key).is_some() || last.get(format!("f:{key}")).is_some()
        };
        let entries = live.resource[above][field].as_object().into_iter().flatten();
        replaced[above][field] =
            entries.filter(is_ours).map(|(key, value)| (key.clone(), value.clone())).collect();
    }
    for (field, value) in
        replaced["spec"].as_object_mut().into_iter().flatten().filter(|(field, _)| *field != "values")
    {
        value.clone_from(&live.resource["spec"][field]);
    }
    replaced
}

/// Adds the effect of a merge patch to the change set that is checked against `--max-sites` as a whole.
pub(super) fn plan_patch(planned: &mut Planned, resource: Resource, live: &Live, patch: &Value) {
    let mut would_be = live.resource.clone();
    merge_patch(&mut would_be, patch);
    would_be["kind"] = json!(resource.kind);
    would_be["metadata"]
        .as_object_mut()
        .into_iter()
        .for_each(|metadata| metadata.retain(|_, value| !value.is_null()));
    planned.change(resource, &live.resource, would_be);
}

/// Returns the node's message if it rejected only this request, or `None` for errors that would affect every request.
pub(super) fn refusal(failure: &Failure) -> Option<&str> {
    match failure {
        Failure::Client(ClientError::Refused(refusal)) if refusal.code != 401 => Some(&refusal.message),
        _ => None,
    }
}

pub(super) fn identity(wanted: &Value) -> Result<(Resource, String), Failure> {
    let (resource, _, name) = of_manifest(wanted)
        .map_err(|why| Failure::Refused(format!("an imported resource is incomplete: {why}")))?;
    Ok((resource, name))
}

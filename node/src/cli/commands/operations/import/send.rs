//! Sends one imported resource. It creates a new one, patches a different one, and skips an equal one.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::replica::merge_patch;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::cli::client::ClientError;
use crate::cli::client::context::Session;
use crate::cli::client::resource_names::{Resource, of_manifest};
use crate::cli::failure::Failure;
use crate::cli::manifest::preview::Planned;
use crate::cli::manifest::three_way;

/// The result for one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cli) enum Outcome {
    Created,
    Configured,
    Unchanged,
    Refused,
}

impl Outcome {
    pub(super) fn said(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Configured => "configured",
            Self::Unchanged => "unchanged",
            Self::Refused => "refused",
        }
    }
}

/// The existing resources of a kind, by name.
type Known = Arc<BTreeMap<String, Value>>;

/// Sends the resources of one import.
pub(in crate::cli) struct Sender<'a> {
    session: &'a Session,
    reason: Option<&'a str>,
    dry_run: Option<&'static str>,
    is_limited: bool,
    max_sites: Option<&'a str>,
    batch: Option<&'a str>,
    /// The existing resources, listed once for each kind and namespace.
    known: Mutex<BTreeMap<(&'static str, String), Known>>,
}

impl<'a> Sender<'a> {
    pub(in crate::cli) fn new(
        session: &'a Session,
        reason: Option<&'a str>,
        dry_run: Option<&'static str>,
    ) -> Self {
        Self {
            session,
            reason,
            dry_run,
            is_limited: false,
            max_sites: None,
            batch: None,
            known: Mutex::default(),
        }
    }

    /// Makes the import keep to the namespace's limit, and to the user's.
    pub(super) fn limited(self, max_sites: Option<&'a str>) -> Self {
        Self { is_limited: true, max_sites, ..self }
    }

    /// Marks the writes as parts of one command.
    pub(super) fn in_batch(self, batch: Option<&'a str>) -> Self {
        Self { batch, ..self }
    }

    pub(super) fn is_limited(&self) -> bool {
        self.is_limited
    }

    /// Refuses resources that together change too many sites. The node judges new apps and releases one by one.
    pub(super) async fn check(&self, all: &[Value]) -> Result<(), Failure> {
        let mut planned = Planned::default();
        for wanted in all {
            // Sending names what is incomplete.
            let Ok((resource, namespace, name)) = of_manifest(wanted) else { continue };
            let known = self.known(resource, namespace.as_deref().unwrap_or(&self.session.namespace)).await?;
            match known.get(&name) {
                None if matches!(resource.kind, "Profile" | "Override") => {
                    planned.change(resource, &Value::Null, wanted.clone())
                }
                None => {}
                Some(live) => {
                    let Some(patch) = patch(live, wanted) else { continue };
                    let mut would_be = live.clone();
                    merge_patch(&mut would_be, &patch);
                    (would_be["apiVersion"], would_be["kind"]) =
                        (wanted["apiVersion"].clone(), wanted["kind"].clone());
                    planned.change(resource, live, would_be);
                }
            }
        }
        planned.check(self.session, self.max_sites.map(|limit| ("maxSites", limit))).await
    }

    /// Sends one resource. A refusal by the node is a result, and any other error ends the import.
    pub(super) async fn send(
        &self,
        wanted: Value,
    ) -> Result<(&'static str, Outcome, Option<String>), Failure> {
        let (resource, namespace, name) = of_manifest(&wanted)
            .map_err(|why| Failure::Refused(format!("an imported resource is incomplete: {why}")))?;
        let namespace = namespace.unwrap_or_else(|| self.session.namespace.clone());
        match self.write(resource, &namespace, &name, &wanted).await {
            Ok(outcome) => Ok((resource.plural, outcome, None)),
            Err(Failure::Client(ClientError::Refused(refusal))) if refusal.code != 401 => {
                let complaint = format!("{}: {}", resource.reported(&name), refusal.message);
                Ok((resource.plural, Outcome::Refused, Some(complaint)))
            }
            Err(failure) => Err(failure),
        }
    }

    async fn write(
        &self,
        resource: Resource,
        namespace: &str,
        name: &str,
        wanted: &Value,
    ) -> Result<Outcome, Failure> {
        let parameters = |query: crate::cli::client::query::Query| {
            query
                .with_some("reason", self.reason)
                .with_some("dryRun", self.dry_run)
                .with_some("maxSites", self.max_sites)
                .with_some("batch", self.batch)
        };
        let known = self.known(resource, namespace).await?;
        let Some(live) = known.get(name) else {
            let path = parameters(resource.path(Some(namespace), None));
            return match self.session.post(&path, wanted).await {
                Ok(_) => Ok(Outcome::Created),
                // The file names the resource twice, or another client has just created it.
                Err(failure) if failure.is_already_there() => {
                    let path = resource.path(Some(namespace), Some(name));
                    let live = self.session.get(&path).await?;
                    self.change(parameters(path), &live, wanted).await
                }
                Err(failure) => Err(failure),
            };
        };
        self.change(parameters(resource.path(Some(namespace), Some(name))), live, wanted).await
    }

    async fn change(
        &self,
        path: crate::cli::client::query::Query,
        live: &Value,
        wanted: &Value,
    ) -> Result<Outcome, Failure> {
        match patch(live, wanted) {
            None => Ok(Outcome::Unchanged),
            Some(patch) => self.session.merge_patch(&path, &patch).await.map(|_| Outcome::Configured),
        }
    }

    async fn known(&self, resource: Resource, namespace: &str) -> Result<Known, Failure> {
        let key = (resource.plural, if resource.namespaced { namespace.to_owned() } else { String::new() });
        // The lock is held during the request, so that other resources of the kind wait for this list.
        let mut known = self.known.lock().await;
        if let Some(found) = known.get(&key) {
            return Ok(Arc::clone(found));
        }
        let list = self.session.list(&resource.path(Some(namespace), None), false).await?;
        let Value::Object(mut list) = list else {
            return Err(Failure::answer("list", "it is no list"));
        };
        let Some(Value::Array(items)) = list.remove("items") else {
            return Err(Failure::answer("list", "it has no items"));
        };
        let named = |item: Value| Some((item["metadata"]["name"].as_str()?.to_owned(), item));
        let found: Known = Arc::new(items.into_iter().filter_map(named).collect());
        known.insert(key, Arc::clone(&found));
        Ok(found)
    }
}

/// Returns the patch that gives a resource the imported values, unless it has them.
fn patch(live: &Value, wanted: &Value) -> Option<Value> {
    // An import only sets values and removes none, so it ignores the manifest that `apply` remembers.
    let bare = json!({
        "apiVersion": live["apiVersion"],
        "kind": live["kind"],
        "metadata": {
            "name": live["metadata"]["name"],
            "namespace": live["metadata"]["namespace"],
            "labels": live["metadata"]["labels"],
            "annotations": without_last_applied(&live["metadata"]["annotations"]),
        },
        "spec": live["spec"],
    });
    let mut wanted = wanted.clone();
    // A list states kind and version once, and not in its items.
    for key in ["apiVersion", "kind"] {
        if bare[key].is_null() {
            wanted.as_object_mut().map(|fields| fields.remove(key));
        }
    }
    three_way::patch(&bare, &wanted)
}

fn without_last_applied(annotations: &Value) -> Value {
    let mut annotations = annotations.clone();
    if let Some(fields) = annotations.as_object_mut() {
        fields.remove(three_way::LAST_APPLIED);
    }
    annotations
}

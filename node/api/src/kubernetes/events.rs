//! Read-only Kubernetes `Event` objects, for `kubectl describe` and `kubectl get events`.
//!
//! They are not stored. The serving node derives them from its resources: who made the changes that are still in
//! effect, which values conflict, which sites fail, and which rollouts have stopped. For every change, use
//! `GET /v1/history`.

mod derived;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse, Response};
use driftless_core::name::{Document, Kind};
use driftless_format::time::{human_duration, parse_rfc3339};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, watch as signal};
use tokio::time::{Instant, sleep_until};

use self::derived::{EventReporter, of_document, of_site, of_stop};
use crate::http::request::{self, ListQuery, is_true};
use crate::http::server::RequestStop;
use crate::v1::changes::waiter;
use crate::{Api, Caller};
use driftless_control::authorization::check_reading_in;
use driftless_control::documents::DOCUMENTS_PER_READ;
use driftless_control::error::{ResourceName, StatusError};
use driftless_control::read_model::resolved_sites::every_site;
use driftless_control::read_model::sites::some_sites;
use driftless_control::selector::{FieldSelector, ListLabelSelector, SelectorError};
use driftless_control::stopped_rollouts;
use driftless_model::encode;
use driftless_model::meta::ListMeta;
use driftless_model::resources::event::KubernetesEvent;
use driftless_model::resources::table::{ResourceTable, ResourceTableRow, TableColumnDefinition};
use driftless_model::resources::watch_event::{ResourceWatchEvent, ResourceWatchEventType};

/// Maximum number of events per response. The newest are kept.
const EVENTS_MAX: usize = 500;
/// Maximum number of those events that report stopped rollouts.
const STOPS_MAX: usize = 250;
/// Maximum number of most recently changed resources that a list covers. Up to as many with conflicts are added.
const RESOURCES_MAX: usize = 250;
/// Maximum duration of a watch, after which clients reconnect.
const WATCH_MAX: Duration = Duration::from_secs(3_600);
/// Minimum interval at which a watch recomputes its events.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Field selectors that Kubernetes supports for events, each with its JSON pointer.
const FIELDS: &[(&str, &str)] = &[
    ("involvedObject.kind", KIND),
    ("involvedObject.namespace", "/involvedObject/namespace"),
    ("involvedObject.name", NAME),
    ("involvedObject.uid", "/involvedObject/uid"),
    ("involvedObject.apiVersion", "/involvedObject/apiVersion"),
    ("involvedObject.resourceVersion", "/involvedObject/resourceVersion"),
    ("involvedObject.fieldPath", "/involvedObject/fieldPath"),
    ("reason", "/reason"),
    ("reportingComponent", "/reportingComponent"),
    ("source", "/source/component"),
    ("type", "/type"),
    ("metadata.name", "/metadata/name"),
    ("metadata.namespace", "/metadata/namespace"),
];
const KIND: &str = "/involvedObject/kind";
const NAME: &str = "/involvedObject/name";

/// `GET /api/v1/events`.
pub(crate) async fn of_fleet(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    stop: Option<Extension<RequestStop>>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, StatusError> {
    list_or_watch(api, caller, None, stop, &headers, &uri).await
}

/// `GET /api/v1/namespaces/{namespace}/events`.
pub(crate) async fn of_namespace(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path(namespace): Path<String>,
    stop: Option<Extension<RequestStop>>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, StatusError> {
    list_or_watch(api, caller, Some(namespace), stop, &headers, &uri).await
}

/// `GET /api/v1/namespaces/{namespace}/events/{name}`.
pub(crate) async fn read(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path((namespace, name)): Path<(String, String)>,
    headers: HeaderMap,
) -> Result<Json<Value>, StatusError> {
    let selection = EventSelection::new(caller, Some(namespace), &ListQuery::default())?;
    let (_, events) = selection.events(&api).await?;
    let found = events.into_iter().find(|event| event.metadata.name == name);
    let missing = || StatusError::not_found(ResourceName { plural: "events", kind: "Event", name: &name });
    let event = found.ok_or_else(missing)?;
    Ok(Json(if request::wants_table(&headers) {
        table(&[event], json!({}), api.now_ms())
    } else {
        encode(&event)
    }))
}

async fn list_or_watch(
    api: Api,
    caller: Caller,
    namespace: Option<String>,
    stop: Option<Extension<RequestStop>>,
    headers: &HeaderMap,
    uri: &Uri,
) -> Result<Response, StatusError> {
    let query: ListQuery = request::query(uri)?;
    let selection = EventSelection::new(caller, namespace, &query)?;
    let as_table = request::wants_table(headers);
    if is_true(query.watch.as_deref()) {
        return watch(api, selection, &query, as_table, stop.map(|Extension(stop)| stop)).await;
    }
    let (position, events) = selection.events(&api).await?;
    let metadata = ListMeta::at_version(api.versions().format(position));
    let list = Json(if as_table {
        table(&events, metadata, api.now_ms())
    } else {
        json!({"kind": "EventList", "apiVersion": "v1", "metadata": metadata, "items": events})
    });
    Ok(api.warn_of_damage(&selection.caller, selection.namespace.as_deref(), None, list))
}

/// Caller, namespace and selectors of a request for events.
struct EventSelection {
    caller: Caller,
    namespace: Option<String>,
    labels: ListLabelSelector,
    fields: FieldSelector,
}

impl EventSelection {
    fn new(caller: Caller, namespace: Option<String>, query: &ListQuery) -> Result<Self, StatusError> {
        check_reading_in(&caller, namespace.as_deref())?;
        let refused = |error: SelectorError| StatusError::bad_request(error.to_string());
        Ok(Self {
            caller,
            namespace,
            labels: ListLabelSelector::parse(&query.label_selector).map_err(refused)?,
            fields: FieldSelector::parse_with(&query.field_selector, FIELDS).map_err(refused)?,
        })
    }

    /// Returns the newest matching events, oldest first, and the log position that they reflect.
    async fn events(&self, api: &Api) -> Result<(u64, Vec<KubernetesEvent>), StatusError> {
        let (position, documents) = self.documents(api).await?;
        let source =
            EventReporter { node: api.local().node.clone(), version: api.versions().format(position) };
        let mut events = Vec::new();
        for documents in documents.chunks(DOCUMENTS_PER_READ) {
            let (own, documents) = (api.clone(), documents.to_vec());
            let read = api.read(move |held| {
                let state = |document: Document| {
                    Ok(own
                        .damaged()
                        .skip(&document, held.get(&document).and_then(|_| held.state(&document)))?
                        .flatten()
                        .map(|state| (document, state)))
                };
                documents
                    .into_iter()
                    .map(state)
                    .collect::<Result<Vec<_>, driftless_core::store::StoreError>>()
            });
            for (document, state) in read.await?.map_err(StatusError::internal)?.into_iter().flatten() {
                events.extend(of_document(&document, &state, &source));
            }
        }
        events.extend(self.failures(api, &documents, &source).await?);
        events.retain(|event| self.matches(event));
        events.sort_by(|a, b| a.last_timestamp.cmp(&b.last_timestamp));
        // The events of failing sites are always newer, and must not displace that of the rollout that they stopped.
        let stops = self.stops(api, &source).await?;
        events.drain(..events.len().saturating_sub(EVENTS_MAX - stops.len()));
        events.extend(stops);
        events.sort_by(|a, b| a.last_timestamp.cmp(&b.last_timestamp));
        Ok((position, events))
    }

    fn matches(&self, event: &KubernetesEvent) -> bool {
        let event = encode(event);
        self.labels.matches(&event) && self.fields.matches(&event)
    }

    /// Returns the newest matching events of stopped rollouts: one for each `Rollout`, and one for its subject.
    async fn stops(&self, api: &Api, source: &EventReporter) -> Result<Vec<KubernetesEvent>, StatusError> {
        let may_read = |document: &Document| self.caller.may_read_document(api.local(), document).is_ok();
        let stops = stopped_rollouts::unresolved(api, self.namespace.as_deref()).await?;
        let events = stops.iter().filter(|stop| may_read(&stop.rollout.document)).flat_map(|stop| {
            let involved = stop.subject.iter().filter(|subject| may_read(&subject.document));
            involved.chain([&stop.rollout]).map(move |involved| of_stop(stop, involved, source))
        });
        Ok(events.filter(|event| self.matches(event)).take(STOPS_MAX).collect())
    }

    /// Returns the resource that the field selector names, or else the most recently changed resources and those with
    /// conflicts.
    async fn documents(&self, api: &Api) -> Result<(u64, Vec<Document>), StatusError> {
        let named = self.named();
        let namespace = self.namespace.clone();
        let is_ours = move |document: &Document| {
            namespace.as_deref().is_none_or(|namespace| namespace == document.namespace())
        };
        let found = api.read(move |held| {
            let documents: BTreeSet<Document> = match named {
                Some(document) => document.into_iter().collect(),
                None => {
                    let changed = held.last_changed(&listed_kinds(), usize::MAX).into_iter();
                    let changed = changed.map(|(_, document)| document).filter(&is_ours).take(RESOURCES_MAX);
                    let conflicted = held.conflicted().into_iter().filter(&is_ours).take(RESOURCES_MAX);
                    changed.chain(conflicted).collect()
                }
            };
            (held.position(), documents)
        });
        let (position, documents) = found.await?;
        let may_read = |document: &Document| self.caller.may_read_document(api.local(), document).is_ok();
        Ok((position, documents.into_iter().filter(may_read).collect()))
    }

    /// Returns the single resource that the field selector names: `None` if it names none, and `Some(None)` if no such
    /// resource can exist in this namespace.
    fn named(&self) -> Option<Option<Document>> {
        let (kind, name) = (self.fields.fixed(KIND)?, self.fields.fixed(NAME)?);
        let of_selector = self.fields.fixed("/involvedObject/namespace");
        let namespace = of_selector.or(self.namespace.as_deref()).unwrap_or_default();
        let is_here = self.namespace.as_deref().is_none_or(|here| here == namespace);
        let document = kind.parse().ok().and_then(|kind| Document::new(kind, namespace, name).ok());
        Some(document.filter(|_| is_here))
    }

    /// Returns events for sites that have failed, are unhealthy or have drift.
    async fn failures(
        &self,
        api: &Api,
        documents: &[Document],
        source: &EventReporter,
    ) -> Result<Vec<KubernetesEvent>, StatusError> {
        let mut sites = Vec::new();
        if self.named().is_some() {
            let named = documents.iter().filter(|document| document.kind() == Kind::Site).cloned();
            for site in api.undamaged_views(named.collect()).await? {
                let namespace = site.document.namespace().to_owned();
                sites.extend(some_sites(api, &namespace, vec![site]).await?);
            }
        } else {
            let namespace = self.namespace.clone();
            let names =
                api.read(move |held| held.names(Kind::Site, namespace.as_deref(), &Default::default()));
            let names = names.await?.into_iter().map(|site| site.namespace().to_owned());
            for namespace in names.collect::<BTreeSet<String>>() {
                sites.extend(every_site(api, &namespace).await?.values().cloned());
            }
        }
        sites.retain(|site| self.caller.may_read_document(api.local(), &site.facts.document).is_ok());
        Ok(sites.iter().flat_map(|site| of_site(site, api.now_ms(), source)).take(EVENTS_MAX).collect())
    }
}

/// Formats events as kubectl prints them.
fn table(events: &[KubernetesEvent], metadata: impl Serialize, now_ms: u64) -> Value {
    let columns = [
        ("Last Seen", 0),
        ("Type", 0),
        ("Reason", 0),
        ("Object", 0),
        ("Source", 1),
        ("Message", 0),
        ("First Seen", 1),
        ("Count", 1),
        ("Name", 1),
    ];
    let age = |time: &str| {
        parse_rfc3339(time).map_or("<unknown>".to_owned(), |ms| human_duration(now_ms.saturating_sub(ms)))
    };
    let row = |event: &KubernetesEvent| {
        let cells = [
            age(&event.last_timestamp),
            event.r#type.to_string(),
            event.reason.clone(),
            format!("{}/{}", event.involved_object.kind.to_lowercase(), event.involved_object.name),
            format!("{}, {}", event.source.component, event.source.host),
            event.message.clone(),
            age(&event.first_timestamp),
            event.count.to_string(),
            event.metadata.name.clone(),
        ];
        ResourceTableRow {
            cells: cells.map(Value::String).into(),
            object: encode(event),
            ..Default::default()
        }
    };
    let columns = columns.map(|(name, priority)| TableColumnDefinition::new(name, "string", priority));
    encode(&ResourceTable::new(metadata, columns.into(), events.iter().map(row).collect()))
}

/// Watch on Kubernetes events, which recomputes them after the replica changes and sends the new ones.
struct EventWatcher {
    api: Api,
    selection: EventSelection,
    changed: signal::Receiver<u64>,
    /// Names of the events that the client already has.
    known: BTreeSet<String>,
    lines: VecDeque<Bytes>,
    as_table: bool,
    ends_at: Instant,
    next_poll: Instant,
    stop: Option<RequestStop>,
    _permit: OwnedSemaphorePermit,
}

async fn watch(
    api: Api,
    selection: EventSelection,
    query: &ListQuery,
    as_table: bool,
    stop: Option<RequestStop>,
) -> Result<Response, StatusError> {
    let permit = waiter(&api)?;
    let changed = api.backend().positions();
    let changed_resources = changed_since(&api, &query.resource_version).await?;
    let (_, mut events) = selection.events(&api).await?;
    let known = changed_resources.map_or_else(BTreeSet::new, |changed_resources| {
        let is_known = |event: &KubernetesEvent| {
            let object = &event.involved_object;
            !changed_resources.contains(&(object.kind.clone(), object.name.clone()))
        };
        events.extract_if(.., |event| is_known(event)).map(|event| event.metadata.name).collect()
    });
    let lasts = query.timeout_seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs);
    let now = Instant::now();
    let mut watcher = EventWatcher {
        changed,
        known,
        lines: VecDeque::new(),
        as_table,
        ends_at: now + lasts.map_or(WATCH_MAX, |lasts| lasts.min(WATCH_MAX)),
        next_poll: now,
        stop,
        api,
        selection,
        _permit: permit,
    };
    watcher.announce(events);
    let lines = futures_util::stream::unfold(watcher, async |mut watcher| {
        let line = watcher.next().await?;
        Some((Ok::<_, std::convert::Infallible>(line), watcher))
    });
    Ok(([(header::CONTENT_TYPE, "application/json")], Body::from_stream(lines)).into_response())
}

/// Returns the kind and name of each resource that changed after `version`, or `None` if the client gave no version and
/// so needs all events.
async fn changed_since(api: &Api, version: &str) -> Result<Option<BTreeSet<(String, String)>>, StatusError> {
    let Some(since) = api.versions().parse(version)? else { return Ok(None) };
    let changed = api.read(move |held| {
        let changed = held.changed(since).map_err(|error| StatusError::expired(error.to_string()))?;
        Ok(changed.map(|document| (document.kind().name().to_owned(), document.name().to_owned())).collect())
    });
    changed.await?.map(Some)
}

impl EventWatcher {
    fn announce(&mut self, events: Vec<KubernetesEvent>) {
        for event in events {
            if self.known.insert(event.metadata.name.clone()) {
                let version =
                    ListMeta::at_version(event.metadata.resource_version.clone().unwrap_or_default());
                let object =
                    if self.as_table { table(&[event], version, self.api.now_ms()) } else { encode(&event) };
                self.push(ResourceWatchEventType::Added, object);
            }
        }
    }

    fn push(&mut self, kind: ResourceWatchEventType, object: Value) {
        self.lines.push_back(ResourceWatchEvent::line(kind, object).into());
    }

    /// Returns the next line, or `None` at the end of the watch.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(line) = self.lines.pop_front() {
                return Some(line);
            }
            tokio::select! {
                biased;
                () = sleep_until(self.ends_at) => return None,
                () = RequestStop::stopped(&mut self.stop) => return None,
                changed_resources = self.changed.changed() => changed_resources.ok()?,
            }
            tokio::select! {
                () = sleep_until(self.next_poll) => {}
                () = RequestStop::stopped(&mut self.stop) => return None,
            }
            self.next_poll = Instant::now() + POLL_INTERVAL;
            self.changed.mark_unchanged();
            let polled = match RequestStop::check(self.stop.as_ref()) {
                Ok(()) => self.selection.events(&self.api).await,
                Err(error) => Err(error),
            };
            match polled {
                Ok((_, events)) => self.announce(events),
                Err(error) => {
                    self.push(ResourceWatchEventType::Error, error.to_json());
                    self.ends_at = Instant::now();
                }
            }
        }
    }
}

/// Returns the kinds that a list covers unless it selects one resource: what operators write, and the fleet's keys.
/// Status reports would crowd those out, because nodes write them continuously.
fn listed_kinds() -> Vec<Kind> {
    let is_listed = |kind: &Kind| {
        let rules = kind.definition();
        (rules.api.writable && !kind.is_status_report()) || (rules.is_key_statement && kind.is_fleet_wide())
    };
    Kind::ALL.into_iter().filter(is_listed).collect()
}

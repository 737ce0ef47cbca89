//! Kubernetes-style create, update, patch and delete of resources.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts as _, Path, Request};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use driftless_control::error::StatusError;
use driftless_control::feed::Subject;
use driftless_control::feed::object::as_it_was;
use driftless_control::feed::{Need, after_write};
use driftless_control::impact::{check_together, limits_in};
use driftless_control::kinds::Served;
use driftless_control::read_model::statuses::can_move;
use driftless_control::write::blast_radius_limit::write_within;
use driftless_control::write::{UnknownFields, Wish, WriteOutcome, WriteRequest, warnings};
use driftless_core::name::{Document, Kind};
use serde_json::{Value, json};
use tracing::{Instrument as _, trace_span};

use super::body::{self, Parsed, YAML};
use super::list_json;
use super::options::{Options, check_deletion};
use crate::http;
use crate::http::request::{self, ListQuery, ResourcePath, Target, WriteQuery};
use crate::kubernetes::filter::Filter;
use crate::{Api, Caller};

type Answer = Result<Response, StatusError>;

const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";
const APPLY_PATCH: &str = "application/apply-patch+yaml";

/// Field manager of writes that the node makes itself, such as reverts.
const OWN_MANAGER: &str = "driftless";
/// Maximum number of names that a node tries for one `generateName`.
const GENERATED_NAMES_MAX: usize = 8;
/// Maximum length of the part of a generated name that the client chose, in bytes.
const GENERATED_BASE_BYTES_MAX: usize = 58;
/// Length of the random suffix of a generated name.
const GENERATED_CHARS: usize = 5;

/// Extracted parts of a mutating HTTP request.
pub(crate) struct Change {
    api: Api,
    path: ResourcePath,
    caller: Caller,
    query: WriteQuery,
    uri: Uri,
    headers: HeaderMap,
    /// Body of the request, which the handler reads.
    body: Body,
}

impl FromRequest<Api> for Change {
    type Rejection = StatusError;

    async fn from_request(request: Request, api: &Api) -> Result<Self, StatusError> {
        let (mut parts, body) = request.into_parts();
        let Path(path) = Path::from_request_parts(&mut parts, api)
            .await
            .map_err(|rejection| StatusError::bad_request(rejection.body_text()))?;
        let caller = parts.extensions.remove::<Caller>().ok_or_else(StatusError::unauthorized)?;
        let query = request::query(&parts.uri)?;
        Ok(Self { api: api.clone(), path, caller, query, uri: parts.uri, headers: parts.headers, body })
    }
}

impl Change {
    /// Parses and validates the write options. `kind` is their Kubernetes type.
    fn options(&self, kind: &str) -> Result<Options, StatusError> {
        Options::read(&self.uri, &self.headers, kind, request::media_type(&self.headers) == APPLY_PATCH)
    }

    /// Parses a body that contains a whole resource or delete options, as JSON or YAML.
    async fn resource(headers: &HeaderMap, raw: Body) -> Result<Parsed, StatusError> {
        let bytes = request::body(raw).await?;
        match request::media_type(headers) {
            "" | JSON => body::json(&bytes),
            YAML => body::yaml(&bytes),
            other => Err(StatusError::unsupported_media_type(other, &format!("{JSON}, {YAML}"))),
        }
    }
}

/// `POST` on a collection.
pub(crate) async fn create(change: Change) -> Answer {
    let options = change.options("CreateOptions")?;
    let Change { api, path, caller, query, headers, body, .. } = change;
    let mut target = path.target()?;
    let (mut resource, told) = options.accepted(Change::resource(&headers, body).await?)?;
    if !resource.is_object() {
        return Err(StatusError::bad_request("a resource is a map"));
    }
    let text = |pointer: &str| resource.pointer(pointer).and_then(Value::as_str).map(str::to_owned);
    if target.served.namespaced() && target.namespace.is_none() {
        target.namespace = Some(text("/metadata/namespace").unwrap_or_else(|| api.local().namespace.clone()));
    }
    let name = text("/metadata/name").unwrap_or_default();
    let base = text("/metadata/generateName").unwrap_or_default();
    if !name.is_empty() || base.is_empty() {
        let wish = Wish::Create(resource);
        let request = creation(&api, &target, &name, wish, caller, &query, &options).await?;
        return finish(&api, request, &query, told).await;
    }
    for _ in 1..GENERATED_NAMES_MAX {
        let name = generated(&base)?;
        resource["metadata"]["name"] = json!(name);
        let wish = Wish::Create(resource.clone());
        let request = creation(&api, &target, &name, wish, caller.clone(), &query, &options).await?;
        match finish(&api, request, &query, told.clone()).await {
            Err(error) if error.reason() == "AlreadyExists" => {}
            answer => return answer,
        }
    }
    Err(StatusError::not_yet(format!("all names that the node tried for {base:?} exist; try again")))
}

/// Builds the write request that creates a resource named `name`.
async fn creation(
    api: &Api,
    target: &Target,
    name: &str,
    wish: Wish,
    caller: Caller,
    query: &WriteQuery,
    options: &Options,
) -> Result<WriteRequest, StatusError> {
    let namespace = target.namespace.as_deref().unwrap_or_default();
    let document = Document::new(target.served.kind, namespace, name).map_err(|error| {
        let field = if name.is_empty() { "metadata.name is required".to_owned() } else { error.to_string() };
        let is_generated =
            matches!(&wish, Wish::Create(resource) if !resource["metadata"]["generateName"].is_null());
        let fields = ["metadata.generateName", "metadata.name"].into_iter().skip(usize::from(!is_generated));
        let cause =
            |name: &str| driftless_control::error::Cause { field: name.to_owned(), message: field.clone() };
        StatusError::invalid(target.named(name), fields.map(cause).collect())
    })?;
    options.request(api, document, wish, caller, query).await
}

/// Returns a name that begins with `base`, and ends with random letters and digits.
fn generated(base: &str) -> Result<String, StatusError> {
    // Without vowels and similar characters, as in Kubernetes.
    const CHARACTERS: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
    let mut random = [0; GENERATED_CHARS];
    getrandom::fill(&mut random).map_err(StatusError::internal)?;
    let end = random.map(|byte| char::from(CHARACTERS[usize::from(byte) % CHARACTERS.len()]));
    let mut name: String = base.chars().take(GENERATED_BASE_BYTES_MAX).collect();
    name.extend(end);
    Ok(name)
}

/// `PUT` on a resource.
pub(crate) async fn replace(change: Change) -> Answer {
    let options = change.options("UpdateOptions")?;
    let Change { api, path, caller, query, headers, body, .. } = change;
    let (_, document) = path.document(&api)?;
    let (resource, told) = options.accepted(Change::resource(&headers, body).await?)?;
    let request = options.request(&api, document, Wish::Replace(resource), caller, &query).await?;
    finish(&api, request, &query, told).await
}

/// `PATCH` on a resource.
pub(crate) async fn patch(change: Change) -> Answer {
    let media_type = request::media_type(&change.headers).to_owned();
    if ![MERGE_PATCH, JSON_PATCH, APPLY_PATCH].contains(&media_type.as_str()) {
        let accepted = format!("{MERGE_PATCH}, {JSON_PATCH}, {APPLY_PATCH}");
        return Err(StatusError::unsupported_media_type(&media_type, &accepted));
    }
    let options = change.options("PatchOptions")?;
    let Change { api, path, caller, query, body, .. } = change;
    let (_, document) = path.document(&api)?;
    let bytes = request::body(body).await?;
    let parsed = if media_type == APPLY_PATCH { body::yaml(&bytes)? } else { body::json(&bytes)? };
    let (patch, told) = options.accepted(parsed)?;
    let wish = match media_type.as_str() {
        MERGE_PATCH => Wish::Merge(patch),
        JSON_PATCH => Wish::JsonPatch(patch),
        _ => Wish::Apply { config: patch, is_forced: options.is_forced },
    };
    let request = options.request(&api, document, wish, caller, &query).await?;
    finish(&api, request, &query, told).await
}

/// `DELETE` on a resource. Responds with a `Status` that carries the uid, which kubectl uses to wait for the deletion.
///
/// If finalizers block the deletion, the response is the resource marked for deletion.
pub(crate) async fn delete(change: Change) -> Answer {
    let options = change.options("DeleteOptions")?;
    let Change { api, path, caller, mut query, headers, body, .. } = change;
    let (target, document) = path.document(&api)?;
    let given = Change::resource(&headers, body).await?.value;
    check_deletion(&given)?;
    let text = |pointer: &str| given.pointer(pointer).and_then(Value::as_str);
    query.dry_run_also(&given["dryRun"]);
    let mut request = options.request(&api, document, Wish::Delete, caller, &query).await?;
    request.uid = text("/preconditions/uid").map(str::to_owned);
    let version = text("/preconditions/resourceVersion").unwrap_or_default();
    request.version = api.position_read(&request.document, version)?;
    let document = request.document.clone();
    let is_dry_run = request.dry_run;
    let outcome = write_within(&api, request, query.max_sites()?).await?;
    if !outcome.deleted {
        return answer(&api, outcome, is_dry_run, vec![], None).await;
    }
    let deleted = Json(json!({
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Success",
        "details": {
            "name": document.name(),
            "group": crate::GROUP,
            "kind": target.served.plural,
            "uid": outcome.view.resource["metadata"]["uid"],
        },
    }));
    let said = warnings::of_resource(&document, &Value::Null, None, &outcome.warnings, None);
    Ok(http::warnings::with(deleted.into_response(), &said))
}

/// `DELETE` on a collection: deletes the resources that the selectors match, one at a time.
///
/// The response lists the deleted resources. The operation is not atomic: an error aborts it and leaves the rest in
/// place.
pub(crate) async fn delete_collection(change: Change) -> Answer {
    let options = change.options("DeleteOptions")?;
    let Change { api, path, caller, mut query, uri, headers, body } = change;
    let selection: ListQuery = request::query(&uri)?;
    let given = Change::resource(&headers, body).await?.value;
    check_deletion(&given)?;
    query.dry_run_also(&given["dryRun"]);
    let asked = query.max_sites()?;
    let target = path.target()?;
    let kind = target.served.kind;
    let namespace = target.namespace.clone().unwrap_or_default();
    caller
        .may_write_kind(api.local(), kind, &namespace)
        .and_then(|()| target.served.may_be_written())
        .map_err(|why| StatusError::forbidden(target.named(""), &why))?;
    let filter = Filter::new(&api, caller.clone(), &target, &selection)?;
    let feed = api.feed(Subject::Documents(kind));
    feed.catch_up(&api, Need::Documents).await?;
    let selected: Vec<Document> = {
        let changes = feed.changes();
        let objects = changes.objects(None).filter(|object| filter.selects(object.selectable()));
        objects
            .filter_map(|object| Document::new(kind, &object.name.namespace, &object.name.name).ok())
            .collect()
    };
    let limits = limits_in(&api, &namespace, asked).await?;
    if limits.allowed(0).is_some() && can_move(kind, Kind::Site) {
        let planned = selected.iter().map(|document| (document.clone(), None)).collect();
        check_together(&api, &namespace, planned, limits).await?;
    }
    let mut deleted = vec![];
    for document in selected {
        let request = options.request(&api, document, Wish::Delete, caller.clone(), &query).await?;
        match write_within(&api, request, asked).await {
            Ok(outcome) => deleted.push(as_it_was(&api, &outcome.view)),
            // Another client deleted it first.
            Err(error) if error.reason() == "NotFound" => {}
            Err(error) => return Err(error),
        }
    }
    feed.catch_up(&api, Need::Documents).await?;
    let version = api.feeds().versions().format(feed.changes().last());
    let answer = Json(list_json(kind, json!({"resourceVersion": version}), deleted));
    Ok(api.warn_of_damage(&caller, Some(&namespace), Some(kind), answer))
}

/// Performs the write and responds with the resource. `body_warnings` are added as `Warning` headers.
async fn finish(api: &Api, request: WriteRequest, query: &WriteQuery, told: Vec<String>) -> Answer {
    let is_dry_run = request.dry_run;
    let outcome = write_within(api, request, query.max_sites()?).await?;
    answer(api, outcome, is_dry_run, told, query.ignore_warning).await
}

async fn answer(
    api: &Api,
    outcome: WriteOutcome,
    is_dry_run: bool,
    told: Vec<String>,
    ignored: Option<warnings::WarningCode>,
) -> Answer {
    let WriteOutcome { view, created, warnings, .. } = outcome;
    let after = after_write(api, &view, is_dry_run).instrument(trace_span!("answer")).await?;
    let mut said =
        warnings::of_resource(&view.document, &view.resource, after.status.as_deref(), &warnings, ignored);
    said.extend(told);
    let code = if created { StatusCode::CREATED } else { StatusCode::OK };
    let answer = (code, [(header::CONTENT_TYPE, JSON)], after.text).into_response();
    Ok(http::warnings::with(answer, &said))
}

impl Options {
    /// Applies the `fieldValidation` policy to duplicate keys, and returns the body's content and any warnings.
    fn accepted(&self, parsed: Parsed) -> Result<(Value, Vec<String>), StatusError> {
        let Parsed { value, duplicates } = parsed;
        if !value.is_object() && !value.is_array() {
            return Err(StatusError::bad_request("the body is neither a map nor a list"));
        }
        let told: Vec<String> = duplicates.iter().map(|path| format!("duplicate field {path:?}")).collect();
        match self.unknown_fields {
            UnknownFields::Refused if !told.is_empty() => {
                Err(StatusError::bad_request(format!("strict decoding error: {}", told.join(", "))))
            }
            UnknownFields::Dropped => Ok((value, vec![])),
            _ => Ok((value, told)),
        }
    }

    async fn request(
        &self,
        api: &Api,
        document: Document,
        wish: Wish,
        caller: Caller,
        query: &WriteQuery,
    ) -> Result<WriteRequest, StatusError> {
        let request = new_write(api, document, wish, caller, query).await?;
        Ok(WriteRequest { manager: self.manager.clone(), unknown_fields: self.unknown_fields, ..request })
    }
}

/// Builds a write request, after checking that the caller may write the document on this node.
pub(crate) async fn new_write(
    api: &Api,
    document: Document,
    wish: Wish,
    caller: Caller,
    query: &WriteQuery,
) -> Result<WriteRequest, StatusError> {
    let named = driftless_control::error::named(&document);
    Served::by_kind(document.kind()).may_be_written().map_err(|why| StatusError::forbidden(named, &why))?;
    if let Err(mut why) = caller.may_write_document(api.local(), &document) {
        if api.local().site.is_some() && !document.is_site_written() {
            why = format!("{why}; {}", hub_hint(api).await?);
        }
        return Err(StatusError::forbidden(named, &why));
    }
    Ok(WriteRequest {
        document,
        wish,
        caller,
        reason: query.reason.clone(),
        batch: query.batch()?,
        time_ms: api.now_ms(),
        manager: OWN_MANAGER.to_owned(),
        unknown_fields: UnknownFields::Invalid,
        version: None,
        uid: None,
        dry_run: query.dry_run()?,
        is_within_bounds: false,
    })
}

/// Returns a hint to write on a hub instead. It names no kubeconfig context, because the caller may have none for a
/// hub.
async fn hub_hint(api: &Api) -> Result<String, StatusError> {
    let hubs = api.read(|held| held.names(Kind::Hub, None, &BTreeMap::new())).await?;
    let names: Vec<&str> = hubs.iter().map(Document::name).collect();
    let hub = if names.is_empty() { "a hub".to_owned() } else { format!("the hub {}", names.join(" or ")) };
    Ok(format!(
        "write it at {hub}, where `driftless kubeconfig --user NAME --role operator` makes a kubeconfig"
    ))
}

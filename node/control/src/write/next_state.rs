//! Computes the next state of a resource by applying a request to the form that clients see.
//!
//! It then updates field ownership, and converts the result to the stored form.

use driftless_core::replica::{PlannedResource, View, merge_patch};
use driftless_core::schema;
use driftless_fleet::node_replica::NodeReplica;
use driftless_fleet::rollout::keep_status;
use driftless_format::time::rfc3339;
use serde_json::{Value, json};

use super::metadata_rules::{self, normalized};
use super::{
    UnknownFields, WriteOperation, WriteRequest, causes, json_patch, refusal, with_identity, written_part,
};
use crate::Control;
use crate::error::{StatusCause, StatusError, named};
use crate::metadata;
use crate::ownership::{ApplyParams, Ownership};
use crate::resource_version;

/// State of a document after a planned write.
#[derive(Debug, Clone)]
pub(super) enum NextState {
    /// The document becomes this resource.
    Resource(Box<PlannedResource>),
    /// The document is deleted. Contains its last state, in stored form.
    Gone(Value),
}

/// Computes the state that a request leads to, and warnings about the request.
pub(super) fn next(
    control: &Control,
    held: &NodeReplica,
    request: &WriteRequest,
    before: Option<&View>,
) -> Result<(NextState, Vec<String>), StatusError> {
    let document = &request.document;
    let now = rfc3339(request.time_ms / 1_000 * 1_000);
    let (mut live, known) = before.map(|view| metadata::to_served_with_ownership(&view.resource)).unzip();
    let known = known.unwrap_or_default();
    // Render `managedFields` only for requests that can refer to it, because it is as large as the resource.
    let sees_managers = match &request.operation {
        WriteOperation::Merge(patch) => patch.pointer("/metadata/managedFields").is_some(),
        WriteOperation::JsonPatch(_) => true,
        WriteOperation::Create(_)
        | WriteOperation::Replace(_)
        | WriteOperation::Apply { .. }
        | WriteOperation::Delete => false,
    };
    if let Some(live) = live.as_mut().filter(|_| sees_managers) {
        metadata::show_managers(live, &known);
    }
    let (mut resource, owners) = match (&request.operation, before, &live) {
        (WriteOperation::Delete, Some(before), Some(live)) => {
            return Ok((deleted(before, live, &known, &now)?, vec![]));
        }
        (WriteOperation::Apply { config, is_forced }, _, live) => {
            let mut owners = known.clone();
            let live = before.zip(live.as_ref());
            let resource = applied(request, live, &mut owners, (config, *is_forced), &now, control)?;
            (resource, Some(owners))
        }
        (WriteOperation::Create(resource) | WriteOperation::Replace(resource), ..) => {
            (resource.clone(), None)
        }
        (WriteOperation::Merge(patch), Some(_), Some(live)) => {
            let mut resource = live.clone();
            merge_patch(&mut resource, patch);
            (resource, None)
        }
        (WriteOperation::JsonPatch(patch), Some(before), Some(live)) => {
            (patched(control, before, live, patch)?, None)
        }
        (WriteOperation::Delete | WriteOperation::Merge(_) | WriteOperation::JsonPatch(_), ..) => {
            return Err(StatusError::not_found(named(document)));
        }
    };
    if let (Some(before), Some(live)) = (before, &live) {
        let uid = &resource["metadata"]["uid"];
        let is_patch = matches!(request.operation, WriteOperation::Merge(_) | WriteOperation::JsonPatch(_));
        if is_patch && !uid.is_null() && *uid != live["metadata"]["uid"] {
            let message = format!("Invalid value: {uid}: field is immutable");
            let cause = StatusCause { field: "metadata.uid".to_owned(), message };
            return Err(StatusError::invalid(named(document), vec![cause]));
        }
        check_identity(control, before, live, &resource)?;
    }
    let managed = resource.pointer_mut("/metadata/managedFields").map(Value::take);
    let mut resource = normalized(with_identity(document, written_part(document, resource)?));
    let warnings = without_unknown(request, before, &mut resource)?;
    metadata_rules::check(document, live.as_ref(), &resource)?;
    if let Some(mark) = live.as_ref().and_then(|live| live.pointer("/metadata/deletionTimestamp")) {
        resource["metadata"]["deletionTimestamp"] = mark.clone();
    }
    let owners = owners.unwrap_or_else(|| {
        let mut owners = sent_owners(managed.as_ref()).unwrap_or(known);
        owners.update(live.as_ref(), &resource, &request.manager, &now);
        owners
    });
    let is_marked = resource["metadata"]["deletionTimestamp"].is_string();
    let has_finalizers = resource["metadata"]["finalizers"].is_array();
    let mut resource = metadata::to_stored(resource, &owners, before.map(|view| &*view.resource));
    if is_marked && !has_finalizers {
        return Ok((NextState::Gone(resource), warnings));
    }
    if let Some(error) = keep_status(held, document, before, &mut resource).map_err(StatusError::internal)? {
        return Err(StatusError::invalid(named(document), causes(vec![error])));
    }
    let planned = match (&request.operation, before) {
        (WriteOperation::Merge(named) | WriteOperation::Apply { config: named, .. }, Some(before)) => {
            PlannedResource::patched(before, named.clone(), resource)
        }
        _ => PlannedResource::new(document, before, resource),
    };
    let planned = planned.map_err(|error| refusal(document, error))?;
    Ok((NextState::Resource(Box::new(planned)), warnings))
}

/// Plans a deletion, or sets `deletionTimestamp` if finalizers block it.
fn deleted(before: &View, live: &Value, owners: &Ownership, now: &str) -> Result<NextState, StatusError> {
    let metadata = &live["metadata"];
    if !metadata["finalizers"].is_array() {
        return Ok(NextState::Gone((*before.resource).clone()));
    }
    let mut marked = live.clone();
    if !metadata["deletionTimestamp"].is_string() {
        marked["metadata"]["deletionTimestamp"] = json!(now);
    }
    let marked = metadata::to_stored(marked, owners, Some(&before.resource));
    let planned = PlannedResource::patched(before, json!({}), marked);
    planned
        .map(|planned| NextState::Resource(Box::new(planned)))
        .map_err(|error| refusal(&before.document, error))
}

/// Performs a server-side apply, and returns the resulting resource.
fn applied(
    request: &WriteRequest,
    live: Option<(&View, &Value)>,
    owners: &mut Ownership,
    (config, is_forced): (&Value, bool),
    now: &str,
    control: &Control,
) -> Result<Value, StatusError> {
    let document = &request.document;
    for field in ["/apiVersion", "/kind", "/metadata/name"] {
        if !config.pointer(field).is_some_and(Value::is_string) {
            return Err(StatusError::bad_request(format!("{field} is required in an apply patch")));
        }
    }
    if config.pointer("/metadata/managedFields").is_some_and(|fields| !fields.is_null()) {
        return Err(StatusError::bad_request("metadata.managedFields must be nil"));
    }
    if let Some((before, live)) = live {
        check_identity(control, before, live, config)?;
    }
    let config = normalized(with_identity(document, written_part(document, config.clone())?));
    let live = live.map(|(_, live)| live);
    let applied = ApplyParams { config: &config, manager: &request.manager, is_forced, now };
    owners.apply(live, applied).map_err(|conflicts| StatusError::apply_conflict(&conflicts))
}

/// Applies a JSON Patch. If the patch mentions a `resourceVersion` that is still current, the patched resource shows
/// that version, so that a `test` on it passes.
fn patched(control: &Control, before: &View, live: &Value, patch: &Value) -> Result<Value, StatusError> {
    const VERSION: &str = "/metadata/resourceVersion";
    let named_versions =
        patch.as_array().into_iter().flatten().filter(|operation| operation["path"] == VERSION);
    let is_present = |version: &&str| matches!(control.position_read(&before.document, version), Ok(Some(at)) if at == before.version);
    let version = named_versions.filter_map(|operation| operation["value"].as_str()).find(is_present);
    let version = version.map_or_else(|| control.versions().format(before.version), str::to_owned);
    let mut live = live.clone();
    live["metadata"]["resourceVersion"] = json!(version);
    json_patch::apply(&live, patch).map_err(|error| match error {
        json_patch::PatchError::Malformed(_) => StatusError::bad_request(error.to_string()),
        _ => {
            let cause = StatusCause { field: String::new(), message: error.to_string() };
            StatusError::invalid(named(&before.document), vec![cause])
        }
    })
}

/// Enforces the `uid` and `resourceVersion` preconditions in a submitted resource.
fn check_identity(
    control: &Control,
    before: &View,
    live: &Value,
    resource: &Value,
) -> Result<(), StatusError> {
    let text = |field: &str| resource["metadata"][field].as_str().unwrap_or_default();
    let conflict = || StatusError::conflict(named(&before.document));
    if !text("uid").is_empty() && live["metadata"]["uid"] != text("uid") {
        return Err(conflict());
    }
    match control.position_read(&before.document, text("resourceVersion")) {
        Ok(version) if version.is_none_or(|version| version == before.version) => Ok(()),
        Ok(_) => Err(conflict()),
        // A version from another node cannot be compared, but the content hash in `selfLink` can.
        Err(error) if error.reason() == "Expired" => match text("selfLink").rsplit_once('#') {
            Some((_, content)) if content == resource_version::content_hash(&before.resource) => Ok(()),
            _ => Err(conflict()),
        },
        Err(error) => Err(error),
    }
}

/// Parses the `managedFields` that a client sent, if any. `[]` or `[{}]` clears all ownership.
fn sent_owners(sent: Option<&Value>) -> Option<Ownership> {
    let sent = sent.filter(|sent| !sent.is_null())?;
    if *sent == json!([]) || *sent == json!([{}]) {
        return Some(Ownership::default());
    }
    Ownership::from_json(sent).filter(|owners| *owners != Ownership::default())
}

/// Handles fields that are not in the kind's schema as the request's `fieldValidation` says, and returns warnings about
/// them.
fn without_unknown(
    request: &WriteRequest,
    before: Option<&View>,
    resource: &mut Value,
) -> Result<Vec<String>, StatusError> {
    if request.unknown_fields == UnknownFields::Invalid {
        return Ok(vec![]);
    }
    let before = before.map(|view| &*view.resource);
    let unknown = schema::take_unknown(request.document.kind().name(), before, resource);
    let unknown: Vec<String> = unknown.into_iter().map(|field| format!("unknown field {field:?}")).collect();
    match request.unknown_fields {
        UnknownFields::Refused if !unknown.is_empty() => {
            Err(StatusError::bad_request(format!("strict decoding error: {}", unknown.join(", "))))
        }
        UnknownFields::Warned => Ok(unknown),
        _ => Ok(vec![]),
    }
}

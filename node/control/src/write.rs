//! Write path: turns a client's request into one change of the replica, or an error.
//!
//! Each request is planned against the current state, and the plan is written only if that state is unchanged. A
//! rejected write stages nothing.

pub mod blast_radius_limit;
pub mod enforcement;
pub mod json_patch;
mod metadata_rules;
mod next_state;
mod older_sites;
pub mod plan;
pub mod site_limits;
pub mod warnings;

use std::collections::BTreeMap;

use driftless_core::event::{BatchId, NOTE_BYTES_MAX};
use driftless_core::name::Document;
use driftless_core::replica::{View, WriteError};
use driftless_core::schema::{self, FieldError};
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_fleet::{catch_up, own_revocation};
use serde_json::{Value, json};

use crate::documents::views;
use crate::error::named;
use crate::error::{ResourceName, StatusCause, StatusError};
use crate::threads::blocking;
use crate::{Control, GROUP_VERSION};
use driftless_identity::caller::Caller;
use plan::WritePlan;

/// Server-managed metadata fields, which are ignored when clients send them.
const SERVER_METADATA: [&str; 8] = [
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "managedFields",
    "selfLink",
];

/// Write operation that a client requests.
#[derive(Debug, Clone)]
pub enum WriteOperation {
    /// Create the document with this content.
    Create(Value),
    /// Replace the document by this content.
    Replace(Value),
    /// Apply a merge patch (RFC 7396).
    Merge(Value),
    /// Apply a JSON patch (RFC 6902).
    JsonPatch(Value),
    /// Server-side apply of a configuration. The document need not exist.
    Apply {
        /// The fields that the field manager wants to own.
        config: Value,
        /// Whether to take over fields that other managers own.
        is_forced: bool,
    },
    /// Delete the document.
    Delete,
}

/// How to handle fields that are not in a kind's schema (Kubernetes `fieldValidation`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownFields {
    /// Reject the request with 422 (the default).
    Invalid,
    /// Reject the request with 400 (`Strict`).
    Refused,
    /// Drop the fields silently (`Ignore`).
    Dropped,
    /// Drop the fields and list them in warnings (`Warn`).
    Warned,
}

/// Authorised request to write one document.
#[derive(Debug, Clone)]
pub struct WriteRequest {
    /// The document to write.
    pub document: Document,
    /// The change to make.
    pub operation: WriteOperation,
    /// The authenticated client.
    pub caller: Caller,
    /// The reason to record in the history.
    pub reason: String,
    /// Id of the command that this write is part of.
    pub batch: Option<BatchId>,
    /// Time of the write, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Name of the client's field manager.
    pub manager: String,
    /// How to treat fields that the kind does not have.
    pub unknown_fields: UnknownFields,
    /// Precondition of a deletion: the log position at which the client read the document.
    pub version: Option<u64>,
    /// Precondition of a deletion: the uid (incarnation) that the client expects.
    pub uid: Option<String>,
    /// Whether to validate and preview the write without storing it.
    pub dry_run: bool,
    /// Whether the caller of the write path checks the override against enforced paths itself, at all sites that it
    /// could apply to, so that planning skips that check.
    pub is_within_bounds: bool,
}

/// Result of a write.
#[derive(Debug, Clone)]
pub struct WriteOutcome {
    /// The resource after the write or dry run; for a deletion, its last state.
    pub view: View,
    /// Whether the document is new.
    pub created: bool,
    /// Whether the document was deleted. False while finalizers block the deletion.
    pub deleted: bool,
    /// Warnings about effects on sites, as far as these were computed.
    pub warnings: Vec<String>,
}

/// Plans and stages a write in a single command on the writer thread, so that no other write can interleave.
pub fn write(
    control: &Control,
    held: &mut NodeReplica,
    request: WriteRequest,
) -> Result<WriteOutcome, StatusError> {
    WritePlan::new(control, held, request)?.write(control, held)
}

/// Appends `words` to a reason, truncating the reason so that the result fits the size limit.
pub fn reason_with(reason: &str, words: &str) -> String {
    let available = NOTE_BYTES_MAX.saturating_sub(words.len() + 1);
    let kept = (0..=available.min(reason.len())).rfind(|end| reason.is_char_boundary(*end)).unwrap_or(0);
    format!("{} {words}", &reason[..kept]).trim_start().to_owned()
}

/// Checks that this node accepts writes and that they would take effect.
///
/// A node that just joined serves requests before it has received its own enrolment. A restored node first
/// has to catch up. Both conditions end by themselves, so the node asks the client to try again.
pub fn check_may_write(held: &NodeReplica) -> Result<(), StatusError> {
    if let Some(why) = own_revocation::hub_block_reason(held).map_err(StatusError::internal)? {
        return Err(StatusError::node_revoked(why));
    }
    if let Some(why) = catch_up::write_block_reason(held).map_err(StatusError::internal)? {
        return Err(StatusError::not_yet(why));
    }
    if held.authority().is_enrolled(&held.author()) {
        return Ok(());
    }
    Err(StatusError::not_yet(
        "this node does not yet hold its enrolment, so its writes would have no effect. The first contact with a hub \
         brings the enrolment: try again in a moment (`driftless peers` shows the link). Nothing was changed",
    ))
}

fn invalid(named: ResourceName<'_>, causes: Vec<StatusCause>) -> StatusError {
    StatusError::invalid(named, causes)
}

/// Converts validation errors to the causes of a `Status`.
pub fn causes(errors: Vec<FieldError>) -> Vec<StatusCause> {
    errors.into_iter().map(|error| StatusCause { field: error.field, message: error.message }).collect()
}

/// Returns the part of a resource that clients may write.
///
/// It drops server-managed metadata, and the status of kinds that operators write. It also checks that the kind, name
/// and namespace in the content match `document`.
fn written_part(document: &Document, mut resource: Value) -> Result<Value, StatusError> {
    let Some(fields) = resource.as_object_mut() else {
        return Err(StatusError::bad_request("a resource is a JSON object"));
    };
    for (key, expected) in [("apiVersion", GROUP_VERSION), ("kind", document.kind().name())] {
        match fields.remove(key) {
            None => {}
            Some(Value::String(found)) if found == expected => {}
            Some(found) => {
                return Err(StatusError::bad_request(format!(
                    "{key} is {found}, the path says {expected:?}"
                )));
            }
        }
    }
    if !document.is_site_written() {
        fields.remove("status");
    }
    if let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) {
        for key in SERVER_METADATA {
            metadata.remove(key);
        }
        for (key, expected) in [("name", document.name()), ("namespace", document.namespace())] {
            match metadata.remove(key) {
                None => {}
                Some(Value::String(found)) if found == expected => {}
                Some(found) => {
                    return Err(StatusError::bad_request(format!(
                        "metadata.{key} is {found}, the path says {expected:?}; names cannot change"
                    )));
                }
            }
        }
    }
    Ok(resource)
}

/// Fills in the identity of planned resources, and validates them as a write would.
///
/// Fields of a newer version are accepted if the plan leaves them unchanged.
pub async fn planned_resources(
    control: &Control,
    planned: Vec<(Document, Value)>,
) -> Result<Vec<(Document, Value)>, StatusError> {
    let documents = planned.iter().map(|(document, _)| document.clone()).collect();
    let current: BTreeMap<Document, View> =
        views(control, documents).await?.into_iter().map(|view| (view.document.clone(), view)).collect();
    let check = move |(document, resource): (Document, Value)| {
        let resource = with_identity(&document, resource);
        let before = current.get(&document).map(|view| &*view.resource);
        schema::validate_change(document.kind().name(), document.name(), before, &resource)
            .map_err(|errors| invalid(named(&document), causes(errors)))?;
        Ok((document, resource))
    };
    blocking(move || planned.into_iter().map(check).collect()).await?
}

/// Sets the kind, name and namespace of a resource to those of its document.
pub fn with_identity(document: &Document, mut resource: Value) -> Value {
    resource["apiVersion"] = json!(GROUP_VERSION);
    resource["kind"] = json!(document.kind().name());
    if !resource["metadata"].is_object() {
        resource["metadata"] = json!({});
    }
    resource["metadata"]["name"] = json!(document.name());
    if !document.namespace().is_empty() {
        resource["metadata"]["namespace"] = json!(document.namespace());
    }
    resource
}

/// Converts an error of the replica to an error of the API.
pub fn refusal(document: &Document, error: WriteError) -> StatusError {
    let named = named(document);
    let whole = |message: String| invalid(named, vec![StatusCause { field: String::new(), message }]);
    match error {
        WriteError::AlreadyExists(_) => StatusError::already_exists(named),
        WriteError::NotFound(_) => StatusError::not_found(named),
        WriteError::VersionMismatch { .. } => StatusError::conflict(named),
        WriteError::Forbidden(_) | WriteError::UnknownAuthor(_) => {
            StatusError::forbidden(named, &error.to_string())
        }
        WriteError::Invalid { errors, .. } => invalid(named, causes(errors)),
        WriteError::Exhausted(_) => whole(error.to_string()),
        WriteError::Forked => StatusError::unavailable(error.to_string()),
        WriteError::Flatten(error) => whole(error.to_string()),
        WriteError::Checkpoint(error) => whole(error.to_string()),
        WriteError::TooLarge { .. } => StatusError::too_large(&error.to_string()),
        WriteError::Store(StoreError::NoRoom(no_room)) => {
            StatusError::insufficient_storage(no_room.to_string())
        }
        WriteError::Store(error) => StatusError::internal(error),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::name::Kind;
    use driftless_core::store::LowDiskSpace;

    use super::*;

    #[test]
    fn node_side_failures_map_to_server_errors() {
        let document = Document::new(Kind::Profile, "acme", "store-base").unwrap();
        let no_room = LowDiskSpace { dir: "/data".into(), free_bytes: 1, reserve_bytes: 2 };
        let told = |error| refusal(&document, error).to_json();
        let full = told(WriteError::Store(StoreError::NoRoom(no_room)));
        assert_eq!((&full["code"], full["message"].to_string().contains("/data")), (&json!(507), true));
        let forked = told(WriteError::Forked);
        assert_eq!((&forked["code"], forked["message"].to_string().contains("copy")), (&json!(503), true));
    }
}

//! Writes of entries and logs. Each request is one transaction of the store.

use axum::Json;
use axum::body::Body;
use axum::extract::Extension;
use axum::http::{HeaderMap, HeaderName, Uri, header};
use driftless_control::error::StatusError;
use driftless_core::replica::merge_patch;
use driftless_format::time::parse_duration;
use driftless_store::{Error, Receipt, Store, Table, Transaction, Version};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::messages::{EntryWriteResponse, TransactionOperation, TransactionRequest};
use super::{SiteRequest, table_of};
use crate::http::request;
use crate::http::server::RequestStop;
use crate::v1::changes::{wait, wait_for, waiter};

/// Maximum number of operations in a transaction.
const OPERATIONS_MAX: usize = 1_024;
const JSON: &str = "application/json";

type EntryWriteResult = Result<Json<EntryWriteResponse>, StatusError>;
type OptionalStop = Option<Extension<RequestStop>>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EntryWriteQuery {
    #[serde(default)]
    reason: String,
    wait_for_peer: Option<String>,
    dry_run: Option<String>,
}

/// Creates or replaces an entry.
pub(crate) async fn put(
    site: SiteRequest,
    stop: OptionalStop,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> EntryWriteResult {
    let (key, value) = (site.path.key.clone(), json(&headers, body, JSON).await?);
    write_entry(&site, stop, &uri, &headers, TransactionOperation::Put { key, value }).await
}

/// Applies a JSON merge patch to an entry.
pub(crate) async fn patch(
    site: SiteRequest,
    stop: OptionalStop,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> EntryWriteResult {
    let (key, value) = (site.path.key.clone(), json(&headers, body, "application/merge-patch+json").await?);
    write_entry(&site, stop, &uri, &headers, TransactionOperation::Patch { key, value }).await
}

/// Deletes an entry.
pub(crate) async fn delete(
    site: SiteRequest,
    stop: OptionalStop,
    uri: Uri,
    headers: HeaderMap,
) -> EntryWriteResult {
    write_entry(&site, stop, &uri, &headers, TransactionOperation::Delete { key: site.path.key.clone() })
        .await
}

/// Appends an event to a log.
pub(crate) async fn append(
    site: SiteRequest,
    stop: OptionalStop,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> EntryWriteResult {
    let event: Value = json(&headers, body, JSON).await?;
    let (space, log) = (site.path.space.clone(), site.path.log.clone());
    commit(&site, stop, &uri, move |store, reason| store.space(&space).log(&log).append(&event, reason)).await
}

/// Runs the operations of a transaction in their order.
pub(crate) async fn transact(
    site: SiteRequest,
    stop: OptionalStop,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> EntryWriteResult {
    let TransactionRequest { reason, operations } = json(&headers, body, JSON).await?;
    if operations.len() > OPERATIONS_MAX {
        return Err(StatusError::too_large(&format!(
            "a transaction has at most {OPERATIONS_MAX} operations"
        )));
    }
    let first =
        operations.first().ok_or_else(|| StatusError::bad_request("operations: the list is empty"))?;
    let space = space_of(first.key()).to_owned();
    if let Some(other) = operations.iter().find(|operation| space_of(operation.key()) != space) {
        let message =
            format!("a transaction is limited to one space, and {:?} is not in {space:?}", other.key());
        return Err(StatusError::bad_request(message));
    }
    commit(&site, stop, &uri, move |store, default_reason| {
        let committed = store.space(&space).transact(reason.as_deref().unwrap_or(default_reason), |tx| {
            operations.iter().try_for_each(|operation| execute(store, tx, operation))
        });
        Ok(committed?.receipt)
    })
    .await
}

/// Writes one entry, if the request's preconditions hold.
async fn write_entry(
    site: &SiteRequest,
    stop: OptionalStop,
    uri: &Uri,
    headers: &HeaderMap,
    operation: TransactionOperation,
) -> EntryWriteResult {
    let preconditions = Preconditions::of(headers);
    commit(site, stop, uri, move |store, reason| {
        let full_key = operation.key();
        if preconditions == Preconditions::default() && table_of(store, full_key).is_none() {
            return write_outside_tables(store, &operation, reason);
        }
        let (table, key) = table_entry(store, full_key)?;
        let committed = store.space(space_of(full_key)).transact(reason, |tx| {
            if !preconditions.hold(tx.version(&table, key)?) {
                return Err(Error::VersionMismatch(full_key.to_owned()));
            }
            execute(store, tx, &operation)
        });
        Ok(committed?.receipt)
    })
    .await
}

/// Runs a write, and waits for a peer's acknowledgement if the request asks for one.
async fn commit(
    site: &SiteRequest,
    stop: OptionalStop,
    uri: &Uri,
    write: impl FnOnce(&Store, &str) -> Result<Receipt, Error> + Send + 'static,
) -> EntryWriteResult {
    let EntryWriteQuery { reason, wait_for_peer, dry_run } = request::query(uri)?;
    if dry_run.is_some() {
        return Err(StatusError::bad_request("dryRun: entries have no dry run"));
    }
    if let Some(text) = wait_for_peer.as_ref().filter(|text| parse_duration(text).is_none()) {
        return Err(StatusError::bad_request(format!("waitForPeer: {text:?} is not a duration such as 5s")));
    }
    // An error response guarantees that nothing changed, so acquire the permit before the write.
    let permit = wait_for_peer.is_some().then(|| waiter(&site.api)).transpose()?;
    let timeout = wait(wait_for_peer.as_deref(), 0)?;
    let (store, receipt) = site.with_store(move |store| Ok((store.clone(), write(store, &reason)?))).await?;
    let mut replicated = false;
    if permit.is_some() {
        let acknowledged = async { replicated = store.wait_for_async(&receipt, timeout).await.is_ok() };
        // The write stays valid even if its credential is revoked during the wait.
        let _ = wait_for(acknowledged, timeout, stop).await;
    }
    Ok(Json(EntryWriteResponse { replicated }))
}

fn execute(store: &Store, tx: &mut Transaction<'_>, operation: &TransactionOperation) -> Result<(), Error> {
    let entry = || table_entry(store, operation.key());
    match operation {
        TransactionOperation::Expect { version, .. } => {
            let version: Option<Version> = version.as_deref().map(str::parse).transpose()?;
            entry().and_then(|(table, key)| tx.expect(&table, key, version))
        }
        TransactionOperation::Create { value, .. } => {
            entry().and_then(|(table, key)| tx.create(&table, key, value))
        }
        TransactionOperation::Put { value, .. } => {
            entry().and_then(|(table, key)| tx.put(&table, key, value))
        }
        TransactionOperation::Patch { value, .. } => {
            entry().and_then(|(table, key)| tx.update(&table, key, |stored| merge_patch(stored, value)))
        }
        TransactionOperation::Delete { .. } => entry().and_then(|(table, key)| tx.delete(&table, key)),
        TransactionOperation::Add { path, value, .. } => {
            entry().and_then(|(table, key)| tx.add(&table, key, path, *value))
        }
        TransactionOperation::Append { key, value } => {
            let (space, log) = key.split_once('/').unwrap_or((key, ""));
            tx.append(&store.space(space).log(log), value)
        }
    }
}

/// Writes an entry with a key of the form `SPACE/KEY`, which transactions cannot address.
fn write_outside_tables(
    store: &Store,
    operation: &TransactionOperation,
    reason: &str,
) -> Result<Receipt, Error> {
    match operation {
        TransactionOperation::Put { key, value } => store.put(key, value, reason)?,
        TransactionOperation::Patch { key, value } => {
            store.update(key, reason, |stored| merge_patch(stored, value))?
        }
        TransactionOperation::Delete { key } => store.delete(key, reason)?,
        other => unreachable!("no route writes {other:?} alone"),
    }
    store.receipt()
}

fn table_entry<'k>(store: &Store, key: &'k str) -> Result<(Table<Value>, &'k str), Error> {
    table_of(store, key).ok_or_else(|| Error::Parse {
        text: key.chars().take(80).collect(),
        expected: "key of the form SPACE/TABLE/KEY, which transactions and preconditions need",
    })
}

fn space_of(key: &str) -> &str {
    key.split_once('/').map_or(key, |(space, _)| space)
}

/// Parses a JSON body whose content type is `media_type`, `application/json` or absent.
async fn json<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Body,
    media_type: &str,
) -> Result<T, StatusError> {
    let bytes = request::body(body).await?;
    let found = request::media_type(headers);
    if !["", JSON, media_type].contains(&found) {
        return Err(StatusError::unsupported_media_type(found, media_type));
    }
    serde_json::from_slice(&bytes)
        .map_err(|error| StatusError::bad_request(format!("body is invalid: {error}")))
}

/// The entity tags of `If-Match` and `If-None-Match`: RFC 9110, section 13.1.
#[derive(Default, PartialEq)]
struct Preconditions {
    one_of: Vec<String>,
    none_of: Vec<String>,
}

impl Preconditions {
    fn of(headers: &HeaderMap) -> Self {
        let tags = |name: HeaderName| {
            let values =
                headers.get_all(name).into_iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
            let tags = |value: &str| {
                value.split(',').map(|tag| tag.trim().trim_matches('"').to_owned()).collect::<Vec<_>>()
            };
            values.flat_map(|value| tags(&value)).collect()
        };
        Self { one_of: tags(header::IF_MATCH), none_of: tags(header::IF_NONE_MATCH) }
    }

    fn hold(&self, version: Option<Version>) -> bool {
        let matches = |tag: &String| version.is_some_and(|version| tag == "*" || *tag == version.to_string());
        (self.one_of.is_empty() || self.one_of.iter().any(matches)) && !self.none_of.iter().any(matches)
    }
}

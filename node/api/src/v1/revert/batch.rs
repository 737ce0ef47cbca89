//! Reverts a whole command: all writes by one author that share a [`Batch`](driftless_core::event::Batch).
//!
//! The node first plans every revert and counts the sites that they affect together. A missing permission or an
//! exceeded limit rejects them all. It then writes them newest first, so that references to deleted resources are
//! short-lived. Batches are not indexed, so finding the members costs one scan of the logs.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_control::as_of::each_page;
use driftless_control::error::StatusError;
use driftless_control::impact::{check_together, limits_in};
use driftless_control::read_model::statuses::affects_status;
use driftless_control::write::{WriteOperation, WriteRequest, reason_with};
use driftless_core::event::Event;
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::{HistoryEntry, whole_writes};
use driftless_model::v1::provenance::WriteAtPath;
use driftless_model::v1::revert::{BatchRevertResponse, RevertResponse};
use serde_json::Value;

use super::{apply_revert, empty_response};
use crate::http::request::WriteQuery;
use crate::kubernetes::resources::writes::new_write;
use crate::{Api, Caller};

/// Maximum number of reverts per command on the writer thread.
const REVERTS_PER_COMMAND: usize = 64;

/// The revert of one write.
#[derive(Clone)]
struct RevertStep {
    event: Arc<Event>,
    request: WriteRequest,
    is_forced: bool,
}

/// Reverts the batch of an event. The response has an item for each write.
pub(super) async fn revert(
    api: &Api,
    caller: &Caller,
    named: Arc<Event>,
    query: &WriteQuery,
    is_forced: bool,
) -> Result<BatchRevertResponse, StatusError> {
    let mut steps = vec![];
    for event in members(api, named).await? {
        let request =
            new_write(api, event.header().document.clone(), WriteOperation::Delete, caller.clone(), query)
                .await?;
        steps.push(RevertStep { event, request: WriteRequest { dry_run: true, ..request }, is_forced });
    }
    let mut items = run(api, &steps).await?;
    if force_through_batch(&mut steps, &items) {
        items = run(api, &steps).await?;
    }
    let sites = count_sites(api, &mut steps, &items, query).await?;
    let is_dry_run = query.dry_run()?;
    if !is_dry_run {
        steps.iter_mut().for_each(|step| step.request.dry_run = false);
        items = run(api, &steps).await?;
        for item in &mut items {
            (item.before, item.after) = (None, None);
        }
    }
    Ok(BatchRevertResponse { items: Some(items), sites, dry_run: is_dry_run, ..Default::default() })
}

/// Finds the effective writes in an event's batch, newest first. An event without a batch is the only member.
async fn members(api: &Api, named: Arc<Event>) -> Result<Vec<Arc<Event>>, StatusError> {
    let own = named.header();
    let is_member = |entry: &HistoryEntry| {
        let header = entry.event.header();
        let is_same_command = own.batch().is_some() && (header.batch(), &header.by) == (own.batch(), &own.by);
        entry.effect.is_effective()
            && (entry.event.id() == named.id() || is_same_command && header.chain.author == own.chain.author)
    };
    let scopes: Vec<Scope> = match own.batch() {
        Some(_) => api.read(|held| held.scopes().cloned().collect()).await?,
        None => vec![own.document.scope()],
    };
    let mut found = vec![];
    for scope in &scopes {
        each_page(api, scope, |entries| {
            found.extend(whole_writes(entries).into_iter().filter(is_member).map(|entry| entry.event));
            Ok(())
        })
        .await?;
    }
    found.sort_by_key(|event| Reverse((event.header().time_ms, event.header().author_seq)));
    Ok(found)
}

/// Executes the steps in chunks. A rejected step yields an item with `refused`, and does not stop the others.
async fn run(api: &Api, steps: &[RevertStep]) -> Result<Vec<RevertResponse>, StatusError> {
    let mut items = Vec::with_capacity(steps.len());
    for chunk in steps.chunks(REVERTS_PER_COMMAND) {
        let (own, turn) = (api.clone(), chunk.to_vec());
        let taken = api.write(move |held| {
            let take = |RevertStep { event, request, is_forced }| {
                apply_revert(&own, held, &event, request, is_forced).or_else(|error| refused(&event, error))
            };
            turn.into_iter().map(take).collect::<Result<Vec<_>, _>>()
        });
        items.extend(taken.await??);
    }
    Ok(items)
}

/// Converts a client error into a result item. A server error (5xx) is passed on and fails the request.
fn refused(event: &Event, error: StatusError) -> Result<RevertResponse, StatusError> {
    if error.code().is_server_error() {
        return Err(error);
    }
    Ok(RevertResponse { refused: Some(error.message().to_owned()), ..empty_response(event) })
}

/// Marks as forced the steps whose values were overwritten only by later writes of the same batch. Returns whether
/// there were any.
fn force_through_batch(steps: &mut [RevertStep], items: &[RevertResponse]) -> bool {
    let mut later: BTreeMap<Document, Vec<&str>> = BTreeMap::new();
    let mut is_any = false;
    for (step, item) in steps.iter_mut().zip(items) {
        let later = later.entry(step.request.document.clone()).or_default();
        let is_of_batch = |left: &WriteAtPath| later.contains(&left.write.event.as_str());
        if !step.is_forced && !item.left.is_empty() && item.left.iter().all(is_of_batch) {
            (step.is_forced, is_any) = (true, true);
        }
        later.push(&item.reverts);
    }
    is_any
}

/// Counts the sites that the planned reverts affect, and enforces the limits. Permission to exceed a limit is recorded
/// in each revert's reason.
async fn count_sites(
    api: &Api,
    steps: &mut [RevertStep],
    items: &[RevertResponse],
    query: &WriteQuery,
) -> Result<usize, StatusError> {
    let mut planned: BTreeMap<String, BTreeMap<Document, Option<Value>>> = BTreeMap::new();
    for (step, item) in steps.iter().zip(items).filter(|(_, item)| !item.changed.is_empty()) {
        let document = &step.request.document;
        if affects_status(document.kind(), Kind::Site) {
            let after = item.after.clone().filter(Value::is_object);
            planned.entry(document.namespace().to_owned()).or_default().insert(document.clone(), after);
        }
    }
    let mut sites = 0;
    for (namespace, planned) in planned {
        let limits = limits_in(api, &namespace, query.max_sites()?).await?;
        let (limits, changed) =
            check_together(api, &namespace, planned.into_iter().collect(), limits).await?;
        sites += changed;
        let Some(words) = limits.record() else { continue };
        for step in steps.iter_mut().filter(|step| step.request.document.namespace() == namespace) {
            step.request.reason = reason_with(&step.request.reason, &words);
        }
    }
    Ok(sites)
}

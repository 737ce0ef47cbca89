//! Time travel (`?at=`): resources, resolutions and explanations as of a past time.
//!
//! A point in time is an RFC 3339 timestamp, a duration before now, or an event id, which means the time from which
//! that event counts. The node reconstructs the past state by replaying its events up to that time, by their authors'
//! clocks; see [`driftless_core::replica::as_of`]. Logs are read page by page, and replayed on blocking threads.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::{Document, Scope};
use driftless_core::replica::{HistoryEntry, counts_from};
use driftless_fleet::inputs::{HistoryCompacted, PastDocuments};
use driftless_format::time::{parse_duration, parse_rfc3339, rfc3339};

use crate::Control;
use crate::error::StatusError;
use crate::threads::blocking;
use crate::trace::{ChangeName, find};

/// Number of log bytes per read on the writer thread.
pub(crate) const PAGE_BYTES: usize = 256 << 10;
/// Maximum size of the events of one scope that a time-travel query keeps in memory, in bytes.
const HISTORY_BYTES_MAX: usize = 64 << 20;
/// Estimated size of an event without its operations, in bytes.
const HEADER_BYTES: usize = 512;
/// Minimum length of an event id prefix, in hex digits.
const EVENT_CHARS_MIN: usize = 8;

/// Parses a timestamp, a duration before now or an event id into Unix milliseconds. Times are displayed in whole
/// seconds, so a timestamp without a fraction means the end of that second.
pub async fn moment(control: &Control, name: &str, text: &str) -> Result<u64, StatusError> {
    if let Some(time_ms) = end_of_second(text) {
        return Ok(time_ms);
    }
    if text.len() >= EVENT_CHARS_MIN && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let event = find(control, &ChangeName::Event(text.to_owned())).await?.event;
        let id = event.id();
        let document = event.header().document.clone();
        let history =
            control.read(move |held| held.history(&document)).await?.map_err(StatusError::internal)?;
        return Ok(counts_from(&history, &id).unwrap_or(event.header().time_ms));
    }
    match parse_duration(text) {
        Some(ago_ms) => Ok(control.now_ms().saturating_sub(ago_ms)),
        None => Err(StatusError::bad_request(format!(
            "{name}: {text:?} is not a time such as 2026-11-25T14:00:00Z, a duration before now such as 2h, or an event id"
        ))),
    }
}

/// Parses an optional `at` parameter into Unix milliseconds.
pub async fn moment_of(control: &Control, text: Option<&str>) -> Result<Option<u64>, StatusError> {
    match text.filter(|text| !text.is_empty()) {
        Some(text) => moment(control, "at", text).await.map(Some),
        None => Ok(None),
    }
}

fn end_of_second(text: &str) -> Option<u64> {
    let time_ms = parse_rfc3339(text)?;
    Some(if text.contains('.') { time_ms } else { time_ms / 1_000 * 1_000 + 999 })
}

/// Returns these documents as of a time.
pub async fn documents(
    control: &Control,
    wanted: BTreeSet<Document>,
    time_ms: u64,
) -> Result<PastDocuments, StatusError> {
    let scopes: BTreeSet<Scope> = wanted.iter().map(Document::scope).collect();
    collect(control, scopes, move |document| wanted.contains(document), time_ms).await
}

/// Reconstructs the documents in `scopes` that `wanted` accepts, as of `time_ms`.
pub async fn collect(
    control: &Control,
    scopes: BTreeSet<Scope>,
    wanted: impl Fn(&Document) -> bool,
    time_ms: u64,
) -> Result<PastDocuments, StatusError> {
    let mut past = PastDocuments::new(time_ms);
    for scope in scopes {
        let mut histories: BTreeMap<Document, Vec<HistoryEntry>> = BTreeMap::new();
        let mut bytes = 0;
        each_page(control, &scope, |entries| {
            for entry in entries.into_iter().filter(|entry| wanted(&entry.event.header().document)) {
                bytes += HEADER_BYTES + entry.event.encoded_operations().len();
                if bytes > HISTORY_BYTES_MAX {
                    return Err(too_much(&scope));
                }
                histories.entry(entry.event.header().document.clone()).or_default().push(entry);
            }
            Ok(())
        })
        .await?;
        past = blocking(move || {
            let add = |(document, history): (Document, Vec<HistoryEntry>)| past.add(document, &history);
            histories.into_iter().try_for_each(add).map(|()| past)
        })
        .await?
        .map_err(StatusError::internal)?;
    }
    Ok(past)
}

/// Calls `take` with all events of a scope in log order, one page at a time. The events of one write are never split
/// across pages.
pub async fn each_page(
    control: &Control,
    scope: &Scope,
    mut take: impl FnMut(Vec<HistoryEntry>) -> Result<(), StatusError>,
) -> Result<(), StatusError> {
    let mut after = 0;
    loop {
        let requested = scope.clone();
        let read = control.read(move |held| held.events(&requested, after, PAGE_BYTES)).await?;
        let read = read.map_err(StatusError::internal)?;
        take(read.entries)?;
        if read.end {
            return Ok(());
        }
        after = read.next;
    }
}

/// Returns the 410 error for a state that was compacted, with the time at which the document's history begins.
pub fn gone(forgotten: &HistoryCompacted) -> StatusError {
    let document = &forgotten.document;
    StatusError::expired(format!(
        "the state of {} {:?} at that time is gone: its history begins at {}, because a checkpoint replaced \
         the site's earlier events",
        document.kind(),
        document.name(),
        rfc3339(forgotten.since_ms),
    ))
}

fn too_much(scope: &Scope) -> StatusError {
    StatusError::too_large(&format!(
        "the history of {scope} takes more than {} MiB; ask about one resource",
        HISTORY_BYTES_MAX >> 20
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_without_fraction_means_end_of_second() {
        assert_eq!(end_of_second("2023-11-14T22:13:20Z"), Some(1_700_000_000_999));
        assert_eq!(end_of_second("2023-11-14T22:13:20.250Z"), Some(1_700_000_000_250));
        assert_eq!(end_of_second("3f9c2b7a10de"), None);
    }
}

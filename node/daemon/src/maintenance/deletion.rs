//! Completion of pending deletions at a hub: see [`driftless_fleet::deletion`].
//!
//! Normally the write that removes the last finalizer also deletes the document. Only concurrent writes at partitioned
//! hubs can leave a document marked for deletion without finalizers. Every hub scans all documents for these once, and
//! then each changed one. If two hubs complete the same deletion, there is no conflict.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, Replica, WriteError};
use driftless_core::store::StoreError;
use driftless_fleet::clock::now_ms;
use driftless_fleet::deletion::is_due;
use driftless_fleet::follower::ChangeCursor;

use crate::Runtime;

/// Interval between two scans for deletions to complete.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of documents read per scan, which delays requests by a few milliseconds at most.
const DOCUMENTS_PER_SCAN: usize = 256;

/// Completes deletions whose finalizers are gone, for as long as the hub runs.
pub(crate) async fn watch(runtime: Runtime) {
    let by = runtime.identity().principal().to_string();
    let mut marks = DeletionScanner::default();
    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        let mut turn = std::mem::take(&mut marks);
        let looked = runtime.owner.read_async(move |node| (turn.scan(&node.replica), turn)).await;
        let Ok((due, turn)) = looked else { return };
        marks = turn;
        let due = due.unwrap_or_else(|error| {
            tracing::warn!(%error, "the node could not scan for pending deletions");
            vec![]
        });
        for document in due {
            let by = by.clone();
            let completed =
                runtime.owner.write_async(move |node| complete(&mut node.replica, &document, &by)).await;
            match completed {
                // A hub may not write documents that only their site can write.
                Ok(Ok(()) | Err(WriteError::Forbidden(_))) => {}
                Ok(Err(error)) => tracing::warn!(%error, "the node could not complete a deletion"),
                Err(_) => return,
            }
        }
    }
}

/// Queue of changed documents that have not yet been checked for a deletion to complete.
#[derive(Debug, Default)]
struct DeletionScanner {
    open: BTreeSet<Document>,
    follower: ChangeCursor,
}

impl DeletionScanner {
    /// Reads some changed documents, and returns those whose deletion is to be completed.
    fn scan(&mut self, replica: &Replica) -> Result<Vec<Document>, StoreError> {
        match self.follower.poll(replica).documents {
            Some(changed) => {
                self.open.extend(changed.filter(|document| can_have_finalizers(document.kind())).cloned());
            }
            None => {
                let all = Kind::ALL
                    .into_iter()
                    .filter(|kind| can_have_finalizers(*kind))
                    .flat_map(|kind| replica.names(kind, None, &BTreeMap::new()));
                self.open = all.collect();
            }
        }
        let mut due = vec![];
        for _ in 0..DOCUMENTS_PER_SCAN {
            let Some(document) = self.open.pop_first() else { break };
            match replica.get(&document) {
                Err(error @ StoreError::Damaged { key: Some(_), .. }) => {
                    tracing::error!(%document, %error, "the node cannot tell whether a damaged document is to be deleted");
                }
                view => due.extend(view?.filter(|view| is_due(&view.resource)).map(|_| document)),
            }
        }
        Ok(due)
    }
}

/// Deletes a document if it is still marked for deletion and has no finalizers.
fn complete(replica: &mut Replica, document: &Document, by: &str) -> Result<(), WriteError> {
    if !replica.get(document)?.is_some_and(|view| is_due(&view.resource)) {
        return Ok(());
    }
    let write = DocumentWrite::new(document.clone(), ChangeRequest::Delete, by, now_ms());
    replica.write(write.because("the last finalizer is gone")).map(drop)
}

/// Returns whether clients write a kind, because only they set finalizers.
fn can_have_finalizers(kind: Kind) -> bool {
    kind.definition().api.writable
}

//! Revocation notices, which prove to a node that its key was revoked even though peers refuse it a session.
//!
//! The refusing node sends only the revocation, signed by the fleet's authority, on a separate stream, and then closes
//! the connection. Nodes of the first release do not accept this stream, and learn only the close reason.
//!
//! ```text
//! notice = length of a record, 4 bytes big-endian | record | …
//! ```

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use driftless_core::ids::Author;
use driftless_fleet::own_revocation;
use driftless_sync::proto::Reason;
use tokio::time::{Instant, timeout};

use crate::Runtime;

/// Maximum size of a notice in bytes. The revocation of a hub that wrote to 10,000 sites needs a tenth of this.
const NOTICE_BYTES_MAX: usize = 8 << 20;
/// Time limit for sending a notice; nodes of earlier versions never accept one.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum time between two notices to one key, because each costs a search of the fleet's log.
const NOTICE_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Maximum number of keys with a recent notice.
const REMEMBERED_MAX: usize = 1_024;

/// Rate limiter for revocation notices: when each key last received one. The entry for this node's own key is when it
/// last requested one.
#[derive(Debug, Default)]
pub(crate) struct Notices(Mutex<BTreeMap<Author, Instant>>);

impl Notices {
    /// Returns whether the rate limit allows a notice for `key` now, and if so records it as sent.
    fn is_due(&self, key: &Author) -> bool {
        let mut given = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        given.retain(|_, at| at.elapsed() < NOTICE_INTERVAL_MIN);
        if given.contains_key(key) || given.len() >= REMEMBERED_MAX {
            return false;
        }
        given.insert(*key, Instant::now());
        true
    }
}

/// Sends a refused peer the signed revocation of its key, if it was refused as revoked or decommissioned.
pub(crate) async fn send(runtime: &Runtime, connection: &quinn::Connection, key: Author, why: &Reason) {
    if !matches!(why, Reason::Revoked | Reason::Decommissioned) || !runtime.notices().is_due(&key) {
        return;
    }
    let proof = runtime.owner.read_async(move |node| node.replica.proof_of_revocation(&key)).await;
    let records = match proof {
        // The key was revoked together with its site, so there is no separate record to send.
        Ok(Ok(records)) if records.is_empty() => return,
        Ok(Ok(records)) => records,
        Ok(Err(error)) => {
            return tracing::warn!(%error, "the revocation of a node's key cannot be read, so the node does not get it");
        }
        Err(_) => return,
    };
    let given = timeout(NOTICE_TIMEOUT, async {
        let mut stream = connection.open_uni().await?;
        for record in &records {
            let length = u32::try_from(record.len()).expect("a record is bounded");
            stream.write_all(&length.to_be_bytes()).await?;
            stream.write_all(record).await?;
        }
        // A newly opened stream can always be finished.
        let _ = stream.finish();
        // The peer closes the connection once it has read everything.
        connection.closed().await;
        Ok::<_, quinn::WriteError>(())
    });
    if !matches!(given.await, Ok(Ok(()))) {
        tracing::debug!(%key, "a revoked node did not acknowledge the revocation of its key");
    }
}

/// Redials immediately after a peer claimed that this node's key is revoked, so that the next refusal delivers the
/// proof.
pub(crate) fn request(runtime: &Runtime) {
    if runtime.notices().is_due(&runtime.identity().author()) {
        runtime.redial_now();
    }
}

/// Waits for a revocation notice for this node's key on a connection, and stores it if it is valid.
pub(crate) async fn receive(runtime: &Runtime, connection: &quinn::Connection) {
    let Ok(stream) = connection.accept_uni().await else { return };
    // The box keeps the task of an idle link small.
    Box::pin(store_if_valid(runtime, connection, stream)).await;
}

async fn store_if_valid(runtime: &Runtime, connection: &quinn::Connection, mut stream: quinn::RecvStream) {
    let Ok(Ok(bytes)) = timeout(NOTICE_TIMEOUT, stream.read_to_end(NOTICE_BYTES_MAX)).await else { return };
    let Some(records) = records(&bytes) else { return };
    let taken = runtime
        .owner
        .write_async(move |node| own_revocation::record_revocation(&mut node.replica, &records))
        .await;
    match taken {
        Ok(Ok(true)) => {
            tracing::error!(
                "this node's key was revoked, so its writes have no effect; `driftless status` says more"
            );
            connection.close(0u32.into(), b"understood");
        }
        Ok(Ok(false)) => tracing::warn!("a peer claims without proof that this node's key was revoked"),
        // The writer thread logs why it stopped.
        Ok(Err(_)) | Err(_) => {}
    }
}

fn records(mut bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut records = vec![];
    while !bytes.is_empty() {
        let (length, rest) = bytes.split_first_chunk()?;
        let (record, rest) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        records.push(record.to_vec());
        bytes = rest;
    }
    Some(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_notice_is_rejected() {
        let whole = [&[0, 0, 0, 2, 7, 8][..], &[0, 0, 0, 0], &[0, 0, 0, 1, 9]].concat();
        assert_eq!(records(&whole), Some(vec![vec![7, 8], vec![], vec![9]]));
        for end in [1, 3, 5, 7, 11, 14] {
            assert_eq!(records(&whole[..end]), None, "{end}");
        }
        assert_eq!(records(&[]), Some(vec![]));
    }
}

//! The content of releases: charts, manifests and images, as files beside a node's replica.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`blobs`] | keeps files under their digest, within a limit and per-namespace quotas |
//! | [`oci`] | reads what an image's index or manifest names |
//! | [`release`] | reads a `Release` |
//! | [`plan`] | decides what stays and what is missing |
//! | [`registry`] | keeps the repositories of a hub, and reads releases as repositories |
//! | [`signatures`] | checks who signed the images of a release |
//! | [`transfer`] | carries blobs over a stream, without filling the link's queue |
//!
//! This crate opens no socket and reads no replica. A daemon brings it streams, releases and the wall clock.

pub mod blobs;
mod digest;
pub mod oci;
pub mod plan;
pub mod registry;
pub mod release;
pub mod signatures;
pub mod transfer;

use std::sync::Arc;

use tokio::sync::{Semaphore, watch};

pub use digest::{BlobId, Digest, DigestError, Hasher};

/// Most reads for peers and clients at a time. A thousand peers that wait for one hash would take all threads of the runtime.
const READS_MAX: usize = 16;

/// The content of one node, which its tasks and its API share.
#[derive(Debug)]
pub struct Content {
    /// The files.
    pub blobs: Arc<blobs::Blobs>,
    /// How much of each release the node holds, as of its last plan; `None` before the first.
    pub holdings: watch::Sender<Option<Arc<Vec<plan::Holding>>>>,
    /// What clients have pushed to the hubs.
    pub repositories: Arc<registry::Repositories>,
    /// Bytes of blobs on links.
    pub traffic: transfer::Traffic,
    reads: Semaphore,
}

impl Content {
    /// Takes an open store, for which no plan exists yet, and reads the repositories in its directory.
    pub fn open(blobs: blobs::Blobs) -> std::io::Result<Self> {
        let blobs = Arc::new(blobs);
        Ok(Self {
            repositories: Arc::new(registry::Repositories::open(Arc::clone(&blobs))?),
            blobs,
            holdings: watch::Sender::default(),
            traffic: transfer::Traffic::default(),
            reads: Semaphore::new(READS_MAX),
        })
    }

    /// Runs a read for a peer or a client, once it has its turn.
    pub async fn read<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let _turn = self.reads.acquire().await;
        on_disk(work).await
    }
}

/// Runs work with files on a thread that may wait for the disk. A panic of the work goes on in the caller.
pub async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime ends, and drops the caller too.
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;

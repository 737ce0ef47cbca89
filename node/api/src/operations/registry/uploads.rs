//! The uploads that clients have begun. A restart ends them, and so does an hour without a request.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use axum::http::StatusCode;
use driftless_content::blobs::Upload;
use driftless_content::registry::Name;
use driftless_identity::quota::{Share, Shares};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::error::Error;

/// Most uploads of one namespace that wait for their next request.
const WAITING_MAX: usize = 1_024;
/// Most pushes of one namespace that run at a time. Each buffers some 300 KiB.
const RUNNING_MAX: usize = 512;
/// Most pushed manifests that the hub holds in memory at a time. Further ones wait on disk.
const MANIFESTS_PARSED_MAX: usize = 4;
/// Time after which an upload without a request ends, in milliseconds.
const IDLE_MS_MAX: u64 = 3_600_000;

/// The unfinished pushes of a hub.
pub(in crate::operations) struct Uploads {
    /// The uploads that wait for their next request, by repository and id, each with the time of its last one.
    waiting: Mutex<BTreeMap<(Name, String), (Upload, u64)>>,
    running: Shares<String>,
    parsing: Semaphore,
}

impl Default for Uploads {
    fn default() -> Self {
        Self {
            waiting: Mutex::default(),
            running: Shares::new(RUNNING_MAX),
            parsing: Semaphore::new(MANIFESTS_PARSED_MAX),
        }
    }
}

impl Uploads {
    /// Ends idle uploads, which frees their share of the quota.
    pub(in crate::operations) fn expire(&self, now_ms: u64) {
        let mut all = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, last_ms)| now_ms.saturating_sub(*last_ms) < IDLE_MS_MAX);
    }

    /// Takes one of a namespace's slots for running requests.
    pub(super) fn run(&self, namespace: &str) -> Result<Share<String>, Error> {
        self.running.take(namespace.to_owned(), "pushes").ok_or_else(|| {
            let why = format!("the namespace has {RUNNING_MAX} running pushes");
            Error::new(StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS", why)
        })
    }

    /// Waits for a turn to hold a manifest in memory.
    pub(super) async fn parse(&self) -> SemaphorePermit<'_> {
        self.parsing.acquire().await.expect("the semaphore is never closed")
    }

    /// Ends idle uploads, and returns the id for a further one.
    pub(super) fn admit(&self, namespace: &str, now_ms: u64) -> Result<String, Error> {
        self.expire(now_ms);
        let all = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if all.keys().filter(|(name, _)| name.namespace == namespace).count() >= WAITING_MAX {
            let why = format!("the namespace has {WAITING_MAX} unfinished uploads");
            return Err(Error::new(StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS", why));
        }
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(crate::StatusError::internal)?;
        Ok(format!("{:032x}", u128::from_be_bytes(id)))
    }

    /// Lets an upload wait for its next request.
    pub(super) fn put(&self, name: &Name, id: &str, upload: Upload, now_ms: u64) {
        self.waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert((name.clone(), id.to_owned()), (upload, now_ms));
    }

    /// Takes an upload for one request. Other requests do not find it meanwhile.
    pub(super) fn take(&self, name: &Name, id: &str) -> Result<Upload, Error> {
        let found = self
            .waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&(name.clone(), id.to_owned()));
        let unknown =
            || Error::unknown("BLOB_UPLOAD_UNKNOWN", "the upload has ended, or is busy; begin it again");
        found.map(|(upload, _)| upload).ok_or_else(unknown)
    }
}

//! In-progress registry uploads. They are discarded on restart, or after an hour without a request.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use axum::http::StatusCode;
use driftless_content::blobs::Upload;
use driftless_content::registry::RepositoryName;
use driftless_identity::quota::{KeyedQuota, QuotaPermit};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::error::Error;

/// Maximum number of uploads per namespace that are waiting for their next request.
const WAITING_MAX: usize = 1_024;
/// Maximum number of concurrent push requests per namespace. Each buffers about 300 KiB.
const RUNNING_MAX: usize = 512;
/// Maximum number of pushed manifests in memory at a time. Further ones wait on disk.
const MANIFESTS_PARSED_MAX: usize = 4;
/// Idle timeout of an upload, in milliseconds.
const IDLE_MS_MAX: u64 = 3_600_000;

/// The unfinished pushes of a hub.
pub(crate) struct Uploads {
    /// Uploads that are waiting for their next request, by repository and id, each with the time of its last request.
    waiting: Mutex<BTreeMap<(RepositoryName, String), (Upload, u64)>>,
    running: KeyedQuota<String>,
    parsing: Semaphore,
}

impl Default for Uploads {
    fn default() -> Self {
        Self {
            waiting: Mutex::default(),
            running: KeyedQuota::new(RUNNING_MAX),
            parsing: Semaphore::new(MANIFESTS_PARSED_MAX),
        }
    }
}

impl Uploads {
    /// Ends idle uploads, which frees their share of the quota.
    pub(crate) fn expire(&self, now_ms: u64) {
        let mut all = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, last_ms)| now_ms.saturating_sub(*last_ms) < IDLE_MS_MAX);
    }

    /// Acquires one of a namespace's slots for concurrent push requests.
    pub(super) fn run(&self, namespace: &str) -> Result<QuotaPermit<String>, Error> {
        self.running.take(namespace.to_owned(), "pushes").ok_or_else(|| {
            let why = format!("the namespace has {RUNNING_MAX} running pushes");
            Error::new(StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS", why)
        })
    }

    /// Acquires a permit to load a manifest into memory.
    pub(super) async fn parse(&self) -> SemaphorePermit<'_> {
        self.parsing.acquire().await.expect("the semaphore is never closed")
    }

    /// Expires idle uploads and allocates the id of a new one. Fails with 429 if the namespace has too many.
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

    /// Stores an upload until its next request.
    pub(super) fn put(&self, name: &RepositoryName, id: &str, upload: Upload, now_ms: u64) {
        self.waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert((name.clone(), id.to_owned()), (upload, now_ms));
    }

    /// Removes an upload for exclusive use by one request. Concurrent requests for it fail as unknown.
    pub(super) fn take(&self, name: &RepositoryName, id: &str) -> Result<Upload, Error> {
        let found = self
            .waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&(name.clone(), id.to_owned()));
        let unknown = || {
            Error::unknown(
                "BLOB_UPLOAD_UNKNOWN",
                "the upload has ended, or is in use by another request; start it again",
            )
        };
        found.map(|(upload, _)| upload).ok_or_else(unknown)
    }
}

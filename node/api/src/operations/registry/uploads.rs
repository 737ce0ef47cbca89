//! The uploads that clients have begun. A restart ends them, and so does an hour without a request.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use axum::http::StatusCode;
use driftless_content::blobs::Upload;
use driftless_content::registry::Name;

use super::error::Error;

/// Most uploads of one namespace that wait for their next request.
const WAITING_MAX: usize = 1_024;
/// Time after which an upload without a request ends, in milliseconds.
const IDLE_MS_MAX: u64 = 3_600_000;

/// The uploads that wait for their next request, by repository and id, each with the time of its last one.
#[derive(Default)]
pub(super) struct Uploads(Mutex<BTreeMap<(Name, String), (Upload, u64)>>);

impl Uploads {
    /// Ends idle uploads, and returns the id for a further one.
    pub(super) fn admit(&self, namespace: &str, now_ms: u64) -> Result<String, Error> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, last_ms)| now_ms.saturating_sub(*last_ms) < IDLE_MS_MAX);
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
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert((name.clone(), id.to_owned()), (upload, now_ms));
    }

    /// Takes an upload for one request. Other requests do not find it meanwhile.
    pub(super) fn take(&self, name: &Name, id: &str) -> Result<Upload, Error> {
        let found =
            self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&(name.clone(), id.to_owned()));
        let unknown =
            || Error::unknown("BLOB_UPLOAD_UNKNOWN", "the upload has ended, or is busy; begin it again");
        found.map(|(upload, _)| upload).ok_or_else(unknown)
    }
}

//! Records the expiry of overrides at a hub: see [`driftless_fleet::override_expiry`].
//!
//! Every hub does so, in case another one fails. Their delays differ, so that usually one hub writes the
//! record, and the others see it. Two concurrent records are equal, so they cause no conflict.

use std::time::Duration;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, Replica, WriteError};
use driftless_core::store::StoreError;
use driftless_fleet::clock::now_ms;
use driftless_fleet::follower::ChangeCursor;
use driftless_fleet::override_expiry::Expiries;
use driftless_model::resources::overrides::{OverrideExpiryView, OverrideResourceSpec};
use serde_json::json;

use crate::Runtime;

/// Interval at which the hub checks for expired overrides.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum delay in milliseconds before a hub records an expiry. Each hub derives its own delay from its key.
const SPREAD_MS: u64 = 5_000;

/// Marks overrides as expired when their time has passed, for as long as the hub runs.
pub(crate) async fn watch(runtime: Runtime) {
    let by = runtime.identity().principal().to_string();
    let delay_ms = u64::from(runtime.identity().author().0[0]) * SPREAD_MS / 255;
    let mut watch = ExpiryTracker::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mut turn = std::mem::take(&mut watch);
        let looked = runtime.owner.read_async(move |node| (turn.refresh(&node.replica), turn)).await;
        let Ok((outcome, turn)) = looked else { return };
        watch = turn;
        if let Err(error) = outcome {
            tracing::warn!(%error, "overrides could not be read");
            continue;
        }
        let due: Vec<(Document, String)> = watch
            .expiries
            .passed(now_ms().saturating_sub(delay_ms))
            .filter(|(document, _)| !document.is_local_override())
            .map(|(document, text)| (document.clone(), text.to_owned()))
            .collect();
        for (document, expires_at) in due {
            let by = by.clone();
            let over = document.clone();
            let recorded = runtime
                .owner
                .write_async(move |node| record_expiry(&mut node.replica, &over, &expires_at, &by));
            match recorded.await {
                // A hub that has not received its enrolment yet tries again later.
                Ok(Ok(()) | Err(WriteError::Forbidden(_))) => {}
                Ok(Err(error)) => {
                    tracing::warn!(%document, %error, "cannot record that an override has expired");
                    watch.expiries.leave(&document);
                }
                Err(_) => return,
            }
        }
    }
}

/// Cache of the overrides' expiry times, reloaded whenever an override changes.
#[derive(Debug, Default)]
struct ExpiryTracker {
    expiries: Expiries,
    follower: ChangeCursor,
}

impl ExpiryTracker {
    fn refresh(&mut self, replica: &Replica) -> Result<(), StoreError> {
        let mut follower = self.follower;
        let changed = follower.poll(replica).documents;
        if changed.is_none_or(|mut changed| changed.any(|document| document.kind() == Kind::Override)) {
            self.expiries = Expiries::collect(replica, None, None)?;
        }
        self.follower = follower;
        Ok(())
    }
}

/// Marks an override as expired, unless its `expiresAt` has changed or another hub has already done so.
fn record_expiry(
    replica: &mut Replica,
    document: &Document,
    expires_at: &str,
    by: &str,
) -> Result<(), WriteError> {
    let Some(view) = replica.get(document)? else { return Ok(()) };
    let spec = OverrideExpiryView::of(&view.resource);
    if spec.expires_at != Some(expires_at) || spec.expired == Some(expires_at) {
        return Ok(());
    }
    let patch = OverrideResourceSpec { expired: Some(expires_at.to_owned()), ..Default::default() };
    let change = ChangeRequest::MergePatch(json!({"spec": patch}));
    let write = DocumentWrite::new(document.clone(), change, by, now_ms()).because("expiresAt has passed");
    replica.write(write).map(drop)
}

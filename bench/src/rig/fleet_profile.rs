//! A profile that selects every site, for measurements in which sites apply a change and report it.

use std::time::{Duration, Instant};

use anyhow::ensure;
use driftless_core::replica::merge_patch;
use driftless_core::resolve;
use serde_json::{Value, json};

use super::http::LoadClient;
use super::workload;

pub(crate) const NAME: &str = "all-sites";
pub(crate) const PATH: &str = "profiles/all-sites";
/// Timeout for all sites to report a change.
const APPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// Creates the profile with the value 0.
pub(crate) async fn create(hub: &LoadClient) -> anyhow::Result<()> {
    let profile = json!({"metadata": {"name": NAME}, "spec": spec(0)});
    hub.request("POST", "profiles", &profile.to_string()).await.map(drop)
}

pub(crate) async fn change(hub: &LoadClient, value: u64) -> anyhow::Result<()> {
    hub.request("PATCH", PATH, &workload::patch_text(value)).await.map(drop)
}

/// Returns the revision of the profile with `value`, as statuses show it.
pub(crate) fn revision(value: u64) -> String {
    resolve::short(&resolve::revision(&spec(value))).to_owned()
}

pub(crate) async fn status(hub: &LoadClient) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice::<Value>(&hub.request("GET", PATH, "").await?)?["status"].take())
}

/// Polls the profile's status until it says that `sites` sites run `revision`.
pub(crate) async fn wait_applied(
    hub: &LoadClient,
    revision: &str,
    sites: usize,
    interval: Duration,
) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        let status = status(hub).await?;
        if status["revision"] == revision && status["applied"] == sites {
            return Ok(());
        }
        ensure!(started.elapsed() < APPLY_TIMEOUT, "{sites} sites should run {revision}: {status}");
        tokio::time::sleep(interval).await;
    }
}

fn spec(value: u64) -> Value {
    let mut profile = workload::resource(0);
    merge_patch(&mut profile, &workload::patch(value));
    profile["spec"]["selector"] = json!({"matchAll": true});
    profile["spec"].take()
}

//! What a hub tells the fleet of itself: its addresses, its version, and what it knows.

use std::net::SocketAddr;

use driftless_core::replica::WriteError;
use driftless_identity::hub_status_resource;
use serde_json::json;

use crate::credentials::hub_status::with_access;
use crate::enrolment::admission;
use crate::options::api_url;
use crate::{Runtime, entries};

/// Writes what the fleet has to know of this hub, once the hub has received its enrolment.
pub(super) async fn describe_hub(runtime: Runtime, name: String) {
    let mut positions = runtime.positions();
    let mut resource = hub_status_resource(
        &name,
        &runtime.own_addresses(),
        &told_api_url(runtime.api_address(), &runtime.own_addresses()),
        env!("CARGO_PKG_VERSION"),
    );
    resource["spec"][entries::KNOWN] = json!(true);
    resource["spec"][driftless_fleet::rollout::KNOWN] = json!(true);
    let by = runtime.identity().principal().to_string();
    loop {
        let resource = resource.clone();
        let by = by.clone();
        let written = runtime
            .owner
            .write_async(move |node| {
                let name = resource["metadata"]["name"].as_str().unwrap_or_default();
                let resource = with_access(&node.replica, name, resource.clone())?;
                admission::put(&mut node.replica, &resource, &by, None)
            })
            .await;
        match written {
            Ok(Ok(())) | Err(_) => return,
            Ok(Err(WriteError::Forbidden(_))) => {}
            Ok(Err(error)) => {
                return tracing::error!(%error, "this hub's status is not known to the fleet");
            }
        }
        if positions.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the API's URL for the fleet's documents. If the API listens on all addresses, the URL has the host
/// by which others reach the node.
fn told_api_url(api: SocketAddr, advertised: &[String]) -> String {
    let host = advertised.first().and_then(|address| address.rsplit_once(':'));
    match host {
        Some((host, _)) if api.ip().is_unspecified() => format!("https://{host}:{}", api.port()),
        _ => api_url(api),
    }
}

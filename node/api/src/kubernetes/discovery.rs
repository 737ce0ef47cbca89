//! Kubernetes API discovery, which clients read before anything else.
//!
//! It supports both aggregated discovery (kubectl 1.26 and later) and the legacy per-group lists. The core group
//! contains only namespaces and events, which the node derives from its documents so that clients that list them do not
//! fail.

use axum::Json;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use driftless_control::error::StatusError;
use driftless_control::kinds::{SERVED, ServedKind};
use serde_json::{Value, json};

use crate::{GROUP, GROUP_VERSION};

/// API group of aggregated discovery.
const AGGREGATED: &str = "apidiscovery.k8s.io";

/// `GET /api`.
pub(crate) async fn core_versions(headers: HeaderMap) -> Response {
    if let Some(version) = aggregated_version(&headers) {
        return aggregated(version, "", &core_resources());
    }
    Json(json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": []})).into_response()
}

/// `GET /api/v1`.
pub(crate) fn core_resources() -> Value {
    let resource = |plural: &str, singular: &str, kind: &str, namespaced: bool, short: &str| {
        json!({
            "name": plural,
            "singularName": singular,
            "namespaced": namespaced,
            "kind": kind,
            "verbs": ["get", "list", "watch"],
            "shortNames": [short],
        })
    };
    json!({
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": "v1",
        "resources": [
            resource("events", "event", "Event", true, "ev"),
            resource("namespaces", "namespace", "Namespace", false, "ns"),
        ],
    })
}

/// Rejects requests for Secrets and ConfigMaps, in which Helm and other clients try to keep their state, with an
/// explanation.
pub(crate) async fn no_store() -> StatusError {
    StatusError::method_not_allowed(
        "nodes keep no secrets and config maps. Helm stores releases there: use `helm template` and apply its \
         output, or set HELM_DRIVER=sql",
    )
}

/// `GET /apis`.
pub(crate) async fn groups(headers: HeaderMap) -> Response {
    if let Some(version) = aggregated_version(&headers) {
        return aggregated(version, GROUP, &resources());
    }
    Json(json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": [group_fields()]})).into_response()
}

/// Returns the version of aggregated discovery that the client accepts, or `None` if it wants legacy discovery.
fn aggregated_version(headers: &HeaderMap) -> Option<&'static str> {
    let accept = headers.get(header::ACCEPT)?.to_str().ok()?;
    for alternative in accept.split(',') {
        let parts: Vec<&str> = alternative.split(';').map(str::trim).collect();
        if !parts.contains(&"application/json") {
            continue;
        }
        if !parts.contains(&"as=APIGroupDiscoveryList") {
            return None;
        }
        let version = ["v2", "v2beta1"].into_iter().find(|version| parts.contains(&&*format!("v={version}")));
        if version.is_some() && parts.contains(&&*format!("g={AGGREGATED}")) {
            return version;
        }
    }
    None
}

/// Returns the resources of a group in the aggregated form.
fn aggregated(version: &str, group: &str, list: &Value) -> Response {
    let resource = |resource: &Value| {
        json!({
            "resource": resource["name"],
            "responseKind": {"group": group, "version": "v1", "kind": resource["kind"]},
            "scope": if resource["namespaced"] == true { "Namespaced" } else { "Cluster" },
            "singularResource": resource["singularName"],
            "verbs": resource["verbs"],
            "shortNames": resource["shortNames"],
            "categories": resource["categories"],
        })
    };
    let resources: Vec<Value> = list["resources"].as_array().into_iter().flatten().map(resource).collect();
    let versions = json!([{"version": "v1", "resources": resources, "freshness": "Current"}]);
    let body = json!({
        "kind": "APIGroupDiscoveryList",
        "apiVersion": format!("{AGGREGATED}/{version}"),
        "metadata": {},
        "items": [{"metadata": {"name": group}, "versions": versions}],
    });
    let media_type = format!("application/json;g={AGGREGATED};v={version};as=APIGroupDiscoveryList");
    ([(header::CONTENT_TYPE, media_type)], Json(body)).into_response()
}

/// `GET /apis/driftless.dev`.
pub(crate) fn group() -> Value {
    let mut group = group_fields();
    group["kind"] = json!("APIGroup");
    group["apiVersion"] = json!("v1");
    group
}

/// `GET /apis/driftless.dev/v1`.
pub(crate) fn resources() -> Value {
    let resources: Vec<Value> = SERVED.iter().map(resource).collect();
    json!({
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": GROUP_VERSION,
        "resources": resources,
    })
}

/// Git commit that `GET /version` reports. The binary sets it at startup, so that a new commit does not rebuild this
/// crate.
pub static COMMIT: std::sync::OnceLock<&str> = std::sync::OnceLock::new();

/// `GET /version`. `major` and `minor` are the Kubernetes API version that the node implements, because kubectl warns
/// about a skew of more than one minor version. The build metadata of `gitVersion` is the Driftless version.
pub(crate) fn version() -> Value {
    json!({
        "major": "1",
        "minor": "32",
        "gitVersion": concat!("v1.32.0+driftless-", env!("CARGO_PKG_VERSION")),
        "gitCommit": COMMIT.get().unwrap_or(&""),
        "gitTreeState": "",
        "buildDate": "",
        "goVersion": "",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, std::env::consts::ARCH),
    })
}

fn group_fields() -> Value {
    let version = json!({"groupVersion": GROUP_VERSION, "version": "v1"});
    json!({"name": GROUP, "versions": [version], "preferredVersion": version})
}

fn resource(served: &ServedKind) -> Value {
    json!({
        "name": served.plural,
        "singularName": served.singular,
        "namespaced": served.namespaced(),
        "kind": served.kind.name(),
        "verbs": served.verbs(),
        "shortNames": served.short,
        "categories": if served.in_all { vec!["all", "driftless"] } else { vec!["driftless"] },
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn sites_are_found_by_short_name() {
        let list = resources();
        let site =
            list["resources"].as_array().unwrap().iter().find(|entry| entry["name"] == "sites").unwrap();
        assert_eq!(site["shortNames"], json!(["st"]));
        assert_eq!(site["namespaced"], true);
        assert_eq!(list["groupVersion"], "driftless.dev/v1");
    }
}

//! Kubernetes API discovery, which clients read before anything else.
//!
//! It supports both aggregated discovery (kubectl 1.26 and later) and the legacy per-group lists. The core group
//! contains only namespaces and events, which the node derives from its documents so that clients that list them do not
//! fail.

use axum::Json;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use driftless_control::error::StatusError;
use driftless_model::encode;
use driftless_model::kinds::{SERVED, ServedKind};
use driftless_model::v1::discovery::{ApiResourceEntry, ApiResourceList};
use serde_json::{Value, json};

use crate::{GROUP, GROUP_VERSION};

/// API group of aggregated discovery.
const AGGREGATED: &str = "apidiscovery.k8s.io";

/// `GET /api`.
pub(crate) async fn core_versions(headers: HeaderMap) -> Response {
    if let Some(version) = aggregated_version(&headers) {
        return aggregated(version, "", &core_entries());
    }
    Json(json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": []})).into_response()
}

/// `GET /api/v1`.
pub(crate) fn core_resources() -> Value {
    resource_list("v1", core_entries())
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
        return aggregated(version, GROUP, &served_entries());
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
fn aggregated(version: &str, group: &str, entries: &[ApiResourceEntry]) -> Response {
    let resource = |entry: &ApiResourceEntry| {
        json!({
            "resource": entry.name,
            "responseKind": {"group": group, "version": "v1", "kind": entry.kind},
            "scope": if entry.namespaced { "Namespaced" } else { "Cluster" },
            "singularResource": entry.singular_name,
            "verbs": entry.verbs,
            "shortNames": entry.short_names,
            "categories": entry.categories,
        })
    };
    let resources: Vec<Value> = entries.iter().map(resource).collect();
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
    resource_list(GROUP_VERSION, served_entries())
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

fn resource_list(group_version: &str, resources: Vec<ApiResourceEntry>) -> Value {
    encode(&ApiResourceList {
        kind: "APIResourceList".to_owned(),
        api_version: "v1".to_owned(),
        group_version: group_version.to_owned(),
        resources,
        ..ApiResourceList::default()
    })
}

fn core_entries() -> Vec<ApiResourceEntry> {
    let entry = |plural: &str, kind: &str, namespaced: bool, short: &str| ApiResourceEntry {
        name: plural.to_owned(),
        singular_name: kind.to_lowercase(),
        namespaced,
        kind: kind.to_owned(),
        verbs: owned(&["get", "list", "watch"]),
        short_names: owned(&[short]),
        ..ApiResourceEntry::default()
    };
    vec![entry("events", "Event", true, "ev"), entry("namespaces", "Namespace", false, "ns")]
}

fn served_entries() -> Vec<ApiResourceEntry> {
    let entry = |served: &ServedKind| ApiResourceEntry {
        name: served.plural.to_owned(),
        singular_name: served.singular.to_owned(),
        namespaced: served.namespaced(),
        kind: served.kind.name().to_owned(),
        verbs: owned(served.verbs()),
        short_names: owned(served.short),
        categories: Some(owned(if served.in_all { &["all", "driftless"] } else { &["driftless"] })),
        ..ApiResourceEntry::default()
    };
    SERVED.iter().map(entry).collect()
}

pub(super) fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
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

//! `/healthz`, `/livez` and `/readyz`, which require no credential.
//!
//! With `?verbose`, they list their checks like the Kubernetes API server.

use std::collections::BTreeMap;

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use driftless_control::error::StatusError;

use crate::Api;

/// Query parameters of the health endpoints. Unknown ones that Kubernetes probes send, such as `exclude`, are ignored.
type ProbeParameters = Query<BTreeMap<String, String>>;

/// Liveness probe: succeeds whenever the process serves requests.
pub(super) async fn healthz(Query(parameters): ProbeParameters) -> String {
    passed("healthz", "ping", &parameters)
}

/// Same as [`healthz`], under the path that newer Kubernetes versions use.
pub(super) async fn livez(Query(parameters): ProbeParameters) -> String {
    passed("livez", "ping", &parameters)
}

/// Readiness probe: returns 200 once the node can serve reads.
///
/// A node that has just joined may still be waiting for its own enrolment event, and accepts writes only after
/// receiving it.
pub(super) async fn readyz(State(api): State<Api>, Query(parameters): ProbeParameters) -> Response {
    match api.backend().ready() {
        Ok(()) => passed("readyz", "store", &parameters).into_response(),
        Err(why) => StatusError::unavailable(format!("not ready: {why}")).into_response(),
    }
}

fn passed(path: &str, check: &str, parameters: &BTreeMap<String, String>) -> String {
    if parameters.contains_key("verbose") {
        format!("[+]{check} ok\n{path} check passed\n")
    } else {
        "ok".to_owned()
    }
}

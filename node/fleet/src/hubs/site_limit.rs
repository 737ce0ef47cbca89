//! The limit of a namespace on the sites that one change may reach, and the number that passes it.
//!
//! Older nodes know no document for a namespace. So the limit is an annotation of a draft, which applies to no site.

use serde_json::{Value, json};

/// Name of the profile that holds the limit.
pub const PROFILE: &str = "driftless-limits";
/// Its annotation: a count, or a percentage such as `25%`.
pub const LIMIT: &str = "driftless.dev/namespace-max-sites";
/// Annotation of any resource: the number of sites that its changes may reach, whatever the limit.
pub const PERMIT: &str = "driftless.dev/max-sites";

/// Returns the profile that sets a limit.
pub fn profile(limit: &str) -> Value {
    json!({
        "apiVersion": "driftless.dev/v1",
        "kind": "Profile",
        "metadata": {"name": PROFILE, "annotations": {LIMIT: limit}},
        "spec": {"lifecycle": "Draft", "priority": 0, "selector": {"matchAll": true}},
    })
}

/// Returns the limit in that profile, as its author wrote it.
pub fn limit(profile: &Value) -> Option<&str> {
    profile["metadata"]["annotations"][LIMIT].as_str()
}

/// Returns the number in a resource's annotation.
pub fn permit(resource: &Value) -> Option<usize> {
    resource["metadata"]["annotations"][PERMIT].as_str()?.parse().ok()
}

//! Deferred deletion with finalizers, as in Kubernetes.
//!
//! Deleting a resource that has finalizers only marks it, and sites keep running it until controllers have removed them
//! all. The mark and the finalizers are stored as annotations, so that nodes running the first release preserve them.

use driftless_core::document::NODE_ANNOTATIONS;
use serde_json::Value;

/// Annotation with the time at which a pending deletion was requested, without the [`NODE_ANNOTATIONS`] prefix.
pub const DELETION: &str = "deletion";
/// Name prefix of the annotations that each store one finalizer, following the [`NODE_ANNOTATIONS`] prefix.
pub const FINALIZER: &str = "finalizer.";

/// Returns whether a stored resource is marked for deletion and has no finalizers left.
///
/// This state arises when partitioned hubs each remove a finalizer, or when one marks the resource while another
/// removes the last finalizer. A hub that receives both writes completes the deletion.
pub fn is_due(stored: &Value) -> bool {
    node_annotations(stored).any(|name| name == DELETION) && !has_finalizers(stored)
}

/// Returns whether finalizers would block the deletion of a stored resource.
pub(crate) fn has_finalizers(stored: &Value) -> bool {
    node_annotations(stored).any(|name| name.starts_with(FINALIZER))
}

fn node_annotations(stored: &Value) -> impl Iterator<Item = &str> {
    let annotations = stored.pointer("/metadata/annotations").and_then(Value::as_object);
    annotations.into_iter().flat_map(|map| map.keys()).filter_map(|key| key.strip_prefix(NODE_ANNOTATIONS))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn marked_resource_without_finalizers_is_due() {
        let of = |annotations: Value| json!({"metadata": {"annotations": annotations}});
        let mark = "meta.driftless.dev/deletion";
        assert!(is_due(&of(json!({mark: "2026-11-22T14:00:00Z", "a": "b"}))));
        assert!(!is_due(&of(
            json!({mark: "2026-11-22T14:00:00Z", "meta.driftless.dev/finalizer.1": "[0,\"a\"]"})
        )));
        assert!(!is_due(&of(json!({"deletion": "now"}))) && !is_due(&json!({})));
    }
}

//! `DeleteOptions`: the optional body of a `DELETE` request.

use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// The fields of Kubernetes' `DeleteOptions` that a node reads.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeleteOptions {
    /// The stages to run without effect, of which Kubernetes defines only `All`.
    pub dry_run: Vec<String>,
    /// The treatment of dependents: `Foreground`, `Background` or `Orphan`.
    #[serde(deserialize_with = "string_or_none")]
    pub propagation_policy: Option<String>,
    /// The state that the resource must be in.
    pub preconditions: DeletePreconditions,
}

impl DeleteOptions {
    /// Returns whether the deletion is only to be validated.
    pub fn is_dry_run(&self) -> bool {
        self.dry_run.iter().any(|stage| stage == "All")
    }
}

/// The conditions without which a deletion fails with a conflict.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeletePreconditions {
    /// The incarnation that the client expects.
    #[serde(deserialize_with = "string_or_none")]
    pub uid: Option<String>,
    /// The version at which the client read the resource; empty for any.
    pub resource_version: String,
}

/// Reads a value of the wrong JSON type as absent rather than as an empty string, which a node would reject.
fn string_or_none<'de, D: Deserializer<'de>>(field: D) -> Result<Option<String>, D::Error> {
    Ok(Value::deserialize(field)?.as_str().map(str::to_owned))
}

//! `GET /v1/spread`: the sites of a namespace, grouped by their value at a path.

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// `GET /v1/spread`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ValueSpreadRequest {
    /// The path in the sites' values, such as `pos.replicas`.
    pub path: String,
    /// The namespace; the node's own if unset.
    pub namespace: Option<String>,
}

impl ApiRequest for ValueSpreadRequest {
    type Response = ValueSpread;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/spread")
            .with("path", &self.path)
            .with_some("namespace", self.namespace.as_deref())
    }
}

/// The distribution of the values at one path.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ValueSpread {
    /// One entry for each distinct value.
    pub values: Vec<SitesWithValue>,
    /// The names of the sites whose active configuration the node does not know.
    #[serde(rename = "unknown")]
    pub unknown_sites: Vec<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// One value, with the sites that should run it and those that do.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SitesWithValue {
    /// The value, which may be null; `None` for the sites that lack the path.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    /// The names of the sites whose desired configuration has the value.
    pub desired: Vec<String>,
    /// The names of the sites whose active configuration has the value.
    pub running: Vec<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// Decodes a user's value so that null stays distinct from a missing field.
pub(super) fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_null_value_differs_from_a_missing_one() {
        let spread: ValueSpread = crate::decode(&json!({"values": [{"value": null}, {}]}));
        assert_eq!((&spread.values[0].value, &spread.values[1].value), (&Some(Value::Null), &None));
    }
}

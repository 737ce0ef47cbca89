//! The kind `DriftReport`: the differences between the observed state of one node and its active configuration.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;

/// The differences that a node observes, and those that ended recently.
///
/// Each difference is a [`DriftReportItem`]. It stays JSON here, because readers pass it on unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DriftReportSpec {
    /// `Compliant`, `NonCompliant`, `Pending` or `Unknown`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The current differences, up to a limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<Value>>,
    /// The last differences that ended, oldest first.
    pub past: Vec<Value>,
    /// The number of current differences, including those that `items` omits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
    /// The time at which a difference was last seen, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_observed: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// One value whose observed state differs from the active configuration.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DriftReportItem {
    /// Where it was observed: a file name, `check` or `cluster`.
    pub source: String,
    /// The dotted path of the value; empty if the source differs as a whole.
    pub path: String,
    /// The value of the active configuration; `None` if the path is missing there, which differs from null.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "crate::tolerant::present")]
    pub desired: Option<Value>,
    /// The observed value; `None` if the path is missing there.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "crate::tolerant::present")]
    pub observed: Option<Value>,
    /// Whether the values are left out, because they are too large or not valid in a report.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// The reaction of the edge: `Enforce`, `Inform` or `Ignore`.
    pub mode: String,
    /// The time of the first observation, in RFC 3339.
    pub first_seen: String,
    /// The time of the last recorded observation, in RFC 3339.
    pub last_seen: String,
    /// How a past difference ended: `Restored`, `Accepted` or `Gone`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub outcome: String,
    /// The field manager that wrote the value in a cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub manager: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_observed_null_differs_from_a_missing_value() {
        let item: DriftReportItem = crate::decode(&json!({"path": "pos.mode", "observed": null}));
        assert_eq!((item.desired, item.observed), (None, Some(Value::Null)));
    }
}

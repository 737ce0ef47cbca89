//! Provenance: who wrote a value, when and why. The responses of `blame`, `conflicts`, `revert` and `why` contain it.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::UnknownFields;

/// A write, with the event that made it. The author's fields are absent if the node does not know the event's origin.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AttributedWrite {
    /// The written value, which may be null; `None` for a removal, and where only the event is of interest.
    #[serde(deserialize_with = "keep_null", skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    /// Whether the write removed the value.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// The id of the event, in hex; empty if it is not known.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub event: String,
    /// The user or service account that made the write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The reason that the user gave; empty if they gave none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The time by the author's clock, in RFC 3339 with whole seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The public key that signed the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// The name of the node that owns that key, which only `blame` reports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A write at one path of a document.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WriteAtPath {
    /// The JSON pointer; empty for the creation or deletion of the whole document.
    pub path: String,
    /// The value and its provenance; empty if the path has no value any more.
    #[serde(flatten, deserialize_with = "decode_flattened")]
    pub write: AttributedWrite,
}

/// Deserializes a flattened struct tolerantly, because serde reads such a field from a strict buffer of its own.
pub(super) fn decode_flattened<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Value::deserialize(deserializer).map(|fields| crate::decode(&fields))
}

/// Deserializes null as `Some(Value::Null)`, so that only a missing field is `None`.
pub(super) fn keep_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{decode, encode};

    #[test]
    fn a_null_value_stays_distinct_from_a_removal() {
        for json in [
            json!({"path": "/a", "event": "e", "value": null, "later": 1}),
            json!({"path": "/a", "event": "e", "removed": true}),
            json!({"path": "/a"}),
        ] {
            assert_eq!(encode(&decode::<WriteAtPath>(&json)), json);
        }
    }

    #[test]
    fn a_flattened_field_of_the_wrong_type_does_not_hide_the_others() {
        let decoded: WriteAtPath = decode(&json!({"path": "/a", "event": 7, "by": "mia"}));
        assert_eq!((decoded.path.as_str(), decoded.write.by.as_deref()), ("/a", Some("mia")));
    }
}

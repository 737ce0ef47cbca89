//! `HubStatus`: what a hub publishes about itself, and the credentials that were revoked at it.
//!
//! The hub writes the `spec`, and every node replicates it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::{RawResource, ResourceMut, as_object};

/// The description of a hub in the spec of its `HubStatus`. The same spec also holds the [`RevokedCredentialLists`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HubStatusSpec {
    /// The addresses that nodes dial, as `host:port`.
    pub addresses: Vec<String>,
    /// The setting `advertise`, if an operator gave it; older releases do not write it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise: Option<Vec<String>>,
    /// The URL of the hub's HTTP API.
    pub api: String,
    /// The hub's release; 0.2.0 reports itself as `0.1.0`.
    pub version: String,
    /// The names of the hub's capabilities; `None` before release 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capabilities: Option<Vec<String>>,
    /// The capability `entries`, in the form that release 0.2.0 reads.
    pub entries: bool,
    /// The capability `rollouts`, in the form that release 0.2.0 reads.
    pub rollouts: bool,
    /// Further fields, such as the lists of revoked credentials.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl HubStatusSpec {
    /// Reads the spec of a `HubStatus`, without decoding the rest.
    pub fn of(resource: &Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }
}

/// The revoked credentials in the spec of a `HubStatus`. An entry is dropped once its credentials have expired.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RevokedCredentialLists {
    /// The expiry time of each revoked token or certificate, in Unix seconds, by its id in hex.
    #[serde(rename = "withdrawnTokens")]
    pub by_id: BTreeMap<String, u64>,
    /// The Unix time in seconds up to which issued credentials are rejected, by the hash of the user's name.
    #[serde(rename = "people")]
    pub by_user: BTreeMap<String, u64>,
}

impl RevokedCredentialLists {
    /// Reads the revoked credentials of a `HubStatus`, without decoding the rest.
    pub fn of(resource: &Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }

    /// Replaces both lists in a `HubStatus`, and leaves its other fields as they are.
    ///
    /// A resource or spec that is not a JSON object first becomes an empty one.
    pub fn write_to(&self, resource: &mut Value) {
        if let Value::Object(lists) = crate::encode(self) {
            as_object(ResourceMut::new(resource).spec()).extend(lists);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn writing_lists_keeps_other_fields_and_replaces_non_objects() {
        let lists = RevokedCredentialLists { by_id: [("ab".to_owned(), 7)].into(), ..Default::default() };
        for mut resource in [json!(null), json!(1), json!([]), json!({"spec": "text"})] {
            lists.write_to(&mut resource);
            assert_eq!(resource, json!({"spec": {"withdrawnTokens": {"ab": 7}, "people": {}}}));
        }
        let mut resource = json!({"spec": {"api": 1, "people": {"cd": 2}}});
        lists.write_to(&mut resource);
        assert_eq!(resource, json!({"spec": {"api": 1, "withdrawnTokens": {"ab": 7}, "people": {}}}));
    }
}

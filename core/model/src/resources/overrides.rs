//! The kind `Override`: a deviation from the profiles, with a reason and an end.
//!
//! The name decides the layer: `SITE.NAME` applies to one site, `SITE.local` is written at that site, and a name without
//! a dot applies to the sites that its selector matches.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::app::AppSelection;
use super::selector::SiteSelector;
use crate::UnknownFields;
use crate::meta::{RawResource, Resource};

/// An `Override`, which has no status.
pub type OverrideResource = Resource<OverrideResourceSpec, ()>;

/// The values that an override changes, why, and for how long.
///
/// Unset fields are not serialized, so a partial spec also serves as a JSON merge patch.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OverrideResourceSpec {
    /// The rank among the overrides of the same layer, from 0 to 1000; 0 if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u16>,
    /// The sites to which the override applies, if its name has no site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<SiteSelector>,
    /// The users' values that differ from those of lower layers.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub values: Value,
    /// The values of variables that a profile declares, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub vars: BTreeMap<String, Value>,
    /// The apps that differ from those of lower layers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<AppSelection>,
    /// Patches and standalone objects for a site's cluster, as in a profile.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub objects: Value,
    /// The justification for the override. Required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The person or team that is responsible for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The end of the override, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Whether the override lasts until it is deleted, instead of until `expires_at`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub permanent: bool,
    /// The value of `expires_at` that a hub has recorded as passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expired: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The fields of an [`OverrideResourceSpec`] that say when it ends.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OverrideExpiryView<'a> {
    /// The end of the override, in RFC 3339.
    #[serde(borrow)]
    pub expires_at: Option<&'a str>,
    /// The value of `expires_at` that a hub has recorded as passed. It is stale if the two differ.
    #[serde(borrow)]
    pub expired: Option<&'a str>,
}

impl<'a> OverrideExpiryView<'a> {
    /// Reads the expiry of an `Override`, without decoding its values.
    pub fn of(resource: &'a Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{decode, encode};

    #[test]
    fn every_field_of_the_schema_is_typed_and_the_view_agrees() {
        let json = json!({
            "priority": 0, "selector": {"matchAll": true}, "values": {"a": 1}, "vars": {"tills": 3},
            "apps": [{"app": "pos", "version": "1.2.0"}], "objects": {}, "reason": "INC-42", "owner": "mia",
            "expiresAt": "2027-01-02T00:00:00Z", "permanent": true, "expired": "2027-01-01T00:00:00Z",
        });
        let spec: OverrideResourceSpec = decode(&json);
        assert!(spec.unknown.is_empty());
        assert_eq!(encode(&spec), json);
        let view: OverrideExpiryView<'_> = decode(&json);
        assert_eq!((view.expires_at, view.expired), (spec.expires_at.as_deref(), spec.expired.as_deref()));
    }
}

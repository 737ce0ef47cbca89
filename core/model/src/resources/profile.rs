//! The kind `Profile`: a layer of configuration for the sites that a selector matches.
//!
//! [`ProfileResourceSpec`] copies the users' values when it is decoded. Code that runs for many profiles or sites reads
//! the views instead, which borrow from the stored JSON and skip the values.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::app::AppSelection;
use super::rollout::RolloutResourceSpec;
use super::selector::SiteSelector;
use crate::UnknownFields;
use crate::meta::{RawResource, Resource, as_object};

/// A `Profile`. Its status stays JSON, because it mixes the rollout steps that only the resolver reads with counts that
/// the serving node computes.
pub type ProfileResource = Resource<ProfileResourceSpec, Value>;

/// The configuration that a profile gives to its sites.
///
/// A revision is a hash of the stored JSON, so never compute one from a re-encoded spec.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ProfileResourceSpec {
    /// The rank among the profiles of a site, from 0 to 1000; the higher one wins. Required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u16>,
    /// The stage of the profile; `Published` if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lifecycle: Option<ProfileLifecycle>,
    /// The pinned revision. Edits, also of the selector, take effect only when the pin moves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// The strategy by which every change goes out: the fields of a `Rollout`'s spec that set its pace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutResourceSpec>,
    /// The sites to which the profile applies. Required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<SiteSelector>,
    /// The variables that all profiles and overrides of the same sites may use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub variables: Vec<ProfileVariable>,
    /// The users' configuration tree.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub values: Value,
    /// The field that identifies an element, by the path of each list that merges by element.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub list_keys: BTreeMap<String, String>,
    /// The paths whose values no override may change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub enforced: Vec<String>,
    /// The apps to run, which layers merge by app name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<AppSelection>,
    /// Patches and standalone objects for a site's cluster, by `[GROUP/]KIND/[NAMESPACE/]NAME`.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub objects: Value,
    /// The kinds of which overrides may neither add nor change objects, as `[GROUP/]KIND[/NAMESPACE]`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closed: Vec<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The declaration of a variable, which values use as `${name}`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ProfileVariable {
    /// The name, of letters, digits and underscores.
    pub name: String,
    /// The JSON type of its value.
    pub r#type: ProfileVariableType,
    /// The value if no other source sets one; null if there is none.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub default: Value,
    /// The smallest number allowed; null if there is no lower bound.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub min: Value,
    /// The largest number allowed; null if there is no upper bound.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub max: Value,
    /// The fact of the site that supplies the value, such as `site.region` or `claims.gpu`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Whether resolution fails for a site that has no value.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub required: bool,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The stage of a profile.
    pub enum ProfileLifecycle {
        /// The profile is being prepared, and applies to no site.
        Draft,
        /// The profile applies to the sites that it selects.
        Published,
        /// The profile is kept for reference, and applies to no site.
        Archived,
    }
}

open_enum! {
    /// The JSON type of a variable.
    pub enum ProfileVariableType {
        /// A string.
        String = "string",
        /// A whole number.
        Integer = "integer",
        /// Any number.
        Number = "number",
        /// `true` or `false`.
        Boolean = "boolean",
    }
}

/// The fields of a [`ProfileResourceSpec`] that say what its resolution depends on, and what it restricts.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ProfileSpecView<'a> {
    /// The pinned revision; empty if there is no pin.
    pub revision: &'a str,
    /// The sites to which the profile applies.
    pub selector: SiteSelectorView,
    /// The declared variables.
    #[serde(borrow)]
    pub variables: Vec<ProfileVariableView<'a>>,
    /// One element for each enforced path.
    pub enforced: Vec<IgnoredAny>,
    /// One element for each closed kind.
    pub closed: Vec<IgnoredAny>,
}

impl<'a> ProfileSpecView<'a> {
    /// Reads the spec of a `Profile`, without decoding the rest.
    pub fn of(resource: &'a Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }

    /// Returns whether the profile enforces a path or closes a kind.
    pub fn restricts_overrides(&self) -> bool {
        !self.enforced.is_empty() || !self.closed.is_empty()
    }

    /// Returns whether the selector or a variable depends on claims that sites report.
    pub fn uses_claims(&self) -> bool {
        !self.selector.claims.is_empty()
            || self.variables.iter().any(|variable| variable.from.starts_with("claims."))
    }
}

/// An editor of a profile's spec that stays JSON, because its revision is the hash of exactly the stored fields.
#[derive(Debug)]
pub struct ProfileSpecMut<'a>(&'a mut serde_json::Map<String, Value>);

impl<'a> ProfileSpecMut<'a> {
    /// Borrows a spec, or a merge patch of one. Unless it is a JSON object, it first becomes an empty one.
    pub fn new(spec: &'a mut Value) -> Self {
        Self(as_object(spec))
    }

    /// Pins the profile to a revision.
    pub fn pin(self, revision: &str) {
        self.0.insert("revision".to_owned(), revision.into());
    }

    /// Removes the pin.
    pub fn unpin(self) {
        self.0.remove("revision");
    }

    /// Sets the lifecycle.
    pub fn set_lifecycle(self, lifecycle: &ProfileLifecycle) {
        self.0.insert("lifecycle".to_owned(), lifecycle.as_str().into());
    }
}

/// The part of a [`SiteSelector`] that depends on what sites report.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SiteSelectorView {
    /// One element for each requirement on a claim.
    pub claims: Vec<IgnoredAny>,
}

/// The name and the source of a [`ProfileVariable`].
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ProfileVariableView<'a> {
    /// The name, used as `${name}`.
    pub name: &'a str,
    /// The fact of the site that supplies the value; empty if there is none.
    pub from: &'a str,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{decode, encode};

    #[test]
    fn every_field_of_the_schema_is_typed_and_the_view_agrees() {
        let json = json!({
            "priority": 0, "lifecycle": "Draft", "revision": "1d5915635046",
            "selector": {"matchLabels": {"class": "store"}, "claims": [{"key": "gpu", "operator": "Exists"}]},
            "variables": [{"name": "tills", "type": "integer", "default": 2, "min": 1, "max": 9.5,
                "from": "site.labels.tills", "required": true}],
            "values": {"pos": {"mode": null}}, "listKeys": {"pos.tills": "id"}, "enforced": ["pos.mode"],
            "apps": [{"app": "pos", "channel": "stable"}, {"app": "kiosk", "$delete": true}],
            "objects": {"ConfigMap/pos": {}}, "closed": ["Secret"],
        });
        let spec: ProfileResourceSpec = decode(&json);
        assert!(spec.unknown.is_empty() && spec.variables[0].unknown.is_empty());
        assert_eq!(encode(&spec), json);
        let view: ProfileSpecView<'_> = decode(&json);
        assert_eq!((view.revision, view.variables[0].name), ("1d5915635046", "tills"));
        assert!(view.restricts_overrides() && view.uses_claims());
    }

    #[test]
    fn a_variable_from_a_claim_depends_on_reports() {
        for (from, uses_claims) in [("claims.gpu", true), ("site.region", false)] {
            let json = json!({"selector": {"matchAll": true}, "variables": [{"name": "a", "from": from}]});
            assert_eq!(decode::<ProfileSpecView<'_>>(&json).uses_claims(), uses_claims);
        }
    }
}

//! The settings of a `Site` that decide what its edges may apply.

use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::site::SiteHold;
use crate::meta::RawResource;

/// The fields of a site's spec that freeze or bound its configuration, read without its variables.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SitePolicyView<'a> {
    /// The freeze of the active configuration, if there is one.
    #[serde(deserialize_with = "hold_if_object")]
    pub hold: Option<SiteHold>,
    /// The bounds of the site's local override.
    #[serde(borrow)]
    pub local_override: LocalOverrideBoundsView<'a>,
    /// Whether matching no profile empties the configuration, instead of keeping the active one.
    pub allow_empty: bool,
}

impl<'a> SitePolicyView<'a> {
    /// Reads the policy of a `Site`, without decoding the rest.
    pub fn of(resource: &'a Value) -> Self {
        crate::decode(RawResource::new(resource).spec())
    }
}

/// The limit on the age of a site's local override.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LocalOverrideBoundsView<'a> {
    /// The time after its last write at which the override ends, such as `8h`; unlimited if unset.
    #[serde(rename = "maxTTL", borrow)]
    pub max_ttl: Option<&'a str>,
}

/// Reads a hold only from an object, because a value of another type must not freeze the site.
fn hold_if_object<'de, D: Deserializer<'de>>(field: D) -> Result<Option<SiteHold>, D::Error> {
    Value::deserialize(field).map(|hold| hold.is_object().then(|| crate::decode(&hold)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_object_is_a_hold() {
        for (hold, is_held) in
            [(json!({"reason": "audit"}), true), (json!(false), false), (json!(null), false)]
        {
            let site = json!({"spec": {"hold": hold, "localOverride": {"maxTTL": "8h"}, "allowEmpty": true}});
            let policy = SitePolicyView::of(&site);
            assert_eq!(policy.hold.is_some(), is_held, "{site}");
            assert_eq!((policy.local_override.max_ttl, policy.allow_empty), (Some("8h"), true));
        }
    }
}

//! The standard benchmark workload: profiles of about 1 KB, changed one field at a time.

use std::sync::LazyLock;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite};
use serde_json::{Value, json};

/// Timestamp of all events. No measurement depends on it.
pub(crate) const TIME_MS: u64 = 1_700_000_000_000;
/// User to whom the changes are attributed.
const BY: &str = "fleet/operator/ann";
/// Number of constant values that pad a profile to about 1 KB of JSON.
const SETTINGS: usize = 24;

/// Returns the document name of profile `number`.
pub(crate) fn profile(number: usize) -> Document {
    Document::new(Kind::Profile, "default", &format!("profile-{number}")).expect("a valid name")
}

/// Returns a write that creates a profile of about 1 KB. It selects no site, so that only replication is measured and
/// edges apply no configuration.
pub(crate) fn make(number: usize) -> DocumentWrite {
    DocumentWrite::new(profile(number), ChangeRequest::Put(resource(number)), BY, TIME_MS)
}

/// Returns a write that changes one field of a profile.
pub(crate) fn change(number: usize, value: u64) -> DocumentWrite {
    DocumentWrite::new(profile(number), ChangeRequest::MergePatch(patch(value)), BY, TIME_MS)
}

/// Returns the merge patch of [`change`].
pub(crate) fn patch(value: u64) -> Value {
    json!({"spec": {"values": {"service": {"replicas": value}}}})
}

/// Returns [`patch`] as text, without building it first.
pub(crate) fn patch_text(value: u64) -> String {
    [r#"{"spec":{"values":{"service":{"replicas":"#, &value.to_string(), "}}}}"].concat()
}

/// Returns the full JSON of a profile with `value`, for key-value stores that cannot update single fields.
pub(crate) fn whole(number: usize, value: u64) -> Vec<u8> {
    static AROUND: LazyLock<String> = LazyLock::new(|| resource(0).to_string());
    let named = AROUND.replacen("profile-0", &format!("profile-{number}"), 1);
    named.replacen(r#""replicas":0"#, &format!(r#""replicas":{value}"#), 1).into_bytes()
}

/// Extracts the value from the JSON of a profile. It avoids a full parse, to keep the benchmark driver's cost low.
pub(crate) fn value_in(bytes: &[u8]) -> Option<u64> {
    let (_, rest) = std::str::from_utf8(bytes).ok()?.split_once(r#""replicas":"#)?;
    rest.split_once('}')?.0.parse().ok()
}

/// Returns the value that [`change`] last set.
pub(crate) fn value(resource: &Value) -> Option<u64> {
    resource.pointer("/spec/values/service/replicas")?.as_u64()
}

/// Returns the profile that [`make`] writes.
pub(crate) fn resource(number: usize) -> Value {
    let settings: serde_json::Map<String, Value> = (0..SETTINGS)
        .map(|setting| (format!("setting-{setting:02}"), format!("value of {setting:02}").into()))
        .collect();
    json!({
        "apiVersion": "driftless.dev/v1", "kind": "Profile",
        "metadata": {
            "name": format!("profile-{number}"), "namespace": "default",
            "labels": {"team": "retail", "tier": "store"},
        },
        "spec": {
            "priority": 100,
            "selector": {"matchLabels": {"measured": "never"}},
            "values": {"service": {"image": "registry.example.com/retail/service:2.4.1", "replicas": 0}, "settings": settings},
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_about_a_kilobyte() {
        let bytes = resource(1).to_string().len();
        assert!((900..1_200).contains(&bytes), "{bytes}");
        assert_eq!(value(&resource(1)), Some(0));
        let mut changed = resource(7);
        driftless_core::replica::merge_patch(&mut changed, &patch(42));
        assert_eq!(whole(7, 42), changed.to_string().into_bytes());
        assert_eq!(patch_text(42), patch(42).to_string());
        assert_eq!(value_in(&whole(7, 42)), Some(42));
    }
}

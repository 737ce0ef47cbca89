//! The profiles that Driftless stores for its own bookkeeping, as opposed to those that users write.

use serde::Deserialize;
use serde_json::Value;

use super::view::ResourceView;

/// The name of the draft profile that stores a namespace's site limit.
pub const LIMITS_PROFILE_NAME: &str = "driftless-limits";

/// The number of hexadecimal digits of the revision in the name of an archived revision.
const ARCHIVED_REVISION_DIGITS: usize = 12;

/// The part of a profile's spec that says whether it applies to sites.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct ProfileLifecycleView {
    /// `Draft`, `Published` or `Archived`; `None` means `Published`.
    pub lifecycle: Option<String>,
}

/// Returns whether a `Profile` is a record that Driftless keeps for itself, which tables and counts leave out: an
/// archived revision named `PROFILE.REVISION`, or the draft [`LIMITS_PROFILE_NAME`].
///
/// The name alone does not decide, because a user's profile may have such a name, and one that applies to sites must
/// never be hidden. `load` returns the resource, and is called only for such names.
pub fn is_internal_profile<Profile: std::borrow::Borrow<Value>>(
    name: &str,
    load: impl FnOnce() -> Option<Profile>,
) -> bool {
    let is_revision = |suffix: &str| {
        suffix.len() == ARCHIVED_REVISION_DIGITS && suffix.bytes().all(|digit| digit.is_ascii_hexdigit())
    };
    let lifecycle = match name.rsplit_once('.') {
        Some((_, suffix)) if is_revision(suffix) => "Archived",
        None if name == LIMITS_PROFILE_NAME => "Draft",
        _ => return false,
    };
    load().is_some_and(|profile| {
        crate::decode::<ResourceView<ProfileLifecycleView>>(profile.borrow()).spec.lifecycle.as_deref()
            == Some(lifecycle)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_archived_revisions_and_the_limits_draft_are_internal() {
        for (name, lifecycle, is_internal) in [
            ("canary.1d5915635046", Some("Archived"), true),
            ("driftless-limits", Some("Draft"), true),
            ("build.202611221400", None, false),
            ("build.202611221400", Some("Draft"), false),
            ("driftless-limits", Some("Published"), false),
            ("canary", Some("Archived"), false),
            ("canary.old", Some("Archived"), false),
            ("canary", Some("Draft"), false),
        ] {
            let profile = json!({"spec": {"lifecycle": lifecycle}});
            assert_eq!(is_internal_profile(name, || Some(&profile)), is_internal, "{name} {lifecycle:?}");
        }
        assert!(!is_internal_profile("driftless-limits", || None::<Value>), "an unreadable profile counts");
    }
}

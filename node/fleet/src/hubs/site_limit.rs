//! A namespace's limit on the number of sites that one change may affect, and the annotation that overrides it.
//!
//! Older nodes have no document kind for namespaces, so the limit is stored as an annotation on a draft profile, which
//! applies to no site.

use driftless_core::name::Kind;
use driftless_model::encode;
use driftless_model::meta::ObjectMeta;
use driftless_model::meta::RawMetadata;
use driftless_model::resources::profile::{ProfileLifecycle, ProfileResource, ProfileResourceSpec};
use driftless_model::resources::selector::SiteSelector;
use serde_json::Value;

/// Name of the draft profile that stores a namespace's site limit.
pub const PROFILE: &str = driftless_model::resources::internal_profile::LIMITS_PROFILE_NAME;
/// Annotation with the site limit: a count, or a percentage such as `25%`.
pub const LIMIT: &str = "driftless.dev/namespace-max-sites";
/// Annotation on any resource with the number of sites that its changes may affect, overriding the namespace's limit.
pub const PERMIT: &str = "driftless.dev/max-sites";

/// Builds the draft profile that sets a namespace's site limit.
pub fn profile(limit: &str) -> Value {
    encode(&ProfileResource {
        api_version: "driftless.dev/v1".to_owned(),
        kind: Kind::Profile.name().to_owned(),
        metadata: ObjectMeta {
            name: PROFILE.to_owned(),
            annotations: [(LIMIT.to_owned(), limit.to_owned())].into(),
            ..Default::default()
        },
        spec: ProfileResourceSpec {
            lifecycle: Some(ProfileLifecycle::Draft),
            priority: Some(0),
            selector: Some(SiteSelector::all_sites()),
            ..Default::default()
        },
        ..Default::default()
    })
}

/// Returns the unparsed site limit from the limit profile.
pub fn limit(profile: &Value) -> Option<&str> {
    RawMetadata::of(profile).annotation(LIMIT)
}

/// Returns the number of sites that a resource's [`PERMIT`] annotation allows.
pub fn permit(resource: &Value) -> Option<usize> {
    RawMetadata::of(resource).annotation(PERMIT)?.parse().ok()
}

//! `wait -f`: the resources of manifests, and the check that the node's newest content is the manifest's.
//!
//! Without that check, a pipeline whose `apply` was refused or overwritten would succeed on someone else's change.

use std::collections::BTreeMap;

use driftless_core::name::Kind;
use driftless_fleet::rollout::DELETING;
use driftless_model::decode;
use driftless_model::meta::{RawMetadata, RawResource, ResourceMut};
use driftless_model::resources::app::AppResourceSpec;
use driftless_model::resources::rollout::RolloutResource;
use serde_json::Value;

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::manifest::ResourceManifest;
use crate::cli::manifest::live::{ResourceKey, fetch_live};
use crate::cli::manifest::three_way::{patch, with_last_applied};

/// Returns the resource whose change a manifest stands for, with the versions that it asks for by channel. For a
/// `Rollout`, that is its subject.
pub(super) fn changed_resource(manifest: &ResourceManifest) -> (ResourceKey, BTreeMap<String, String>) {
    if is_of(manifest, Kind::App) {
        return (manifest.target(), AppResourceSpec::of(&manifest.value).channels);
    }
    let rollout = is_of(manifest, Kind::Rollout).then(|| decode::<RolloutResource>(&manifest.value));
    let subject = rollout.and_then(|rollout| rollout.spec.subject);
    match subject.and_then(|subject| Some((subject.kind.as_str().parse::<Kind>().ok()?, subject))) {
        Some((kind, subject)) => {
            let key = (CliResourceType::of_kind(kind), manifest.namespace.clone(), subject.name);
            (key, subject.channel.zip(subject.to).into_iter().collect())
        }
        None => (manifest.target(), BTreeMap::new()),
    }
}

/// Fails if a resource does not exist, or if applying its manifest would change the spec of a profile, an override or an
/// app.
pub(super) async fn check_stored(
    session: &CliSession,
    manifests: &[ResourceManifest],
) -> Result<(), CliError> {
    let targets: Vec<ResourceKey> = manifests.iter().map(ResourceManifest::target).collect();
    for (manifest, live) in manifests.iter().zip(fetch_live(session, &targets).await?) {
        let (name, location) = (manifest.display_name(), &manifest.location);
        let problem = match live {
            None => "does not exist",
            Some(live) if RawMetadata::of(&live).annotation(DELETING).is_some() => "is being deleted",
            Some(live) if changes_spec(manifest, &live) => "differs from its manifest",
            Some(_) => continue,
        };
        return Err(CliError::Refused(format!(
            "{name} {problem} ({location}): the manifest was not applied, or a later change has replaced it"
        )));
    }
    Ok(())
}

fn changes_spec(manifest: &ResourceManifest, live: &Value) -> bool {
    if ![Kind::Profile, Kind::Override, Kind::App].into_iter().any(|kind| is_of(manifest, kind)) {
        return false;
    }
    // The node compares these itself, because they keep the base while a rollout delivers the manifest's content.
    let kept_by_rollouts = if is_of(manifest, Kind::App) { "channels" } else { "revision" };
    let Some(mut patch) = patch(live, &with_last_applied(&manifest.value)) else { return false };
    if let Some(spec) = ResourceMut::new(&mut patch).spec().as_object_mut() {
        spec.remove(kept_by_rollouts);
    }
    RawResource::new(&patch).spec().as_object().is_some_and(|spec| !spec.is_empty())
}

fn is_of(manifest: &ResourceManifest, kind: Kind) -> bool {
    manifest.resource == CliResourceType::of_kind(kind)
}

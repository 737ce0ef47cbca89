//! Tracks which hubs store a release's content. Each hub reports this in its own register of the release's status.

mod lost;
mod rollouts;

use std::collections::BTreeSet;

use driftless_content::Digest;
use driftless_content::release::ReleaseContent;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{
    ChangeRequest, DocumentWrite, LabelSelector, Replica, WriteError, merge_patch,
};
use driftless_core::store::StoreError;
use driftless_model::resources::release::ReleaseResourceStatus;
use serde_json::{Value, json};

pub use lost::lost_content_warnings;
pub use rollouts::RolloutVersions;

#[doc(hidden)]
pub use crate::compat::hubs_content::*;

/// Replication state of content that only one of several hubs stores.
pub const UNDER_REPLICATED: &str = "UnderReplicated";
/// Replication state of content that no hub stores any more.
pub const LOST: &str = "Lost";
/// Replication state of content that at least two hubs store, or the fleet's only hub.
pub const REPLICATED: &str = "Replicated";

/// Returns the names of the hubs that count as content replicas: those not revoked.
pub fn names(replica: &Replica) -> Result<BTreeSet<String>, StoreError> {
    Ok(super::enrolled(replica)?.into_iter().map(|(name, _)| name).collect())
}

/// Returns the replication state of a release's content, and which of `hubs` store it.
pub fn replication<'r>(release: &'r ReleaseContent, hubs: &BTreeSet<String>) -> (&'static str, Vec<&'r str>) {
    let holders: Vec<&str> = release.holders().filter(|hub| hubs.contains(*hub)).collect();
    (replication_state(holders.len(), hubs.len()), holders)
}

/// Returns the replication state of content that `holders` of the fleet's `hubs` store.
pub fn replication_state(holders: usize, hubs: usize) -> &'static str {
    match holders {
        0 => LOST,
        1 if hubs > 1 => UNDER_REPLICATED,
        _ => REPLICATED,
    }
}

/// Returns a message if an app version's content is under-replicated or lost. Versions whose content was never uploaded
/// are exempt.
pub fn shortage(
    replica: &Replica,
    namespace: &str,
    app: &str,
    version: &str,
) -> Result<Option<String>, StoreError> {
    Ok(replication_wait(replica, namespace, app, version)?.map(|(_, message)| message))
}

/// Like [`shortage`], but also returns the replication state.
pub(crate) fn replication_wait(
    replica: &Replica,
    namespace: &str,
    app: &str,
    version: &str,
) -> Result<Option<(&'static str, String)>, StoreError> {
    let hubs = names(replica)?;
    let releases = with_content(replica, namespace, |document| document.owner() == Some(app))?;
    let short = releases.iter().filter(|release| release.version.version == version).find_map(|release| {
        match replication(release, &hubs) {
            (REPLICATED, _) => None,
            (state, holders) => {
                Some((state, holders.first().map_or("no hub".to_owned(), |hub| format!("only {hub}"))))
            }
        }
    });
    Ok(short.map(|(state, holders)| (state, format!("{holders} holds the content of {app} {version}"))))
}

/// Returns a reason to reject a new release if it reuses an earlier release's image tag for a different image.
pub fn moved_tag(replica: &Replica, new: &ReleaseContent) -> Result<Option<String>, StoreError> {
    let images: Vec<(&str, Digest)> = new.images().collect();
    if images.is_empty() {
        return Ok(None);
    }
    let earlier = with_content(replica, &new.version.namespace, |_| true)?;
    Ok(earlier.iter().find_map(|release| {
        let is_moved =
            |(url, digest): &(&str, Digest)| images.iter().any(|new| new.0 == *url && new.1 != *digest);
        let (url, digest) = release.images().find(is_moved)?;
        Some(format!("{url} is {digest} since release {}; give the other image another tag", release.name))
    }))
}

/// Records in a release's status whether `hub` stores its content, unless that is already recorded.
pub fn record_holder(
    replica: &mut Replica,
    release: &ReleaseContent,
    (hub, holds): (&str, bool),
    (by, now_ms): (&str, u64),
) -> Result<(), WriteError> {
    let Ok(document) = Document::new(Kind::Release, &release.version.namespace, &release.name) else {
        return Ok(());
    };
    let Some(view) = replica.get(&document)? else { return Ok(()) };
    // An operator may have deleted the release and created another with the same name.
    let is_same = ReleaseContent::read(&view.resource).is_some_and(|now| now.artifacts == release.artifacts);
    let was_holder = ReleaseResourceStatus::of(&view.resource).held_by.get(hub) == Some(&true);
    if !is_same || was_holder == holds {
        return Ok(());
    }
    let mut resource = Value::clone(&view.resource);
    let status = ReleaseResourceStatus { held_by: [(hub.to_owned(), holds)].into(), ..Default::default() };
    merge_patch(&mut resource, &json!({"status": status}));
    let reason = format!("hub {hub} {} the content", if holds { "holds" } else { "lacks" });
    replica
        .write(DocumentWrite {
            reason,
            ..DocumentWrite::new(document, ChangeRequest::Put(resource), by, now_ms)
        })
        .map(drop)
}

fn with_content(
    replica: &Replica,
    namespace: &str,
    is_chosen: impl Fn(&Document) -> bool,
) -> Result<Vec<ReleaseContent>, StoreError> {
    let mut documents = replica.names(Kind::Release, Some(namespace), &LabelSelector::new());
    documents.retain(is_chosen);
    let mut releases = vec![];
    replica.get_each(&documents, &mut |view| {
        releases.extend(
            ReleaseContent::has_content(&view.resource)
                .then(|| ReleaseContent::read(&view.resource))
                .flatten(),
        );
        Ok(())
    })?;
    Ok(releases)
}

//! Automatic creation of releases for pushed image tags that match an app's `releaseFrom`.
//!
//! Only the hub to which a tag was pushed creates its release: that hub has the blobs, and no two hubs race.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use driftless_content::oci::Reference;
use driftless_content::registry::{RepositoryKey, RepositoryLink, RepositoryName, names_of, tags};
use driftless_content::release::ReleaseContent;
use driftless_content::signatures::{SignatureVerdict, TrustedSigningKeys};
use driftless_content::{BlobId, ContentStore, on_disk};
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, LabelSelector, Replica};
use driftless_core::store::StoreError;
use driftless_fleet::clock::now_ms;
use driftless_fleet::follower::ChangeCursor;
use driftless_fleet::hubs::content::moved_tag;
use driftless_format::import::name_suffix;
use driftless_model::encode;
use driftless_model::resources::app::AppResourceSpec;
use driftless_model::resources::release::{ReleaseArtifact, ReleaseResourceSpec};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::RETRY;
use crate::Runtime;

/// Minimum delay between two scans. After a slow scan, the delay is four times its duration, up to a limit.
const SCAN_DELAY_MIN: Duration = Duration::from_millis(500);

/// The `releaseFrom` of one app.
struct ReleaseFromPolicy {
    app: Document,
    image: Reference,
    patterns: String,
    keys: Option<TrustedSigningKeys>,
    /// The releases that the app has.
    released: BTreeSet<Document>,
}

type Policies = BTreeMap<Document, Arc<ReleaseFromPolicy>>;

/// Creates releases for matching tags whenever apps, tags or blobs change, until the hub stops.
pub(crate) async fn follow(runtime: Runtime) {
    let (mut positions, mut pushes) = (runtime.positions(), runtime.content().repositories.last());
    let mut blobs = runtime.content().blobs.changes();
    let (mut follower, mut policies) = (ChangeCursor::default(), Policies::new());
    let mut obstacles = BTreeMap::new();
    loop {
        let begun = Instant::now();
        positions.mark_unchanged();
        let mut is_due = pushes.borrow_and_update().has_changed() | blobs.borrow_and_update().has_changed();
        let (mut next, mut read) = (follower, policies.clone());
        let looked = runtime.owner.read_async(move |node| {
            update(&node.replica, &mut next, &mut read).map(|has_changed| (has_changed, next, read))
        });
        match looked.await {
            Ok(Ok((has_changed, next, read))) => {
                (is_due, follower, policies) = (is_due | has_changed, next, read)
            }
            Ok(Err(error)) => tracing::warn!(%error, "the hub cannot determine which releases to create"),
            Err(_) => return,
        }
        if is_due && !policies.is_empty() {
            let before = std::mem::replace(&mut obstacles, make_releases(&runtime, policies.clone()).await);
            for (image, why) in obstacles.iter().filter(|(image, why)| before.get(*image) != Some(why)) {
                tracing::warn!(image, why, "the hub cannot create a release from a tag");
            }
        }
        sleep((begun.elapsed() * 4).clamp(SCAN_DELAY_MIN, RETRY)).await;
        tokio::select! {
            grown = positions.changed() => if grown.is_err() { return },
            Ok(()) = pushes.changed() => pushes.mark_changed(),
            Ok(()) = blobs.changed() => blobs.mark_changed(),
        }
    }
}

/// Reloads the `releaseFrom` policies of apps that changed or whose releases changed. Returns whether any was reloaded.
fn update(
    replica: &Replica,
    follower: &mut ChangeCursor,
    policies: &mut Policies,
) -> Result<bool, StoreError> {
    let app_of = |document: &Document| match document.kind() {
        Kind::App => Some(document.clone()),
        Kind::Release => Document::new(Kind::App, document.namespace(), document.owner()?).ok(),
        _ => None,
    };
    let apps: BTreeSet<Document> = match follower.poll(replica).documents {
        Some(changed) => changed.filter_map(app_of).collect(),
        None => replica
            .names(Kind::App, None, &LabelSelector::new())
            .into_iter()
            .chain(policies.keys().cloned())
            .collect(),
    };
    policies.retain(|app, _| !apps.contains(app));
    let unchanged = policies.len();
    replica.get_each(&Vec::from_iter(apps), &mut |app| {
        policies.extend(
            ReleaseFromPolicy::of(replica, &app.document, &app.resource)
                .map(|found| (app.document.clone(), Arc::new(found))),
        );
        Ok(())
    })?;
    Ok(policies.len() > unchanged)
}

/// Creates the missing releases. Returns the reason for each image whose release could not be created.
async fn make_releases(runtime: &Runtime, policies: Policies) -> BTreeMap<String, String> {
    let own = runtime.clone();
    let wanted = on_disk(move || {
        let hub = own.identity().display_name();
        policies.values().flat_map(|policy| policy.pending_releases(own.content(), &hub)).collect::<Vec<_>>()
    });
    let mut obstacles = BTreeMap::new();
    for (image, wanted) in wanted.await {
        let by = runtime.identity().principal().to_string();
        let made = match wanted {
            Ok(wanted) => runtime.owner.write_async(move |node| write(&mut node.replica, wanted, &by)).await,
            Err(why) => Ok(Err(why)),
        };
        // The writer thread logs why it stopped.
        if let Ok(Err(why)) = made {
            obstacles.insert(image, why);
        }
    }
    obstacles
}

/// A release that is ready to be written.
struct PendingRelease {
    document: Document,
    release: ReleaseContent,
    spec: Value,
}

fn write(replica: &mut Replica, wanted: PendingRelease, by: &str) -> Result<(), String> {
    if replica.get(&wanted.document).map_err(|error| error.to_string())?.is_some() {
        return Ok(());
    }
    if let Some(why) = moved_tag(replica, &wanted.release).map_err(|error| error.to_string())? {
        return Err(why);
    }
    let write =
        DocumentWrite::new(wanted.document, ChangeRequest::Put(json!({"spec": wanted.spec})), by, now_ms());
    replica
        .write(write.because("releaseFrom of the app names its tag"))
        .map(drop)
        .map_err(|error| error.to_string())
}

impl ReleaseFromPolicy {
    fn of(replica: &Replica, app: &Document, resource: &Value) -> Option<Self> {
        let from = AppResourceSpec::of(resource).release_from?;
        let image = from.image?.parse();
        let image =
            image.inspect_err(|error| tracing::warn!(%app, %error, "releaseFrom has no effect")).ok()?;
        let all = replica.names(Kind::Release, Some(app.namespace()), &LabelSelector::new());
        Some(Self {
            app: app.clone(),
            image,
            patterns: from.tags.unwrap_or_else(|| "*".to_owned()),
            keys: TrustedSigningKeys::of(resource),
            released: all.into_iter().filter(|release| release.owner() == Some(app.name())).collect(),
        })
    }

    /// Returns each matching image pushed to `hub` that has no release yet, with the release to create or the reason
    /// why it cannot be.
    fn pending_releases(
        &self,
        content: &ContentStore,
        hub: &str,
    ) -> Vec<(String, Result<PendingRelease, String>)> {
        let mut wanted = vec![];
        for repository in names_of(self.app.namespace(), &self.image) {
            for (tag, link) in content.repositories.tags_taken_by(&repository, hub) {
                let name = format!("{}.{}", self.app.name(), name_suffix(&tag));
                let document = Document::new(Kind::Release, self.app.namespace(), &name)
                    .map_err(|error| error.to_string());
                if tags::matches_any_pattern(&self.patterns, &tag)
                    && !document.as_ref().is_ok_and(|found| self.released.contains(found))
                {
                    let release = document
                        .and_then(|document| self.release(content, (&repository, &tag, link), document));
                    wanted.push((self.url(Some(&tag), None), release));
                }
            }
        }
        wanted
    }

    fn release(
        &self,
        content: &ContentStore,
        (repository, tag, link): (&RepositoryName, &str, RepositoryLink),
        document: Document,
    ) -> Result<PendingRelease, String> {
        let image = link.digest.sha256().ok_or("a release needs a digest of SHA-256")?;
        let artifact = |url: String, link: RepositoryLink| {
            let size = BlobId::new(self.app.namespace(), link.stored).and_then(|id| content.blobs.size(&id));
            ReleaseArtifact {
                media_type: link.media_type.unwrap_or_default(),
                digest: link.stored.to_string(),
                size,
                url: Some(url),
                subject: (image != link.stored).then(|| image.to_string()),
                ..Default::default()
            }
        };
        let referrers = content.repositories.find(repository).map(|found| found.referrers(&link.digest));
        let mut artifacts = vec![artifact(self.url(Some(tag), None), link)];
        for link in referrers.into_iter().flatten() {
            artifacts.push(artifact(self.url(None, Some(&link)), link));
        }
        for tag in tags::cosign_tags(image) {
            let link = content.repositories.link(repository, &RepositoryKey::Tag(tag.clone()));
            artifacts.extend(link.map(|link| artifact(self.url(Some(&tag), None), link)));
        }
        let spec = encode(&ReleaseResourceSpec {
            app: self.app.name().to_owned(),
            version: tag.to_owned(),
            digest: image.to_string(),
            artifacts,
            ..Default::default()
        });
        let metadata = json!({"name": document.name(), "namespace": document.namespace()});
        let release = ReleaseContent::read(&json!({"metadata": metadata, "spec": spec}))
            .ok_or("it gives no valid release")?;
        // A release's artifacts are immutable, so it cannot be created before its signature has arrived.
        match self.keys.as_ref().map(|keys| keys.check(&release, &content.blobs, now_ms())) {
            None | Some(Ok(SignatureVerdict::Signed)) => Ok(PendingRelease { document, release, spec }),
            Some(Ok(SignatureVerdict::Open)) => Err("the hub is still fetching its signatures".to_owned()),
            Some(Ok(SignatureVerdict::Refused(why))) => Err(why),
            Some(Err(error)) => Err(error.to_string()),
        }
    }

    fn url(&self, tag: Option<&str>, link: Option<&RepositoryLink>) -> String {
        Reference { tag: tag.map(str::to_owned), digest: link.map(|link| link.stored), ..self.image.clone() }
            .to_string()
    }
}

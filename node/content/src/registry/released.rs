//! Exposes the images that releases reference as read-only repositories.
//!
//! The image `docker.io/library/nginx:1.27` appears in the repository `docker.io/library/nginx` of its namespace. An
//! image that a release took from a hub's own registry is also available under its original name. A repository contains
//! exactly the tags of these images, their signatures, and what their manifests reference.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::{AnyDigest, RegistryManifest, Repository, RepositoryKey, RepositoryLink, RepositoryName};
use crate::BlobId;
use crate::blobs::{BlobError, BlobStore};
use crate::oci::{MANIFESTS, RELEASE_MANIFEST_BYTES_MAX, Reference};
use crate::plan::{ReleaseContentStatus, Trust};

/// Read-only repositories derived from the releases of one content plan.
#[derive(Debug)]
pub struct ReleaseRepositories {
    holdings: Arc<Vec<ReleaseContentStatus>>,
    /// The images of each repository with their tags, in order of release priority.
    images: BTreeMap<RepositoryName, Vec<(Option<String>, RepositoryLink)>>,
    /// Cache of the repositories that clients have requested.
    walked: Mutex<BTreeMap<RepositoryName, Arc<ExpandedRepository>>>,
}

#[derive(Debug, Default)]
struct ExpandedRepository(BTreeMap<RepositoryKey, RepositoryLink>);

impl ReleaseRepositories {
    /// Indexes the images of a content plan, without reading any manifests.
    pub fn of(holdings: Arc<Vec<ReleaseContentStatus>>) -> Self {
        let mut images: BTreeMap<RepositoryName, Vec<_>> = BTreeMap::new();
        for release in
            holdings.iter().filter(|holding| holding.trust != Trust::Lacking).map(|holding| &holding.release)
        {
            let namespace = &release.version.namespace;
            for artifact in release.artifacts.iter().filter(|artifact| artifact.descriptor.is_manifest()) {
                let Some(reference) = artifact.url.as_ref().and_then(|url| url.parse::<Reference>().ok())
                else {
                    continue;
                };
                let (digest, media_type) =
                    (artifact.descriptor.digest, Some(artifact.descriptor.media_type.clone()));
                let link = RepositoryLink { media_type, ..RepositoryLink::to_blob(digest.into(), digest) };
                for name in names_of(namespace, &reference) {
                    images.entry(name).or_default().push((reference.tag.clone(), link.clone()));
                }
            }
        }
        Self { holdings, images, walked: Mutex::default() }
    }

    /// Returns whether these repositories were built from exactly this plan, by pointer identity.
    pub fn is_of(&self, holdings: &Arc<Vec<ReleaseContentStatus>>) -> bool {
        Arc::ptr_eq(&self.holdings, holdings)
    }

    /// Returns whether any release references an image in the repository.
    pub fn has(&self, name: &RepositoryName) -> bool {
        self.images.contains_key(name)
    }

    /// Returns a repository. The first call for it reads its manifests from the disk.
    pub fn find(
        &self,
        name: &RepositoryName,
        blobs: &BlobStore,
        now_ms: u64,
    ) -> Result<Arc<dyn Repository>, BlobError> {
        let mut all = self.walked.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(walked) = all.get(name) {
            return Ok(walked.clone());
        }
        let mut walked = ExpandedRepository::default();
        for (tag, link) in self.images.get(name).into_iter().flatten() {
            if let Some(tag) = tag {
                walked.0.entry(RepositoryKey::Tag(tag.clone())).or_insert_with(|| link.clone());
            }
            walked.walk(link.clone(), (&name.namespace, blobs), now_ms)?;
        }
        let walked = Arc::new(walked);
        if self.has(name) {
            all.insert(name.clone(), Arc::clone(&walked));
        }
        Ok(walked)
    }
}

/// Returns the repositories that serve an image: its mirror repository and, if its path starts with the namespace, the
/// one to which it was pushed.
pub fn names_of(namespace: &str, image: &Reference) -> impl Iterator<Item = RepositoryName> {
    let mirrored = format!("{}/{}", folder_of(&image.registry), image.repository);
    let pushed = image.repository.strip_prefix(&format!("{namespace}/")).map(str::to_owned);
    [mirrored].into_iter().chain(pushed).map(|path| RepositoryName { namespace: namespace.to_owned(), path })
}

/// Returns the repository path prefix for images mirrored from `registry`. The colon before a port becomes `_`, because
/// repository names cannot contain one.
pub fn folder_of(registry: &str) -> String {
    registry.to_lowercase().replace(['[', ']'], "").replace(':', "_")
}

impl ExpandedRepository {
    /// Adds a manifest and everything that it references, as far as the manifests are stored.
    ///
    /// Stops at the same size limit as the planner, which reports such a release as invalid.
    fn walk(
        &mut self,
        top: RepositoryLink,
        (namespace, blobs): (&str, &BlobStore),
        now_ms: u64,
    ) -> Result<(), BlobError> {
        let mut open = vec![top];
        let mut read_bytes = 0;
        while let Some(mut link) = open.pop().filter(|_| read_bytes <= RELEASE_MANIFEST_BYTES_MAX) {
            let key = RepositoryKey::Manifest(link.digest.clone());
            let Some(id) = BlobId::new(namespace, link.stored).filter(|_| !self.0.contains_key(&key)) else {
                continue;
            };
            let outline = match blobs.read_manifest(&id, now_ms) {
                Ok(bytes) => {
                    read_bytes += bytes.len() as u64;
                    RegistryManifest::parse(&bytes).ok()
                }
                Err(BlobError::Missing | BlobError::Wrong(_)) => None,
                Err(error) => return Err(error),
            };
            for (key, child) in outline.iter().flat_map(RegistryManifest::children) {
                let Some(stored) = child.digest.sha256() else { continue };
                link.children.push(stored);
                let below = RepositoryLink::to_blob(child.digest.clone(), stored);
                if MANIFESTS.contains(&&*child.media_type) {
                    open.push(RepositoryLink { media_type: Some(child.media_type.clone()), ..below });
                } else if matches!(key, RepositoryKey::Blob(_)) {
                    self.0.insert(key, below);
                }
            }
            link.subject = outline.and_then(|outline| outline.subject).map(|subject| subject.digest);
            self.0.insert(key, link);
        }
        Ok(())
    }
}

impl Repository for ExpandedRepository {
    fn link(&self, key: &RepositoryKey) -> Option<RepositoryLink> {
        self.0.get(key).cloned()
    }

    fn tags(&self) -> Vec<String> {
        self.0
            .keys()
            .map_while(|key| if let RepositoryKey::Tag(tag) = key { Some(tag.clone()) } else { None })
            .collect()
    }

    fn referrers(&self, subject: &AnyDigest) -> Vec<RepositoryLink> {
        self.0.values().filter(|link| link.subject.as_ref() == Some(subject)).cloned().collect()
    }
}

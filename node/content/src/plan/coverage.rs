//! Enumerates the blobs of a release: its artifacts and everything that their manifests reference.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::BlobId;
use crate::blobs::{BlobError, BlobStore};
use crate::oci::{Descriptor, MANIFEST_BYTES_MAX, OciManifest, Platforms, RELEASE_MANIFEST_BYTES_MAX};
use crate::release::ReleaseContent;

/// Maximum number of blobs in one release. A chart with 50 images for 8 platforms has about 5,000.
const BLOBS_MAX: usize = 65_536;

/// Cache of the manifests parsed for one plan, including parse errors, which the next plan reuses.
#[derive(Debug, Default)]
pub(super) struct ManifestCache(BTreeMap<BlobId, Arc<Result<OciManifest, String>>>);

impl ManifestCache {
    /// Returns the blobs of a release for the node's platforms and, if the release is invalid, the reason.
    pub(super) fn blobs_of(
        &mut self,
        release: &ReleaseContent,
        own: &Platforms,
        known: (&Self, &BlobStore),
        now_ms: u64,
    ) -> Result<(Vec<Descriptor>, Option<String>), BlobError> {
        let platforms: Platforms = match (own.is_empty(), release.platforms.is_empty()) {
            (true, _) => release.platforms.clone(),
            (_, true) => own.clone(),
            _ => own & &release.platforms,
        };
        if platforms.is_empty() && !own.is_empty() {
            let named: Vec<&str> = release.platforms.iter().map(String::as_str).collect();
            return Ok((
                vec![],
                Some(format!("it is for {}, and no machine of the site is", named.join(", "))),
            ));
        }
        let mut waiting: VecDeque<Descriptor> =
            release.artifacts.iter().map(|artifact| artifact.descriptor.clone()).collect();
        let mut seen = BTreeSet::new();
        let mut covered = vec![];
        let mut invalid = None;
        let mut manifest_bytes = 0;
        while let Some(descriptor) = waiting.pop_front() {
            if !seen.insert((descriptor.digest, descriptor.is_manifest())) {
                continue;
            }
            if covered.len() + waiting.len() > BLOBS_MAX {
                return Ok((covered, Some(format!("it has more than {BLOBS_MAX} blobs"))));
            }
            if let Some(id) = release.blob(descriptor.digest).filter(|_| descriptor.is_manifest()) {
                manifest_bytes += known.1.size(&id).unwrap_or_default().min(MANIFEST_BYTES_MAX);
                if manifest_bytes > RELEASE_MANIFEST_BYTES_MAX {
                    let why =
                        format!("its manifests have more than {} MiB", RELEASE_MANIFEST_BYTES_MAX >> 20);
                    return Ok((covered, Some(why)));
                }
                match self.read(&id, known, now_ms)?.as_deref() {
                    Some(Ok(manifest)) => waiting.extend(manifest.children(&platforms).cloned()),
                    Some(Err(why)) => invalid = Some(format!("{} is no manifest: {why}", id.digest)),
                    None => {}
                }
            }
            covered.push(descriptor);
        }
        Ok((covered, invalid))
    }

    /// Returns whether a blob is a manifest that this plan could not read.
    pub(super) fn lacks(&self, release: &ReleaseContent, descriptor: &Descriptor) -> bool {
        descriptor.is_manifest() && release.blob(descriptor.digest).is_none_or(|id| !self.0.contains_key(&id))
    }

    fn read(
        &mut self,
        id: &BlobId,
        (earlier, blobs): (&Self, &BlobStore),
        now_ms: u64,
    ) -> Result<Option<Arc<Result<OciManifest, String>>>, BlobError> {
        let manifest = match self.0.get(id).or(earlier.0.get(id)) {
            Some(known) => Arc::clone(known),
            None => match blobs.read_manifest(id, now_ms) {
                Ok(bytes) => Arc::new(OciManifest::parse(&bytes)),
                Err(BlobError::Wrong(why)) => Arc::new(Err(why)),
                Err(BlobError::Missing) => return Ok(None),
                Err(error) => return Err(error),
            },
        };
        self.0.insert(id.clone(), Arc::clone(&manifest));
        Ok(Some(manifest))
    }
}

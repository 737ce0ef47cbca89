//! The plan of a node: which blobs its releases cover, which of them stay, and which are missing.
//!
//! A release covers its artifacts and all that their manifests name. The planner learns more of that with each
//! manifest that arrives.

mod coverage;
mod memory;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use serde::Serialize;

use crate::blobs::{BlobError, Blobs, Claim};
use crate::oci::{Descriptor, Platforms};
use crate::release::{Release, Version};
use crate::signatures::{Keys, Verdict};
use crate::{BlobId, Digest};
use coverage::Manifests;
use memory::Memory;

/// What a node knows of releases, and which of them it needs.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Wishes {
    /// The releases of its catalog that have content.
    pub releases: Vec<Arc<Release>>,
    /// What an edge runs, or what the channels, profiles and rollouts of a hub name.
    pub runs: BTreeSet<Version>,
    /// What an edge should run, and has not taken up yet.
    pub desired: BTreeSet<Version>,
    /// What the next wave of a rollout brings to an edge.
    pub next: BTreeSet<Version>,
    /// The platforms of an edge's machines. A hub takes all.
    pub platforms: Platforms,
    /// The keys of each app of an edge that asks for signatures.
    pub keys: BTreeMap<String, Arc<Keys>>,
}

/// The reason why a node holds a release, most urgent first. All but the last pin it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Need {
    /// See [`Wishes::runs`].
    Runs,
    /// See [`Wishes::desired`].
    Desired,
    /// See [`Wishes::next`].
    Next,
    /// An operator has pinned it.
    Pinned,
    /// It ran before the present version.
    Before,
    /// It stays while there is room.
    Spare,
}

/// How much of a release a node holds.
#[derive(Debug, Clone, PartialEq)]
pub struct Holding {
    /// The release.
    pub release: Arc<Release>,
    /// Why the node holds it.
    pub need: Need,
    /// The blobs that it covers, as far as its manifests have arrived.
    pub blobs: Vec<Covered>,
    /// Why it does not grow.
    pub obstacle: Option<Obstacle>,
    /// What the node knows of its signatures.
    pub trust: Trust,
}

/// The state of a release's signatures at a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trust {
    /// Its app has no keys, or the site runs it or ran it last. So a new key takes no image from running pods.
    Unasked,
    /// The signatures are missing, wrong or still on their way. The node serves none of its images.
    Lacking,
    /// One of these keys has signed each image.
    SignedBy(Arc<Keys>),
}

/// A blob of a release.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Covered {
    /// The blob.
    #[serde(flatten)]
    pub descriptor: Descriptor,
    /// Whether the node holds it whole.
    pub is_held: bool,
    /// The bytes that the node has of it.
    pub held_bytes: u64,
}

/// The reason why a release stays incomplete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The site does not need it.
    Unneeded,
    /// The node waits for a peer or for its window.
    Waits(String),
    /// The limit or the disk leaves no room.
    NoRoom(String),
    /// The release can never be complete at this node.
    Invalid(String),
}

/// Makes the plans of one node.
#[derive(Debug)]
pub struct Planner {
    blobs: Arc<Blobs>,
    manifests: Manifests,
    memory: Memory,
}

impl Planner {
    /// Goes on with what an earlier run had pinned.
    pub fn open(blobs: Arc<Blobs>) -> io::Result<Self> {
        Ok(Self { memory: Memory::load(blobs.dir())?, manifests: Manifests::default(), blobs })
    }

    /// Declares that [`Wishes::releases`] is the whole catalog, as at a hub, so that a missing release was deleted.
    ///
    /// A deleted release is then unpinned once no version of its app runs. Otherwise a tenant could never free it.
    pub fn expect_whole_catalog(&mut self) {
        self.memory.has_whole_catalog = true;
    }

    /// Sets the namespaces whose catalog cannot be read. All their blobs stay pinned, since any of them may be needed.
    pub fn set_unreadable(&mut self, namespaces: BTreeSet<String>) {
        self.memory.unreadable = namespaces;
    }

    /// Tells the store what stays, and returns the releases in the order in which to fetch them.
    ///
    /// Each release of a version in [`Wishes::runs`] counts as running, unless its app has keys and other content
    /// already runs under that version.
    pub fn plan(&mut self, wishes: &Wishes, now_ms: u64) -> Result<Vec<Holding>, BlobError> {
        let mut admitted = wishes.releases.clone();
        admitted.retain(|release| {
            !wishes.keys.contains_key(&release.version.app) || !self.memory.runs_other_content(release)
        });
        self.plan_admitting(wishes, &admitted, now_ms)
    }

    /// Plans as [`Planner::plan`] does, but only the `admitted` releases may start to count as running.
    ///
    /// A release that ran in the last plan goes on until its version stops running or an admitted one replaces it.
    /// Any other release of a running version is [`Need::Desired`], so its signatures are checked.
    pub fn plan_admitting(
        &mut self,
        wishes: &Wishes,
        admitted: &[Arc<Release>],
        now_ms: u64,
    ) -> Result<Vec<Holding>, BlobError> {
        let mut holdings = vec![];
        let mut manifests = Manifests::default();
        for (release, need) in self.memory.needs(wishes, admitted) {
            let (descriptors, invalid) =
                manifests.cover(&release, &wishes.platforms, (&self.manifests, &self.blobs), now_ms)?;
            let blobs = descriptors.into_iter().map(Covered::missing).collect();
            let obstacle = invalid.map(Obstacle::Invalid);
            let mut holding = Holding { release, need, blobs, obstacle, trust: Trust::Unasked };
            let keys = wishes.keys.get(&holding.release.version.app);
            if let Some(keys) = keys.filter(|_| !matches!(need, Need::Runs | Need::Before)) {
                holding.check_signatures(keys, &self.blobs, now_ms)?;
            }
            holdings.push(holding);
        }
        self.manifests = manifests;
        holdings.sort_by_key(|holding| (holding.need, std::cmp::Reverse(holding.release.created_ms)));
        let mut claims = BTreeMap::new();
        let mut pinned = BTreeMap::new();
        for holding in &holdings {
            let mut digests: BTreeSet<Digest> =
                holding.blobs.iter().map(|blob| blob.descriptor.digest).collect();
            if holding.is_pinned() {
                // A manifest that the disk has lost must not cost the blobs below it.
                if holding.blobs.iter().any(|blob| self.manifests.lacks(&holding.release, &blob.descriptor)) {
                    digests.extend(self.memory.covered(&holding.release));
                }
                pinned.insert(Memory::key(&holding.release), digests.clone());
            }
            for id in digests.into_iter().filter_map(|digest| holding.release.blob(digest)) {
                let claim = claims.entry(id).or_insert(holding.claim());
                *claim = holding.claim().max(*claim);
            }
        }
        for namespace in &self.memory.unreadable {
            claims.extend(self.blobs.ids_in(namespace).into_iter().map(|id| (id, Claim::Pinned)));
        }
        self.blobs.keep(claims, now_ms)?;
        for holding in &mut holdings {
            holding.count(&self.blobs, &self.manifests, now_ms)?;
        }
        // A full disk must not stop the plan, which may be what frees it.
        if let Err(error) = self.memory.save(self.blobs.dir(), pinned) {
            tracing::warn!(%error, "the node cannot note which content is pinned, and tries again");
        }
        Ok(holdings)
    }
}

impl Holding {
    /// Returns whether the node holds everything.
    pub fn is_complete(&self) -> bool {
        !matches!(self.obstacle, Some(Obstacle::Invalid(_))) && self.blobs.iter().all(|blob| blob.is_held)
    }

    /// Returns whether its blobs never give way.
    pub fn is_pinned(&self) -> bool {
        self.need != Need::Spare
    }

    /// Returns the claim of its blobs.
    pub fn claim(&self) -> Claim {
        if self.is_pinned() { Claim::Pinned } else { Claim::Since(self.release.created_ms) }
    }

    /// Returns the missing blobs with their size if it is known, manifests first.
    pub fn missing(&self) -> Vec<(BlobId, Option<u64>)> {
        let mut missing: Vec<&Descriptor> =
            self.blobs.iter().filter(|blob| !blob.is_held).map(|blob| &blob.descriptor).collect();
        missing.sort_by_key(|descriptor| !descriptor.is_manifest());
        missing.into_iter().filter_map(|blob| Some((self.release.blob(blob.digest)?, blob.size))).collect()
    }

    /// Returns the bytes that the node holds, and the bytes of all blobs that it knows of.
    pub fn bytes(&self) -> (u64, u64) {
        self.blobs
            .iter()
            .fold((0, 0), |(held, all), blob| (held + blob.held_bytes, blob.size().saturating_add(all)))
    }

    /// Returns how much the node holds. It is 0 while a manifest is missing, and 100 only if all is there.
    pub fn percent(&self) -> u64 {
        let (held, all) = self.bytes();
        if self.is_complete() {
            100
        } else if self.blobs.iter().any(|blob| !blob.is_held && blob.descriptor.is_manifest()) {
            0
        } else {
            (held.saturating_mul(100) / all.max(1)).min(99)
        }
    }

    /// Returns the state in one word, and the obstacle.
    pub fn state(&self) -> (&'static str, &str) {
        match &self.obstacle {
            _ if self.is_complete() => ("Complete", ""),
            None => ("Prefetching", ""),
            Some(Obstacle::Unneeded) => ("Unneeded", ""),
            Some(Obstacle::Waits(why)) => ("Waiting", why),
            Some(Obstacle::NoRoom(why)) => ("NoRoom", why),
            Some(Obstacle::Invalid(why)) => ("Invalid", why),
        }
    }

    fn check_signatures(&mut self, keys: &Arc<Keys>, blobs: &Blobs, now_ms: u64) -> Result<(), BlobError> {
        self.trust = Trust::Lacking;
        match keys.check(&self.release, blobs, now_ms)? {
            Verdict::Signed => self.trust = Trust::SignedBy(Arc::clone(keys)),
            Verdict::Open => {}
            Verdict::Refused(why) => self.obstacle = Some(Obstacle::Invalid(why)),
        }
        Ok(())
    }

    /// Notes what the store has. A release that the site is about to take up counts only with hashed blobs.
    fn count(&mut self, blobs: &Blobs, manifests: &Manifests, now_ms: u64) -> Result<(), BlobError> {
        for blob in &mut self.blobs {
            let Some(id) = self.release.blob(blob.descriptor.digest) else { continue };
            if matches!(self.need, Need::Desired | Need::Next) {
                match blobs.read(&id, now_ms) {
                    Ok(_) | Err(BlobError::Missing) => {}
                    Err(error) => return Err(error),
                }
            }
            // A manifest that has only just arrived names blobs that this plan does not know.
            let size = blobs.size(&id).filter(|_| !manifests.lacks(&self.release, &blob.descriptor));
            blob.is_held = size.is_some();
            blob.held_bytes = size.unwrap_or_else(|| blobs.part_bytes(&id));
        }
        Ok(())
    }
}

impl Covered {
    /// Returns its size, as far as the node knows it.
    pub fn size(&self) -> u64 {
        self.descriptor.size.unwrap_or_default().max(self.held_bytes)
    }

    fn missing(descriptor: Descriptor) -> Self {
        Self { descriptor, is_held: false, held_bytes: 0 }
    }
}

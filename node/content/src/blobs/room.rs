//! Room for blobs: the limits, and the order in which blobs go.
//!
//! A blob gives way only to one with a stronger claim. So two releases never push each other out in turns.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use driftless_format::size::human_size;
use serde::Serialize;

use super::{BlobError, Blobs, Entry, Form, Index};
use crate::BlobId;

/// Time for which a blob stays that no release names. A push needs it between its blobs and its release.
pub const UNNAMED_STAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// How much of its disk a store may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Most bytes of all blobs; half of the disk by default.
    pub bytes_max: Option<u64>,
    /// The share of the disk that blobs leave free, so that configuration always arrives.
    pub free_percent: u8,
}

/// The size of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disk {
    /// Bytes that the node's user may still write.
    pub free_bytes: u64,
    /// All bytes.
    pub total_bytes: u64,
}

/// The reason for which a blob stays. A greater claim is stronger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// The newest release that names it is of this time, in milliseconds since 1970.
    Since(u64),
    /// It never gives way.
    Pinned,
}

/// What a store holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    /// Bytes of blobs and of their parts.
    pub used_bytes: u64,
    /// Bytes of pinned blobs.
    pub pinned_bytes: u64,
    /// The limit.
    pub limit_bytes: u64,
    /// Blobs that this run has dropped as damaged.
    pub damaged: u64,
}

impl Blobs {
    /// Takes the claims of all blobs that releases name, and removes what has to go now.
    pub fn keep(&self, claims: BTreeMap<BlobId, Claim>, now_ms: u64) -> io::Result<()> {
        let mut index = self.index();
        let mut over = vec![];
        let Index { files, of_registry, .. } = &mut *index;
        for (file, entry) in files {
            let is_named = claims.contains_key(&file.0) || of_registry.contains_key(&file.0);
            entry.unnamed_ms = entry.unnamed_ms.or(Some(now_ms)).filter(|_| !is_named);
            if entry.unnamed_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= UNNAMED_STAY_MS) {
                over.push(file.clone());
            }
        }
        index.claims = Some(claims);
        over.iter().try_for_each(|file| self.let_go(&mut index, file))?;
        if index.files.is_empty() {
            return Ok(());
        }
        // Other programs may have filled the disk, or an operator has lowered the limit.
        let (lack, _) = self.lack(&index, 0, 0)?;
        index
            .giving_way(lack, Claim::Pinned, now_ms)
            .0
            .iter()
            .try_for_each(|file| self.let_go(&mut index, file))
    }

    /// Returns what the store holds.
    pub fn usage(&self) -> io::Result<Usage> {
        let limit_bytes = self.limits.bytes_on((self.measure)()?);
        let index = self.index();
        let pinned = index.files.iter().filter(|((id, _), _)| index.claim(id) == Some(Claim::Pinned));
        Ok(Usage {
            used_bytes: index.used_bytes + index.incoming_bytes - index.unwritten_bytes,
            pinned_bytes: pinned.map(|(_, entry)| entry.size).sum(),
            limit_bytes,
            damaged: index.damaged,
        })
    }

    /// Makes room for a blob of which `unwritten` bytes are still to come. It removes nothing in vain.
    pub(super) fn make_room(
        &self,
        index: &mut Index,
        (size, unwritten): (u64, u64),
        claim: Claim,
        now_ms: u64,
    ) -> Result<(), BlobError> {
        let (lack, why) = self.lack(index, size, unwritten)?;
        let (files, freed) = index.giving_way(lack, claim, now_ms);
        if freed < lack {
            return Err(BlobError::NoRoom(why));
        }
        Ok(files.iter().try_for_each(|file| self.let_go(index, file))?)
    }

    /// Refuses a write that would take from the disk's free share.
    pub(super) fn check_free(&self, bytes: u64) -> Result<(), BlobError> {
        let disk = (self.measure)()?;
        if disk.free_bytes < self.limits.free_on(disk).saturating_add(bytes) {
            return Err(BlobError::NoRoom(self.limits.disk_is_full()));
        }
        Ok(())
    }

    fn let_go(&self, index: &mut Index, file: &(BlobId, Form)) -> io::Result<()> {
        tracing::info!(namespace = file.0.namespace(), digest = %file.0.digest, "the node removes a blob that is not pinned");
        self.remove(index, file)
    }

    /// Returns the bytes that have to go before a further blob fits, and the limit that demands it.
    fn lack(&self, index: &Index, size: u64, unwritten: u64) -> io::Result<(u64, String)> {
        let disk = (self.measure)()?;
        let limit = self.limits.bytes_on(disk);
        let over_limit = (index.used_bytes + index.incoming_bytes).saturating_add(size).saturating_sub(limit);
        let needed = (self.limits.free_on(disk) + index.unwritten_bytes).saturating_add(unwritten);
        let over_disk = needed.saturating_sub(disk.free_bytes);
        Ok(if over_limit > over_disk {
            (over_limit, format!("it does not fit into the --content-limit of {}", human_size(limit)))
        } else {
            (over_disk, self.limits.disk_is_full())
        })
    }
}

impl Index {
    fn claim(&self, id: &BlobId) -> Option<Claim> {
        let claims = self.claims.as_ref().filter(|_| !self.of_registry.contains_key(id));
        claims.map_or(Some(Claim::Pinned), |claims| claims.get(id).copied())
    }

    /// Returns the files with the weakest claims below `claim` that free `lack` bytes, and their bytes.
    fn giving_way(&self, lack: u64, claim: Claim, now_ms: u64) -> (Vec<(BlobId, Form)>, u64) {
        if lack == 0 {
            return (vec![], 0);
        }
        let gives_way = |id, entry: &Entry| match self.claim(id) {
            Some(own) => own < claim,
            None => now_ms.saturating_sub(entry.written_ms) >= UNNAMED_STAY_MS,
        };
        let mut files: Vec<_> = self.files.iter().filter(|((id, _), entry)| gives_way(id, entry)).collect();
        files.sort_by_key(|((id, form), entry)| (self.claim(id), *form, entry.written_ms));
        let mut freed = 0;
        let needed = files.into_iter().map_while(|(file, entry)| {
            (freed < lack).then(|| {
                freed += entry.size;
                file.clone()
            })
        });
        (needed.collect(), freed)
    }
}

impl Limits {
    fn bytes_on(self, disk: Disk) -> u64 {
        self.bytes_max.unwrap_or(disk.total_bytes / 2)
    }

    fn free_on(self, disk: Disk) -> u64 {
        (disk.total_bytes / 100).saturating_mul(self.free_percent.into())
    }

    fn disk_is_full(self) -> String {
        format!("it would leave less than {} % of the disk free (--content-keep-free)", self.free_percent)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self { bytes_max: None, free_percent: 10 }
    }
}

impl Disk {
    pub(super) fn of(dir: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(dir)?;
        let [free_bytes, total_bytes] =
            [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Ok(Self { free_bytes, total_bytes })
    }
}

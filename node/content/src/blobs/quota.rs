//! Per-namespace quotas, which divide a hub's capacity for blobs among its tenants.
//!
//! A namespace has either an assigned quota or an equal share of the capacity that is not assigned. The quotas never
//! add up to more than the capacity, so a namespace within its quota does not depend on what the others store.

use std::collections::BTreeMap;
use std::io;

use driftless_format::size::human_size;
use serde::{Deserialize, Serialize};

use super::{BlobIndex, BlobStore};

/// Minimum number of bytes charged per file, because even a tiny file takes a disk block and an index entry.
const FILE_BYTES_MIN: u64 = 4_096;

/// The namespaces of a fleet, each with its assigned quota in bytes if it has one.
pub type Quotas = BTreeMap<String, Option<u64>>;

/// A namespace's quota at one node, and the bytes that count against it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct NamespaceUsage {
    /// The effective quota.
    pub quota_bytes: u64,
    /// The quota assigned to the namespace; `None` if it has the default share.
    pub assigned_bytes: Option<u64>,
    /// The sum of the following five fields.
    pub used_bytes: u64,
    /// Blobs that manifests pushed to the registry refer to.
    pub image_bytes: u64,
    /// Other blobs of releases that are pinned or in use.
    pub pinned_bytes: u64,
    /// Blobs of spare releases, which the namespace's newer content evicts.
    pub spare_bytes: u64,
    /// Blobs that neither a release nor a manifest refers to.
    pub unreferenced_bytes: u64,
    /// Unfinished uploads and fetches.
    pub incoming_bytes: u64,
}

impl BlobStore {
    /// Enforces quotas from now on. A namespace that has files but is not listed gets the default share.
    ///
    /// This evicts nothing: a namespace above its new quota stops growing when it next stores a blob.
    pub fn set_quotas(&self, quotas: Quotas) {
        self.index().quotas = Some(quotas);
    }

    /// Returns a namespace's quota and usage. It visits each file of the store.
    pub fn namespace_usage(&self, namespace: &str) -> io::Result<NamespaceUsage> {
        let disk = (self.measure)()?;
        let index = self.index();
        Ok(index.usage_of(namespace, self.capacity(&index, disk)))
    }

    /// Returns the number of namespaces that share the store, including the given one.
    pub(crate) fn tenant_count(&self, namespace: &str) -> usize {
        self.index().tenants(namespace).map_or(1, |tenants| tenants.len())
    }
}

impl BlobIndex {
    /// Returns a namespace's quota, or `None` if it may use the whole capacity.
    pub(super) fn quota(&self, namespace: &str, capacity: u64) -> Option<u64> {
        let tenants = self.tenants(namespace)?;
        let assigned: u128 = tenants.values().flatten().map(|bytes| u128::from(*bytes)).sum();
        let capacity = u128::from(capacity);
        let quota = match tenants[namespace] {
            None if tenants.len() == 1 => return None,
            None => {
                let sharing = tenants.values().filter(|quota| quota.is_none()).count();
                capacity.saturating_sub(assigned) / sharing as u128
            }
            // Hubs differ in size, so a small one scales the assigned quotas down.
            Some(own) if assigned > capacity => u128::from(own) * capacity / assigned,
            Some(own) => own.into(),
        };
        Some(u64::try_from(quota).expect("a quota is at most the capacity"))
    }

    pub(super) fn assigned_quota(&self, namespace: &str) -> Option<u64> {
        *self.quotas.as_ref()?.get(namespace)?
    }

    /// Returns the bytes that count against a namespace's quota.
    pub(super) fn charged(&self, namespace: &str) -> u64 {
        self.charged_bytes.get(namespace).copied().unwrap_or_default()
    }

    /// Counts a file of this size against a namespace's quota.
    pub(super) fn charge(&mut self, namespace: &str, size: u64) {
        *self.charged_bytes.entry(namespace.to_owned()).or_default() += cost(size);
    }

    /// Reverts one [`BlobIndex::charge`].
    pub(super) fn refund(&mut self, namespace: &str, size: u64) {
        match self.charged(namespace) - cost(size) {
            0 => self.charged_bytes.remove(namespace),
            left => self.charged_bytes.insert(namespace.to_owned(), left),
        };
    }

    pub(super) fn usage_of(&self, namespace: &str, capacity: u64) -> NamespaceUsage {
        let mut usage = NamespaceUsage {
            quota_bytes: self.quota(namespace, capacity).unwrap_or(capacity),
            assigned_bytes: self.assigned_quota(namespace),
            used_bytes: self.charged(namespace),
            incoming_bytes: self.charged(namespace),
            ..NamespaceUsage::default()
        };
        for ((id, _), entry) in self.files.iter().filter(|((id, _), _)| id.namespace() == namespace) {
            usage.incoming_bytes -= cost(entry.size);
            *match self.claim(id) {
                _ if self.registry_refs.contains_key(id) => &mut usage.image_bytes,
                Some(claim) if claim.is_pinned() => &mut usage.pinned_bytes,
                Some(_) => &mut usage.spare_bytes,
                None => &mut usage.unreferenced_bytes,
            } += cost(entry.size);
        }
        usage
    }

    /// Returns all namespaces with their assigned quotas, or `None` if the store enforces no quotas.
    fn tenants<'a>(&'a self, including: &'a str) -> Option<BTreeMap<&'a str, Option<u64>>> {
        let listed = self.quotas.as_ref()?.iter().map(|(namespace, quota)| (&**namespace, *quota));
        let present = self.charged_bytes.keys().map(String::as_str).chain([including]);
        let mut tenants: BTreeMap<_, _> = present.map(|namespace| (namespace, None)).collect();
        tenants.extend(listed);
        Some(tenants)
    }
}

impl NamespaceUsage {
    /// Returns each category of usage with its size in bytes and a hint on how to free it.
    pub fn parts(&self) -> [(&'static str, u64, &'static str); 5] {
        [
            ("pushed images", self.image_bytes, "delete their manifests from the registry"),
            ("pinned releases", self.pinned_bytes, "unpin them, or delete them with their app"),
            ("spare releases", self.spare_bytes, "newer content evicts them"),
            ("unreferenced blobs", self.unreferenced_bytes, "they expire within a day"),
            ("unfinished uploads", self.incoming_bytes, "cancel them, or let them expire after an hour"),
        ]
    }

    /// Builds the error message for a blob that exceeds the quota, listing what the tenant can free.
    pub(super) fn refusal(&self, namespace: &str) -> String {
        let parts = self.parts().into_iter().filter(|(_, bytes, _)| *bytes > 0);
        let parts: String = parts
            .map(|(what, bytes, remedy)| format!("; {what} take {} ({remedy})", human_size(bytes)))
            .collect();
        format!(
            "it does not fit into the content quota of namespace {namespace}, which is {}{parts}. \
             An admin of the fleet can raise the quota with `driftless catalog quota SIZE -n {namespace}`",
            human_size(self.quota_bytes)
        )
    }
}

/// Returns the number of bytes that a file of this size is charged against a quota.
pub(super) fn cost(size: u64) -> u64 {
    size.max(FILE_BYTES_MIN)
}

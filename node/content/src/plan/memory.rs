//! Persists a node's pinned releases in `pinned.json`, next to its blobs.
//!
//! The catalog alone is not enough: it does not record what ran previously, and a running release can disappear from it
//! when an operator deletes it or the site's profile drops its app.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Need, Wishes};
use crate::Digest;
use crate::blobs::{create_dir, sync_name};
use crate::release::{Release, Version};

const FILE: &str = "pinned.json";

#[derive(Debug, Default)]
pub(super) struct Memory {
    now: Pins,
    saved: Pins,
    /// See [`super::Planner::expect_whole_catalog`].
    pub(super) has_whole_catalog: bool,
    /// See [`super::Planner::set_unreadable`].
    pub(super) unreadable: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Pins {
    runs: Vec<Arc<Release>>,
    before: Vec<Arc<Release>>,
    /// The blobs of each pinned release.
    covered: BTreeMap<String, BTreeSet<Digest>>,
}

impl Memory {
    pub(super) fn load(dir: &Path) -> io::Result<Self> {
        let saved = match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Pins::default(),
            bytes => serde_json::from_slice(&bytes?).unwrap_or_else(|error| {
                tracing::error!(%error, "{FILE} is damaged, so the content of earlier versions is not pinned");
                Pins::default()
            }),
        };
        Ok(Self { now: saved.clone(), saved, ..Self::default() })
    }

    /// Returns each release with the reason to store it, and records which releases have stopped running.
    pub(super) fn needs(&mut self, wishes: &Wishes, admitted: &[Arc<Release>]) -> Vec<(Arc<Release>, Need)> {
        let [ran, listed] = [&self.now.runs, &wishes.releases].map(|releases| by_key(releases));
        let mut known = by_key(&self.now.before);
        known.extend(ran.clone());
        known.extend(listed.clone());
        let admitted = by_key(admitted);
        let replaced: BTreeSet<&Version> = admitted.values().map(|release| &release.version).collect();
        let mut runs = known.clone();
        runs.retain(|key, release| {
            if self.unreadable.contains(&release.version.namespace) {
                return ran.contains_key(key);
            }
            let goes_on =
                ran.contains_key(key) && (listed.contains_key(key) || !replaced.contains(&release.version));
            wishes.runs.contains(&release.version) && (admitted.contains_key(key) || goes_on)
        });
        self.retire(
            ran.into_iter().filter(|(key, _)| !runs.contains_key(key)).map(|(_, left)| left).collect(),
        );
        self.now.runs = runs.values().cloned().collect();
        if self.has_whole_catalog {
            let apps: BTreeSet<_> = wishes.runs.iter().map(|runs| (&runs.namespace, &runs.app)).collect();
            self.now.before.retain(|release| {
                listed.contains_key(&Self::key(release))
                    || self.unreadable.contains(&release.version.namespace)
                    || apps.contains(&(&release.version.namespace, &release.version.app))
            });
        }
        let before = by_key(&self.now.before);
        let needs = known.into_iter().filter_map(|(key, release)| {
            let is_listed = listed.contains_key(&key);
            let is_in = |versions: &BTreeSet<Version>| is_listed && versions.contains(&release.version);
            let need = [
                (Need::Runs, runs.contains_key(&key)),
                (Need::Desired, is_in(&wishes.desired) || is_in(&wishes.runs)),
                (Need::Next, is_in(&wishes.next)),
                (Need::Pinned, is_listed && release.is_pinned),
                (Need::Before, before.contains_key(&key)),
                (Need::Spare, is_listed),
            ];
            Some((release, need.into_iter().find(|(_, holds)| *holds)?.0))
        });
        needs.collect()
    }

    /// Returns whether the last plan had this release's version running with different content.
    pub(super) fn runs_other_content(&self, release: &Release) -> bool {
        let of_version = || self.now.runs.iter().filter(|runs| runs.version == release.version);
        of_version().next().is_some() && !of_version().any(|runs| runs.is_same_as(release))
    }

    /// Records releases that have stopped running as the previous ones of their apps.
    ///
    /// This also unpins the previous releases of apps that no longer run, but only in the namespaces that changed.
    fn retire(&mut self, left: Vec<Arc<Release>>) {
        let app = |release: &Release| (release.version.namespace.clone(), release.version.app.clone());
        let mut unchanged: BTreeSet<_> = self.now.runs.iter().map(|release| app(release)).collect();
        left.iter().for_each(|release| _ = unchanged.remove(&app(release)));
        let changed: BTreeSet<&String> = left.iter().map(|release| &release.version.namespace).collect();
        self.now.before.retain(|release| {
            !changed.contains(&release.version.namespace) || unchanged.contains(&app(release))
        });
        self.now.before.extend(left);
    }

    /// Returns the blobs that a pinned release had in the last plan.
    pub(super) fn covered(&self, release: &Release) -> impl Iterator<Item = Digest> {
        // Files of earlier builds have keys without a digest.
        let by_name = || self.now.covered.get(&format!("{}/{}", release.version.namespace, release.name));
        self.now.covered.get(&Self::key(release)).or_else(by_name).into_iter().flatten().copied()
    }

    /// Records the blobs of the pinned releases, and atomically rewrites `pinned.json` if anything changed.
    pub(super) fn save(&mut self, dir: &Path, covered: BTreeMap<String, BTreeSet<Digest>>) -> io::Result<()> {
        self.now.covered = covered;
        if self.now == self.saved {
            return Ok(());
        }
        create_dir(dir)?;
        let path = dir.join(FILE);
        let next = path.with_extension("next");
        let mut file = File::create(&next)?;
        file.write_all(&serde_json::to_vec(&self.now)?)?;
        file.sync_all()?;
        fs::rename(&next, &path)?;
        sync_name(&path)?;
        self.saved = self.now.clone();
        Ok(())
    }

    /// Returns a unique key for a release. It includes the content digest, because a name can be reused for different
    /// content.
    pub(super) fn key(release: &Release) -> String {
        let Version { namespace, version, .. } = &release.version;
        format!("{namespace}/{}:{version}@{}", release.name, release.content_digest())
    }
}

fn by_key(releases: &[Arc<Release>]) -> BTreeMap<String, Arc<Release>> {
    releases.iter().map(|release| (Memory::key(release), Arc::clone(release))).collect()
}

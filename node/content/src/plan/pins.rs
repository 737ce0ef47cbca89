//! Persists a node's pinned releases in `pinned.json`, next to its blobs.
//!
//! The catalog alone is not enough: it does not record what ran previously, and a running release can disappear from it
//! when an operator deletes it or the site's profile drops its app.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use driftless_core::store::atomic_file;
use serde::{Deserialize, Serialize};

use super::history::VersionHistory;
use super::{PlanInputs, ReleaseNeed, RollbackInputs};
use crate::Digest;
use crate::blobs::create_dir;
use crate::release::{AppVersion, ReleaseContent};

const FILE: &str = "pinned.json";

#[derive(Debug, Default)]
pub(super) struct PinTracker {
    current: PinnedReleases,
    saved: PinnedReleases,
    /// See [`super::Planner::expect_whole_catalog`].
    pub(super) has_whole_catalog: bool,
    /// See [`super::Planner::set_unreadable`].
    pub(super) unreadable: BTreeSet<String>,
    /// See [`super::Planner::set_rollback`].
    pub(super) rollback: RollbackInputs,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct PinnedReleases {
    runs: Vec<Arc<ReleaseContent>>,
    /// The releases of each app that stopped running last, other than abandoned ones.
    before: Vec<Arc<ReleaseContent>>,
    history: VersionHistory,
    /// The blobs of each pinned release.
    covered: BTreeMap<String, BTreeSet<Digest>>,
}

impl PinTracker {
    pub(super) fn load(dir: &Path) -> io::Result<Self> {
        let saved = match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => PinnedReleases::default(),
            bytes => serde_json::from_slice(&bytes?).unwrap_or_else(|error| {
                tracing::error!(%error, "{FILE} is damaged, so the content of earlier versions is not pinned");
                PinnedReleases::default()
            }),
        };
        Ok(Self { current: saved.clone(), saved, ..Self::default() })
    }

    /// Returns each release with the reason to store it, and records which releases have stopped running.
    pub(super) fn needs(
        &mut self,
        inputs: &PlanInputs,
        admitted: &[Arc<ReleaseContent>],
    ) -> Vec<(Arc<ReleaseContent>, ReleaseNeed)> {
        let [ran, listed] = [&self.current.runs, &inputs.releases].map(|releases| by_key(releases));
        let mut known = by_key(&self.current.before);
        known.extend(ran.clone());
        known.extend(listed.clone());
        let admitted = by_key(admitted);
        let replaced: BTreeSet<&AppVersion> = admitted.values().map(|release| &release.version).collect();
        let mut runs = known.clone();
        runs.retain(|key, release| {
            if self.unreadable.contains(&release.version.namespace) {
                return ran.contains_key(key);
            }
            let goes_on =
                ran.contains_key(key) && (listed.contains_key(key) || !replaced.contains(&release.version));
            inputs.runs.contains(&release.version) && (admitted.contains_key(key) || goes_on)
        });
        self.current.history.update(&self.rollback, &inputs.runs, &self.unreadable);
        self.current.history.retain_known(&known.values().map(|release| &release.version).collect());
        let left = ran.into_iter().filter(|(key, left)| !runs.contains_key(key) && !self.is_abandoned(left));
        self.record_stopped(left.map(|(_, left)| left).collect());
        self.current.runs = runs.values().cloned().collect();
        if self.has_whole_catalog {
            self.forget_deleted(inputs, &listed);
        }
        let mut before = by_key(&self.current.before);
        before.retain(|_, release| !self.is_abandoned(release));
        let mut previous = self.current.history.previous();
        previous.extend(&self.rollback.bases);
        let needs = known.into_iter().filter_map(|(key, release)| {
            let is_listed = listed.contains_key(&key);
            let is_in = |versions: &BTreeSet<AppVersion>| is_listed && versions.contains(&release.version);
            let need = [
                (ReleaseNeed::Runs, runs.contains_key(&key)),
                (ReleaseNeed::Desired, is_in(&inputs.desired) || is_in(&inputs.runs)),
                (ReleaseNeed::Next, is_in(&inputs.next)),
                (ReleaseNeed::Pinned, is_listed && release.is_pinned),
                (
                    ReleaseNeed::Before,
                    before.contains_key(&key) || (is_listed && previous.contains(&release.version)),
                ),
                (ReleaseNeed::Spare, is_listed),
            ];
            Some((release, need.into_iter().find(|(_, holds)| *holds)?.0))
        });
        needs.collect()
    }

    /// Returns whether a release failed or was rolled back.
    pub(super) fn is_abandoned(&self, release: &ReleaseContent) -> bool {
        self.current.history.is_abandoned(&release.version)
    }

    /// Returns whether a release is the one of its app that stopped running last.
    pub(super) fn ran_last(&self, release: &ReleaseContent) -> bool {
        self.current.before.iter().any(|before| before.is_same_as(release))
    }

    /// Returns whether the last plan had this release's version running with different content.
    pub(super) fn runs_other_content(&self, release: &ReleaseContent) -> bool {
        let of_version = || self.current.runs.iter().filter(|runs| runs.version == release.version);
        of_version().next().is_some() && !of_version().any(|runs| runs.is_same_as(release))
    }

    /// Records releases that have stopped running as the previous ones of their apps.
    ///
    /// This also unpins the previous releases of apps that no longer run, but only in the namespaces that changed.
    fn record_stopped(&mut self, left: Vec<Arc<ReleaseContent>>) {
        let app = |release: &ReleaseContent| (release.version.namespace.clone(), release.version.app.clone());
        let mut unchanged: BTreeSet<_> = self.current.runs.iter().map(|release| app(release)).collect();
        left.iter().for_each(|release| _ = unchanged.remove(&app(release)));
        let changed: BTreeSet<&String> = left.iter().map(|release| &release.version.namespace).collect();
        self.current.before.retain(|release| {
            !changed.contains(&release.version.namespace) || unchanged.contains(&app(release))
        });
        self.current.before.extend(left);
    }

    /// Unpins previous releases that an operator has deleted. One that was replaced under its version stays while its
    /// app runs, because sites on hold still use it.
    fn forget_deleted(&mut self, inputs: &PlanInputs, listed: &BTreeMap<String, Arc<ReleaseContent>>) {
        let apps: BTreeSet<_> = inputs.runs.iter().map(|runs| (&runs.namespace, &runs.app)).collect();
        let versions: BTreeSet<&AppVersion> = listed.values().map(|release| &release.version).collect();
        self.current.before.retain(|release| {
            let version = &release.version;
            listed.contains_key(&Self::key(release))
                || self.unreadable.contains(&version.namespace)
                || (versions.contains(version) && apps.contains(&(&version.namespace, &version.app)))
        });
    }

    /// Returns the blobs that a pinned release had in the last plan.
    pub(super) fn pinned_blobs(&self, release: &ReleaseContent) -> impl Iterator<Item = Digest> {
        // Files of earlier builds have keys without a digest.
        let by_name = || self.current.covered.get(&format!("{}/{}", release.version.namespace, release.name));
        self.current.covered.get(&Self::key(release)).or_else(by_name).into_iter().flatten().copied()
    }

    /// Records the blobs of the pinned releases, and atomically rewrites `pinned.json` if anything changed.
    pub(super) fn save(&mut self, dir: &Path, covered: BTreeMap<String, BTreeSet<Digest>>) -> io::Result<()> {
        self.current.covered = covered;
        if self.current == self.saved {
            return Ok(());
        }
        create_dir(dir)?;
        let bytes = serde_json::to_vec(&self.current)?;
        atomic_file::replace(&dir.join(FILE), atomic_file::SHARED, |file| file.write_all(&bytes))?;
        self.saved = self.current.clone();
        Ok(())
    }

    /// Returns a unique key for a release. It includes the content digest, because a name can be reused for different
    /// content.
    pub(super) fn key(release: &ReleaseContent) -> String {
        let AppVersion { namespace, version, .. } = &release.version;
        format!("{namespace}/{}:{version}@{}", release.name, release.content_digest())
    }
}

fn by_key(releases: &[Arc<ReleaseContent>]) -> BTreeMap<String, Arc<ReleaseContent>> {
    releases.iter().map(|release| (PinTracker::key(release), Arc::clone(release))).collect()
}

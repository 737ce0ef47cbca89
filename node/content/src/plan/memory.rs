//! What a node remembers of its pins, in the file `pinned.json` beside its blobs.
//!
//! The catalog cannot tell what ran before. It may also lose a release that still runs, because an operator deletes
//! it or the site's profile leaves its app.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Need, Wishes};
use crate::Digest;
use crate::blobs::{create_dir, sync_name};
use crate::release::Release;

const FILE: &str = "pinned.json";

#[derive(Debug, Default)]
pub(super) struct Memory {
    now: Pins,
    saved: Pins,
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
        Ok(Self { now: saved.clone(), saved })
    }

    /// Returns each release with its need. It notes which releases have stopped running.
    pub(super) fn needs(&mut self, wishes: &Wishes) -> Vec<(Arc<Release>, Need)> {
        let remembered = self.now.before.iter().chain(&self.now.runs);
        let known: BTreeMap<String, Arc<Release>> = remembered
            .chain(&wishes.releases)
            .map(|release| (Self::key(release), Arc::clone(release)))
            .collect();
        let runs = |release: &Arc<Release>| wishes.runs.contains(&release.version);
        let left: Vec<Arc<Release>> =
            self.now.runs.iter().filter(|release| !runs(release)).cloned().collect();
        if !left.is_empty() {
            let app = |release: &Release| (release.version.namespace.clone(), release.version.app.clone());
            let mut unchanged: BTreeSet<_> = self.now.runs.iter().map(|release| app(release)).collect();
            left.iter().for_each(|release| _ = unchanged.remove(&app(release)));
            self.now.before.retain(|release| unchanged.contains(&app(release)));
            self.now.before.extend(left);
        }
        self.now.runs = known.values().filter(|release| runs(release)).cloned().collect();
        let keys = |releases: &[Arc<Release>]| releases.iter().map(|found| Self::key(found)).collect();
        let [before, listed]: [BTreeSet<String>; 2] = [keys(&self.now.before), keys(&wishes.releases)];
        let needs = known.into_iter().filter_map(|(key, release)| {
            let need = [
                (Need::Runs, runs(&release)),
                (Need::Desired, wishes.desired.contains(&release.version)),
                (Need::Next, wishes.next.contains(&release.version)),
                (Need::Pinned, release.is_pinned && listed.contains(&key)),
                (Need::Before, before.contains(&key)),
                (Need::Spare, listed.contains(&key)),
            ];
            Some((release, need.into_iter().find(|(_, holds)| *holds)?.0))
        });
        needs.collect()
    }

    /// Returns the blobs that a pinned release covered in the last plan.
    pub(super) fn covered(&self, release: &Release) -> impl Iterator<Item = Digest> {
        self.now.covered.get(&Self::key(release)).into_iter().flatten().copied()
    }

    /// Takes the blobs of the pinned releases, and writes the file if anything has changed.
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

    pub(super) fn key(release: &Release) -> String {
        format!("{}/{}", release.version.namespace, release.name)
    }
}

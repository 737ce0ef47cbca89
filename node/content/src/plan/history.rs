//! Tracks which versions a rollback returns to, and which versions have been rolled back.
//!
//! A version is *abandoned* if a rollout or a pending update named it and ended without it, or if its selector went
//! back to the version before it. An abandoned version never counts as the previous one, so a failed update does not
//! displace the last good version.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::release::AppVersion;

/// Maximum number of versions remembered per selector, including the current one. Older ones are forgotten.
const VERSIONS_MAX: usize = 4;

/// Input to the content planner, from which it determines the content that a rollback needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RollbackInputs {
    /// The current version of each selector, under a stable key. A selector is a channel or a profile's app entry on a
    /// hub, and an app of the active configuration on an edge.
    pub selected: BTreeMap<String, AppVersion>,
    /// The versions to which undoing a rollout returns.
    pub bases: BTreeSet<AppVersion>,
    /// The versions that the node needs only for an unfinished rollout or update.
    pub targets: BTreeSet<AppVersion>,
}

/// The part of `pinned.json` that remembers earlier versions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct VersionHistory {
    /// The versions of each selector, newest first.
    selected: BTreeMap<String, Vec<AppVersion>>,
    /// [`RollbackInputs::targets`] of the last plan.
    targets: BTreeSet<AppVersion>,
    /// The running versions of the last plan that were not targets.
    established: BTreeSet<AppVersion>,
    abandoned: BTreeSet<AppVersion>,
}

impl VersionHistory {
    /// Records the changes since the last plan. Selectors in `unreadable` namespaces keep their history.
    pub(super) fn update(
        &mut self,
        inputs: &RollbackInputs,
        runs: &BTreeSet<AppVersion>,
        unreadable: &BTreeSet<String>,
    ) {
        self.selected.retain(|key, versions| {
            inputs.selected.contains_key(key)
                || versions.iter().any(|version| unreadable.contains(&version.namespace))
        });
        for (key, version) in &inputs.selected {
            self.select(key, version, &inputs.bases);
        }
        let ended = self.targets.difference(&inputs.targets).filter(|target| !runs.contains(target));
        self.abandoned.extend(ended.cloned());
        let established = runs - &inputs.targets;
        let in_use = established.difference(&self.established).chain(inputs.selected.values());
        for version in in_use.chain(&inputs.bases) {
            self.abandoned.remove(version);
        }
        self.established = established;
        self.targets.clone_from(&inputs.targets);
    }

    /// Returns the previous version of each selector.
    pub(super) fn previous(&self) -> BTreeSet<&AppVersion> {
        self.selected.values().filter_map(|versions| versions.get(self.previous_index(versions)?)).collect()
    }

    pub(super) fn is_abandoned(&self, version: &AppVersion) -> bool {
        self.abandoned.contains(version)
    }

    /// Forgets that versions were abandoned once the node knows no release of them, which bounds the set.
    pub(super) fn retain_known(&mut self, known: &BTreeSet<&AppVersion>) {
        self.abandoned.retain(|version| known.contains(version));
    }

    fn select(&mut self, key: &str, version: &AppVersion, bases: &BTreeSet<AppVersion>) {
        let mut versions = match self.selected.get(key) {
            Some(versions) if versions.first() == Some(version) => return,
            versions => versions.cloned().unwrap_or_default(),
        };
        // A rollout to the previous version is an update like any other: undoing it needs its base.
        let is_rollback = self.previous_index(&versions).is_some_and(|at| versions[at] == *version)
            && !bases.contains(&versions[0]);
        if is_rollback {
            self.abandoned.insert(versions.remove(0));
        }
        versions.retain(|earlier| earlier != version && !self.abandoned.contains(earlier));
        versions.insert(0, version.clone());
        versions.truncate(VERSIONS_MAX);
        self.selected.insert(key.to_owned(), versions);
    }

    fn previous_index(&self, versions: &[AppVersion]) -> Option<usize> {
        (1..versions.len()).find(|at| !self.abandoned.contains(&versions[*at]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undone_target_never_becomes_the_previous_version() {
        let mut history = channel(&["1", "2"]);
        step(&mut history, "2", &["3"], &[]);
        step(&mut history, "2", &[], &[]);
        assert_eq!(summary(&history), (vec!["1"], vec!["3"]));
        // A retry that finishes clears the failure.
        step(&mut history, "2", &["3"], &[]);
        step(&mut history, "3", &[], &[]);
        assert_eq!(summary(&history), (vec!["2"], vec![]));
    }

    #[test]
    fn going_back_restores_the_version_before() {
        assert_eq!(summary(&channel(&["1", "2", "3", "2"])), (vec!["1"], vec!["3"]));
        assert_eq!(summary(&channel(&["1", "2", "3", "2", "1"])), (vec![], vec!["2", "3"]));
        assert_eq!(summary(&channel(&["1", "2", "3", "2", "3"])), (vec!["2"], vec![]));
    }

    #[test]
    fn rollout_to_an_older_version_keeps_its_base() {
        let mut history = channel(&["1", "2"]);
        step(&mut history, "1", &[], &["2"]);
        assert_eq!(summary(&history), (vec!["2"], vec![]));
    }

    #[test]
    fn fix_at_a_site_skips_the_version_that_it_replaces() {
        let mut history = channel(&["1", "2"]);
        step(&mut history, "3", &["3"], &["2"]);
        step(&mut history, "4", &["4"], &["2"]);
        step(&mut history, "4", &[], &[]);
        assert_eq!(summary(&history), (vec!["2"], vec!["3"]));
    }

    fn channel(versions: &[&str]) -> VersionHistory {
        let mut history = VersionHistory::default();
        versions.iter().for_each(|version| step(&mut history, version, &[], &[]));
        history
    }

    fn step(history: &mut VersionHistory, selected: &str, targets: &[&str], bases: &[&str]) {
        let till = |version: &&str| AppVersion {
            namespace: "acme".into(),
            app: "till".into(),
            version: (*version).into(),
        };
        let inputs = RollbackInputs {
            selected: [("stable".to_owned(), till(&selected))].into(),
            bases: bases.iter().map(till).collect(),
            targets: targets.iter().map(till).collect(),
        };
        history.update(&inputs, &targets.iter().chain([&selected]).map(till).collect(), &BTreeSet::new());
    }

    /// Returns the previous and the abandoned versions.
    fn summary(history: &VersionHistory) -> (Vec<&str>, Vec<&str>) {
        let previous = history.previous().into_iter().map(|found| &*found.version);
        (previous.collect(), history.abandoned.iter().map(|found| &*found.version).collect())
    }
}

//! Finds the app versions that only `Rollout` resources name.
//!
//! A subject records a rollout from its start to its finish. The target of a pending rollout and the base of a finished
//! one therefore have to be read from the `Rollout`.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::{Document, Kind};
use driftless_core::replica::{LabelSelector, Replica, View};
use driftless_core::resolve::moves::RolloutMoves;
use driftless_core::store::StoreError;
use driftless_model::decode;
use driftless_model::resources::rollout::{RolloutResourceSpec, RolloutStatus, RolloutStatusPhase};
use serde_json::Value;

use crate::inputs::{spec_at, versions_in};
use crate::rollout::RolloutSpec;

/// The `(app, version)` pairs that the pending and finished rollouts of one namespace need.
#[derive(Debug, Default)]
pub struct RolloutVersions {
    /// The targets of rollouts that wait to start.
    pub pending: BTreeSet<(String, String)>,
    /// The bases of finished rollouts that can still be undone.
    pub undoable: BTreeSet<(String, String)>,
    /// The profile revisions that were read, because finding one may replay the profile's history.
    revisions: BTreeMap<(Document, String), Value>,
}

impl RolloutVersions {
    /// Reads the rollouts of a namespace, reusing the profile revisions of the `last` result.
    ///
    /// Skips damaged documents, so that one of them does not stop a hub from storing new releases.
    pub fn read(replica: &Replica, namespace: &str, last: &Self) -> Result<Self, StoreError> {
        let mut found = Self::default();
        let mut finished: BTreeMap<(Document, String), Vec<RolloutStatus>> = BTreeMap::new();
        for document in replica.names(Kind::Rollout, Some(namespace), &LabelSelector::new()) {
            let Some(view) = unless_damaged(replica.get(&document))? else { continue };
            let Ok(spec) = RolloutSpec::read(view.spec()) else { continue };
            let Some(subject) = spec.subject(namespace) else { continue };
            let status: RolloutStatus = decode(view.status());
            if status.phase == RolloutStatusPhase::Finished {
                finished.entry((subject, spec.slot().to_owned())).or_default().push(status);
            } else if status.phase == RolloutStatusPhase::Pending
                && let Some(subject) = unless_damaged(replica.get(&subject))?
            {
                let target = decode::<RolloutResourceSpec>(view.spec()).subject.unwrap_or_default();
                let target = target.to.or(target.to_revision).unwrap_or_default();
                let versions = found.versions_at(replica, &subject, &target, last)?;
                found.pending.extend(versions);
            }
        }
        for ((subject, slot), statuses) in finished {
            let Some(subject) = unless_damaged(replica.get(&subject))? else { continue };
            let moves = RolloutMoves::of(&subject.resource);
            let current = statuses.iter().filter(|status| status.to == moves.base(&slot));
            if let Some(latest) = current.max_by_key(|status| status.number) {
                let versions = found.versions_at(replica, &subject, &latest.from, last)?;
                found.undoable.extend(versions);
            }
        }
        Ok(found)
    }

    /// Returns the versions that a subject selects at a version or revision. An empty revision means the newest.
    pub(super) fn versions_at(
        &mut self,
        replica: &Replica,
        subject: &View,
        at: &str,
        last: &Self,
    ) -> Result<BTreeSet<(String, String)>, StoreError> {
        if subject.document.kind() == Kind::App {
            return Ok([(subject.document.name().to_owned(), at.to_owned())].into());
        }
        let key = (subject.document.clone(), at.to_owned());
        let spec = match last.revisions.get(&key).filter(|_| !at.is_empty()) {
            Some(spec) => Some(spec.clone()),
            None => unless_damaged(spec_at(replica, subject, at))?,
        };
        let Some(spec) = spec else { return Ok(BTreeSet::new()) };
        let versions = versions_in(replica, subject.document.namespace(), &spec);
        self.revisions.insert(key, spec);
        unless_damaged(versions)
    }
}

/// Replaces the error for a damaged document with an empty result. The scrub reports and repairs the damage.
pub(super) fn unless_damaged<T: Default>(read: Result<T, StoreError>) -> Result<T, StoreError> {
    match read {
        Err(StoreError::Damaged { key: Some(_), .. }) => Ok(T::default()),
        read => read,
    }
}

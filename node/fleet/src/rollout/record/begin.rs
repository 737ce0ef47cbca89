//! Starting a rollout: determines its base and target, or why it cannot start.

use std::collections::BTreeSet;

use driftless_content::release::ReleaseContent;
use driftless_core::capability::Capability;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{LabelSelector, Replica, View, before};
use driftless_core::resolve::moves::{RolloutMove, RolloutMoveState};
use driftless_core::resolve::{revision, short};
use driftless_core::store::StoreError;
use driftless_model::encode;
use driftless_model::meta::{ObjectMeta, RawMetadata};
use driftless_model::resources::release::ReleaseIdentityView;
use driftless_model::resources::rollout::RETRY_OF;
use serde_json::Value;

use super::{Rollout, active_rollouts};
use crate::hubs;
use crate::hubs::capabilities::{lacking, other_hubs};
use crate::inputs::{SiteFacts, spec_at, versions_in};
use crate::rollout::coordinator::RolloutWait;
use crate::rollout::intent::RolloutIntent;

/// Maximum number of aborted rollouts per subject whose targets sites may still be running.
pub(super) const ABORTED_MAX: usize = 16;

/// The first step of a rollout, and the profile specs to archive for it.
pub(super) struct RolloutStartPlan {
    pub(super) moved: RolloutMove,
    pub(super) specs: Vec<Value>,
    /// The ids of aborted steps that can be dropped, because every site has left them.
    pub(super) unused: BTreeSet<String>,
}

/// Result of planning a rollout: the outer error is a store failure, and the inner one a reason to wait.
type RolloutStartResult<T> = Result<Result<T, RolloutWait>, StoreError>;

impl Rollout {
    pub(super) fn plan(&self, replica: &Replica) -> RolloutStartResult<RolloutStartPlan> {
        if let Some(wait) = self.unready(replica)? {
            return Ok(Err(wait));
        }
        let Some(subject) = &self.subject else { return refused("NoSubject", "its subject does not exist") };
        let slot = self.programme.slot();
        let active = active_rollouts(replica, subject.document.namespace(), &self.moves, slot)?;
        if let Some(other) = active.iter().find(|other| !self.replaced().any(|name| name == *other)) {
            return refused("Queued", format!("rollout {other} is still in progress for its subject"));
        }
        let ends = if subject.document.kind() == Kind::App {
            self.versions(replica, subject)?
        } else {
            self.revisions(replica, subject)?
        };
        let (from, to, specs) = match ends {
            Ok(ends) => ends,
            Err(wait) => return Ok(Err(wait)),
        };
        let intent = RolloutIntent::of(subject.document.kind(), &subject.resource);
        let newest = intent.strategy.and(intent.target(slot)).filter(|newest| !intent.is_same(newest, &to));
        if let Some(newest) = newest {
            return refused(
                "NotNewest",
                format!(
                    "its subject has spec.rollout, so the target is always its newest content, {newest}; change that"
                ),
            );
        }
        let is_delivered = |found: &&RolloutMove| found.slot == slot && found.state != RolloutMoveState::Undo;
        let mut aborted: Vec<&RolloutMove> = self.moves.counting().filter(is_delivered).collect();
        let is_retry = RawMetadata::of(&self.view.resource).annotation(RETRY_OF).is_some();
        if from == to && aborted.is_empty() && !is_retry {
            return refused(
                "NoChange",
                format!("the sites run {to} already; `apply --rollout` makes a change and rolls it out"),
            );
        }
        let unused = if aborted.len() < ABORTED_MAX { BTreeSet::new() } else { self.unused_steps(replica)? };
        aborted.retain(|found| !unused.contains(&found.id));
        if let Some(oldest) = aborted.last().filter(|_| aborted.len() >= ABORTED_MAX) {
            let (count, oldest) = (aborted.len(), &oldest.rollout);
            return refused(
                "TooManyAborted",
                format!("sites run the targets of {count} aborted rollouts; undo some, such as {oldest}"),
            );
        }
        if let Some((state, why)) = self.under_replicated(replica, subject, &to, &specs)? {
            let remedy = if state == hubs::content::LOST {
                "push it again"
            } else {
                "it starts once a second hub does"
            };
            let way = "to start now, give a reason with --allow-under-replicated (spec.allowUnderReplicated)";
            return refused(state, format!("{why}; {remedy}; {way}"));
        }
        // Derive the id deterministically, so that two hubs that start the same rollout with the same base and target
        // create the same step.
        // The uid is hashed as JSON, with its quotes, as in earlier releases.
        let uid = encode(&ObjectMeta::of(&self.view.resource).uid);
        let id = blake3::hash(format!("{uid} {from} {to}").as_bytes());
        let moved = RolloutMove { id: short(&id.to_hex()).to_owned(), from, to, ..self.new_move() };
        Ok(Ok(RolloutStartPlan { moved, specs, unused }))
    }

    /// Returns the ids of the slot's aborted steps whose targets no site reports. It reads every site of the namespace.
    fn unused_steps(&self, replica: &Replica) -> Result<BTreeSet<String>, StoreError> {
        let slot = self.programme.slot();
        let aborted = self
            .moves
            .counting()
            .filter(|found| found.slot == slot && found.state == RolloutMoveState::Abort);
        let mut unused: BTreeSet<String> = aborted.map(|found| found.id.clone()).collect();
        for site in replica.names(Kind::Site, Some(self.view.document.namespace()), &LabelSelector::new()) {
            if let Some(used) =
                SiteFacts::collect(replica, &site)?.and_then(|site| site.admitted(&self.moves, slot))
            {
                unused.remove(&used.id);
            }
        }
        Ok(unused)
    }

    /// Returns a reason to reject a new release if an unfinished rollout started with different content for its
    /// version.
    ///
    /// A rollout refers to a version, so its later waves would otherwise get content that earlier waves never tested.
    pub fn replaced_target(
        replica: &Replica,
        document: &Document,
        new: &ReleaseContent,
    ) -> Result<Option<String>, StoreError> {
        let target = (new.version.app.clone(), new.version.version.clone());
        for view in replica.list(Kind::Rollout, Some(document.namespace()), &LabelSelector::new())? {
            let rollout = Self::of(replica, view)?;
            if !rollout.phase().is_over()
                && rollout.brings(replica, &target)?
                && !restores(replica, document, new)?
            {
                let (name, (app, version)) = (rollout.view.document.name(), target);
                return Ok(Some(format!(
                    "rollout {name} began with other content for {app} {version}; use another version, or undo the rollout"
                )));
            }
        }
        Ok(None)
    }

    /// Returns whether the rollout has started and moves sites to this app version.
    fn brings(&self, replica: &Replica, target: &(String, String)) -> Result<bool, StoreError> {
        let Some((subject, moved)) = self.subject.as_ref().zip(self.moved()) else { return Ok(false) };
        if subject.document.kind() == Kind::App {
            return Ok(subject.document.name() == target.0 && moved.to == target.1);
        }
        let names = |revision: &str| -> Result<bool, StoreError> {
            let spec = spec_at(replica, subject, revision)?.unwrap_or_default();
            Ok(versions_in(replica, subject.document.namespace(), &spec)?.contains(target))
        };
        Ok(names(&moved.to)? && !names(&moved.from)?)
    }

    /// Creates a step for this rollout that admits no sites, with the base and target from its status.
    pub(super) fn new_move(&self) -> RolloutMove {
        RolloutMove {
            rollout: self.view.document.name().to_owned(),
            id: self.status.id.clone(),
            number: self.moves.next_number(),
            slot: self.programme.slot().to_owned(),
            from: self.status.from.clone(),
            to: self.status.to.clone(),
            state: self.programme.state,
            selector: self.programme.selector.clone(),
            confirm_within_ms: self.programme.confirm_within_ms(),
            ..RolloutMove::default()
        }
    }

    fn unready(&self, replica: &Replica) -> Result<Option<RolloutWait>, StoreError> {
        let coordinator = &self.programme.coordinator;
        let (reason, message) = if self.status_json().is_null() {
            (
                "Stored",
                "a release without rollouts stored it; it begins after a change of its spec".to_owned(),
            )
        } else if let Some(why) = &self.invalid {
            ("Invalid", why.clone())
        } else if let Some(hubs) = lacking(other_hubs(replica)?, Capability::Rollouts) {
            (
                "OlderHub",
                format!(
                    "a write at an older hub would end the rollout: {hubs}; upgrade or revoke each such hub"
                ),
            )
        } else if self.subject.is_some()
            && !hubs::enrolled(replica)?.iter().any(|(name, _)| name == coordinator)
        {
            ("NoCoordinator", format!("the fleet has no hub {coordinator}"))
        } else {
            return Ok(None);
        };
        Ok(Some(RolloutWait::new(reason, message)))
    }

    /// Returns a message if a release that the target introduces is under-replicated, unless the operator has allowed
    /// that.
    fn under_replicated(
        &self,
        replica: &Replica,
        subject: &View,
        to: &str,
        specs: &[Value],
    ) -> Result<Option<(&'static str, String)>, StoreError> {
        if self.programme.allow_under_replicated.is_some() {
            return Ok(None);
        }
        let namespace = subject.document.namespace();
        let new = match specs {
            [from, to] => &versions_in(replica, namespace, to)? - &versions_in(replica, namespace, from)?,
            _ => [(subject.document.name().to_owned(), to.to_owned())].into(),
        };
        for (app, version) in new {
            if let Some(why) = hubs::content::replication_wait(replica, namespace, &app, &version)? {
                return Ok(Some(why));
            }
        }
        Ok(None)
    }

    fn versions(&self, replica: &Replica, app: &View) -> RolloutStartResult<(String, String, Vec<Value>)> {
        let from = self.moves.base(self.programme.slot());
        let to = &self.programme.subject.to;
        if from.is_empty() {
            return refused("NoChannel", format!("the app has no channel {:?}", self.programme.slot()));
        }
        let releases = replica.names(Kind::Release, Some(app.document.namespace()), &LabelSelector::new());
        for release in releases.iter().filter(|release| release.owner() == app.document.owner()) {
            let is_target = |spec: ReleaseIdentityView<'_>| spec.version == Some(to.as_str()) && !spec.yanked;
            if replica
                .get(release)?
                .is_some_and(|release| is_target(ReleaseIdentityView::of(&release.resource)))
            {
                return Ok(Ok((from.to_owned(), to.clone(), vec![])));
            }
        }
        refused("NoRelease", format!("the app has no release {to:?}, or it is yanked"))
    }

    fn revisions(
        &self,
        replica: &Replica,
        profile: &View,
    ) -> RolloutStartResult<(String, String, Vec<Value>)> {
        let mut specs = vec![];
        let slot = self.programme.slot();
        let intent = RolloutIntent::of(Kind::Profile, &profile.resource);
        let named = Some(self.programme.subject.to_revision.as_str()).filter(|named| !named.is_empty());
        for wanted in [self.moves.base(slot), named.or(intent.target(slot)).unwrap_or_default()] {
            match spec_at(replica, profile, wanted)? {
                Some(spec) => specs.push(spec),
                None => {
                    return refused(
                        "NoRevision",
                        format!("the profile has no revision {wanted}, or several"),
                    );
                }
            }
        }
        let [from, to] = [0, 1].map(|end| short(&revision(&specs[end])).to_owned());
        Ok(Ok((from, to, specs)))
    }
}

fn refused<T>(reason: &'static str, message: impl Into<String>) -> RolloutStartResult<T> {
    Ok(Err(RolloutWait::new(reason, message)))
}

/// Returns whether a new release has the content that its version last had, or is the first release of that version.
fn restores(replica: &Replica, document: &Document, new: &ReleaseContent) -> Result<bool, StoreError> {
    let mut earlier = replica.names_ever(Kind::Release, Some(document.namespace()));
    earlier.retain(|other| other.owner() == document.owner());
    let mut of_version = vec![];
    for document in &earlier {
        of_version.extend(last_state(replica, document)?.filter(|release| release.version == new.version));
    }
    Ok(of_version.is_empty() || of_version.iter().any(|release| release.is_same_as(new)))
}

/// Returns a release's current state or, if it has been deleted, its last state before that.
fn last_state(replica: &Replica, document: &Document) -> Result<Option<ReleaseContent>, StoreError> {
    if let Some(view) = replica.get(document)? {
        return Ok(ReleaseContent::read(&view.resource));
    }
    let history = replica.history(document)?;
    // If the history has been compacted into a checkpoint, the earlier content is unknown.
    let mut past = history.iter().rev().filter_map(|entry| before(&history, &entry.event.id()).ok()?);
    Ok(past.find_map(|past| ReleaseContent::read(&past.view(document)?.resource)))
}

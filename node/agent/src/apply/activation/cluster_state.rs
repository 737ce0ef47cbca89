//! Hands the desired cluster state to the site's cluster, subject to holds, maintenance windows and rollouts.
//!
//! The desired cluster state is tracked separately from the active configuration, so a failing hook does not block apps
//! and a failing cluster does not block files. It is persisted, and stays on offer while the site's configuration fails
//! to resolve.

use std::sync::Arc;

use driftless_control::Stopping;
use driftless_core::name::{Document, Kind};
use driftless_core::store::StoreError;
use driftless_fleet::node_replica::NodeReplica;
use driftless_fleet::site_reports::{CLUSTER, reports};
use driftless_identity::principal::SiteIdentity;
use serde_json::Value;

use crate::apply::ApplierLoop;
use crate::apply::active::SiteConfig;
use crate::apply::target::{ApplyObstacle, ApplyTarget as _, Observation};
use crate::{read, write};

/// Key of the node-local record of the desired cluster state. The record is `null` until the cluster has one.
const KEY: &str = "cluster-goal";

impl ApplierLoop {
    /// Records whether the node manages a cluster. Returns `true` if it has just begun to, so that a desired cluster
    /// state must be resolved.
    pub(in crate::apply) async fn follow_cluster(&mut self) -> Result<bool, Stopping> {
        let is_used = self.cluster.is_used();
        if is_used == std::mem::replace(&mut self.has_cluster, is_used) {
            return Ok(false);
        }
        self.goal = None;
        let record = is_used.then(|| b"null".to_vec());
        if let Err(error) = write(&*self.backend, move |held| held.set_local(KEY, record)).await? {
            tracing::warn!(%error, "cannot record whether the node manages a cluster");
        }
        Ok(is_used)
    }

    /// Persists and publishes the desired cluster state unless it is delayed. Rules from profile annotations take
    /// effect even during a delay.
    pub(in crate::apply) async fn publish_cluster_state(&mut self) -> Result<(), Stopping> {
        if !self.has_cluster {
            return Ok(());
        }
        let Some(new) = self.next_cluster_state().await? else { return Ok(()) };
        // Only the hash and the rules warrant a write: replication progress changes often, and the next resolution
        // recomputes it.
        let is_stored = |goal: &SiteConfig| goal.hash() == new.hash() && goal.rules() == new.rules();
        if !self.goal.as_ref().is_some_and(is_stored) {
            let record = new.value().to_string().into_bytes();
            if let Err(error) = write(&*self.backend, move |held| held.set_local(KEY, Some(record))).await? {
                self.goal_delay = Some(ApplyObstacle("StoreFailed", error.to_string()));
                return Ok(());
            }
        }
        if self.goal.as_ref() != Some(&new) {
            self.cluster.apply(&new, &[]).await;
            self.goal = Some(new);
        }
        Ok(())
    }

    /// Returns the state that the cluster should have now. A revert ignores holds and maintenance windows.
    async fn next_cluster_state(&mut self) -> Result<Option<SiteConfig>, Stopping> {
        let desired = self.wanted.goal.clone();
        if let Some(desired) = &desired {
            let is_same = self.goal.as_ref().is_some_and(|goal| goal.hash() == desired.hash());
            let keeper = self.applier.keeper.as_ref();
            self.goal_delay =
                self.wanted.delay(self.goal.as_ref(), Some(desired), keeper, self.backend.now_ms());
            if is_same {
                self.goal_delay = None;
            } else if self.goal_delay.is_none() {
                self.goal_delay = self.accept_desired().await?;
            }
        }
        if let Some(trial) = self.rollouts.reverted() {
            self.goal_delay = None;
            let newest = desired.as_ref().or(self.goal.as_ref());
            let good = trial.good_goal.as_ref().map(|good| good.with_progress_of(newest.unwrap_or(good)));
            return Ok(good.map(|good| self.with_local_context(good)));
        }
        Ok(desired.and_then(|desired| match &self.goal_delay {
            None => Some(self.with_local_context(desired)),
            Some(_) => self.goal.as_ref().map(|goal| goal.with_rules_of(&desired)),
        }))
    }

    /// Adds what resolution cannot know: whether the maintenance window is open, and each app as last applied to the
    /// cluster.
    fn with_local_context(&self, desired: SiteConfig) -> SiteConfig {
        let is_open = self.wanted.is_window_open(self.backend.now_ms());
        let desired = desired.with_outside_window(!is_open);
        let Some(last) = &self.goal else { return desired };
        desired.with_fallback_apps(last, |name| self.cluster.has_applied(last, name))
    }

    /// Returns the cluster's health and drift, or `None` if the node manages no cluster.
    pub(in crate::apply) async fn observe_cluster(&mut self) -> Result<Option<Observation>, Stopping> {
        if !self.has_cluster {
            return Ok(None);
        }
        let mut found = self.cluster.observe(self.goal.as_ref()).await;
        if self.cluster.needs_terms() {
            let place = self.applier.place.clone();
            match read(&*self.backend, move |held| term_of_others(held, &place)).await? {
                Ok(others) => self.cluster.follow_term(others),
                Err(error) => tracing::warn!(%error, "the site's status cannot be read"),
            }
            found.health = self.cluster.health(self.goal.as_ref());
        }
        Ok(Some(found))
    }

    /// Returns why the cluster has not fully applied the desired configuration, if it has not.
    pub(in crate::apply) fn cluster_pending_reason(&self) -> Option<ApplyObstacle> {
        let lack = || self.cluster.why_not_applied(self.goal.as_ref()?);
        self.has_cluster.then(|| self.goal_delay.clone().or_else(lack))?
    }
}

/// Reads the persisted desired cluster state: `None` if the node manages no cluster, `Some(None)` if there is no state
/// yet.
pub(in crate::apply) fn load(held: &NodeReplica) -> Result<Option<Option<Arc<Value>>>, StoreError> {
    let damaged = |error| StoreError::Damaged {
        key: None,
        reason: format!("the desired cluster state cannot be read: {error}"),
    };
    held.local(KEY)?.map(|bytes| serde_json::from_slice(&bytes).map_err(damaged)).transpose()
}

/// Reads the cluster section of this node's last report in the site's status.
pub(in crate::apply) fn last_reported(held: &NodeReplica, place: &SiteIdentity) -> Result<Value, StoreError> {
    let status = site_status(held, place)?;
    let own = reports(&status).find(|report| report.node == place.node);
    Ok(own.map(|own| own.field(CLUSTER).clone()).unwrap_or_default())
}

fn term_of_others(held: &NodeReplica, place: &SiteIdentity) -> Result<u64, StoreError> {
    let status = site_status(held, place)?;
    let others = reports(&status).filter(|report| report.node != place.node);
    Ok(others.filter_map(|report| report.view().cluster.term).max().unwrap_or_default())
}

fn site_status(held: &NodeReplica, place: &SiteIdentity) -> Result<Value, StoreError> {
    let Ok(document) = Document::new(Kind::SiteStatus, &place.namespace, &place.site) else {
        return Ok(Value::Null);
    };
    Ok(held.get(&document)?.map(|view| view.status().clone()).unwrap_or_default())
}

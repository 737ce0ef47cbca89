//! Applies a configuration: writes the files, runs the operator's `--on-change` command, and records the
//! configuration as active.
//!
//! Only exit code 0 of the command shows which configuration the application has. After any other end, or a
//! crash, the edge runs the command again. It then applies the configuration that is desired by then, even if
//! that was active all along.
//!
//! A change costs the store two fsyncs: the activation marker shares that of the change's event, and the active
//! configuration shares that of the report.

pub(super) mod cluster_state;

use std::time::Duration;

use driftless_control::Stopping;
use tokio::time::Instant;

use super::active::{self, SiteConfig};
use super::target::{ApplyObstacle, ApplyOutcome};
use super::{ApplierLoop, drift};
use crate::{fsync, write, write_unsynced};

/// Upper bound of the exponential backoff after a failed attempt.
const RETRY_MAX: Duration = Duration::from_secs(300);

/// The last failed attempt to apply a configuration, with its retry backoff.
pub(super) struct ApplyFailure {
    hash: String,
    pub(super) reason: &'static str,
    pub(super) message: String,
    pause: Duration,
    /// Time of the next attempt.
    pub(super) retry_at: Instant,
}

impl ApplyFailure {
    /// Returns whether the next attempt is due.
    pub(super) fn is_retry_due(&self) -> bool {
        Instant::now() >= self.retry_at
    }
}

impl ApplierLoop {
    /// Applies the desired configuration unless it is already active or delayed, then detects and corrects drift.
    pub(super) async fn converge(&mut self) -> Result<(), Stopping> {
        self.publish_cluster_state().await?;
        let desired = self.admitted().await?;
        let changed = desired.as_ref().filter(|desired| !self.is_active(desired));
        match changed.or(self.active.as_ref().filter(|_| !self.application_agrees)).cloned() {
            None => {
                self.failure = None;
                self.refresh_profile_revisions(desired.as_ref()).await?;
            }
            Some(config) if self.failure_of(&config).is_none_or(ApplyFailure::is_retry_due) => {
                self.apply(&config).await?
            }
            Some(_) => {}
        }
        if std::mem::take(&mut self.is_marked_ahead)
            && let Err(error) = write_unsynced(&*self.backend, active::clear_activating).await?
        {
            tracing::warn!(%error, "cannot clear the activation marker; the command runs again after a restart");
        }
        self.observe().await?;
        if !self.is_ending() && self.drift.begin_restoration() {
            tracing::warn!("drift detected: what the site runs was changed; restoring it");
            // A failed attempt at the desired configuration restores the files too.
            if let Some(config) = changed.or(self.active.as_ref()).cloned() {
                self.apply(&config).await?;
                self.observe().await?;
            }
        }
        Ok(())
    }

    /// Returns the desired configuration if the edge may apply it now, or the last good one after a revert.
    async fn admitted(&mut self) -> Result<Option<SiteConfig>, Stopping> {
        let keeper = self.applier.keeper.as_ref();
        self.delay =
            self.wanted.delay(self.active.as_ref(), self.wanted.desired(), keeper, self.backend.now_ms());
        if self.delay.is_none() {
            self.delay = self.accept_desired().await?;
        }
        if let Some(trial) = self.rollouts.reverted() {
            return Ok(Some(trial.good.clone()));
        }
        Ok(self.wanted.desired().filter(|_| self.delay.is_none()).cloned())
    }

    async fn apply(&mut self, config: &SiteConfig) -> Result<(), Stopping> {
        if self.is_ending() {
            return Ok(());
        }
        let pause =
            self.failure_of(config).map_or(self.applier.retry_first, |last| (last.pause * 2).min(RETRY_MAX));
        let taken_up = match self.attempt(config).await? {
            Ok(()) => self.activate(config).await?,
            refused => refused,
        };
        self.failure = taken_up.err().map(|ApplyObstacle(reason, message)| {
            tracing::warn!(config_hash = config.hash(), reason, message, "the configuration was not applied");
            ApplyFailure {
                hash: config.hash().to_owned(),
                reason,
                message,
                pause,
                retry_at: Instant::now() + pause,
            }
        });
        Ok(())
    }

    async fn attempt(&mut self, config: &SiteConfig) -> Result<Result<(), ApplyObstacle>, Stopping> {
        self.publish_active().await?;
        if self.has_hook && !std::mem::take(&mut self.is_marked_ahead) {
            let noted = config.clone();
            if let Err(error) =
                write(&*self.backend, move |held| active::mark_activating(held, &noted)).await?
            {
                return Ok(Err(ApplyObstacle("StoreFailed", error.to_string())));
            }
        }
        let is_active = self.is_active(config);
        let kept = if is_active { &self.drift.kept[..] } else { &[] };
        let ApplyOutcome { hook, result } = self.target.apply(config, kept).await;
        self.application_agrees &= hook.is_none() && !is_active;
        self.hook = hook.or(self.hook.take());
        Ok(result)
    }

    /// Records a configuration as active. Watchers learn of it in [`Self::publish_active`].
    async fn activate(&mut self, config: &SiteConfig) -> Result<Result<(), ApplyObstacle>, Stopping> {
        let new = (!self.is_active(config)).then(|| config.applied_at(self.backend.now_ms()));
        let kept = new.clone();
        let stored = write_unsynced(&*self.backend, move |held| match kept {
            Some(kept) => active::store(held, &kept),
            None => active::clear_activating(held),
        });
        if let Err(error) = stored.await? {
            return Ok(Err(ApplyObstacle("StoreFailed", error.to_string())));
        }
        if let Some(new) = new {
            // A check may read the configuration from the API, and new releases let the old ones be evicted.
            let is_urgent = self.has_check || self.active.as_ref().is_none_or(|old| old.apps() != new.apps());
            (self.active, self.is_unpublished) = (Some(new), true);
            if is_urgent {
                self.publish_active().await?;
            }
        }
        self.application_agrees = true;
        Ok(Ok(()))
    }

    /// Publishes a newly active configuration to watchers, once it is durable.
    pub(super) async fn publish_active(&mut self) -> Result<(), Stopping> {
        if self.is_unpublished {
            fsync(&*self.backend).await?;
            self.publish_durable_active();
        }
        Ok(())
    }

    pub(super) fn publish_durable_active(&mut self) {
        if let (true, Some(active)) = (std::mem::take(&mut self.is_unpublished), &self.active) {
            self.applier.published.send_replace(Some(active.value().clone()));
            tracing::info!(config_hash = active.hash(), "the configuration is active");
        }
    }

    /// Observes the machine and the cluster, updates health and drift, and writes the `DriftReport` if it changed.
    async fn observe(&mut self) -> Result<(), Stopping> {
        let mut found = self.target.observe(self.active.as_ref()).await;
        self.check_health = found.health.clone();
        if let Some(cluster) = self.observe_cluster().await? {
            found = found.and(cluster);
        }
        let now_ms = self.backend.now_ms();
        self.health = found.health.clone();
        self.drift.record_observation(found, &self.wanted.modes, self.active.as_ref(), now_ms);
        let Some(spec) = self.drift.pending_spec() else { return Ok(()) };
        let place = self.applier.place.clone();
        match write(&*self.backend, move |held| drift::write(held, &place, spec, now_ms)).await? {
            Ok(()) => self.drift.mark_written(),
            Err(error) => tracing::warn!(%error, "the drift report could not be written"),
        }
        Ok(())
    }

    fn failure_of(&self, config: &SiteConfig) -> Option<&ApplyFailure> {
        self.failure.as_ref().filter(|failure| failure.hash == config.hash())
    }

    fn is_active(&self, config: &SiteConfig) -> bool {
        self.active.as_ref().is_some_and(|active| active.hash() == config.hash())
    }

    /// Updates the profile revisions recorded in the active configuration when different revisions resolve to the same
    /// content. Does not wake watchers.
    async fn refresh_profile_revisions(&mut self, desired: Option<&SiteConfig>) -> Result<(), Stopping> {
        let (Some(active), Some(desired)) = (&self.active, desired) else { return Ok(()) };
        let Some(updated) = active.with_profiles_of(desired) else { return Ok(()) };
        self.publish_active().await?;
        let kept = updated.clone();
        if let Err(error) = write_unsynced(&*self.backend, move |held| active::store(held, &kept)).await? {
            tracing::warn!(%error, "cannot update the profiles of the active configuration");
        }
        self.applier.published.send_if_modified(|active| {
            *active = Some(updated.value().clone());
            false
        });
        self.active = Some(updated);
        Ok(())
    }
}

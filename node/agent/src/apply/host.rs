//! The apply target for the edge's own machine: rendered files, the `--on-change` command and the `--check` command.
//!
//! If a configuration fails to become active, the files are rolled back to the previous one or, if there is none, to
//! the pre-existing files. A failure therefore never removes a working configuration.

use std::path::PathBuf;
use std::time::Duration;

use driftless_control::BackendFuture;
use driftless_fleet::drift::ConfigDrift;
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until};

use super::active::SiteConfig;
use super::check::{self, CheckSchedule};
use super::files::{self, RenderError};
use super::folder::ConfigDirectory;
use super::hook::{self, Hook};
use super::hook_lock::HookLock;
use super::target::{ApplyObstacle, ApplyOutcome, ApplyTarget, Observation};

/// Interval at which the edge checks whether the files were touched.
const FILES_EVERY: Duration = Duration::from_secs(5);

/// The apply target that renders files and runs commands on the edge's machine.
#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) folder: Option<ConfigDirectory>,
    pub(super) hook: Option<Hook>,
    pub(super) check: Option<CheckSchedule>,
    /// Path of the lock file that serialises `--on-change` commands across restarts; `None` without a data directory.
    pub(super) lock: Option<PathBuf>,
    pub(super) files_every: Duration,
    files: FilesOrigin,
    has_active: bool,
}

/// Origin of the files that are currently in the configuration directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum FilesOrigin {
    /// Left over from before the node started.
    #[default]
    Found,
    /// Written by an attempt to apply the configuration with this hash.
    Tried(String),
    /// Rendered from the active configuration, apart from manual edits.
    Active,
}

impl ApplyTarget for Host {
    fn apply<'a>(
        &'a mut self,
        goal: &'a SiteConfig,
        kept: &'a [ConfigDrift],
    ) -> BackendFuture<'a, ApplyOutcome> {
        Box::pin(async move {
            let mut hook = None;
            let result = self.attempt(goal, kept, &mut hook).await;
            self.check.iter_mut().for_each(CheckSchedule::start_over);
            ApplyOutcome { hook, result }
        })
    }

    fn observe<'a>(&'a mut self, active: Option<&'a SiteConfig>) -> BackendFuture<'a, Observation> {
        Box::pin(async move {
            let may_be_own = self.files == FilesOrigin::Found && self.hook.is_some();
            let settled = self.reconcile_files(active).await;
            let mut observation = match (active, &mut self.check) {
                (Some(active), Some(check)) => {
                    check.observe(self.folder.as_ref().map(ConfigDirectory::dir), active).await
                }
                (Some(_), None) if self.folder.is_some() => Observation::default(),
                _ => Observation {
                    unknown: Some(ApplyObstacle("NothingObserved", String::new())),
                    ..Observation::default()
                },
            };
            let compared = match (settled, active) {
                (Ok(()), Some(active)) => self.compare(active, &mut observation).await,
                (settled, _) => settled,
            };
            if let Err(refusal) = compared {
                tracing::warn!(error = refusal.1, "cannot restore or verify the files of the configuration");
                observation.unknown = Some(refusal);
            }
            Observation { may_be_from_hook: may_be_own, ..observation }
        })
    }

    fn changed(&self) -> BackendFuture<'_, ()> {
        let files = async {
            loop {
                sleep(self.files_every).await;
                if !self.folder.as_ref().is_some_and(ConfigDirectory::is_untouched) {
                    return;
                }
            }
        };
        let due = self.check.as_ref().map(|check| check.due);
        Box::pin(async move {
            tokio::select! {
                () = files, if self.has_active && self.folder.is_some() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if self.has_active && due.is_some() => {}
                else => std::future::pending().await,
            }
        })
    }
}

impl Host {
    pub(super) fn new(render: Option<PathBuf>, hook: Option<Hook>) -> Self {
        let folder = render.map(|dir| ConfigDirectory::new(dir, || Ok(())));
        Self { folder, hook, files_every: FILES_EVERY, ..Self::default() }
    }

    /// Sets whether a configuration was active before the node restarted.
    pub(super) fn resumed(self, has_active: bool) -> Self {
        Self { has_active, ..self }
    }

    /// Renders the files and runs the `--on-change` command, after waiting for any command that survived a restart.
    async fn attempt(
        &mut self,
        goal: &SiteConfig,
        kept: &[ConfigDrift],
        report: &mut Option<Value>,
    ) -> Result<(), ApplyObstacle> {
        let turn = match (&self.hook, &self.lock) {
            (Some(hook), Some(lock)) => {
                let why = |error| {
                    ApplyObstacle("HookFailed", format!("{} cannot be locked: {error}", lock.display()))
                };
                Some(HookLock::take(lock, hook.timeout).await.map_err(why)?)
            }
            (Some(_), None) | (None, _) => None,
        };
        self.files = FilesOrigin::Tried(goal.hash().to_owned());
        let expected = goal.value().clone();
        let mut written = expected.clone();
        for difference in kept.iter().filter(|difference| difference.source != check::SOURCE) {
            difference.keep_in(std::sync::Arc::make_mut(&mut written));
        }
        let is_first = !self.has_active;
        self.with_files(move |folder| {
            if is_first {
                folder.back_up()?;
            }
            folder.write(&written)?;
            // Preserved differences must still be reported as drift.
            if written != expected {
                folder.expect(&expected);
            }
            Ok(())
        })
        .await?;
        let Some(hook) = &self.hook else { return Ok(()) };
        let (dir, mut printed) = (self.folder.as_ref().map(ConfigDirectory::dir), String::new());
        let outcome = hook.run_locked(turn.as_ref(), dir, goal.hash(), &mut printed).await;
        *report = Some(hook::report(goal.hash(), &outcome));
        self.with_files(|folder| {
            folder.accept();
            Ok(())
        })
        .await?;
        let end = if printed.is_empty() { printed } else { format!(", and ends with: {printed}") };
        outcome.map_err(|error| ApplyObstacle(error.reason(), format!("{error}{end}")))
    }

    /// Makes the directory match the active configuration after a start or an attempt. Without an active configuration,
    /// restores the pre-existing files.
    async fn reconcile_files(&mut self, active: Option<&SiteConfig>) -> Result<(), ApplyObstacle> {
        self.has_active = active.is_some();
        if self.files == FilesOrigin::Active {
            return Ok(());
        }
        let files = self.files.clone();
        let active = active.cloned();
        self.with_files(move |folder| {
            let Some(active) = active else { return folder.restore_backup() };
            match files {
                FilesOrigin::Found => folder.expect(active.value()),
                FilesOrigin::Tried(hash) if hash != active.hash() => folder.write(active.value())?,
                FilesOrigin::Tried(_) | FilesOrigin::Active => {}
            }
            folder.remove_backup()
        })
        .await?;
        self.files = FilesOrigin::Active;
        Ok(())
    }

    /// Adds to `observation` the files that were modified or lost since they were rendered.
    async fn compare(
        &mut self,
        active: &SiteConfig,
        observation: &mut Observation,
    ) -> Result<(), ApplyObstacle> {
        if self.folder.as_ref().is_none_or(ConfigDirectory::is_untouched) {
            return Ok(());
        }
        let active = active.value().clone();
        let compared = self.with_files(move |folder| {
            let wrong = if folder.verify(Instant::now()) { vec![] } else { folder.mismatched_files() };
            let compare = |(name, is_as_rendered)| {
                (name, files::differences(folder.dir(), name, &active, is_as_rendered))
            };
            Ok(wrong.into_iter().map(compare).collect::<Vec<_>>())
        });
        for (name, differences) in compared.await? {
            match differences {
                Some(differences) => observation.differences.extend(differences),
                None => observation.lost.push(name),
            }
        }
        Ok(())
    }

    /// Runs `act` on the configuration directory in a blocking task. Returns the default value if the edge renders no
    /// files.
    async fn with_files<T: Default + Send + 'static>(
        &mut self,
        act: impl FnOnce(&mut ConfigDirectory) -> Result<T, RenderError> + Send + 'static,
    ) -> Result<T, ApplyObstacle> {
        let Some(mut folder) = self.folder.clone() else { return Ok(T::default()) };
        let acted = tokio::task::spawn_blocking(move || (act(&mut folder), folder)).await;
        let (done, folder) = acted.map_err(|error| ApplyObstacle("RenderFailed", error.to_string()))?;
        self.folder = Some(folder);
        done.map_err(|error| ApplyObstacle("RenderFailed", error.to_string()))
    }
}

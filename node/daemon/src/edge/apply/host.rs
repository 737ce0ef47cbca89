//! The machine of an edge as a target: rendered files, the `--on-change` command, and the `--check` command.
//!
//! Until a configuration is active, the files are those of the previous one. If there is none, they are the files
//! from before. So a failure never takes away a working configuration.

use std::path::PathBuf;
use std::time::Duration;

use driftless_api::Pending;
use driftless_fleet::drift::Difference;
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until};

use super::active::Config;
use super::check::{self, Checking};
use super::files::{self, RenderError};
use super::folder::Folder;
use super::hook::{self, Hook};
use super::target::{Attempt, Observation, Refusal, Target};
use super::turn::Turn;

/// Interval at which the edge checks whether the files were touched.
const FILES_EVERY: Duration = Duration::from_secs(5);

/// The files and commands of one edge.
#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) folder: Option<Folder>,
    pub(super) hook: Option<Hook>,
    pub(super) check: Option<Checking>,
    /// Lock file for the commands of this node and of its earlier runs, if there is a data directory.
    pub(super) lock: Option<PathBuf>,
    pub(super) files_every: Duration,
    files: Files,
    has_active: bool,
}

/// Whose files the folder has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum Files {
    /// An earlier run of the node left them.
    #[default]
    Found,
    /// An attempt to apply the configuration with this hash wrote them.
    Tried(String),
    /// They are those of the active configuration, unless a person changed them.
    Settled,
}

impl Target for Host {
    fn apply<'a>(&'a mut self, goal: &'a Config, kept: &'a [Difference]) -> Pending<'a, Attempt> {
        Box::pin(async move {
            let mut hook = None;
            let result = self.attempt(goal, kept, &mut hook).await;
            self.check.iter_mut().for_each(Checking::start_over);
            Attempt { hook, result }
        })
    }

    fn observe<'a>(&'a mut self, active: Option<&'a Config>) -> Pending<'a, Observation> {
        Box::pin(async move {
            let may_be_own = self.files == Files::Found && self.hook.is_some();
            let settled = self.settle(active).await;
            let mut found = match (active, &mut self.check) {
                (Some(active), Some(check)) => {
                    check.observe(self.folder.as_ref().map(Folder::dir), active).await
                }
                (Some(_), None) if self.folder.is_some() => Observation::default(),
                _ => Observation {
                    unknown: Some(Refusal("NothingObserved", String::new())),
                    ..Observation::default()
                },
            };
            let compared = match (settled, active) {
                (Ok(()), Some(active)) => self.compare(active, &mut found).await,
                (settled, _) => settled,
            };
            if let Err(refusal) = compared {
                tracing::warn!(error = refusal.1, "the files of the configuration are not as they should be");
                found.unknown = Some(refusal);
            }
            Observation { may_be_own, ..found }
        })
    }

    fn changed(&self) -> Pending<'_, ()> {
        let files = async {
            loop {
                sleep(self.files_every).await;
                if !self.folder.as_ref().is_some_and(Folder::is_untouched) {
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
        let folder = render.map(|dir| Folder::new(dir, || Ok(())));
        Self { folder, hook, files_every: FILES_EVERY, ..Self::default() }
    }

    /// Notes whether a configuration was active when the node last ran.
    pub(super) fn resumed(self, has_active: bool) -> Self {
        Self { has_active, ..self }
    }

    /// Writes the files and runs the command, after waiting for the command of an earlier run.
    async fn attempt(
        &mut self,
        goal: &Config,
        kept: &[Difference],
        report: &mut Option<Value>,
    ) -> Result<(), Refusal> {
        let turn = match (&self.hook, &self.lock) {
            (Some(hook), Some(lock)) => {
                let why =
                    |error| Refusal("HookFailed", format!("{} cannot be locked: {error}", lock.display()));
                Some(Turn::take(lock, hook.timeout).await.map_err(why)?)
            }
            (Some(_), None) | (None, _) => None,
        };
        self.files = Files::Tried(goal.hash().to_owned());
        let right = goal.value().clone();
        let mut written = right.clone();
        for difference in kept.iter().filter(|difference| difference.source != check::SOURCE) {
            difference.keep_in(std::sync::Arc::make_mut(&mut written));
        }
        let is_first = !self.has_active;
        self.with_files(move |folder| {
            if is_first {
                folder.set_aside()?;
            }
            folder.write(&written)?;
            // The kept differences stay drift.
            if written != right {
                folder.expect(&right);
            }
            Ok(())
        })
        .await?;
        let Some(hook) = &self.hook else { return Ok(()) };
        let (dir, mut printed) = (self.folder.as_ref().map(Folder::dir), String::new());
        let outcome = hook.run_in_turn(turn.as_ref(), dir, goal.hash(), &mut printed).await;
        *report = Some(hook::report(goal.hash(), &outcome));
        self.with_files(|folder| {
            folder.accept();
            Ok(())
        })
        .await?;
        let end = if printed.is_empty() { printed } else { format!(", and ends with: {printed}") };
        outcome.map_err(|error| Refusal(error.reason(), format!("{error}{end}")))
    }

    /// Gives the folder the files of the active configuration, or those from before the first one.
    async fn settle(&mut self, active: Option<&Config>) -> Result<(), Refusal> {
        self.has_active = active.is_some();
        if self.files == Files::Settled {
            return Ok(());
        }
        let files = self.files.clone();
        let active = active.cloned();
        self.with_files(move |folder| {
            let Some(active) = active else { return folder.put_back() };
            match files {
                Files::Found => folder.expect(active.value()),
                Files::Tried(hash) if hash != active.hash() => folder.write(active.value())?,
                Files::Tried(_) | Files::Settled => {}
            }
            folder.forget()
        })
        .await?;
        self.files = Files::Settled;
        Ok(())
    }

    /// Adds the differences in files that were changed since they were written.
    async fn compare(&mut self, active: &Config, found: &mut Observation) -> Result<(), Refusal> {
        if self.folder.as_ref().is_none_or(Folder::is_untouched) {
            return Ok(());
        }
        let active = active.value().clone();
        let compared = self.with_files(move |folder| {
            let wrong = if folder.is_right(Instant::now()) { vec![] } else { folder.wrong() };
            let compare = |(name, is_as_rendered)| {
                (name, files::differences(folder.dir(), name, &active, is_as_rendered))
            };
            Ok(wrong.into_iter().map(compare).collect::<Vec<_>>())
        });
        for (name, differences) in compared.await? {
            match differences {
                Some(differences) => found.differences.extend(differences),
                None => found.lost.push(name),
            }
        }
        Ok(())
    }

    /// Runs a function on the files, on a thread that may block. It does nothing if the edge writes no files.
    async fn with_files<T: Default + Send + 'static>(
        &mut self,
        act: impl FnOnce(&mut Folder) -> Result<T, RenderError> + Send + 'static,
    ) -> Result<T, Refusal> {
        let Some(mut folder) = self.folder.clone() else { return Ok(T::default()) };
        let acted = tokio::task::spawn_blocking(move || (act(&mut folder), folder)).await;
        let (done, folder) = acted.map_err(|error| Refusal("RenderFailed", error.to_string()))?;
        self.folder = Some(folder);
        done.map_err(|error| Refusal("RenderFailed", error.to_string()))
    }
}

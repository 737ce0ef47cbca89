//! The commands, grouped by topic. Each module holds one command, or a few that belong together.

pub(super) mod access;
pub(super) mod catalog;
pub(super) mod daemon;
pub(super) mod entries;
pub(super) mod fleet;
pub(super) mod history;
pub(super) mod operations;
pub(super) mod registry;
pub(super) mod resources;

use std::path::PathBuf;

use clap::CommandFactory as _;

use super::args::{Cli, Command};
use super::client::context::Session;
use super::data_dir::data_dir;
use super::failure::Failure;
use super::manifest::ownership;

/// Exit code for an error in comparing commands, which use 1 for a difference.
pub(super) const TROUBLE: u8 = 2;

/// Runs a command and returns its exit code.
pub(super) async fn run(cli: Cli) -> Result<u8, Failure> {
    match changed_directory(&cli) {
        Some(dir) => ownership::keep(&dir, dispatch(cli)).await,
        None => dispatch(cli).await,
    }
}

/// Returns the data directory that a command modifies directly rather than through the node's API.
fn changed_directory(Cli { global, command }: &Cli) -> Option<PathBuf> {
    let is_changed = match command {
        Command::Fsck(operations::fsck::Fsck { dir: Some(dir), .. }) => return Some(dir.clone()),
        Command::Fsck(_) | Command::MigrateStore(_) | Command::Rekey(_) => true,
        Command::Compact(compact) => compact.stopped,
        Command::Snapshot(snapshot) => matches!(snapshot, operations::snapshot::Snapshot::Restore { .. }),
        Command::Authority(
            access::authority::Authority::Export { .. } | access::authority::Authority::Import { .. },
        ) => true,
        Command::Kubeconfig(kubeconfig) => kubeconfig.user.is_some(),
        _ => false,
    };
    is_changed.then(|| data_dir(global))
}

async fn dispatch(cli: Cli) -> Result<u8, Failure> {
    let Cli { global, command } = cli;
    let session = || Session::open(&global);
    let done = |outcome: Result<(), Failure>| outcome.map(|()| 0);
    match command {
        Command::Get(command) => done(command.run(&session()?).await),
        Command::Describe(command) => done(command.run(&session()?).await),
        Command::Create(command) => done(command.run(&session()?).await),
        Command::Apply(command) => done(command.run(&session()?).await),
        Command::Replace(command) => done(command.run(&session()?).await),
        Command::Patch(command) => done(command.run(&session()?).await),
        Command::Diff(command) => comparison(async { command.run(&session()?).await }).await,
        Command::Delete(command) => done(command.run(&session()?).await),
        Command::Edit(command) => done(command.run(&session()?).await),
        Command::Label(command) => done(command.run(&session()?).await),
        Command::Annotate(command) => done(command.run(&session()?).await),
        Command::Wait(command) => done(command.run(&session()?).await),
        Command::Render(command) => done(command.run(&session()?).await),
        Command::Resolve(command) => done(command.run(&session()?).await),
        Command::Values(command) => done(command.run(&session()?).await),
        Command::Compare(command) => comparison(async { command.run(&session()?).await }).await,
        Command::Why(command) => done(command.run(&session()?).await),
        Command::WhyNot(command) => done(command.run(&session()?).await),
        Command::History(command) => done(command.run(&session()?).await),
        Command::Blame(command) => done(command.run(&session()?).await),
        Command::Audit(command) if command.is_comparison() => {
            comparison(async { command.run(&session()?).await }).await
        }
        Command::Audit(command) => done(command.run(&session()?).await.map(|_| ())),
        Command::Revert(command) => done(command.run(&session()?).await),
        Command::Limit(command) => done(command.run(&session()?).await),
        Command::Conflicts(command) => done(command.run(&session()?).await),
        Command::Override(command) => done(command.run(&session()?).await),
        Command::Rollout(command) => done(command.run(&session()?).await),
        Command::Drift(command) => done(command.run(&session()?).await),
        Command::Catalog(command) => done(command.run(&session()?).await),
        Command::Entries(command) => done(command.run(&global).await),
        Command::Registry(command) => done(command.run(&global).await),
        Command::Ui(command) => done(command.run(&session()?).await),
        Command::Status(command) => done(command.run(&session()?).await),
        Command::Peers(command) => done(command.run(&session()?).await),
        Command::Trace(command) => done(command.run(&session()?).await),
        Command::Verify(command) => comparison(command.run(&global)).await,
        Command::Fsck(command) => comparison(async { command.run(&global) }).await,
        Command::Compact(command) => done(command.run(&global).await),
        Command::MigrateStore(command) => done(command.run(&global)),
        Command::Import(command) => done(command.run(&global).await),
        Command::Bundle(command) => command.run(&global).await,
        Command::Snapshot(command) => done(command.run(&global).await),
        Command::Demo(command) => done(command.run().await),
        Command::Hub(command) => done(command.run(&global).await),
        Command::Edge(command) => done(command.run(&global).await),
        Command::Cluster(command) => done(command.run(&global).await),
        Command::Token(command) => done(command.run(&session()?).await),
        Command::Access(command) => done(command.run(&session()?, global.namespace.as_deref()).await),
        Command::Revoke(command) => done(command.run(&session()?).await),
        Command::Rekey(command) => done(command.run(&global).await),
        Command::Site(command) => done(command.run(&session()?).await),
        Command::Authority(command) => done(command.run(&global).await),
        Command::Kubeconfig(command) => done(command.run(&global)),
        Command::ApiResources(command) => done(command.run(&session()?).await),
        Command::Explain(command) if command.all => done(command.reference()),
        Command::Explain(command) => done(command.run(&session()?).await),
        Command::Auth(command) => command.run(&session()?).await,
        Command::Version(command) => done(command.run(&global).await),
        Command::Completion(command) => done(command.run(Cli::command())),
    }
}

/// Returns the exit code of a command that compares: 0 or 1 for the result, [`TROUBLE`] for an error.
async fn comparison(differs: impl Future<Output = Result<bool, Failure>>) -> Result<u8, Failure> {
    match differs.await {
        Ok(differs) => Ok(u8::from(differs)),
        Err(failure @ Failure::ReaderGone) => Err(failure),
        Err(failure) => {
            crate::cli::output::note::note(&failure.report().unwrap_or_default());
            Err(Failure::Told(TROUBLE))
        }
    }
}

/// Describes the error that ended a daemon, with all its causes.
fn daemon_failure(error: &dyn std::error::Error) -> Failure {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let said = cause.to_string();
        if !text.contains(&said) {
            text.push_str(": ");
            text.push_str(&said);
        }
        source = cause.source();
    }
    Failure::Daemon(text)
}

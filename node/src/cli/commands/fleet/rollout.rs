//! `rollout` starts, watches and controls rollouts. Each control command is a patch of the `Rollout` that kubectl could
//! also send.

pub(in crate::cli) mod start;
mod status;

use clap::{Args, Subcommand};
use driftless_core::name::Kind;
use driftless_fleet::rollout::PROMOTED_ALL;
use driftless_model::request::RequestPath;
use serde_json::{Value, json};

use crate::cli::arguments::Intent;
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::{CliResourceType, parse_of_kind, parse_one};
use crate::cli::failure::CliError;
use crate::cli::output::table::align;
use crate::cli::output::{note, print};

/// Roll out a change to sites in waves, watch it, and roll it back
///
/// A rollout moves a profile to another revision, or an app's channel to another version. `apply --rollout` makes the
/// change and starts the rollout in one step.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless apply -f base.yaml --rollout --waves 10%,50%,100% --soak 1h
  driftless rollout start profile/base --waves canary=true,10%,100% --soak 1h --on-failure undo
  driftless rollout start app/pos --channel stable --to 2.4.0 --group-by store --min-available 2
  driftless rollout status profile/base
  driftless rollout undo profile/base --reason 'tills are slow'")]
pub enum Rollouts {
    /// Roll out the edits of a pinned profile, an earlier revision, or a version of an app
    Start(Box<start::Start>),
    /// Watch the progress until the rollout finishes or stops; exits with 1 unless it finishes
    Status(status::RolloutStatusArgs),
    /// Stop admitting further sites; sites keep their current configuration
    Pause(RolloutControlArgs),
    /// Resume a paused rollout
    Resume {
        /// The rollout.
        #[command(flatten)]
        steer: RolloutControlArgs,
        /// New failure budget: how many of the admitted sites may fail
        #[arg(long, value_name = "NUMBER|PERCENT", value_parser = start::portion)]
        max_failed: Option<Value>,
    },
    /// Skip the rest of the current wave's soak time, and approve the next wave
    Promote {
        /// The rollout.
        #[command(flatten)]
        steer: RolloutControlArgs,
        /// Update all sites now, ignoring waves and budgets
        #[arg(long)]
        full: bool,
    },
    /// Abort the rollout; sites keep their current configuration
    Abort(RolloutControlArgs),
    /// Roll the change back at all sites, even after the rollout has finished
    Undo(RolloutControlArgs),
    /// Make the hub that this command connects to the rollout's coordinator
    Takeover(RolloutControlArgs),
    /// List rollouts, oldest first
    History {
        /// profile/NAME or app/NAME; all of the namespace unless given
        subject: Option<String>,
    },
}

/// Arguments of the commands that change a rollout.
#[derive(Debug, Args)]
pub struct RolloutControlArgs {
    /// The name of a rollout, or profile/NAME or app/NAME for its latest one
    pub rollout: String,
    /// The reason and the dry run.
    #[command(flatten)]
    pub intent: Intent,
}

impl Rollouts {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let (steer, mut spec, outcome) = match self {
            Self::Start(start) => return start.run(session).await,
            Self::Status(status) => return status.run(session).await,
            Self::History { subject } => return history(session, subject.as_deref()).await,
            Self::Pause(steer) => (steer, json!({"state": "Pause"}), "paused"),
            Self::Resume { steer, max_failed: None } => (steer, json!({"state": "Run"}), "resumed"),
            Self::Resume { steer, max_failed } => {
                (steer, json!({"state": "Run", "budget": {"maxFailed": max_failed}}), "resumed")
            }
            Self::Promote { steer, full: true } => {
                (steer, json!({"state": "Run", "promoted": PROMOTED_ALL}), "promoted")
            }
            Self::Promote { steer, full: false } => (steer, json!({"promoted": ""}), "promoted"),
            Self::Abort(steer) => (steer, json!({"state": "Abort"}), "aborted"),
            Self::Undo(steer) => (steer, json!({"state": "Undo"}), "undone"),
            Self::Takeover(steer) => (steer, json!({"coordinator": own_hub(session).await?}), "taken over"),
        };
        let name = find(session, &steer.rollout).await?;
        if spec["state"] != "Undo" {
            prepare_patch(&mut spec, &progress(session, &name).await?)?;
        }
        let rollouts = CliResourceType::of_kind(Kind::Rollout);
        let path = steer.intent.on(rollouts.path(Some(&session.namespace), Some(&name)));
        session.merge_patch(&path, &json!({"spec": spec})).await?;
        print::out(&format!("{} {outcome}{}\n", rollouts.reported(&name), steer.intent.suffix()))
    }
}

/// Completes a promotion patch with the current wave, and rejects a patch that would have no effect.
fn prepare_patch(spec: &mut Value, progress: &Value) -> Result<(), CliError> {
    let phase = text(&progress["phase"]);
    let refused = |why: String| {
        Err(CliError::Refused(format!("rollout {} {why}. Nothing was changed.", text(&progress["name"]))))
    };
    let is_promotion = spec["promoted"] == "";
    if !(is_under_way(phase) || phase == "Pending") || (is_promotion && phase != "Running") {
        return refused(format!("is {phase}"));
    }
    if is_promotion {
        let is_reached = progress["wave"] != "";
        spec["promoted"] = if is_reached { &progress["wave"] } else { &progress["waves"][0] }.clone();
    }
    let failed = &progress["sites"]["failed"];
    if *spec == json!({"state": "Run"}) && failed.as_u64() > progress["maxFailed"].as_u64() {
        return refused(format!("would stop again: mend the failed sites, or add --max-failed {failed}"));
    }
    Ok(())
}

async fn history(session: &CliSession, subject: Option<&str>) -> Result<(), CliError> {
    let rollouts = listed(session, subject).await?;
    if rollouts.is_empty() {
        note::note("No rollouts found.");
        return Ok(());
    }
    let mut lines =
        vec![["NAME", "SUBJECT", "FROM", "TO", "PHASE", "STARTED", "REASON"].map(str::to_owned).to_vec()];
    for rollout in &rollouts {
        let mut line =
            vec![text(&rollout["metadata"]["name"]).to_owned(), title(&rollout["spec"]["subject"])];
        line.extend(
            ["from", "to", "phase", "startedAt"].map(|field| text(&rollout["status"][field]).to_owned()),
        );
        line.push(text(&rollout["metadata"]["annotations"][start::CHANGE_CAUSE]).to_owned());
        lines.push(line);
    }
    print::out(&align(&lines))
}

/// Resolves an argument to a rollout's name. A profile or app selects its running rollout, or else its latest.
async fn find(session: &CliSession, argument: &str) -> Result<String, CliError> {
    if let Ok(name) = parse_of_kind(argument, Kind::Rollout) {
        return Ok(name);
    }
    let all = listed(session, Some(argument)).await?;
    let name = |rollout: &Value| text(&rollout["metadata"]["name"]).to_owned();
    let open: Vec<String> =
        all.iter().filter(|rollout| is_under_way(text(&rollout["status"]["phase"]))).map(name).collect();
    match &open[..] {
        [] => all.last().map(name).ok_or_else(|| CliError::Refused(format!("{argument} has no rollout"))),
        [one] => Ok(one.clone()),
        _ => {
            Err(CliError::Refused(format!("{argument} has several rollouts; name one: {}", open.join(", "))))
        }
    }
}

/// Returns the rollouts of one subject or of all, oldest first.
async fn listed(session: &CliSession, of: Option<&str>) -> Result<Vec<Value>, CliError> {
    let wanted = of.map(subject).transpose()?;
    let list = session
        .list(&CliResourceType::of_kind(Kind::Rollout).path(Some(&session.namespace), None), false)
        .await?;
    let mut all = list["items"].as_array().cloned().unwrap_or_default();
    all.retain(|rollout| {
        wanted.as_ref().is_none_or(|wanted| title(wanted) == title(&rollout["spec"]["subject"]))
    });
    all.sort_by_key(|rollout| {
        (text(&rollout["status"]["startedAt"]).to_owned(), rollout["status"]["number"].as_u64())
    });
    Ok(all)
}

/// Parses `profile/NAME` or `app/NAME`.
fn subject(argument: &str) -> Result<Value, CliError> {
    match parse_one(argument)? {
        (resource, name) if matches!(resource.kind, "Profile" | "App") => {
            Ok(json!({"kind": resource.kind, "name": name}))
        }
        _ => Err(CliError::Usage(format!("rollouts move profiles and apps, and {argument} is neither"))),
    }
}

async fn progress(session: &CliSession, name: &str) -> Result<Value, CliError> {
    session.get(&RequestPath::new("/v1/rollouts").segment(&session.namespace).segment(name)).await
}

async fn own_hub(session: &CliSession) -> Result<Value, CliError> {
    Ok(session.get(&RequestPath::new("/v1/whoami")).await?["node"].take())
}

fn is_under_way(phase: &str) -> bool {
    matches!(phase, "Running" | "Paused" | "Blocked")
}

fn title(subject: &Value) -> String {
    format!("{}/{}", text(&subject["kind"]).to_lowercase(), text(&subject["name"]))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

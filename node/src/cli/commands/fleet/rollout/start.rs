//! `rollout start`, and the flags with which it and `apply --rollout` describe a rollout.

use clap::{Args, ValueEnum};
use driftless_core::name::Kind;
use driftless_format::time::{exact_duration, parse_duration};
use driftless_model::resources::rollout::{
    CountOrPercent, RolloutDesiredState, RolloutDisruptionBudget, RolloutFailurePolicy, RolloutOfflinePolicy,
    RolloutResourceSpec, RolloutStatusPhase, RolloutSubject, RolloutSubjectKind, RolloutWave, WaveApproval,
};
use serde_json::json;

use super::create::NewRollout;
use super::{failure_budget, open_rollouts, own_hub, phase, subject};
use crate::cli::arguments::Intent;
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Arguments of `rollout start`.
#[derive(Debug, Args)]
pub struct Start {
    /// profile/NAME or app/NAME
    pub subject: String,
    /// The version of an app, or the revision of a profile [default: the profile's newest]
    #[arg(long, value_name = "VERSION|REVISION")]
    pub to: Option<String>,
    /// The channel of an app
    #[arg(long, value_name = "NAME", default_value = "stable")]
    pub channel: String,
    /// The reason and the dry run.
    #[command(flatten)]
    pub intent: Intent,
    /// Waves and budgets.
    #[command(flatten)]
    pub pace: Pace,
}

/// The waves and budgets of a new rollout.
#[derive(Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Rollout")]
pub struct Pace {
    /// Cumulative size of each wave: a number of sites, a percentage, or LABEL=VALUE [default: 10%,50%,100%]
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = wave)]
    waves: Vec<RolloutWave>,
    /// How long the sites of each wave have to stay healthy [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    soak: Option<u64>,
    /// Wait for `rollout promote` between waves
    #[arg(long)]
    manual: bool,
    /// How many sites of a wave change at a time [default: all]
    #[arg(long, value_name = "NUMBER|PERCENT", value_parser = portion)]
    max_concurrent: Option<CountOrPercent>,
    /// How many of the admitted sites may fail [default: 0]
    #[arg(long, value_name = "NUMBER|PERCENT", value_parser = portion)]
    max_failed: Option<CountOrPercent>,
    /// Action when the failure budget is exceeded [default: pause]
    #[arg(long, value_enum, ignore_case = true)]
    on_failure: Option<OnFailure>,
    /// Let an edge revert the change by itself unless it reaches a hub and passes its check within this time [default: off]
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    confirm_within: Option<u64>,
    /// Let each wave wait for its offline sites; otherwise they catch up later
    #[arg(long)]
    wait_for_offline: bool,
    /// Group sites by these labels; by default one site per group is disrupted at a time
    #[arg(long, value_name = "LABELS", value_delimiter = ',')]
    group_by: Vec<String>,
    /// Minimum number of available sites in each group
    #[arg(long, value_name = "NUMBER|PERCENT", value_parser = portion, requires = "group_by")]
    min_available: Option<CountOrPercent>,
    /// Maximum number of unavailable sites in each group
    #[arg(long, value_name = "NUMBER|PERCENT", value_parser = portion, requires = "group_by")]
    max_unavailable: Option<CountOrPercent>,
    /// Let another hub take over after the coordinator has been unreachable for this long [default: never]
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    takeover_after: Option<u64>,
    /// Start even if fewer than two hubs store the release's content, for this reason
    #[arg(long, value_name = "REASON")]
    allow_under_replicated: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OnFailure {
    Pause,
    #[value(alias = "rollback")]
    Undo,
}

impl Start {
    pub(super) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let mut subject = subject(&self.subject)?;
        match (subject.kind == RolloutSubjectKind::App, self.to) {
            (true, None) => {
                return Err(CliError::Usage("name the version of the app: --to VERSION".to_owned()));
            }
            (true, Some(to)) => {
                subject.channel = Some(self.channel);
                subject.to = Some(to);
            }
            (false, to) => subject.to_revision = to,
        }
        // A running rollout is not replaced, because another operator may be watching it.
        let open = open_rollouts(session, &session.namespace, &subject).await?;
        let replaced = open.iter().filter(|rollout| phase(rollout) != RolloutStatusPhase::Running);
        let rollout = NewRollout::replacing(self.pace.spec(&subject), replaced);
        print::out(&format!("{}\n", rollout.create(session, &session.namespace, &self.intent).await?))
    }
}

impl Pace {
    /// Lets the hub check the labels of `--group-by` before anything is written. The dry run is of an aborted rollout,
    /// which causes no warnings.
    pub(in crate::cli) async fn check_groups(
        &self,
        session: &CliSession,
        namespace: &str,
    ) -> Result<(), CliError> {
        if self.group_by.is_empty() {
            return Ok(());
        }
        let subject = RolloutSubject {
            kind: RolloutSubjectKind::Profile,
            name: "group-by".to_owned(),
            ..Default::default()
        };
        let spec = RolloutResourceSpec {
            state: Some(RolloutDesiredState::Abort),
            coordinator: Some(own_hub(session).await?),
            ..self.spec(&subject)
        };
        let path = CliResourceType::of_kind(Kind::Rollout).path(Some(namespace), None).with("dryRun", "All");
        session.post(&path, &json!({"metadata": {"name": subject.name}, "spec": spec})).await.map(drop)
    }

    /// Returns the spec of a rollout, without its coordinator.
    pub(super) fn spec(&self, subject: &RolloutSubject) -> RolloutResourceSpec {
        let one_site = self.min_available.is_none().then_some(CountOrPercent::Count(1));
        let groups = RolloutDisruptionBudget {
            group_by: self.group_by.clone(),
            min_available: self.min_available.clone(),
            max_unavailable: self.max_unavailable.clone().or(one_site),
            ..Default::default()
        };
        RolloutResourceSpec {
            subject: Some(subject.clone()),
            waves: self.named_waves(),
            budget: self.max_failed.clone().map(failure_budget),
            on_failure: (self.on_failure == Some(OnFailure::Undo)).then_some(RolloutFailurePolicy::Rollback),
            offline_policy: self.wait_for_offline.then_some(RolloutOfflinePolicy::Wait),
            disruption_budgets: if self.group_by.is_empty() { vec![] } else { vec![groups] },
            confirm_within: self.confirm_within.map(exact_duration),
            takeover_after: self.takeover_after.map(exact_duration),
            allow_under_replicated: self.allow_under_replicated.clone(),
            ..Default::default()
        }
    }

    /// Returns the waves with their names and pace. The last one always covers all sites.
    fn named_waves(&self) -> Vec<RolloutWave> {
        let share = |percent| wave_up_to(CountOrPercent::percent(percent));
        let mut waves = if self.waves.is_empty() { vec![share(10), share(50)] } else { self.waves.clone() };
        if waves.last() != Some(&share(100)) {
            waves.push(share(100));
        }
        let last = waves.len();
        let named = (1..).zip(waves).map(|(number, wave)| RolloutWave {
            name: format!("wave-{number}"),
            soak: self.soak.map(exact_duration),
            max_concurrent: self.max_concurrent.clone(),
            approval: (self.manual && number < last).then_some(WaveApproval::Manual),
            ..wave
        });
        named.collect()
    }
}

fn wave_up_to(sites: CountOrPercent) -> RolloutWave {
    RolloutWave { up_to: Some(sites), ..Default::default() }
}

fn wave(text: &str) -> Result<RolloutWave, String> {
    match text.trim().split_once('=') {
        Some((key, value)) => {
            Ok(RolloutWave { selector: Some(json!({"matchLabels": {key: value}})), ..Default::default() })
        }
        None => portion(text).map(wave_up_to),
    }
}

pub(super) fn portion(text: &str) -> Result<CountOrPercent, String> {
    let portion = match text.trim().strip_suffix('%') {
        Some(share) => {
            share.trim().parse::<u8>().ok().filter(|share| *share <= 100).map(CountOrPercent::percent)
        }
        None => text.trim().parse::<u32>().ok().map(|count| CountOrPercent::Count(count.into())),
    };
    portion.ok_or_else(|| "expected a whole number, or a percentage from 0% to 100%".to_owned())
}

pub(super) fn duration_ms(text: &str) -> Result<u64, String> {
    parse_duration(text)
        .or((text == "0").then_some(0))
        .ok_or_else(|| "expected a duration such as 90s or 1h30m".to_owned())
}

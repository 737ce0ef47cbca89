//! `rollout start` and `apply --rollout` create a `Rollout` from flags.

use clap::{Args, ValueEnum};
use driftless_core::name::Kind;
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMoves};
use driftless_core::resolve::{revision, short};
use driftless_format::time::{exact_duration, parse_duration};
use driftless_model::meta::MetadataMut;
use driftless_model::meta::RawResource;
use driftless_model::meta::Resource;
use driftless_model::meta::ResourceMut;
use driftless_model::resources::app::RawAppChannels;
use driftless_model::resources::profile::{ProfileSpecMut, ProfileSpecView};
use driftless_model::resources::rollout::{
    CountOrPercent, RolloutDisruptionBudget, RolloutFailurePolicy, RolloutOfflinePolicy, RolloutResource,
    RolloutResourceSpec, RolloutSubject, RolloutSubjectKind, RolloutWave, WaveApproval,
};
use driftless_model::{decode, encode};
use serde_json::{Value, json};

use super::{failure_budget, own_hub, subject};
use crate::cli::arguments::Intent;
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Annotation with the reason for a rollout, under the name that Kubernetes uses.
pub(super) const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";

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
        let message = self.pace.create(session, &session.namespace, subject, &self.intent).await?;
        print::out(&format!("{message}\n"))
    }
}

impl Pace {
    /// Creates a rollout for one of the subjects that [`keep_base`] returns, and returns a line for the operator.
    pub(in crate::cli) async fn start(
        &self,
        session: &CliSession,
        namespace: &str,
        subject: Value,
        intent: &Intent,
    ) -> Result<String, CliError> {
        self.create(session, namespace, decode(&subject), intent).await
    }

    /// Creates a rollout, and returns a line for the operator. If it cannot start immediately, deletes it so that it
    /// does not start later.
    async fn create(
        &self,
        session: &CliSession,
        namespace: &str,
        subject: RolloutSubject,
        intent: &Intent,
    ) -> Result<String, CliError> {
        let mut metadata = json!({"generateName": format!("{}-", subject.name)});
        if let Some(reason) = &intent.reason {
            MetadataMut::new(&mut metadata).annotations().insert(CHANGE_CAUSE.to_owned(), json!(reason));
        }
        let rollouts = CliResourceType::of_kind(Kind::Rollout);
        let wanted = json!({"metadata": metadata, "spec": self.spec(&subject, own_hub(session).await?)});
        let created = session.post(&intent.on(rollouts.path(Some(namespace), None)), &wanted).await?;
        let created: RolloutResource = decode(&created);
        let name = &created.metadata.name;
        if intent.dry_run().is_none() && created.status.is_none_or(|status| status.id.is_empty()) {
            // The reason was already printed as a warning from the hub's response.
            session.delete(&rollouts.path(Some(namespace), Some(name))).await?;
            return Err(CliError::Refused(format!(
                "no rollout of {subject} began; the sites keep what they run"
            )));
        }
        Ok(format!("{} started{}", rollouts.reported(name), intent.suffix()))
    }

    fn spec(&self, subject: &RolloutSubject, coordinator: String) -> RolloutResourceSpec {
        let one_site = self.min_available.is_none().then_some(CountOrPercent::Count(1));
        let groups = RolloutDisruptionBudget {
            group_by: self.group_by.clone(),
            min_available: self.min_available.clone(),
            max_unavailable: self.max_unavailable.clone().or(one_site),
            ..Default::default()
        };
        RolloutResourceSpec {
            subject: Some(subject.clone()),
            coordinator: Some(coordinator),
            waves: self.named_waves(),
            budget: self.max_failed.clone().map(failure_budget),
            on_failure: (self.on_failure == Some(OnFailure::Undo)).then_some(RolloutFailurePolicy::Rollback),
            offline_policy: self.wait_for_offline.then_some(RolloutOfflinePolicy::Wait),
            disruption_budgets: if self.group_by.is_empty() { vec![] } else { vec![groups] },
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

/// Rewrites the patch of a profile or app so that it keeps the current revision or version, and so changes no site.
/// Returns the subjects of the rollouts that make the change instead.
pub(in crate::cli) fn keep_base(live: &Value, patch: &mut Value) -> Vec<Value> {
    let mut after = live.clone();
    if patch.is_object() {
        driftless_core::replica::merge_patch(&mut after, patch);
    }
    let moves = RolloutMoves::of(live);
    let Resource { kind, metadata, .. }: Resource = decode(live);
    let untargeted = RolloutSubject { kind: kind.as_str().into(), name: metadata.name, ..Default::default() };
    // Reapplying a manifest must not start a second rollout to the same target.
    let is_new = |slot: &str, to: &str| !moves.under_way(slot).any(|moved| moved.to == to);
    let mut subjects = vec![];
    if untargeted.kind == RolloutSubjectKind::Profile {
        let [present, newest] = [live, &after].map(|profile| revision(RawResource::new(profile).spec()));
        let base =
            Some(moves.written(REVISION_SLOT)).filter(|pin| !pin.is_empty()).unwrap_or(short(&present));
        let to = Some(ProfileSpecView::of(patch).revision)
            .filter(|pin| !pin.is_empty())
            .unwrap_or(&newest)
            .to_owned();
        if !to.starts_with(base) {
            if ProfileSpecView::of(&after).revision != base {
                ProfileSpecMut::new(ResourceMut::new(patch).spec()).pin(base);
            }
            let subject = RolloutSubject { to_revision: Some(short(&to).to_owned()), ..untargeted.clone() };
            subjects.extend(is_new(REVISION_SLOT, short(&to)).then_some(subject));
        }
    }
    // A version that is not a string stays in the patch, which the node then rejects.
    for (channel, to) in RawAppChannels::of(&after).versions() {
        let base = moves.written(channel);
        if !base.is_empty() && to != base {
            RawAppChannels::set(patch, channel, base);
            let subject = RolloutSubject {
                channel: Some(channel.to_owned()),
                to: Some(to.to_owned()),
                ..untargeted.clone()
            };
            subjects.extend(is_new(channel, to).then_some(subject));
        }
    }
    subjects.iter().map(encode).collect()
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

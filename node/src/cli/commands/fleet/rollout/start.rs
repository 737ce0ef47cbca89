//! `rollout start` and `apply --rollout` create a `Rollout` from flags.

use clap::{Args, ValueEnum};
use driftless_core::name::Kind;
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMoves};
use driftless_core::resolve::{revision, short};
use driftless_format::time::{exact_duration, parse_duration};
use serde_json::{Map, Value, json};

use super::{own_hub, subject, text, title};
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
    /// The version of an app, or the revision of a profile; the profile's newest unless given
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
    waves: Vec<Value>,
    /// How long the sites of each wave have to stay healthy [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    soak: Option<u64>,
    /// Wait for `rollout promote` between waves
    #[arg(long)]
    manual: bool,
    /// How many sites of a wave change at a time [default: all]
    #[arg(long, value_name = "NUMBER|PERCENT", value_parser = portion)]
    max_concurrent: Option<Value>,
    /// How many of the admitted sites may fail [default: 0]
    #[arg(long, value_name = "NUMBER|PERCENT", value_parser = portion)]
    max_failed: Option<Value>,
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
    min_available: Option<Value>,
    /// Maximum number of unavailable sites in each group
    #[arg(long, value_name = "NUMBER|PERCENT", value_parser = portion, requires = "group_by")]
    max_unavailable: Option<Value>,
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
        match (subject["kind"] == "App", self.to) {
            (true, None) => {
                return Err(CliError::Usage("name the version of the app: --to VERSION".to_owned()));
            }
            (true, Some(to)) => {
                subject["channel"] = json!(self.channel);
                subject["to"] = json!(to);
            }
            (false, Some(to)) => subject["toRevision"] = json!(to),
            (false, None) => {}
        }
        let message = self.pace.start(session, &session.namespace, subject, &self.intent).await?;
        print::out(&format!("{message}\n"))
    }
}

impl Pace {
    /// Creates a rollout, and returns a line for the operator. If it cannot start immediately, deletes it so that it
    /// does not start later.
    pub(in crate::cli) async fn start(
        &self,
        session: &CliSession,
        namespace: &str,
        subject: Value,
        intent: &Intent,
    ) -> Result<String, CliError> {
        let mut metadata = json!({"generateName": format!("{}-", text(&subject["name"]))});
        if let Some(reason) = &intent.reason {
            metadata["annotations"] = json!({CHANGE_CAUSE: reason});
        }
        let rollouts = CliResourceType::of_kind(Kind::Rollout);
        let wanted = json!({"metadata": metadata, "spec": self.spec(&subject, own_hub(session).await?)});
        let made = session.post(&intent.on(rollouts.path(Some(namespace), None)), &wanted).await?;
        let name = text(&made["metadata"]["name"]);
        if intent.dry_run().is_none() && made["status"]["id"].is_null() {
            // The reason was already printed as a warning from the hub's response.
            session.delete(&rollouts.path(Some(namespace), Some(name))).await?;
            return Err(CliError::Refused(format!(
                "no rollout of {} began; the sites keep what they run",
                title(&subject)
            )));
        }
        Ok(format!("{} started{}", rollouts.reported(name), intent.suffix()))
    }

    fn spec(&self, subject: &Value, coordinator: Value) -> Value {
        let all = json!({"upTo": "100%"});
        let mut waves = self.waves.clone();
        if waves.is_empty() {
            waves = vec![json!({"upTo": "10%"}), json!({"upTo": "50%"})];
        }
        if waves.last() != Some(&all) {
            waves.push(all);
        }
        let span = |ms: Option<u64>| ms.map(exact_duration);
        let waves = (1..).zip(&waves).map(|(number, wave)| {
            without_nulls(json!({
                "name": format!("wave-{number}"), "upTo": wave["upTo"], "selector": wave["selector"],
                "soak": span(self.soak), "maxConcurrent": self.max_concurrent,
                "approval": (self.manual && number < waves.len()).then_some("Manual"),
            }))
        });
        let down = self.max_unavailable.clone().or(self.min_available.is_none().then(|| json!(1)));
        let groups = without_nulls(
            json!({"groupBy": self.group_by, "minAvailable": self.min_available, "maxUnavailable": down}),
        );
        without_nulls(json!({
            "subject": subject,
            "coordinator": coordinator,
            "waves": waves.collect::<Vec<_>>(),
            "budget": self.max_failed.as_ref().map(|portion| json!({"maxFailed": portion})),
            "onFailure": (self.on_failure == Some(OnFailure::Undo)).then_some("Rollback"),
            "offlinePolicy": self.wait_for_offline.then_some("Wait"),
            "disruptionBudgets": (!self.group_by.is_empty()).then_some([groups]),
            "takeoverAfter": span(self.takeover_after),
            "allowUnderReplicated": self.allow_under_replicated,
        }))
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
    let name = &live["metadata"]["name"];
    // Reapplying a manifest must not start a second rollout to the same target.
    let is_new = |slot: &str, to: &str| !moves.under_way(slot).any(|moved| moved.to == to);
    let mut subjects = vec![];
    if live["kind"] == "Profile" {
        let [present, newest] = [live, &after].map(|profile| revision(&profile["spec"]));
        let base =
            Some(moves.written(REVISION_SLOT)).filter(|pin| !pin.is_empty()).unwrap_or(short(&present));
        let to =
            patch["spec"][REVISION_SLOT].as_str().filter(|pin| !pin.is_empty()).unwrap_or(&newest).to_owned();
        if !to.starts_with(base) {
            if after["spec"][REVISION_SLOT] != base {
                patch["spec"][REVISION_SLOT] = json!(base);
            }
            let subject = json!({"kind": "Profile", "name": name, "toRevision": short(&to)});
            subjects.extend(is_new(REVISION_SLOT, short(&to)).then_some(subject));
        }
    }
    for (channel, to) in after["spec"]["channels"].as_object().into_iter().flatten() {
        let base = moves.written(channel);
        if !base.is_empty() && to != base {
            patch["spec"]["channels"][channel] = json!(base);
            let subject = json!({"kind": "App", "name": name, "channel": channel, "to": to});
            subjects.extend(is_new(channel, text(to)).then_some(subject));
        }
    }
    subjects
}

/// Drops the fields of a map that are null.
fn without_nulls(map: Value) -> Value {
    let fields = map.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    fields.map(|(key, value)| (key.clone(), value.clone())).collect::<Map<_, _>>().into()
}

fn wave(text: &str) -> Result<Value, String> {
    match text.trim().split_once('=') {
        Some((key, value)) => Ok(json!({"selector": {"matchLabels": {key: value}}})),
        None => Ok(json!({"upTo": portion(text)?})),
    }
}

pub(super) fn portion(text: &str) -> Result<Value, String> {
    let portion = match text.trim().strip_suffix('%') {
        Some(share) => share
            .trim()
            .parse::<u8>()
            .ok()
            .filter(|share| *share <= 100)
            .map(|share| json!(format!("{share}%"))),
        None => text.trim().parse::<u32>().ok().map(Value::from),
    };
    portion.ok_or_else(|| "expected a whole number, or a share from 0% to 100%".to_owned())
}

pub(super) fn duration_ms(text: &str) -> Result<u64, String> {
    parse_duration(text)
        .or((text == "0").then_some(0))
        .ok_or_else(|| "expected a duration such as 90s or 1h30m".to_owned())
}

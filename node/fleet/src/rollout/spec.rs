//! The parsed spec of a `Rollout`, with defaults.

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMoveState};
use jiff::SignedDuration;
use serde::Deserialize;
use serde_json::Value;

/// Value of `spec.promoted` that finishes a rollout immediately. It cannot collide with a wave name, because those are
/// lower case.
pub const PROMOTED_ALL: &str = "All";
/// Default `progressDeadline`: the time within which a connected site must run the target, in milliseconds.
const DEADLINE_MS: u64 = 10 * 60_000;

/// The spec of a `Rollout`: its subject, waves, budgets and desired state.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RolloutSpec {
    pub(super) subject: RolloutSubjectSpec,
    /// Name of the hub that coordinates the rollout.
    pub coordinator: String,
    /// Name of the hub that coordinated the rollout before a takeover.
    pub previous_coordinator: Option<String>,
    takeover_after: Option<Span>,
    progress_deadline: Option<Span>,
    confirm_within: Option<Span>,
    pub(super) selector: Option<Value>,
    pub(super) waves: Vec<Wave>,
    budget: Budget,
    pub(super) disruption_budgets: Vec<DisruptionBudget>,
    offline_policy: String,
    on_failure: String,
    pub(super) state: RolloutMoveState,
    pub(super) promoted: String,
    /// The operator's reason for starting although the target's content is under-replicated.
    pub(super) allow_under_replicated: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RolloutSubjectSpec {
    kind: String,
    name: String,
    channel: String,
    pub(super) to: String,
    pub(super) to_revision: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Wave {
    pub(super) name: String,
    pub(super) selector: Option<Value>,
    pub(super) up_to: Option<Portion>,
    pub(super) max_concurrent: Option<Portion>,
    pub(super) soak: Span,
    pub(super) approval: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct Budget {
    max_failed: Option<Portion>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct DisruptionBudget {
    pub(super) group_by: Vec<String>,
    pub(super) min_available: Option<Portion>,
    pub(super) max_unavailable: Option<Portion>,
}

/// A number of sites, as an absolute count or a percentage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Value")]
pub(super) enum Portion {
    Count(usize),
    Percent(u8),
}

/// A duration in milliseconds.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Span(pub(super) u64);

impl RolloutSpec {
    /// Parses a `Rollout`'s spec. Appends a wave named `rest` unless the last wave covers all remaining sites.
    pub fn read(spec: &Value) -> Result<Self, String> {
        let mut parsed = Self::deserialize(spec).map_err(|error| format!("the spec is invalid: {error}"))?;
        if !parsed.waves.last().is_some_and(|last| last.selector.is_none() && last.is_unlimited()) {
            parsed.waves.push(Wave { name: "rest".to_owned(), ..Wave::default() });
        }
        Ok(parsed)
    }

    /// Returns the profile or app that is being rolled out.
    pub fn subject(&self, namespace: &str) -> Option<Document> {
        let kind = if self.subject.kind == "App" { Kind::App } else { Kind::Profile };
        Document::new(kind, namespace, &self.subject.name).ok()
    }

    /// Returns what the rollout changes in its subject: an app's channel name, or a profile's revision slot.
    pub fn slot(&self) -> &str {
        if self.subject.kind == "App" { &self.subject.channel } else { REVISION_SLOT }
    }

    /// Returns the names of the waves.
    pub fn wave_names(&self) -> impl Iterator<Item = &str> {
        self.waves.iter().map(|wave| wave.name.as_str())
    }

    /// Returns the failure budget: how many of `admitted` sites may fail before the rollout stops.
    pub fn failures_max(&self, admitted: usize) -> usize {
        self.budget.max_failed.map_or(0, |portion| portion.rounded_down(admitted))
    }

    pub(super) fn takeover_after_ms(&self) -> Option<u64> {
        self.takeover_after.map(|span| span.0)
    }

    /// Returns the time within which an edge must confirm the change or else revert it, if there is one.
    pub fn confirm_within_ms(&self) -> Option<u64> {
        self.confirm_within.map(|span| span.0)
    }

    pub(super) fn deadline_ms(&self) -> u64 {
        self.progress_deadline.map_or(DEADLINE_MS, |span| span.0)
    }

    /// Returns whether an operator has asked to finish at once, with `rollout promote --full`.
    pub fn is_fully_promoted(&self) -> bool {
        self.promoted == PROMOTED_ALL
    }

    /// Returns whether a step depends on the state of every site: disruption budgets count them, or waves wait for them.
    pub fn needs_every_site(&self) -> bool {
        !self.disruption_budgets.is_empty() || self.waits_for_offline()
    }

    pub(super) fn waits_for_offline(&self) -> bool {
        self.offline_policy == "Wait"
    }

    pub(super) fn state_on_failure(&self) -> RolloutMoveState {
        if self.on_failure == "Rollback" { RolloutMoveState::Undo } else { RolloutMoveState::Pause }
    }

    /// Returns whether an operator has promoted this wave or a later one.
    pub(super) fn is_promoted(&self, wave: usize) -> bool {
        self.wave_names().skip(wave).any(|name| name == self.promoted)
    }
}

impl Wave {
    /// Returns whether the wave has no `upTo` limit, and so includes all sites that it selects.
    pub(super) fn is_unlimited(&self) -> bool {
        matches!(self.up_to, None | Some(Portion::Percent(100)))
    }
}

impl Portion {
    pub(super) fn rounded_up(self, of: usize) -> usize {
        match self {
            Self::Count(count) => count,
            Self::Percent(percent) => (of * usize::from(percent)).div_ceil(100),
        }
    }

    fn rounded_down(self, of: usize) -> usize {
        match self {
            Self::Count(count) => count,
            Self::Percent(percent) => of * usize::from(percent) / 100,
        }
    }
}

impl TryFrom<Value> for Portion {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let count = value.as_u64().and_then(|count| usize::try_from(count).ok()).map(Self::Count);
        let percent = || value.as_str()?.strip_suffix('%')?.parse().ok().map(Self::Percent);
        count.or_else(percent).ok_or_else(|| format!("{value} is neither a count nor a percentage"))
    }
}

impl TryFrom<String> for Span {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let span = text.parse::<SignedDuration>().ok().and_then(|span| u64::try_from(span.as_millis()).ok());
        span.map(Self).ok_or_else(|| format!("{text:?} is not a duration such as 1h30m"))
    }
}

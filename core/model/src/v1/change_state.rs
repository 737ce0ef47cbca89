//! The state of a site with respect to one change, and what keeps a change from completing. Traces, progress reports
//! and the conditions of profiles all use these types.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::UnknownFields;

open_enum! {
    /// The state of one site with respect to one change. Each affected site is in exactly one.
    pub enum ChangeState {
        /// The configuration that the site reports contains the change.
        Applied,
        /// The site has taken the change up, but a higher layer hides all of it.
        Masked,
        /// A later change has replaced this one, or it is void or has expired.
        Superseded,
        /// The profile is pinned to a revision without the change, and no rollout delivers it.
        Pinned,
        /// A rollout delivers the change, and has not admitted the site yet.
        WaitingForWave,
        /// An aborted or undone rollout has left the site without the change.
        RolloutStopped,
        /// The site cannot resolve or apply its desired configuration.
        Failed,
        /// A hold freezes the site's configuration.
        OnHold,
        /// No profile selects the site, so it keeps the configuration that it had.
        NoProfile,
        /// The site is connected, and has not reported the change yet.
        Pending,
        /// The site is not connected, and has not reported the change.
        Offline,
        /// The site has not reported the change and no reachable hub knows it, or a document is damaged.
        Unknown,
    }
}

impl ChangeState {
    /// Returns whether the site has taken the change up, whether or not a higher layer hides it.
    pub fn is_taken_up(&self) -> bool {
        matches!(self, Self::Applied | Self::Masked)
    }

    /// Returns whether the change has nothing left to do at the site.
    pub fn is_complete(&self) -> bool {
        self.is_taken_up() || *self == Self::Superseded
    }

    /// Returns the words that follow a number of sites in this state.
    pub fn words(&self) -> &str {
        match self {
            Self::Applied => "applied",
            Self::Masked => "masked",
            Self::Superseded => "superseded",
            Self::Pinned => "held back by a pin",
            Self::WaitingForWave => "waiting for their wave",
            Self::RolloutStopped => "left out by a stopped rollout",
            Self::Failed => "failed",
            Self::OnHold => "on hold",
            Self::NoProfile => "without a profile",
            Self::Pending => "pending",
            Self::Offline => "offline",
            Self::Unknown => "unknown",
            Self::Other(name) => name,
        }
    }
}

/// The number of sites in each state. States without sites are absent.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ChangeStateCounts(pub BTreeMap<ChangeState, usize>);

impl ChangeStateCounts {
    /// Counts one more site.
    pub fn add(&mut self, state: ChangeState) {
        *self.0.entry(state).or_default() += 1;
    }

    /// Returns the number of sites in one state.
    pub fn of(&self, state: &ChangeState) -> usize {
        self.0.get(state).copied().unwrap_or_default()
    }

    /// Returns the number of sites in the states that `is_counted` accepts.
    pub fn sum(&self, is_counted: impl Fn(&ChangeState) -> bool) -> usize {
        self.0.iter().filter(|(state, _)| is_counted(state)).map(|(_, sites)| sites).sum()
    }

    /// Returns text such as `, 1 masked, 2 offline` to append to a count of applied sites. It omits pending and
    /// unknown sites, which follow from the other numbers of a report.
    pub fn exceptions(&self) -> String {
        let is_plain = |state: &ChangeState| {
            matches!(state, ChangeState::Applied | ChangeState::Pending | ChangeState::Unknown)
        };
        let others = self.0.iter().filter(|(state, _)| !is_plain(state));
        others.map(|(state, sites)| format!(", {sites} {}", state.words())).collect()
    }
}

/// What keeps a change from completing, whatever the sites report.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ChangeObstacle {
    /// The cause, for programs.
    pub reason: ChangeObstacleReason,
    /// The cause and its remedy, as a sentence.
    pub message: String,
    /// The name of the rollout that the cause concerns, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The kind of a [`ChangeObstacle`].
    pub enum ChangeObstacleReason {
        /// The rollout of the change has not begun.
        RolloutPending,
        /// The rollout of the change is running.
        RollingOut,
        /// The rollout of the change is paused.
        RolloutPaused,
        /// The rollout of the change conflicts with another one, or its base has changed.
        RolloutBlocked,
        /// An aborted rollout has left sites without the change.
        RolloutAborted,
        /// The rollout of the change was undone.
        RolloutUndone,
        /// The profile is pinned to a revision without the change, and no rollout delivers it.
        Pinned,
        /// A later change has replaced this one, or it is void.
        Superseded,
    }
}

impl ChangeObstacleReason {
    /// Returns whether the obstacle stays until an operator acts, so that waiting is pointless.
    pub fn needs_operator(&self) -> bool {
        !matches!(self, Self::RolloutPending | Self::RollingOut | Self::Other(_))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{decode, encode};

    #[test]
    fn states_of_later_releases_are_kept_and_never_complete() {
        let json = json!({"Applied": 3, "Masked": 1, "Pending": 2, "Quarantined": 4});
        let counts: ChangeStateCounts = decode(&json);
        assert_eq!(counts.sum(ChangeState::is_complete), 4);
        assert_eq!(counts.exceptions(), ", 1 masked, 4 Quarantined");
        assert_eq!(encode(&counts), json);
    }
}

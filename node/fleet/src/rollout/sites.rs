//! A site as a coordinator sees it.

use driftless_core::resolve::Subject;
use driftless_core::resolve::moves::{Move, Rank, selects};
use serde_json::Value;

use crate::site_reports::{HEALTHY, OUTSIDE_WINDOW, PREFETCHING, Report, reports};

/// A site of the rollout's namespace.
#[derive(Debug, Clone)]
pub struct Site<'a> {
    /// Its name and labels.
    pub subject: Subject<'a>,
    /// Its place in the order of sites.
    pub rank: Rank,
    /// Whether it uses the moving profile or channel. Other sites only count for disruption budgets.
    pub is_affected: bool,
    /// Whether a hub that the coordinator hears has a session with it.
    pub is_online: bool,
    /// Whether it reports that it took the target up.
    pub has_taken_up: bool,
    /// How far it is with the configuration that it should run now.
    pub progress: Progress,
}

/// How far a site is with its desired configuration. Of several nodes, the latest variant counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Progress {
    /// The site runs a release that knows no rollouts. It follows when the rollout finishes.
    Older,
    /// The site runs the configuration, and its check passes.
    Healthy,
    /// A hold freezes the site.
    Held,
    /// The site waits for its maintenance window.
    OutsideWindow,
    /// The site waits for the content of a release.
    Prefetching,
    /// The site has not reported a result yet.
    Updating,
    /// The site cannot resolve or apply the configuration, or its check fails.
    Failed(String),
}

impl Site<'_> {
    /// Returns whether the rollout's waves can admit the site.
    pub fn takes_part(&self, moved: &Move) -> bool {
        let is_selected = self.has_taken_up || selects(moved.selector.as_ref(), &self.subject);
        self.is_affected && is_selected && self.progress != Progress::Older
    }

    /// Returns whether the site should run the target while the rollout runs.
    pub fn is_admitted(&self, moved: &Move) -> bool {
        self.takes_part(moved) && (self.has_taken_up || moved.reaches(&self.subject))
    }

    /// Returns whether the site last reported that it runs the target well.
    pub fn is_updated(&self) -> bool {
        self.has_taken_up && self.progress == Progress::Healthy
    }

    /// Returns why the site fails. An offline site never does.
    pub fn failure(&self) -> Option<&str> {
        match &self.progress {
            Progress::Failed(why) if self.is_online => Some(why),
            _ => None,
        }
    }
}

impl Progress {
    /// Judges the status of a `SiteStatus`. Returns `None` if no node of the site has reported.
    ///
    /// `desired` is the hub's own resolution: a hash, or a failure. The site's own failure to resolve proves
    /// nothing, because the site may still fetch an app.
    pub fn of(status: &Value, desired: Result<&str, &str>) -> Option<Self> {
        reports(status).map(|report| Self::of_node(&report, desired)).max()
    }

    fn of_node(report: &Report<'_>, desired: Result<&str, &str>) -> Self {
        let Some(health) = report.condition(HEALTHY) else { return Self::Older };
        let failed =
            |condition: &Value| Self::Failed(condition["message"].as_str().unwrap_or_default().to_owned());
        let applied = report.condition("Applied").unwrap_or(&Value::Null);
        let hash = match desired {
            _ if report.condition("Held").is_some() => return Self::Held,
            Err(why) => return Self::Failed(why.to_owned()),
            Ok(hash) => hash,
        };
        // A site without a profile desires nothing, and keeps what it runs.
        if report.field("desired")["configHash"] != hash && applied["reason"] != "NoProfile" {
            return Self::Updating;
        }
        match applied["reason"].as_str().unwrap_or_default() {
            "Applied" if health["status"] == "False" => failed(health),
            "Applied" if health["reason"] == "Starting" => Self::Updating,
            "Applied" | "NoProfile" => Self::Healthy,
            "Pending" => Self::Updating,
            OUTSIDE_WINDOW => Self::OutsideWindow,
            PREFETCHING => Self::Prefetching,
            _ => failed(applied),
        }
    }
}

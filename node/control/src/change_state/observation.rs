//! What a site reports, and what the hubs know about its connection. Nothing here depends on a particular change, so
//! one observation serves all changes of a request.

use std::cell::OnceCell;

use driftless_fleet::site_reports::reports;
use driftless_format::time::parse_rfc3339;
use driftless_model::decode;
use driftless_model::v1::change_state::ChangeState;
use serde::Deserialize;

use crate::read_model::resolved_site::ResolvedSite;

/// Maximum number of profiles that a node's report lists.
const REPORTED_PROFILES_MAX: usize = 256;

/// A resolved site, with its report decoded at most once.
pub struct SiteObservation<'a> {
    pub(crate) site: &'a ResolvedSite,
    /// Whether every node runs the desired configuration.
    pub(super) runs_desired: bool,
    nodes: OnceCell<Vec<NodeSources<'a>>>,
    stuck: OnceCell<Option<ChangeState>>,
}

/// What the hubs know about the delivery of one change to one site.
#[derive(Debug, Clone, Copy, Default)]
pub struct SiteDelivery {
    /// Whether the site has acknowledged the change.
    pub is_stored: bool,
    /// Whether the site has a session with a hub.
    pub is_connected: bool,
    /// Whether the site is known to have no session. It is not if a hub that might have one did not respond.
    pub is_disconnected: bool,
    /// Whether the site replicates the scope of the change.
    pub is_subscribed: bool,
}

/// The sources of one node's active configuration.
struct NodeSources<'a> {
    active: ActiveSourcesView<'a>,
    /// Whether the node's hook and cluster have taken that configuration.
    is_running: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ActiveSourcesView<'a> {
    applied_at: &'a str,
    #[serde(borrow)]
    profiles: Vec<ActiveProfileView<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ActiveProfileView<'a> {
    name: &'a str,
    revision: &'a str,
}

impl<'a> SiteObservation<'a> {
    /// Observes a site.
    pub fn of(site: &'a ResolvedSite) -> Self {
        let runs_desired = site.is_applied() == Some(true);
        Self { site, runs_desired, nodes: OnceCell::new(), stuck: OnceCell::new() }
    }

    /// Returns the state of a site that does not run its desired configuration for a reason other than delay.
    pub fn stuck_state(&self) -> Option<ChangeState> {
        let find = || match self.site.applied_condition().reason.as_str() {
            _ if self.site.failure().is_some() => Some(ChangeState::Failed),
            "Held" => Some(ChangeState::OnHold),
            "NoProfile" => Some(ChangeState::NoProfile),
            _ => None,
        };
        self.stuck.get_or_init(find).clone()
    }

    /// Returns whether every node runs a revision of `profile` that `accepts` accepts, where `None` stands for a
    /// configuration without the profile. Returns `None` if a report does not list all of its profiles.
    pub(super) fn runs_revision(
        &self,
        profile: &str,
        accepts: impl Fn(Option<&str>) -> bool,
    ) -> Option<bool> {
        let mut runs = !self.nodes().is_empty();
        for NodeSources { active, is_running } in self.nodes() {
            let revision = active.profiles.iter().find(|own| own.name == profile).map(|own| own.revision);
            if revision.is_none() && !(1..REPORTED_PROFILES_MAX).contains(&active.profiles.len()) {
                return None;
            }
            runs &= *is_running && accepts(revision);
        }
        Some(runs)
    }

    /// Returns the name and the revision of each profile that a node reports.
    pub(super) fn revisions(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.nodes().iter().flat_map(|node| &node.active.profiles).map(|own| (own.name, own.revision))
    }

    pub(super) fn names_profile(&self, profile: &str) -> bool {
        self.revisions().any(|(name, _)| name == profile)
    }

    /// Returns whether every node activated its configuration at or after a time, by its own clock.
    pub(super) fn has_activated_since(&self, time_ms: u64) -> bool {
        let activated_ms =
            self.nodes().iter().map(|node| parse_rfc3339(self.site.facts.text_of(node.active.applied_at)));
        activated_ms.min().flatten().is_some_and(|activated_ms| activated_ms >= time_ms)
    }

    fn nodes(&self) -> &[NodeSources<'a>] {
        let site: &'a ResolvedSite = self.site;
        self.nodes.get_or_init(|| {
            let nodes = reports(site.facts.aliased_status()).map(|report| {
                let view = report.view();
                let is_running = view.active_hash().is_some_and(|hash| view.runs(hash));
                NodeSources { active: decode(report.field("active")), is_running }
            });
            nodes.collect()
        })
    }
}

impl SiteDelivery {
    /// Estimates the delivery from the site's presence alone, without querying other hubs: a connected site has
    /// stored the change. That decides only for a change that leaves the site's configuration hash as it is.
    pub fn from_presence(is_connected: bool) -> Self {
        Self { is_stored: is_connected, is_connected, is_disconnected: !is_connected, is_subscribed: false }
    }

    /// Returns whether the hubs can say if the site has stored the change.
    pub fn is_known(self) -> bool {
        self.is_stored || self.is_connected || self.is_disconnected
    }

    /// Returns the state of a site that should have the change, and has given no reason why it does not.
    pub(super) fn waiting_state(self) -> ChangeState {
        match self {
            Self { is_connected: true, .. } => ChangeState::Pending,
            _ if self.is_known() => ChangeState::Offline,
            _ => ChangeState::Unknown,
        }
    }
}

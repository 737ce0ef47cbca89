//! Names that earlier releases exported, kept so that existing programs still compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module whose path it is named after. Nothing in the
//! workspace uses these names.

use driftless_core::name::Document;
use driftless_core::replica::Replica;

use crate::follower::{ChangeCursor, ReplicaDelta};
use crate::rollout::{Coordinator, Rollout};
use crate::site_reports::{HEALTHY, SiteNodeReport};

pub(crate) mod catch_up {
    pub use crate::catch_up::{
        mark_restored as note, record_bundle as carried, try_finish as look, write_block_reason as waits,
    };
}

pub(crate) mod desired {
    pub use crate::desired::{SiteSurvey as Survey, SurveyDetails as Background};
}

pub(crate) mod desired_goal {
    pub use crate::desired::goal::{
        AppArtifact as Source, DesiredClusterState as Goal, HubEventCounts as Knowledge,
    };
}

pub(crate) mod drift {
    pub use crate::drift::{ConfigDrift as Difference, DriftMode as Mode};
}

pub(crate) mod follower {
    pub use crate::follower::{ChangeCursor as Follower, ReplicaDelta as News};
}

pub(crate) mod hub_answers {
    pub use crate::hub_answers::{HubResponse as Told, HubUnavailable as Silence};
}

pub(crate) mod hubs {
    use driftless_core::capability::Capability;
    use driftless_core::replica::Replica;
    use driftless_core::store::StoreError;

    use crate::hubs::capabilities;

    /// Returns the first other hub that lacks the capability of this name. [`capabilities::lacking`] returns all of them.
    pub fn lacking(replica: &Replica, feature: &str) -> Result<Option<String>, StoreError> {
        let capability = Capability::from_name(feature);
        let mut hubs = capabilities::other_hubs(replica)?.into_iter();
        Ok(hubs.find(|hub| !capability.is_some_and(|it| hub.capabilities.contains(it))).map(|hub| hub.name))
    }
}

pub(crate) mod hubs_content {
    pub use crate::hubs::content::record_holder as note;
}

pub(crate) mod inputs {
    pub use crate::inputs::{
        AffectedSites as Reaches, HistoryCompacted as Forgotten, PinnedRevisionCache as Pins,
        ReadModel as KeptInputs, RelevantObjects as Relevant,
    };
}

pub(crate) mod root {
    pub use crate::node_replica as held;
}

pub(crate) mod node_replica {
    pub use crate::node_replica::NodeReplica as Held;
}

pub(crate) mod own_revocation {
    pub use crate::own_revocation::{
        hub_block_reason as refuses, record_revocation as note, revocation_message as why,
    };
}

pub(crate) mod rollout {
    pub use crate::rollout::{
        RolloutAdmission as Admission, RolloutDecision as Decision, RolloutPhase as Phase,
        RolloutSite as Site, RolloutSpec as Programme, RolloutWait as Wait, RolloutWriter as Writer,
        SiteRolloutProgress as Progress,
    };
}

pub(crate) mod rollout_simulation {
    pub use crate::rollout::simulation::{RolloutOutcome as Outcome, RolloutScenario as Scenario};
}

pub(crate) mod site_reports {
    pub use crate::site_reports::SiteNodeReport as Report;
}

pub(crate) mod site_reports_cluster {
    pub use crate::site_reports::cluster::{
        ClusterAgentState as State, ClusterReport as Report, ClusterStatus as Status,
    };
}

#[doc(hidden)]
impl ChangeCursor {
    pub fn look<'r>(
        &mut self,
        replica: &'r Replica,
    ) -> ReplicaDelta<impl Iterator<Item = &'r Document> + use<'r>> {
        self.poll(replica)
    }
}

#[doc(hidden)]
impl Coordinator {
    pub fn rest(&mut self) {
        self.reset();
    }
}

#[doc(hidden)]
impl Rollout {
    pub fn said(&self, field: &str) -> &str {
        self.status_field(field)
    }
}

#[doc(hidden)]
impl SiteNodeReport<'_> {
    pub fn is_of_first_release(&self) -> bool {
        self.condition(HEALTHY).is_none()
    }
}

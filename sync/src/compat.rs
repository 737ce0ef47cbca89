//! Names that earlier releases exported, kept so that existing programs still compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module whose path it is named after. Nothing in the
//! workspace uses these names.

use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::proto::Engine;

pub(crate) mod bundle {
    pub use crate::bundle::{
        AuxiliaryRecord as Record, BundleHeader as Head, BundleImportOutcome as Imported, BundlePart as Part,
        BundleReader as Parts, BundleReceipt as Receipt, MissingEventRange as Missing,
        ScopeOutline as Outline, ScopeVectors as Holdings,
    };
}

pub(crate) mod proto {
    pub use crate::proto::engine::status::footprint;
    pub use crate::proto::frame::codec;
    pub use crate::proto::reconciliation::iblt as riblt;
    pub use crate::proto::refusals as refused;

    #[doc(hidden)]
    pub mod delivery {
        pub use crate::proto::engine::delivery::BACKLOG_BYTES_MAX;
        pub use crate::proto::frame::query::{Backlog, Delivery, EventLocator as EventPlace, PeerDelivery};
    }

    #[doc(hidden)]
    pub mod inquiry {
        pub use crate::proto::frame::query::{
            EventBits as Bits, PropagationQuery as Question, PropagationResponse as Answer,
            QUERY_EVENTS_MAX as PLACES_MAX, RESPONSE_ENTRIES_MAX as ANSWER_ENTRIES_MAX, SiteReach,
        };
        pub use crate::proto::session::queries::{
            OPEN_QUERIES_MAX as OPEN_INQUIRIES_MAX, QUERIES_PER_MINUTE as INQUIRIES_PER_MINUTE,
        };
    }

    pub use crate::proto::{
        ClaimedAuthor as Claimed, EngineCounters as Counters, EngineInput as Input, EngineLimits as Limits,
        EventBits as Bits, EventLocator as EventPlace, LeaseAtHub as Heard, PropagationQuery as Question,
        PropagationResponse as Answer, RefusalRow as Refused, SyncCondition as Condition,
        SyncEngine as Engine,
    };
}

pub(crate) mod proto_engine {
    pub use crate::proto::engine::{EngineInput as Input, SyncEngine as Engine};
}

pub(crate) mod proto_frame {
    pub use crate::proto::frame::{
        HandshakeDigests as Holdings, ScopeDifferences as Found, ScopeSummary as Held, VectorRequest as Ask,
    };
}

pub(crate) mod proto_limits {
    pub use crate::proto::limits::EngineLimits as Limits;
}

pub(crate) mod proto_presence {
    pub use crate::proto::presence::{LeaseAtHub as Heard, SitePresenceReport as Told};
}

pub(crate) mod proto_reconciliation_iblt {
    pub use crate::proto::reconciliation::iblt::{
        Iblt as Sketch, IbltItem as Item, ItemPair as Pair, SetDifference as Difference,
    };
}

pub(crate) mod proto_refusals {
    pub use crate::proto::refusals::{ClaimedAuthor as Claimed, RefusalRow as Refused};
}

pub(crate) mod proto_status {
    pub use crate::proto::status::{EngineCounters as Counters, SyncCondition as Condition};
}

#[cfg(feature = "quic")]
pub(crate) mod quic {
    pub use crate::quic::{ConnectionSide as Side, SessionEnd as Ended};
}

#[cfg(any(test, feature = "sim"))]
pub(crate) mod sim {
    pub use crate::sim::{
        FrameTraffic as Traffic, HANDSHAKE_BYTES_MAX as GREETING_BYTES_MAX, HubCost as Cost,
        LinkProperties as Link, PropertyViolation as Broken, ReconnectCost as Returned,
        ScenarioFaults as Faults, ScenarioLinks as Links, ScenarioWorkload as Work,
        SimulationFailure as Failure, SimulationProgress as Glance, SimulationReport as Report,
    };
}

#[cfg(any(test, feature = "sim"))]
pub(crate) mod sim_report {
    pub use crate::sim::report::{
        FrameTraffic as Traffic, HubCost as Cost, PropertyViolation as Broken, ReconnectCost as Returned,
        SimulationFailure as Failure, SimulationProgress as Glance, SimulationReport as Report,
    };
}

#[cfg(any(test, feature = "sim"))]
pub(crate) mod sim_scenario {
    pub use crate::sim::scenario::{
        LinkProperties as Link, ScenarioFaults as Faults, ScenarioLinks as Links, ScenarioWorkload as Work,
    };
}

#[doc(hidden)]
impl Engine {
    pub fn hopeless(&self, replica: &Replica) -> Option<Scope> {
        self.unrecoverable_scope(replica)
    }
}

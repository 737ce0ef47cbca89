//! Names that earlier releases exported, kept so that existing programs still compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module whose path it is named after. Nothing in the
//! workspace uses these names.

use crate::name::Scope;
use crate::replica::{EpochFencePolicy, Replica, WriteError};
use crate::store::StoreError;

pub(crate) mod ids {
    pub use crate::ids::WriterEpoch as Boot;
}

pub(crate) mod root {
    pub use crate::authority::site_tombstone as decommission;
    pub use crate::document::{checkpoint, view};
    pub use crate::event::record::{boot_retirement as closing, fork};
    pub use crate::event::{codec as wire, pack, version_vector as vector};
    pub use crate::json::{canonical, pointer};

    #[doc(hidden)]
    pub mod group {
        pub use crate::event::record::gap::{GAP_PLACES_MAX, Gap};
        pub use crate::event::record::group::{
            CheckedSignatures, EventGroup as Group, GROUP_EVENTS_MAX, GroupItem as Item,
        };
        pub use crate::event::record::{BadSignature, GROUP_BYTES_MAX, LogRecord as Record, SEQ_MAX};
    }
}

pub(crate) mod authority {
    pub use crate::authority::{
        KeyClaim as Claim, KeyStatement as Statement, RevocationCutoffs as Standing, RevocationList as List,
        RevocationPart as Part,
    };
}

pub(crate) mod document {
    pub use crate::document::{
        DocumentApplyOutcome as Applied, HistoryCompleteness as Past, HistorySize as Kept,
        RegisterConflict as Conflict, is_node_annotation as is_of_nodes,
    };
}

pub(crate) mod event {
    pub use crate::event::{BatchId as Batch, RegisterOperation as Operation};
}

pub(crate) mod event_codec {
    pub use crate::event::codec::{BinaryReader as Reader, BinaryWriter as Writer};
}

pub(crate) mod event_record {
    pub use crate::event::record::LogRecord as Record;
}

pub(crate) mod event_record_boot_retirement {
    pub use crate::event::record::boot_retirement::EpochFence as Closing;
}

pub(crate) mod event_record_group {
    pub use crate::event::record::group::{EventGroup as Group, GroupItem as Item};
}

pub(crate) mod event_version_vector {
    pub use crate::event::version_vector::{ChainHead as Head, VersionVector as Vector};
}

pub(crate) mod log {
    pub use crate::log::{
        EarlierLogState as Earlier, EventLog as Log, LogEntry as Entry, SEGMENT_BYTES_MAX as RUN_BYTES_MAX,
        SHARED_LOG_FLUSH_BYTES as TAIL_BYTES_KEPT, SHARED_LOG_FLUSH_EVENTS as TAIL_EVENTS_KEPT,
    };
}

pub(crate) mod owner {
    pub use crate::owner::{DirectReader as Reader, WriterStopped as Stopped, WriterThread as Owner};
}

pub(crate) mod replica {
    pub use crate::replica::{
        AppliedWrite as Written, CommitSummary as Committed, DiscardedChange as UnknownChange,
        DiscardedChanges as Unknown, DocumentChange as Change, DocumentWrite as Write,
        DurableScopeState as Durable, EpochFencePolicy as ClosingPolicy, FsckReport as Checked,
        LostRange as Lost, MissingPrerequisite as Want, MissingRange as Fault, PastState as Past,
        RejectedEvent as Refusal, ReplicaConfig as Config, ReplicaMergeOutcome as Merged,
        ScopeScrubReport as Scrubbed, ScopeVerification as Examination, VerificationCounts as ExaminedCounts,
        VerificationFinding as Finding, VerificationReport as Examined, WatchExpired as Expired,
    };
}

pub(crate) mod resolve {
    pub use crate::resolve::{
        DeniedOverrideWrite as Denied, MaskedPath as Masked, OverrideViolation as Violation,
        ResolutionCondition as Condition, ResolutionFailure as Failure, ResolutionKey as Likeness,
        ResolutionStatus as Standing, ResolvedCluster as Cluster, SelectorIndex as Reaching,
        SelectorReach as Reach, SiteAttributes as Subject,
    };
}

pub(crate) mod resolve_moves {
    pub use crate::resolve::moves::{
        ReachedWave as Reached, RolloutMove as Move, RolloutMoveState as State, RolloutMoves as Moves,
        SiteRank as Rank,
    };
}

pub(crate) mod resolve_path {
    pub use crate::resolve::path::ValuePath as Path;
}

pub(crate) mod schema {
    pub use crate::schema::KindSchema as Kind;
}

pub(crate) mod schema_kinds {
    pub use crate::schema::kinds::KindSchema as Kind;
}

pub(crate) mod schema_objects {
    pub use crate::schema::objects::ClosedKind as Closed;
}

pub(crate) mod schema_selector {
    pub use crate::schema::selector::SelectorTerm as Term;
}

pub(crate) mod schema_series {
    pub use crate::schema::series::VersionSeries as Series;
}

pub(crate) mod schema_shape {
    pub use crate::schema::errors::ERRORS_MAX;
    pub use crate::schema::shape::FieldShape as Shape;
}

pub(crate) mod store {
    pub use crate::store::{
        CompactionStatus as Rewriting, FreeDiskSpace as DiskRoom, LowDiskSpace as NoRoom, ScanOrder as Order,
        ScriptedFailures as Faults, StoreOperation as Operation, StoreUsage as Space, WriteBatch as Batch,
    };
}

#[doc(hidden)]
impl Replica {
    pub fn settle(&mut self) -> Result<(), StoreError> {
        self.flush_to_segments()
    }

    pub fn settle_until(&mut self, position: u64) -> Result<bool, StoreError> {
        self.flush_segments_until(position)
    }

    pub fn settle_idle(&mut self) -> Result<bool, StoreError> {
        self.flush_when_idle()
    }

    pub fn settle_some(&mut self) -> Result<bool, StoreError> {
        self.flush_oldest()
    }

    pub fn close_boots(
        &mut self,
        scope: &Scope,
        policy: EpochFencePolicy,
        time_ms: u64,
    ) -> Result<bool, WriteError> {
        self.fence_old_epochs(scope, policy, time_ms)
    }
}

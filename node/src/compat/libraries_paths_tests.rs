//! Every path that releases 0.1.0 and 0.2.0 exported from `driftless-core` and `driftless-sync`.
//!
//! The check is that this file compiles. `tests/suite/released_items.rs` also checks signatures.
#![allow(unused_imports)]

use driftless_core::authority::site_tombstone::{Decommission as _, era as _};
use driftless_core::authority::{
    Authority as _, Claim as _, Enrolment as _, Heads as _, List as _, PROOF_RECORDS_MAX as _, Part as _,
    Revoked as _, Standing as _, Statement as _, proves_revocation as _, site_tombstone as _,
};
use driftless_core::canonical::{
    CanonicalError as _, INTEGER_MAX as _, NESTING_MAX as _, canonical_json as _, hash as _,
};
use driftless_core::checkpoint::{Checkpoint as _, CheckpointError as _};
use driftless_core::closing::Closing as _;
use driftless_core::decommission::{Decommission as _, era as _};
use driftless_core::document::checkpoint::{Checkpoint as _, CheckpointError as _};
use driftless_core::document::view::{
    API_VERSION as _, FlattenError as _, difference as _, flatten as _, nested as _, part as _, resource as _,
};
use driftless_core::document::{
    Applied as _, Conflict as _, ConflictKind as _, DELETED_PATH as _, DOCUMENT_BYTES_MAX as _,
    DOCUMENT_VALUES_MAX as _, DocumentState as _, Effect as _, Kept as _, NODE_ANNOTATIONS as _,
    NeedsHistory as _, Origin as _, Past as _, RebuildError as _, Stamp as _, Stamped as _, checkpoint as _,
    is_of_nodes as _, view as _,
};
use driftless_core::event::codec::{DecodeError as _, Reader as _, Writer as _};
use driftless_core::event::pack::{Pack as _, Unpacked as _};
use driftless_core::event::record::boot_retirement::Closing as _;
use driftless_core::event::record::fork::Fork as _;
use driftless_core::event::record::gap::{GAP_PLACES_MAX as _, Gap as _};
use driftless_core::event::record::group::{
    CheckedSignatures as _, GROUP_EVENTS_MAX as _, Group as _, Item as _,
};
use driftless_core::event::record::{
    BadSignature as _, GROUP_BYTES_MAX as _, Record as _, SEQ_MAX as _, boot_retirement as _, fork as _,
    gap as _, group as _,
};
use driftless_core::event::version_vector::{CHAINS_MAX as _, Head as _, Vector as _};
use driftless_core::event::{
    Batch as _, ChainId as _, DEPENDENCIES_MAX as _, DEPTH_MAX as _, EVENT_BYTES_MAX as _,
    EXTENSION_BATCH as _, EXTENSION_BYTES_MAX as _, EXTENSION_CHECKPOINT as _, EXTENSION_CONTINUATION as _,
    EXTENSION_DECOMMISSION as _, Event as _, Header as _, LAMPORT_MAX as _, NOTE_BYTES_MAX as _,
    OPERATIONS_MAX as _, Operation as _, PATH_BYTES_MAX as _, SCHEMA_VERSION as _, VALUE_BYTES_MAX as _,
    codec as _, is_pointer as _, pack as _, record as _, version_vector as _,
};
use driftless_core::fork::Fork as _;
use driftless_core::group::{
    BadSignature as _, CheckedSignatures as _, GAP_PLACES_MAX as _, GROUP_BYTES_MAX as _,
    GROUP_EVENTS_MAX as _, Gap as _, Group as _, Item as _, Record as _, SEQ_MAX as _,
};
use driftless_core::ids::{ParseIdError as _, hex as _};
use driftless_core::json::canonical::{
    CanonicalError as _, INTEGER_MAX as _, NESTING_MAX as _, canonical_json as _, hash as _, same_value as _,
};
use driftless_core::json::pointer::{below as _, escape as _, is_escaped as _, keys as _, unescape as _};
use driftless_core::json::{canonical as _, pointer as _};
use driftless_core::log::{
    Earlier as _, Entry as _, Log as _, LogRead as _, RUN_BYTES_MAX as _, TAIL_BYTES_KEPT as _,
    TAIL_EVENTS_KEPT as _,
};
use driftless_core::name::{
    Document as _, FLEET_NAMESPACE as _, Kind as _, NAME_BYTES_MAX as _, NAME_LABEL_BYTES_MAX as _,
    NameError as _, Scope as _, ScopeKind as _, is_label as _, is_name as _,
};
use driftless_core::owner::{
    Commit as _, Handle as _, Owner as _, Reader as _, Stopped as _, WeakHandle as _,
};
use driftless_core::pack::{Pack as _, Unpacked as _};
use driftless_core::pointer::{below as _, escape as _, is_escaped as _, keys as _, unescape as _};
use driftless_core::replica::{
    CHANGE_BYTES_MAX as _, Change as _, ChangeRequest as _, Checked as _, CheckpointPolicy as _,
    ClosingPolicy as _, Committed as _, Config as _, Defect as _, Durable as _, EventsRead as _,
    Examination as _, Examined as _, ExaminedCounts as _, Expired as _, Fault as _, Finding as _,
    FindingKind as _, ForkFound as _, HistoryEntry as _, LabelSelector as _, Labels as _, LogFlaw as _,
    Lost as _, MergeError as _, Merged as _, OpenError as _, Past as _, PastError as _, PlannedResource as _,
    Precondition as _, ProtocolViolation as _, Refusal as _, RefusalReason as _, Replica as _,
    SCRUB_STEP_BYTES as _, Scrub as _, ScrubCounts as _, Scrubbed as _, Unknown as _, UnknownChange as _,
    View as _, Want as _, Write as _, WriteError as _, Written as _, as_of as _, attributed as _,
    before as _, check as _, counts_from as _, each_state as _, merge_patch as _, whole_writes as _,
    without as _,
};
use driftless_core::resolve::moves::{
    Move as _, Moves as _, REVISION_SLOT as _, Rank as _, Reached as _, State as _, selects as _,
};
use driftless_core::resolve::path::{PATH_BYTES_MAX as _, PATH_DEPTH_MAX as _, Path as _, PathError as _};
use driftless_core::resolve::{
    Ambiguity as _, Cluster as _, Condition as _, Contribution as _, Denied as _, ExplainError as _,
    Explanation as _, Failure as _, Impact as _, Inputs as _, Layer as _, Likeness as _, Masked as _,
    MatchedProfile as _, ObjectInput as _, PathChange as _, REGION_LABEL as _, REVISION_SHORT_DIGITS as _,
    Reach as _, Reaching as _, Resolution as _, SiteInput as _, Standing as _, Subject as _,
    UNKNOWN_REVISION as _, Variable as _, Violation as _, WhyNot as _, explain as _, impact as _,
    impact_unmasked as _, moves as _, path as _, resolve as _, resolve_and_explain as _,
    resolve_with_cluster as _, revision as _, short as _, unprotected as _, violations as _, why_not as _,
};
use driftless_core::schema::duration::milliseconds as _;
use driftless_core::schema::kinds::{Kind as _, by_name as _, kinds as _};
use driftless_core::schema::names::{
    LABEL_BYTES_MAX as _, NAME_BYTES_MAX as _, check_dns_label as _, check_label_key as _,
    check_label_value as _, check_name as _, check_owned_name as _, check_site_name as _, owner_of as _,
};
use driftless_core::schema::objects::{
    Closed as _, DATA_FROM as _, ObjectKey as _, element_of as _, field_at as _, is_keyed as _,
};
use driftless_core::schema::selector::{Operator as _, Selector as _, Term as _, Unmatched as _};
use driftless_core::schema::series::Series as _;
use driftless_core::schema::shape::{ERRORS_MAX as _, Field as _, Shape as _};
use driftless_core::schema::specs::{
    AppSpec as _, Lifecycle as _, OverrideSpec as _, ProfileSpec as _, ReleaseSpec as _, SiteSpec as _,
};
use driftless_core::schema::values::{
    DELETE as _, DEPTH_MAX as _, DOCUMENT_BYTES_MAX as _, NULL as _, REPLACE as _, VALUE_BYTES_MAX as _,
};
use driftless_core::schema::{
    API_VERSION as _, AppSpec as _, FieldError as _, Kind as _, OverrideSpec as _, ProfileSpec as _,
    ReleaseSpec as _, Selector as _, SiteSpec as _, Unmatched as _, duration as _, kinds as _, names as _,
    objects as _, selector as _, series as _, shape as _, specs as _, take_unknown as _, validate as _,
    validate_change as _, validate_metadata as _, validate_named as _, values as _,
};
use driftless_core::store::conformance::{poisoned_after_a_failed_flush as _, run as _};
use driftless_core::store::{
    BACKGROUND_MS as _, BATCH_BYTES_MAX as _, BATCH_KEYS_MAX as _, Batch as _, DiskOptions as _,
    DiskRoom as _, DiskStore as _, FailureRates as _, FaultCounts as _, Faults as _, FaultyStore as _,
    KEY_BYTES_MAX as _, MemoryReads as _, MemoryStore as _, NoRoom as _, Operation as _, OperationLog as _,
    Order as _, OverlayStore as _, RecordingStore as _, Rewriting as _, STORE_FORMAT as _, Space as _,
    Store as _, StoreEngine as _, StoreError as _, StoreFault as _, UnknownEngine as _, VALUE_BYTES_MAX as _,
    Visit as _, VisitAround as _, conformance as _, prefix_end as _, scan_around as _,
};
use driftless_core::testing::random::{Random as _, seeds as _};
use driftless_core::testing::{
    AUTHORITY as _, EncodingTable as _, EncodingUse as _, author as _, boot as _, carry as _, enrolled as _,
    fleet as _, key as _, open as _, open_site as _, put as _, random as _, shared_data as _, skipped as _,
};
use driftless_core::vector::{CHAINS_MAX as _, Head as _, Vector as _};
use driftless_core::view::{
    API_VERSION as _, FlattenError as _, difference as _, flatten as _, nested as _, resource as _,
};
use driftless_core::wire::{DecodeError as _, Reader as _, Writer as _};
use driftless_core::{
    authority as _, canonical as _, checkpoint as _, closing as _, decommission as _, document as _,
    event as _, fork as _, group as _, ids as _, json as _, log as _, name as _, owner as _, pack as _,
    pointer as _, replica as _, resolve as _, schema as _, store as _, testing as _, vector as _, view as _,
    wire as _,
};
use driftless_sync::bundle::{
    BundleError as _, CERTIFICATE_BYTES_MAX as _, CERTIFICATES_MAX as _, Exporter as _, Head as _,
    Holdings as _, ImportError as _, Imported as _, Importer as _, MAGIC as _, Missing as _, Outline as _,
    PART_BYTES_MAX as _, Part as _, Parts as _, Purpose as _, RECORD_BYTES_MAX as _,
    RECORD_NAME_BYTES_MAX as _, RECORDS_MAX as _, Receipt as _, Record as _, VECTORS_BYTES_MAX as _,
    VERSION as _, held_by_all as _, held_by_any as _,
};
use driftless_sync::proto::codec::{EVENTS_BYTES_MAX as _, PREFIX_BYTES_MAX as _};
use driftless_sync::proto::delivery::{
    BACKLOG_BYTES_MAX as _, Backlog as _, Delivery as _, EventPlace as _, PeerDelivery as _,
};
use driftless_sync::proto::engine::{
    Engine as _, EngineConfig as _, Input as _, Output as _, PROTOCOL_VERSIONS as _, SCHEMA_VERSIONS as _,
};
use driftless_sync::proto::footprint::Footprint as _;
use driftless_sync::proto::frame::codec::{EVENTS_BYTES_MAX as _, PREFIX_BYTES_MAX as _};
use driftless_sync::proto::frame::{
    Ask as _, Cells as _, FRAME_BYTES_MAX as _, FRAME_SCOPES_MAX as _, Found as _, Frame as _, Held as _,
    Hello as _, Holdings as _, INCOMPLETE_MAX as _, REASON_BYTES_MAX as _, SCOPE_BYTES_MAX as _,
    ScopeTag as _, ShortDigest as _, codec as _, frame_length as _,
};
use driftless_sync::proto::inquiry::{
    ANSWER_ENTRIES_MAX as _, Answer as _, Bits as _, INQUIRIES_PER_MINUTE as _, OPEN_INQUIRIES_MAX as _,
    PLACES_MAX as _, Question as _, SiteReach as _,
};
use driftless_sync::proto::interest::{
    Class as _, INTEREST_SCOPES_MAX as _, Interest as _, PeerId as _, PeerInfo as _, PeerKind as _,
    SessionId as _,
};
use driftless_sync::proto::limits::Limits as _;
use driftless_sync::proto::presence::{
    Heard as _, HubPresence as _, Lease as _, PAGE_SITES_MAX as _, Presence as _, Told as _,
};
use driftless_sync::proto::reason::{Reason as _, Violation as _};
use driftless_sync::proto::reconciliation::iblt as _;
use driftless_sync::proto::reconciliation::iblt::{
    Cell as _, Difference as _, Item as _, Pair as _, Sketch as _, difference as _, difference_knowing as _,
    estimate as _,
};
use driftless_sync::proto::refusals::{Claimed as _, Refused as _, RefusedFor as _, RefusedLog as _};
use driftless_sync::proto::refused::{Claimed as _, Refused as _, RefusedFor as _, RefusedLog as _};
use driftless_sync::proto::riblt::{
    Cell as _, Difference as _, Item as _, Pair as _, Sketch as _, difference as _, difference_knowing as _,
    estimate as _,
};
use driftless_sync::proto::session::SessionId as _;
use driftless_sync::proto::status::{
    Condition as _, Counters as _, CutTarget as _, PeerState as _, PeerStatus as _,
};
use driftless_sync::proto::{
    Answer as _, Backlog as _, Bits as _, Claimed as _, Class as _, Condition as _, Counters as _,
    CutTarget as _, Delivery as _, Engine as _, EngineConfig as _, EventPlace as _, Footprint as _,
    Heard as _, HubPresence as _, Input as _, Interest as _, Lease as _, Limits as _, Output as _,
    PeerDelivery as _, PeerId as _, PeerInfo as _, PeerKind as _, PeerState as _, PeerStatus as _,
    Presence as _, Question as _, Reason as _, Refused as _, RefusedFor as _, RefusedLog as _,
    SessionId as _, SiteLag as _, SiteReach as _, Violation as _, codec as _, delivery as _, engine as _,
    footprint as _, frame as _, inquiry as _, interest as _, limits as _, presence as _, reason as _,
    reconciliation as _, refusals as _, refused as _, riblt as _, session as _, status as _,
};
use driftless_sync::quic::{
    Ended as _, OUTGOING_FRAMES_MAX as _, Outgoing as _, Side as _, client_config as _, run as _,
    server_config as _,
};
use driftless_sync::sim::random::Random as _;
use driftless_sync::sim::report::{
    Broken as _, Cost as _, Failure as _, Glance as _, Report as _, Returned as _, Totals as _, Traffic as _,
};
use driftless_sync::sim::scenario::{
    DiskFaults as _, Faults as _, Link as _, Links as _, Outage as _, Rate as _, Recording as _,
    Scenario as _, Work as _,
};
use driftless_sync::sim::{
    Broken as _, Capacity as _, Churn as _, Cost as _, DiskFaults as _, Failure as _, Faults as _,
    GREETING_BYTES_MAX as _, Glance as _, Link as _, Links as _, Outage as _, Rate as _, Recording as _,
    Report as _, Returned as _, Scenario as _, Totals as _, Traffic as _, Work as _, random as _,
    report as _, run as _, run_watched as _, run_with_churn as _, scenario as _,
};
use driftless_sync::{bundle as _, proto as _, quic as _, sim as _};

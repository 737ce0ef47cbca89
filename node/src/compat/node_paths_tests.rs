//! Every path that releases 0.1.0 and 0.2.0 exported from the crates below `node`.
//!
//! The check is that this file compiles. `tests/suite/released_items.rs` also checks signatures.
#![allow(unused_imports)]

use crate::api::caller::{Caller as _, Right as _};
use crate::api::server::{
    CONNECTIONS_MAX as _, DRAIN_TIMEOUT as _, HANDSHAKE_TIMEOUT as _, HEAD_TIMEOUT as _, Holder as _,
    Identify as _, STRANGER_HEAD_TIMEOUT as _, STRANGERS_MAX as _, STRANGERS_PER_ADDRESS_MAX as _,
    Server as _, Stop as _,
};
use crate::api::time::{human_duration as _, parse_duration as _, parse_rfc3339 as _, rfc3339 as _};
use crate::api::{
    Api as _, BODY_BYTES_MAX as _, Backend as _, Caller as _, Cause as _, ChangeName as _, Command as _,
    Freshness as _, GROUP as _, GROUP_VERSION as _, Held as _, Local as _, Metric as _, MetricKind as _,
    Named as _, Operation as _, Pending as _, Presence as _, Query as _, RECENT_MAX as _, REQUESTS_MAX as _,
    REQUESTS_PER_CALLER_MAX as _, Right as _, SERVED as _, Served as _, StatusError as _, Stopping as _,
    WAITERS_MAX as _, caller as _, phase as _, schemas as _, server as _, time as _,
};
use crate::cli::args::{
    Cli as _, Command as _, Files as _, Global as _, Intent as _, Limit as _, Removal as _,
};
use crate::cli::client::{
    Answer as _, Ask as _, Client as _, ClientError as _, Download as _, Lines as _, Proxy as _,
    Refusal as _, Route as _,
};
use crate::cli::import::{
    Format as _, HEAD_BYTES as _, HieraOptions as _, IMPORT_BYTES_MAX as _, ImportError as _, Options as _,
    PROBLEMS_MAX as _, Problem as _, Report as _, Version as _, VersionError as _, detect as _, import as _,
    open as _, release_suffix as _, run as _,
};
use crate::cli::jsonpath::{
    EXPRESSION_BYTES_MAX as _, EvalError as _, ParseError as _, Path as _, Template as _, text_of as _,
};
use crate::cli::output::jsonpath::{
    EXPRESSION_BYTES_MAX as _, EvalError as _, ParseError as _, Path as _, Template as _, text_of as _,
};
use crate::cli::output::table::{TableError as _, TableStyle as _, age as _, align as _, render_table as _};
use crate::cli::output::{
    Output as _, OutputError as _, SortBy as _, jsonpath as _, pretty_json as _, render_answer as _,
    render_objects as _, resource_name as _, table as _,
};
use crate::cli::table::{TableError as _, TableStyle as _, age as _, align as _, render_table as _};
use crate::cli::values::{ValueError as _, parse_assignment as _, parse_label_change as _, parse_value as _};
use crate::cli::yaml::{
    ALIAS_BYTES_MAX as _, ALIAS_NODES_MAX as _, DEPTH_MAX as _, INPUT_BYTES_MAX as _, INPUT_FILES_MAX as _,
    InputError as _, Line as _, Mode as _, NODES_MAX as _, ParsedDocument as _, Place as _, YamlError as _,
    each_document as _, lines as _, parse as _, read_inputs as _, to_yaml as _,
};
use crate::cli::{
    args as _, client as _, import as _, jsonpath as _, main as _, output as _, table as _, values as _,
    yaml as _,
};
use crate::convergence::{ConvergenceError as _, Deliveries as _, HubName as _, Silence as _, Told as _};
use crate::daemon::clock::{now_ms as _, now_seconds as _};
use crate::daemon::node::Node as _;
use crate::daemon::options::{
    API_PORT as _, EdgeOptions as _, HubOptions as _, QUIC_PORT as _, SCRUB_WITHIN as _,
};
use crate::daemon::{
    Active as _, Daemon as _, DaemonError as _, EdgeOptions as _, HubOptions as _, JoinFailure as _,
    Restoration as _, RestoreError as _, Restored as _, Runtime as _, clock as _, join as _, join_again as _,
    node as _, options as _, run_edge as _, run_hub as _, start_edge as _, start_hub as _,
};
use crate::desired::{Survey as _, survey as _};
use crate::edge::render::{RenderError as _, clear as _, render as _, rendered_hash as _};
use crate::edge::{
    Active as _, Applier as _, CommandError as _, Condition as _, Edge as _, EdgeBuilder as _,
    EdgeConfig as _, EdgeError as _, HOOK_TIMEOUT as _, Hook as _, HookError as _, Inventory as _,
    MachinesError as _, Place as _, render as _, run as _, tasks as _,
};
use crate::formats::{CONFIG_MAP_BYTES_MAX as _, Format as _, FormatError as _, Shape as _, write as _};
use crate::identity::{
    ACCESS_PREFIX as _, ACCESS_SECONDS_MAX as _, ADMIN_KUBECONFIG as _, ADMIN_NAME as _, ADMIN_ROLE as _,
    ALPN_HTTP as _, ALPN_JOIN as _, ALPN_SYNC as _, AccessError as _, AccessToken as _, AuthorityError as _,
    BadSignature as _, ClientConfig as _, ClientPem as _, Credential as _, Enrolment as _,
    IdentityError as _, IssueError as _, IssuingHub as _, JOIN_EXPORTER_LABEL as _,
    JOIN_FRAME_BYTES_MAX as _, JoinAsk as _, JoinError as _, JoinExporter as _, JoinFacts as _,
    JoinFrameError as _, JoinGrant as _, JoinRefused as _, JoinReply as _, JoinRequest as _, JoinTarget as _,
    JoiningNode as _, KubeconfigError as _, LEAF_LIFETIME as _, MintError as _, NodeIdentity as _,
    ParseKeyError as _, ParsePemError as _, ParsePrincipalError as _, ParseTokenError as _,
    ParseTokenIdError as _, PeerIdentity as _, PeerIdentityError as _, Principal as _, QUIC_SERVER_NAME as _,
    RenewalError as _, RenewalGrant as _, RenewalRequest as _, RetireRequest as _, Role as _,
    SIGNATURE_BYTES as _, SIGNED_TOGETHER_MAX as _, SecretKey as _, SignedAnswer as _, SigningError as _,
    SigningRequest as _, SitePattern as _, TlsError as _, Token as _, TokenError as _, TokenId as _,
    TokenPurpose as _, TokenRecord as _, TokenRecordError as _, TokenSpec as _, VerifiedJoin as _,
    admin_context as _, decode_certificates as _, encode_certificates as _, grant_renewal as _,
    https_client_config as _, https_server_config as _, hub_resource as _, hub_status_resource as _,
    is_public_key as _, join_client_config as _, kubeconfig as _, member_resource as _,
    parse_kubeconfig as _, quic_client_config as _, quic_server_config as _, read_kubeconfig as _,
    settle as _, site_resource as _, verify as _, verify_join as _, write_admin_kubeconfig as _,
};
use crate::inputs::{
    Forgotten as _, KeptInputs as _, ManyInputs as _, NamespaceInputs as _, PastDocuments as _, Pins as _,
    Reaches as _, Relevant as _, SiteFacts as _, applying_state as _,
};
use crate::telemetry::{LogFormat as _, init as _};
use crate::threads::Threads as _;
use crate::{
    api as _, cli as _, cluster as _, content as _, convergence as _, daemon as _, desired as _, edge as _,
    formats as _, identity as _, inputs as _, store as _, telemetry as _, threads as _,
};
use driftless_api::http::server as _;
use driftless_api::http::server::{
    CONNECTIONS_MAX as _, DRAIN_TIMEOUT as _, HANDSHAKE_TIMEOUT as _, HEAD_TIMEOUT as _, Holder as _,
    Identify as _, RESERVED_FILES as _, STRANGER_HEAD_TIMEOUT as _, STRANGERS_MAX as _,
    STRANGERS_PER_ADDRESS_MAX as _, Server as _, Stop as _,
};
use driftless_api::testing::{Bench as _, NOON_MS as _, second_hub as _, with_identity as _};
use driftless_api::threads::Threads as _;
use driftless_api::{
    Api as _, BODY_BYTES_MAX as _, Backend as _, Caller as _, Cause as _, ChangeName as _, ClusterLine as _,
    Command as _, Freshness as _, GROUP as _, GROUP_VERSION as _, Heard as _, Held as _,
    IDENTITY_PREFIX as _, KEPT_RECORDS as _, Local as _, Metric as _, MetricKind as _, Named as _,
    Needs as _, Operation as _, Pending as _, PeopleOperation as _, Presence as _, Query as _,
    RECENT_MAX as _, RECORD_PREFIX as _, REQUESTS_MAX as _, REQUESTS_PER_CALLER_MAX as _, Right as _,
    Rule as _, SERVED as _, Served as _, Shown as _, StatusError as _, Stopping as _, Voucher as _,
    WAITERS_MAX as _, caller as _, check_maker as _, concerns_many as _, http as _, is_same_log as _,
    node_of as _, phase as _, rules as _, schemas as _, server as _, testing as _, threads as _, time as _,
};
use driftless_cluster::kubernetes::{
    Answer as _, Client as _, Events as _, Kubernetes as _, Lost as _, Refusal as _, Verb as _,
};
use driftless_cluster::{
    Content as _, Edge as _, Goal as _, Options as _, Pending as _, Report as _, kubernetes as _, run as _,
};
use driftless_content::blobs::{
    BlobError as _, Blobs as _, Claim as _, Disk as _, Incoming as _, Limits as _, UNNAMED_STAY_MS as _,
    Upload as _, Usage as _,
};
use driftless_content::oci::{
    DEFAULT_REGISTRY as _, Descriptor as _, INDEX as _, MANIFEST as _, MANIFEST_BYTES_MAX as _,
    MANIFESTS as _, Manifest as _, Platforms as _, Reference as _, ReferenceError as _, is_repository as _,
    is_tag as _,
};
use driftless_content::plan::{
    Covered as _, Holding as _, Need as _, Obstacle as _, Planner as _, Trust as _, Wishes as _,
};
use driftless_content::registry::copying::{FOLLOW as _, Position as _, follow as _, serve as _};
use driftless_content::registry::tags::{beside as _, is_chosen as _};
use driftless_content::registry::{
    AnyDigest as _, Change as _, Child as _, Key as _, Link as _, Name as _, Outline as _, Released as _,
    Repositories as _, Repository as _, copying as _, folder_of as _, names_of as _, tags as _,
};
use driftless_content::release::{
    Artifact as _, CHART as _, HELD_BY as _, MANIFESTS as _, PINNED as _, Release as _, Version as _,
};
use driftless_content::signatures::{Keys as _, Verdict as _};
use driftless_content::transfer::{
    Client as _, FetchError as _, Source as _, Traffic as _, refuse as _, serve as _,
};
use driftless_content::{
    BlobId as _, Content as _, Digest as _, DigestError as _, Hasher as _, blobs as _, oci as _,
    on_disk as _, plan as _, registry as _, release as _, signatures as _, transfer as _,
};
use driftless_daemon::edge::heap::keep_small as _;
use driftless_daemon::edge::{
    Active as _, Applier as _, Check as _, CommandError as _, Condition as _, Edge as _, EdgeBuilder as _,
    EdgeConfig as _, EdgeError as _, HOOK_TIMEOUT as _, Hook as _, HookError as _, Inventory as _,
    MachinesError as _, Place as _, heap as _, render as _, run as _, tasks as _,
};
use driftless_daemon::options::{
    API_PORT as _, EdgeOptions as _, HubOptions as _, PING_EVERY as _, QUIC_PORT as _, SCRUB_WITHIN as _,
};
use driftless_daemon::owner::Node as _;
use driftless_daemon::{
    Active as _, ConvergenceError as _, Daemon as _, DaemonError as _, EdgeOptions as _, Extras as _,
    HubOptions as _, JoinFailure as _, Restoration as _, RestoreError as _, Restored as _, Runtime as _,
    clock as _, edge as _, join as _, join_again as _, new_boot as _, node as _, options as _, owner as _,
    run_edge as _, run_edge_with as _, run_hub as _, run_hub_with as _, start_edge as _,
    start_edge_with as _, start_hub as _, start_hub_with as _, until_stopped as _,
};
use driftless_fleet::catch_up::{carried as _, look as _, note as _, waits as _};
use driftless_fleet::clock::{
    TOLERANCE_MS as _, correct as _, machine_ms as _, now_ms as _, now_seconds as _,
};
use driftless_fleet::deletion::{DELETION as _, FINALIZER as _, is_due as _};
use driftless_fleet::desired::goal::{
    ADOPT as _, App as _, DELETE_CLAIMS as _, Goal as _, Knowledge as _, RECREATE as _, Source as _,
    check_permit as _,
};
use driftless_fleet::desired::{
    Background as _, Survey as _, goal as _, survey as _, survey_with_inputs as _,
};
use driftless_fleet::drift::{Difference as _, MODES as _, Mode as _, Modes as _, Rules as _, state as _};
use driftless_fleet::follower::{Follower as _, News as _};
use driftless_fleet::held::Held as _;
use driftless_fleet::hub_answers::{Deliveries as _, HubName as _, Silence as _, Told as _};
use driftless_fleet::hubs::content::{
    LOST as _, REPLICATED as _, UNDER_REPLICATED as _, moved_tag as _, names as _, note as _,
    replication as _, shortage as _,
};
use driftless_fleet::hubs::site_addresses::{ADDRESSES as _, certified as _, parse as _};
use driftless_fleet::hubs::site_limit::{
    LIMIT as _, PERMIT as _, PROFILE as _, limit as _, permit as _, profile as _,
};
use driftless_fleet::hubs::{
    content as _, enrolled as _, lacking as _, site_addresses as _, site_limit as _,
};
use driftless_fleet::inputs::{
    Forgotten as _, KeptInputs as _, ManyInputs as _, NamespaceInputs as _, PastDocuments as _, Pins as _,
    Reaches as _, ReadModel as _, Relevant as _, SiteFacts as _, SitesFacts as _, applying_state as _,
    is_archive_name as _, pin as _, site_of as _, state_at as _,
};
use driftless_fleet::override_expiry::Expiries as _;
use driftless_fleet::own_revocation::{note as _, refuses as _, why as _};
use driftless_fleet::rollout::simulation::{Outcome as _, Scenario as _};
use driftless_fleet::rollout::{
    Admission as _, Coordinator as _, Decision as _, KNOWN as _, MOVES_MAX as _, PROMOTED_ALL as _,
    Phase as _, Programme as _, Progress as _, Rollout as _, Site as _, Wait as _, Writer as _,
    keep_status as _, simulation as _,
};
use driftless_fleet::site_reports::cluster::{
    AppStatus as _, Drifted as _, OBJECTS as _, Readiness as _, Report as _, State as _, Status as _,
};
use driftless_fleet::site_reports::{
    CLUSTER as _, COMPLIANT as _, CONTENT as _, FIELDS as _, HEALTHY as _, OUTSIDE_WINDOW as _,
    PREFETCHING as _, Report as _, TAKEN_UP as _, cluster as _, cluster_of as _, reports as _,
};
use driftless_fleet::window::{FETCH_WINDOW as _, TIME_ZONE as _, WINDOW as _, Windows as _, setting as _};
use driftless_fleet::{
    catch_up as _, clock as _, deletion as _, desired as _, drift as _, follower as _, held as _,
    hub_answers as _, hubs as _, inputs as _, override_expiry as _, own_revocation as _, rollout as _,
    site_reports as _, window as _,
};
use driftless_format::config::{
    CONFIG_MAP_BYTES_MAX as _, Format as _, FormatError as _, Shape as _, plain as _, read_back as _,
    read_env_back as _, to_env as _, to_json as _, write as _,
};
use driftless_format::import::{
    DEFAULT_MAPPING as _, Extras as _, Fetch as _, Format as _, HEAD_BYTES as _, HieraOptions as _,
    IMPORT_BYTES_MAX as _, ImportError as _, Input as _, LIKE_LABEL as _, Mapping as _, Options as _,
    PROBLEMS_MAX as _, Problem as _, Report as _, Summary as _, Version as _, VersionError as _, detect as _,
    import as _, name_suffix as _, open as _, release_suffix as _, run as _,
};
use driftless_format::size::{human_size as _, parse_size as _};
use driftless_format::text::{NotText as _, decode as _, guess as _, head as _, read as _, read_file as _};
use driftless_format::time::{
    exact_duration as _, human_duration as _, parse_duration as _, parse_rfc3339 as _, rfc3339 as _,
};
use driftless_format::yaml::{
    ALIAS_BYTES_MAX as _, ALIAS_NODES_MAX as _, DEPTH_MAX as _, INPUT_BYTES_MAX as _, INPUT_FILES_MAX as _,
    InputError as _, Line as _, Mode as _, NODES_MAX as _, ParsedDocument as _, Place as _, YamlError as _,
    each_document as _, lines as _, parse as _, parse_as_kubectl as _, read_inputs as _, to_yaml as _,
};
use driftless_format::{config as _, import as _, size as _, text as _, time as _, yaml as _};
use driftless_identity::caller::{Caller as _, Local as _, Right as _, Shown as _, Voucher as _};
use driftless_identity::files::{
    keep_private as _, remove_if_present as _, sync_directory_of as _, write_private as _,
};
use driftless_identity::principal::{ParsePrincipalError as _, Place as _, Principal as _};
use driftless_identity::quota::{Share as _, Shares as _, network_of as _};
use driftless_identity::{
    ACCESS_PREFIX as _, ACCESS_SECONDS_MAX as _, ADMIN_KUBECONFIG as _, ADMIN_NAME as _, ADMIN_ROLE as _,
    ALPN_HTTP as _, ALPN_JOIN as _, ALPN_SYNC as _, AccessError as _, AccessToken as _, ApiCertificate as _,
    AuthorityError as _, BadSignature as _, ClientConfig as _, ClientPem as _, Credential as _,
    Enrolment as _, GrantExtras as _, IdentityError as _, IssueError as _, Issued as _, IssuingHub as _,
    JOIN_EXPORTER_LABEL as _, JOIN_FRAME_BYTES_MAX as _, JoinAsk as _, JoinError as _, JoinExporter as _,
    JoinFacts as _, JoinFrameError as _, JoinGrant as _, JoinRefused as _, JoinReply as _, JoinRequest as _,
    JoinTarget as _, JoiningNode as _, KubeconfigError as _, LEAF_LIFETIME as _, MintError as _,
    NodeIdentity as _, NodeKind as _, ParseKeyError as _, ParsePemError as _, ParsePrincipalError as _,
    ParseTokenError as _, ParseTokenIdError as _, PeerIdentity as _, PeerIdentityError as _, Principal as _,
    QUIC_SERVER_NAME as _, RenewalError as _, RenewalGrant as _, RenewalRequest as _, RetireRequest as _,
    Role as _, SIGNATURE_BYTES as _, SIGNED_TOGETHER_MAX as _, SecretKey as _, SignedAnswer as _,
    SigningError as _, SigningRequest as _, SitePattern as _, TlsClock as _, TlsError as _, Token as _,
    TokenError as _, TokenId as _, TokenPurpose as _, TokenRecord as _, TokenRecordError as _,
    TokenSpec as _, VerifiedJoin as _, admin_context as _, caller as _, decode_certificates as _,
    encode_certificates as _, files as _, grant_renewal as _, https_client_config as _,
    https_server_config as _, https_server_config_with as _, hub_resource as _, hub_status_resource as _,
    is_edge as _, is_public_key as _, join_client_config as _, kubeconfig as _, leave_note as _,
    member_resource as _, notes as _, parse_kubeconfig as _, principal as _, quic_client_config as _,
    quic_client_config_with as _, quic_server_config as _, quic_server_config_with as _, quota as _,
    read_kubeconfig as _, settle as _, site_resource as _, verify as _, verify_join as _,
    write_admin_kubeconfig as _,
};
use driftless_store::{
    Change as _, Conflict as _, Counter as _, Error as _, Group as _, Home as _, Invitation as _, List as _,
    Revision as _, Set as _, Side as _, Store as _, Tasks as _, Watch as _, WatchStream as _, Watchers as _,
};

/// Compiles only while the methods that the control plane implements are also paths of `Api`.
async fn _methods_by_path(api: &driftless_api::Api, change: &driftless_api::ChangeName) {
    let _ = driftless_api::Api::read(api, |_| ()).await;
    let _ = driftless_api::Api::trace(api, change, None, None).await;
}

//! Reasons why a session ends, including protocol violations.

use driftless_core::capability::Capability;
use driftless_core::event::codec::DecodeError;
use driftless_core::ids::Author;
use driftless_core::name::Scope;
use driftless_core::store::StoreError;

/// A protocol violation by the peer. It ends the session, but the events already received stay valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum Violation {
    /// The bytes do not decode as a frame.
    #[error("malformed frame: {0}")]
    Malformed(#[from] DecodeError),
    /// A frame was lost, repeated or reordered.
    #[error("received frame {found}, expected {expected}")]
    Order { expected: u64, found: u64 },
    /// The peer sent a frame that is not allowed in the session's current state or for its role.
    #[error("{0} out of turn")]
    Turn(&'static str),
    /// The peer sent or requested a scope that this session does not share.
    #[error("{0} is outside this session")]
    Scope(Scope),
    /// The peer acknowledged a frame that was never sent.
    #[error("acknowledged frame {0}, which was not sent")]
    Ack(u64),
    /// The peer sent events without their predecessors, and did not supply those on request.
    #[error("the events of {0} depend on earlier ones, which the peer did not send on request")]
    Unanswered(Scope),
    /// The number of digests in the handshake does not match the interest.
    #[error("{found} digests for {expected} scopes")]
    Digests { expected: usize, found: usize },
    /// The peer exceeded a per-session limit.
    #[error("more than {max} {what}")]
    Limit { what: &'static str, max: usize },
    /// The signature of a group of events does not match their claimed author.
    #[error("the signature of {author:?} does not match")]
    Signature { author: Author, scope: Option<Scope> },
    /// The replica rejected the received events as invalid.
    #[error("{0}")]
    Events(String),
}

/// Error from handling an engine input.
pub(crate) enum EngineInputError {
    /// The session must end for this reason.
    End(Reason),
    /// The local store failed.
    Store(StoreError),
}

impl From<Violation> for EngineInputError {
    fn from(violation: Violation) -> Self {
        Self::End(violation.into())
    }
}

impl From<Reason> for EngineInputError {
    fn from(reason: Reason) -> Self {
        Self::End(reason)
    }
}

impl From<StoreError> for EngineInputError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<DecodeError> for EngineInputError {
    fn from(error: DecodeError) -> Self {
        Violation::Malformed(error).into()
    }
}

/// Why a session ended, or was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum Reason {
    /// The peer broke the protocol.
    #[error("protocol violation: {0}")]
    Violation(#[from] Violation),
    /// The two nodes support no common protocol or schema version.
    #[error("no common {what} version: here {}..{}, there {}..{}", .here.0, .here.1, .there.0, .there.1)]
    Versions { what: &'static str, here: (u32, u32), there: (u32, u32) },
    /// The peer belongs to another fleet.
    #[error("the peer belongs to another fleet")]
    Fleet,
    /// The peer's interest includes a scope that its certificate does not allow.
    #[error("{peer} may not replicate {scope}")]
    Interest { scope: String, peer: String },
    /// The peer's handshake timed out.
    #[error("no handshake within {ms} ms")]
    Greeting { ms: u64 },
    /// An outstanding response from the peer timed out.
    #[error("no answer within {ms} ms")]
    Stalled { ms: u64 },
    /// Another session with the same node took over.
    #[error("replaced by another session of the same node")]
    Replaced,
    /// The site now uses another session as its uplink.
    #[error("the uplink has moved")]
    Moved,
    /// The peer's key was revoked.
    #[error("the node's key was revoked: enrol the node again with a token and an empty data directory")]
    Revoked,
    /// The hub that enrolled the peer or signed its certificate was revoked, and nothing else establishes the peer's
    /// identity.
    #[error(
        "the key that enrolled the node was revoked, and the enrolment is no longer valid: enrol the node \
         again with a token and an empty data directory"
    )]
    Unvouched,
    /// A site's node exceeded its write quota.
    #[error("more than {bytes_max} bytes of events at a time; the rest is throttled")]
    Allowance { bytes_max: u64 },
    /// The peer's site was decommissioned, which invalidated its key.
    #[error(
        "the site was decommissioned: its nodes no longer replicate, and must enrol again if the site is recreated"
    )]
    Decommissioned,
    /// The peer needs events that its release does not support.
    #[error(
        "{scope} needs the capability \"{capability}\", which the older of the two nodes lacks; upgrade it"
    )]
    Capability { capability: Capability, scope: Scope },
    /// An operator cut this link.
    #[error("cut by operator")]
    Cut,
    /// This node has reached its session limit.
    #[error("more than {max} sessions")]
    Full { max: usize },
    /// This node is low on disk space and accepts no events.
    #[error("the node's disk is full")]
    NoRoom,
    /// This node is shutting down.
    #[error("the node stops")]
    Stopping,
    /// The transport closed, or the peer closed the session.
    #[error("{0}")]
    Peer(String),
}

/// The text by which releases before 0.3.0 recognise [`Reason::Cut`]. It must never change.
const LEGACY_CUT: &str = "cut by operator";
/// The text by which releases before 0.3.0 recognise [`Reason::Revoked`]. It must never change.
const LEGACY_REVOKED: &str =
    "the node's key was revoked: enrol the node again with a token and an empty data directory";

impl Reason {
    /// Returns the text that is sent with the [code](Self::code).
    ///
    /// Older releases act on two of these texts instead of on the code, so those are fixed whatever `Display` prints.
    pub fn wire_text(&self) -> String {
        match self {
            Self::Cut => LEGACY_CUT.to_owned(),
            Self::Revoked => LEGACY_REVOKED.to_owned(),
            other => other.to_string(),
        }
    }

    /// Returns whether a text from a release before 0.3.0 reports a cut link.
    ///
    /// Those releases send no specific code when they refuse a connection, or relay why a session ended.
    pub fn is_legacy_cut(text: &str) -> bool {
        text.contains(LEGACY_CUT)
    }

    /// Returns the numeric code that is sent when the connection is closed.
    pub fn code(&self) -> u32 {
        match self {
            Self::Stopping => 0,
            Self::Violation(_) => 1,
            Self::Versions { .. } => 2,
            Self::Fleet => 3,
            Self::Interest { .. } => 4,
            Self::Greeting { .. } => 5,
            Self::Replaced => 6,
            Self::Cut => 7,
            Self::Full { .. } => 8,
            Self::Peer(_) => 9,
            Self::Stalled { .. } => 10,
            Self::Moved => 11,
            Self::Revoked => 12,
            Self::NoRoom => 13,
            Self::Allowance { .. } => 14,
            Self::Decommissioned => 15,
            Self::Unvouched => 16,
            Self::Capability { .. } => 17,
        }
    }
}

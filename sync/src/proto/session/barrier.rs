//! Whether a peer of an older release has processed this node's side of the comparison.
//!
//! Until it has, the peer holds back the scopes that it is still comparing, so its empty send queue proves nothing.

/// The state of the round trip that shows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Barrier {
    /// The peer may be waiting for an answer of this node.
    #[default]
    Needed,
    /// A probe was sent after the last such answer.
    Sent,
    /// The peer has answered that probe.
    Passed,
}

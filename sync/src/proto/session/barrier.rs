//! Tracks whether a peer of an older release has processed this node's side of the scope comparison.
//!
//! Until it has, the peer withholds the scopes that it is still comparing, so its empty send queue proves nothing.

/// State of the probe round trip which shows that an older peer has processed this node's side of the comparison.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Barrier {
    /// The peer may be waiting for a response from this node.
    #[default]
    Needed,
    /// A probe was sent after this node's last response.
    Sent,
    /// The peer has answered that probe.
    Passed,
}

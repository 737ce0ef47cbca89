//! The engine's view of the local node: its role, interest, limits and clock.

use driftless_core::event::SCHEMA_VERSION;
use driftless_core::name::Scope;

use super::interest::{Interest, PeerInfo};
use super::limits::EngineLimits;

/// Lowest and highest protocol version that this release supports.
pub const PROTOCOL_VERSIONS: (u32, u32) = (1, 1);
/// Lowest and highest schema version whose events this release can apply.
pub const SCHEMA_VERSIONS: (u32, u32) = (1, SCHEMA_VERSION);

/// Configuration of a sync engine: identity, interest, limits and protocol versions.
#[derive(Debug, Clone)]
pub struct EngineConfig {
    /// This node's identity, as its peers see it.
    pub local: PeerInfo,
    /// The scopes that this node replicates.
    pub interest: Interest,
    /// Resource limits and timeouts.
    pub limits: EngineLimits,
    /// Lowest and highest protocol version that this node offers.
    pub protocol: (u32, u32),
}

impl EngineConfig {
    /// Creates a configuration with this release's protocol versions and the default limits.
    pub fn new(local: PeerInfo, interest: Interest) -> Self {
        Self { local, interest, limits: EngineLimits::default(), protocol: PROTOCOL_VERSIONS }
    }
}

/// Configuration and clock of the local node. Only the engine changes it; its components read it.
#[derive(Debug)]
pub(crate) struct ThisNode {
    pub(crate) config: EngineConfig,
    /// Time of the last input, on the clock of the engine's caller.
    pub(crate) now_ms: u64,
    /// Whether this node serves blobs to peers.
    pub(crate) offers_blobs: bool,
}

impl ThisNode {
    pub(crate) fn is_hub(&self) -> bool {
        self.config.local.kind.is_hub()
    }

    pub(crate) fn limits(&self) -> &EngineLimits {
        &self.config.limits
    }

    pub(crate) fn wants(&self, scope: &Scope) -> bool {
        self.config.interest.contains(scope)
    }

    /// Advances the clock to the time of an input. The clock never goes backwards.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
    }
}

//! The node of an engine: its role, its interest, its limits and its time.

use driftless_core::event::SCHEMA_VERSION;
use driftless_core::name::Scope;

use super::interest::{Interest, PeerInfo};
use super::limits::Limits;

/// The protocol versions that this software speaks, lowest and highest.
pub const PROTOCOL_VERSIONS: (u32, u32) = (1, 1);
/// The schema versions that this software executes, lowest and highest.
pub const SCHEMA_VERSIONS: (u32, u32) = (1, SCHEMA_VERSION);

/// What an engine is and how much it may use.
#[derive(Debug, Clone)]
pub struct EngineConfig {
    /// This node, as its peers know it.
    pub local: PeerInfo,
    /// What it wants to hold.
    pub interest: Interest,
    /// Its limits.
    pub limits: Limits,
    /// The protocol versions that it speaks.
    pub protocol: (u32, u32),
}

impl EngineConfig {
    /// A node with this software's versions and limits.
    pub fn new(local: PeerInfo, interest: Interest) -> Self {
        Self { local, interest, limits: Limits::default(), protocol: PROTOCOL_VERSIONS }
    }
}

/// The node of an engine. The engine changes it. Its parts only read it.
#[derive(Debug)]
pub(crate) struct ThisNode {
    pub(crate) config: EngineConfig,
    /// The time of the last input, by the clock of the shell.
    pub(crate) now_ms: u64,
    /// Whether the shell serves blobs.
    pub(crate) offers_blobs: bool,
}

impl ThisNode {
    pub(crate) fn is_hub(&self) -> bool {
        self.config.local.kind.is_hub()
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.config.limits
    }

    pub(crate) fn wants(&self, scope: &Scope) -> bool {
        self.config.interest.contains(scope)
    }

    /// Takes the time of an input. Time never runs back.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
    }
}

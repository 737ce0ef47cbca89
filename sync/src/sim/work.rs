//! Kinds of simulated work by operators and sites, and the software releases that nodes run.

use crate::proto::engine::PROTOCOL_VERSIONS;

/// The simulated tenant.
pub(crate) const NAMESPACE: &str = "acme";

/// A value that only unauthorised events contain. A node that shows it has applied such an event.
pub(crate) const VOID_VALUE: &str = "void-write";

/// A kind of work.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WorkKind {
    Operator,
    Site,
    Checkpoint,
    Void,
    Machine,
    /// An operator changes the profile with this number.
    Policy(u64),
    /// A thief writes with a stolen key.
    Thief,
    /// The authority revokes the stolen key.
    Revocation,
}

/// The software release that a simulated node runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SimRelease {
    /// The first release, which supports neither entries nor reports of lagging sites.
    First,
    #[default]
    This,
    /// A future release, which offers a further protocol version, sends unknown frames, and writes in a newer schema.
    Later,
}

impl SimRelease {
    /// Returns the lowest and highest protocol version that the release supports.
    pub(crate) fn protocol(self) -> (u32, u32) {
        (PROTOCOL_VERSIONS.0, PROTOCOL_VERSIONS.1 + u32::from(self == Self::Later))
    }
}

/// Returns the name of a site by its number.
pub(crate) fn site_name(site: usize) -> String {
    format!("store-{site:04}")
}

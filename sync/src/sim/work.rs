//! The actions of people and sites, and the software that they use.

use crate::proto::engine::PROTOCOL_VERSIONS;

/// The simulated tenant.
pub(crate) const NAMESPACE: &str = "acme";

/// A value that only unauthorised events contain. A node that shows it has applied such an event.
pub(crate) const VOID_VALUE: &str = "void-write";

/// A kind of work.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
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

/// The software that a node runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Release {
    /// The first release. It knows no entries, and no reports of sites that are behind.
    First,
    #[default]
    This,
    /// A later release. It speaks a further protocol, sends unknown frames, and writes in a newer schema.
    Later,
}

impl Release {
    /// Returns the lowest and the highest protocol that the release speaks.
    pub(crate) fn protocol(self) -> (u32, u32) {
        (PROTOCOL_VERSIONS.0, PROTOCOL_VERSIONS.1 + u32::from(self == Self::Later))
    }
}

/// Returns the name of a site by its number.
pub(crate) fn site_name(site: usize) -> String {
    format!("store-{site:04}")
}

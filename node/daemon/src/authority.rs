//! Operations that a hub performs on behalf of the fleet's authority: revocation, decommissioning and offline signing.

pub(crate) mod decommission;
pub(crate) mod offline;
pub(crate) mod refused;
pub(crate) mod revoke;

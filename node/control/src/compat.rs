//! Methods that earlier releases exported through `driftless-api`, kept so that existing programs still compile.

use crate::error::StatusError;

#[doc(hidden)]
impl StatusError {
    pub fn outcast(why: impl Into<String>) -> Self {
        Self::node_revoked(why)
    }

    pub fn no_room(why: impl Into<String>) -> Self {
        Self::insufficient_storage(why)
    }
}

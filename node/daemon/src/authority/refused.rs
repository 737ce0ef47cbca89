//! Errors of revocation and offline signing.

use driftless_core::replica::WriteError;
use driftless_core::store::StoreError;
use driftless_identity::SIGNED_TOGETHER_MAX;

/// Reason why a revocation or a signing request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RevokeError {
    #[error("{0}")]
    Request(&'static str),
    #[error(
        "this hub does not hold the fleet's authority: revoke at the hub that does, or have it signed where the key is (--prepare)"
    )]
    NoAuthority,
    #[error("{0}; to revoke now, invalidate all of the key's events (--nothing-stands)")]
    Restored(&'static str),
    #[error(
        "no such key is enrolled, or it was revoked already: see `driftless get members` or `get hubs`, and `get revocations`"
    )]
    NoSuchKey,
    #[error(
        "this is the hub's own key: revoke it at another hub, or give this hub a new key (`driftless rekey`)"
    )]
    Oneself,
    #[error(
        "the revocation needs {0} events, and one signing request to the fleet's authority has at most \
         {SIGNED_TOGETHER_MAX}: revoke one node at a time, or invalidate all of the key's events \
         (--nothing-stands)"
    )]
    TooMuch(usize),
    #[error("this hub could not take over the access tokens that the other hub revoked: {0}")]
    Tokens(String),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Wraps a store error.
pub(crate) fn failed(error: StoreError) -> RevokeError {
    RevokeError::Write(error.into())
}

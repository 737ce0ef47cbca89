//! The errors of starting and stopping a node.

use std::net::SocketAddr;
use std::path::PathBuf;

use driftless_core::replica::{OpenError, WriteError};
use driftless_core::store::StoreError;
use driftless_identity::{IdentityError, KubeconfigError, ParseTokenError, TlsError};

use crate::enrolment::exchange::JoinFailure;

/// Reason why a node did not start. The data on disk is unchanged, except for the progress of a first start.
/// The next start continues from there.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The replica could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The identity is missing or invalid.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The token is invalid.
    #[error(transparent)]
    Token(#[from] ParseTokenError),
    /// The node could not join the fleet.
    #[error("joining failed: {0}")]
    Join(#[from] JoinFailure),
    /// The edge has neither an identity nor a token.
    #[error("{} holds no identity yet: give a token with --join @FILE (made by `driftless token create --role edge` at a hub)", .0.display())]
    NotJoined(PathBuf),
    /// The hub has neither an identity nor a token, but a store that was restored without keys.
    #[error("{} holds a store and no identity: give a token with --join @FILE, or restore a snapshot that has keys", .0.display())]
    NoIdentity(PathBuf),
    /// The data directory belongs to a hub, but was given to an edge, or the other way round.
    #[error("{} belongs to {} {found}; start it with `driftless {found}`", dir.display(), if *.found == "edge" { "an" } else { "a" })]
    OtherRole {
        /// Path of the directory.
        dir: PathBuf,
        /// Kind of node that it belongs to.
        found: &'static str,
    },
    /// The TLS configuration could not be made.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The TLS configuration does not suit QUIC.
    #[error(transparent)]
    Cipher(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
    /// The node cannot listen on an address.
    #[error("cannot listen on {address} for {what}: {source}; choose another address with {flag}")]
    Listen {
        /// Purpose of the address.
        what: &'static str,
        /// The address.
        address: SocketAddr,
        /// Flag that changes the address.
        flag: &'static str,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// The kubeconfig cannot be written.
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    /// A file or directory of the data directory cannot be used.
    #[error("{} cannot be used: {source}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// The node's own documents cannot be written.
    #[error("the node cannot write its own status: {0}")]
    Write(#[from] WriteError),
    /// The system has no randomness.
    #[error("cannot get random bytes from the system: {0}")]
    Random(#[from] getrandom::Error),
    /// The node stopped because of an internal failure, or rejected one of its settings.
    #[error("the node stopped: {0}")]
    Stopped(String),
}

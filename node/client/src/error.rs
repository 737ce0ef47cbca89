//! The errors of a request.

use driftless_identity::TlsError;

use crate::ClientErrorStatus;

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The URL does not name an API. Nothing was sent.
    #[error("{url:?} is not the address of a node's API: {why}")]
    Url {
        /// The URL as given.
        url: String,
        /// What is wrong with the URL.
        why: &'static str,
    },
    /// The credentials are unusable. Nothing was sent.
    #[error("the credentials for {server} cannot be used")]
    Credentials {
        /// The URL of the API.
        server: String,
        /// The error from building the TLS configuration.
        source: TlsError,
    },
    /// No node listens at the address, its certificate is not trusted, or the token cannot be sent to it. Nothing was
    /// sent.
    #[error("cannot reach {server}: {why}")]
    Unreachable {
        /// The URL of the API.
        server: String,
        /// The system's error, and advice.
        why: String,
    },
    /// The connection broke. A write may or may not have been applied.
    #[error("the connection to {server} broke: {why}{doubt}")]
    Broken {
        /// The URL of the API.
        server: String,
        /// The error of the connection.
        why: String,
        /// A hint that the outcome of a write is unknown; empty for reads.
        doubt: &'static str,
    },
    /// The response timed out. A write may or may not have been applied.
    #[error("no answer from {server} within {seconds} s{doubt}")]
    Late {
        /// The URL of the API.
        server: String,
        /// The time that the client waited.
        seconds: u64,
        /// A hint that the outcome of a write is unknown; empty for reads.
        doubt: &'static str,
    },
    /// The response is not JSON. The node may have executed the request.
    #[error("the response of {server} is not JSON: {why}; is it a node's API?")]
    NotJson {
        /// The URL of the API.
        server: String,
        /// The parser's error.
        why: String,
    },
    /// The node, or a proxy, responded with an error status. After a 5xx status a write may have been applied.
    #[error("{0}")]
    Refused(Box<ClientErrorStatus>),
}

/// The hint in the error of a write that the node may have received.
pub(crate) const WRITE_OUTCOME_UNKNOWN: &str =
    "; the node may have made the change: check, and repeat it if it did not";

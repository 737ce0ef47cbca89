//! The error type of CLI commands, and its mapping to exit codes.

use std::error::Error;
use std::io;

use driftless_client::kubeconfig::LoadKubeconfigError;
use driftless_format::import::ImportError;
use driftless_format::yaml::{InputError, YamlError};
use driftless_identity::{AuthorityError, IdentityError, KubeconfigError};

use super::client::ClientError;
use super::manifest::arguments::ValueError;
use super::output::{OutputError, jsonpath};

/// Error of a CLI command. Each variant documents the state that it leaves behind, unless that is obvious.
#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    /// The arguments are invalid or contradictory. Nothing was done.
    #[error("{0}")]
    Usage(String),
    /// The node is unreachable, or it rejected the request.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A manifest is invalid. Nothing was sent.
    #[error(transparent)]
    Input(#[from] InputError),
    /// A YAML file is invalid. Nothing was done.
    #[error(transparent)]
    Yaml(#[from] YamlError),
    /// An argument is invalid. Nothing was sent.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// A file to import is invalid.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The response cannot be printed in the requested output format.
    #[error(transparent)]
    Output(#[from] OutputError),
    /// The node's response has a shape that this version does not understand. The request may still have taken effect.
    #[error("cannot decode the node's response to {what}: {why}; does it run another version?")]
    UnexpectedResponse {
        /// Name of the request, for the message.
        what: &'static str,
        /// What is missing or wrong in the response.
        why: String,
    },
    /// A kubeconfig is missing or damaged. Nothing was sent.
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    /// The kubeconfigs cannot be loaded, or yield no credentials. Nothing was sent.
    #[error(transparent)]
    Credentials(#[from] LoadKubeconfigError),
    /// A data directory's identity is missing or damaged. It was not changed.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Exporting or importing the fleet authority's key failed.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// An operation on a file or stream failed.
    #[error("cannot {action} {what}")]
    Io {
        /// The operation as a verb, such as "read".
        action: &'static str,
        /// Path or name of the file or stream.
        what: String,
        /// Underlying I/O error.
        source: io::Error,
    },
    /// A hub or edge daemon failed to start, or stopped with an error.
    #[error("{0}")]
    Daemon(String),
    /// The demo did not start, or one of its nodes died. Its child processes are stopped.
    #[error("{0}")]
    Demo(String),
    /// An awaited condition was not met before the timeout. Nothing was changed.
    #[error("{0}")]
    TimedOut(String),
    /// The client itself rejected the operation. The message gives the reason and a remedy.
    #[error("{0}")]
    Refused(String),
    /// The command has already printed its errors; only this exit code remains.
    #[error("already reported")]
    AlreadyReported(u8),
    /// Standard output was closed by its reader, as in `driftless get sites | head`.
    #[error("standard output is closed")]
    BrokenPipe,
}

impl CliError {
    /// Creates the error for a failed operation on a file or stream.
    pub(super) fn io(action: &'static str, what: impl Into<String>, source: io::Error) -> Self {
        Self::Io { action, what: what.into(), source }
    }

    /// Creates the error for a response from the node that lacks an expected part.
    pub(super) fn unexpected_response(what: &'static str, why: impl Into<String>) -> Self {
        Self::UnexpectedResponse { what, why: why.into() }
    }

    /// Returns the process exit code. As in kubectl, usage errors exit with 1 like other errors.
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Self::AlreadyReported(code) => *code,
            // 128 + SIGPIPE, as shells report it.
            Self::BrokenPipe => 141,
            _ => 1,
        }
    }

    /// Returns whether the node responded with 404 Not Found.
    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Client(ClientError::Refused(refusal)) if refusal.code == 404)
    }

    /// Returns whether the node responded with 403 Forbidden.
    pub(super) fn is_forbidden(&self) -> bool {
        matches!(self, Self::Client(ClientError::Refused(refusal)) if refusal.code == 403)
    }

    /// Returns whether the node responded with `AlreadyExists`.
    pub(super) fn is_already_exists(&self) -> bool {
        matches!(self, Self::Client(ClientError::Refused(refusal)) if refusal.reason == "AlreadyExists")
    }

    /// Returns whether the node responded with `Conflict`: the resource has changed since the caller read it.
    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Self::Client(ClientError::Refused(refusal)) if refusal.reason == "Conflict")
    }

    /// Returns the message to print, including all causes, or `None` if there is nothing left to print.
    pub(super) fn report(&self) -> Option<String> {
        match self {
            Self::AlreadyReported(_) | Self::BrokenPipe => None,
            // Use kubectl's "Error from server" format without a prefix, because scripts match it.
            Self::Client(ClientError::Refused(refusal)) => Some(refusal.to_string()),
            _ => Some(format!("error: {}", self.causes())),
        }
    }

    /// Returns the error's message followed by its chain of causes, skipping any that it already contains.
    pub(super) fn causes(&self) -> String {
        let mut text = self.to_string();
        let mut source = self.source();
        while let Some(error) = source {
            let cause = error.to_string();
            if !text.contains(&cause) {
                text.push_str(": ");
                text.push_str(&cause);
            }
            source = error.source();
        }
        text
    }
}

impl From<jsonpath::ParseError> for CliError {
    fn from(error: jsonpath::ParseError) -> Self {
        Self::Output(error.into())
    }
}

impl From<jsonpath::EvalError> for CliError {
    fn from(error: jsonpath::EvalError) -> Self {
        Self::Output(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_printed_once() {
        let failure = CliError::io("read", "x.yaml", io::Error::new(io::ErrorKind::NotFound, "no such file"));
        assert_eq!(failure.report().as_deref(), Some("error: cannot read x.yaml: no such file"));
        assert_eq!(failure.exit_code(), 1);
        assert_eq!(CliError::Usage("which?".into()).exit_code(), 1);
        assert!(CliError::AlreadyReported(3).report().is_none());
    }
}

//! Errors of commands, and the exit codes that the shell gets for them.

use std::error::Error;
use std::io;

use driftless_format::import::ImportError;
use driftless_format::yaml::{InputError, YamlError};
use driftless_identity::{AuthorityError, IdentityError, KubeconfigError};

use super::client::ClientError;
use super::manifest::arguments::ValueError;
use super::output::{OutputError, jsonpath};

/// The reason why a command failed. Each variant tells what state the failure leaves, unless that is obvious.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The arguments contradict each other. Nothing was done.
    #[error("{0}")]
    Usage(String),
    /// The client could not reach the node, or the node refused.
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
    /// The answer cannot be printed in the requested format.
    #[error(transparent)]
    Output(#[from] OutputError),
    /// The node's answer has a form that this version does not know. The node may have done the request.
    #[error("the node's answer to {what} is not understood: {why}; does it run another version?")]
    Answer {
        /// The request.
        what: &'static str,
        /// The missing part of the answer.
        why: String,
    },
    /// A kubeconfig is missing or damaged. Nothing was sent.
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    /// A data directory's identity is missing or damaged. It was not changed.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The command could not move the authority's key.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// A file or stream failed.
    #[error("cannot {action} {what}")]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or stream.
        what: String,
        /// The system's error.
        source: io::Error,
    },
    /// A daemon did not start, or stopped.
    #[error("{0}")]
    Daemon(String),
    /// The demo did not start, or one of its nodes died. Its child processes are stopped.
    #[error("{0}")]
    Demo(String),
    /// A condition did not come true in time. Nothing was changed.
    #[error("{0}")]
    TimedOut(String),
    /// The command itself refused. The text gives the reason and a way out.
    #[error("{0}")]
    Refused(String),
    /// The command has already printed its errors. Only the exit code is left.
    #[error("told already")]
    Told(u8),
    /// The reader of standard output closed it.
    #[error("standard output is closed")]
    ReaderGone,
}

impl Failure {
    /// Makes the error for a file or stream that failed.
    pub(super) fn io(action: &'static str, what: impl Into<String>, source: io::Error) -> Self {
        Self::Io { action, what: what.into(), source }
    }

    /// Makes the error for an answer that lacks a part.
    pub(super) fn answer(what: &'static str, why: impl Into<String>) -> Self {
        Self::Answer { what, why: why.into() }
    }

    /// Returns the exit code. Invalid arguments give 1 like other errors, as in kubectl.
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Self::Told(code) => *code,
            // Shells report this code for a process that SIGPIPE ended.
            Self::ReaderGone => 141,
            _ => 1,
        }
    }

    /// Returns whether the node answered that the resource does not exist.
    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Client(ClientError::Refused(refusal)) if refusal.code == 404)
    }

    /// Returns whether the node answered that the caller may not do this.
    pub(super) fn is_forbidden(&self) -> bool {
        matches!(self, Self::Client(ClientError::Refused(refusal)) if refusal.code == 403)
    }

    /// Returns whether the node answered that the resource already exists.
    pub(super) fn is_already_there(&self) -> bool {
        matches!(self, Self::Client(ClientError::Refused(refusal)) if refusal.reason == "AlreadyExists")
    }

    /// Returns whether the node answered that the resource has changed since the caller read it.
    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Self::Client(ClientError::Refused(refusal)) if refusal.reason == "Conflict")
    }

    /// Returns the message for the user, with all causes; `None` if the command has already printed it.
    pub(super) fn report(&self) -> Option<String> {
        match self {
            Self::Told(_) | Self::ReaderGone => None,
            // kubectl names the server in a refusal, and scripts look for that text.
            Self::Client(ClientError::Refused(refusal)) => Some(refusal.to_string()),
            _ => Some(format!("error: {}", self.causes())),
        }
    }

    /// Returns the text of the failure and of all its causes.
    pub(super) fn causes(&self) -> String {
        let mut text = self.to_string();
        let mut source = self.source();
        while let Some(error) = source {
            let said = error.to_string();
            if !text.contains(&said) {
                text.push_str(": ");
                text.push_str(&said);
            }
            source = error.source();
        }
        text
    }
}

impl From<jsonpath::ParseError> for Failure {
    fn from(error: jsonpath::ParseError) -> Self {
        Self::Output(error.into())
    }
}

impl From<jsonpath::EvalError> for Failure {
    fn from(error: jsonpath::EvalError) -> Self {
        Self::Output(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_printed_once() {
        let failure = Failure::io("read", "x.yaml", io::Error::new(io::ErrorKind::NotFound, "no such file"));
        assert_eq!(failure.report().as_deref(), Some("error: cannot read x.yaml: no such file"));
        assert_eq!(failure.exit_code(), 1);
        assert_eq!(Failure::Usage("which?".into()).exit_code(), 1);
        assert!(Failure::Told(3).report().is_none());
    }
}

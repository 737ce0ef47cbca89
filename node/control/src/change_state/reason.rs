//! The explanation of why a hub or a site lacks a change.

/// Machine-readable reason code with a one-sentence explanation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceReason {
    pub(crate) reason: &'static str,
    /// The explanation.
    pub message: String,
}

impl TraceReason {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

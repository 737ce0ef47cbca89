//! Actions that the sync engine asks its caller to perform.

use super::frame::query::PropagationResponse;
use super::interest::{Class, SessionId};
use super::status::SyncCondition;

/// An action that the sync engine, which does no IO itself, asks its caller to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a frame. The frames of a session must be sent in order.
    Send {
        /// The session.
        session: SessionId,
        /// One frame with its length prefix.
        bytes: Vec<u8>,
        /// The frame's priority class.
        class: Class,
    },
    /// Close the connection after the frames already sent. The session has ended.
    Close {
        /// The session.
        session: SessionId,
        /// Numeric close reason.
        code: u32,
        /// Human-readable close reason.
        reason: String,
    },
    /// Something that an operator should know; also kept in [`Engine::conditions`](super::Engine::conditions).
    Condition(SyncCondition),
    /// A hub has responded to a query from [`Engine::inquire`](super::Engine::inquire).
    Answered {
        /// The session.
        session: SessionId,
        /// Sequence number of the query.
        number: u64,
        /// The hub's response.
        answer: PropagationResponse,
    },
}

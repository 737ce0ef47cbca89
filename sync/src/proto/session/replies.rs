//! Responses that this node has yet to send: acknowledgements and version vectors after the next commit, and `Covers`
//! immediately.

use std::collections::BTreeMap;

use driftless_core::name::Scope;

use crate::proto::frame::{INCOMPLETE_MAX, VectorRequest};
use crate::proto::reason::Violation;

/// Responses that this node has yet to send to a peer.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    /// Scopes in which this node stores everything that the peer does, for the next `Covers` frame.
    covered: Vec<Scope>,
    /// Number of the last event frame received and not yet acknowledged.
    unacknowledged: Option<u64>,
    /// Numbers of the frames from which this node skipped events.
    incomplete: Vec<u64>,
    /// Scopes whose version vector is sent after the next commit, each with the response that it requests.
    vectors: BTreeMap<Scope, VectorRequest>,
}

impl Replies {
    /// Queues `scope` for the next `Covers` frame.
    pub(crate) fn cover(&mut self, scope: Scope) {
        self.covered.push(scope);
    }

    pub(crate) fn take_covered(&mut self) -> Vec<Scope> {
        std::mem::take(&mut self.covered)
    }

    /// Records a received event frame for the next acknowledgement.
    pub(crate) fn record_frame(&mut self, number: u64) {
        self.unacknowledged = Some(number);
    }

    /// Records that events of frame `number` were skipped.
    pub(crate) fn record_incomplete(&mut self, number: u64) -> Result<(), Violation> {
        if self.incomplete.len() == INCOMPLETE_MAX {
            return Err(Violation::Limit { what: "incomplete frames", max: INCOMPLETE_MAX });
        }
        self.incomplete.push(number);
        Ok(())
    }

    /// Takes the pending acknowledgement: the last frame's number, and the numbers of the incomplete frames.
    pub(crate) fn acknowledge(&mut self) -> Option<(u64, Vec<u64>)> {
        let incomplete = std::mem::take(&mut self.incomplete);
        Some((self.unacknowledged.take()?, incomplete))
    }

    /// Queues this node's version vector of `scope` for sending after the next commit.
    pub(crate) fn queue_vector(&mut self, scope: Scope) {
        self.vectors.entry(scope).or_insert(VectorRequest::Nothing);
    }

    /// Queues a request, sent after the next commit, that the peer retransmit `scope`.
    pub(crate) fn request_restart(&mut self, scope: Scope) {
        self.vectors.insert(scope, VectorRequest::Restart);
    }

    pub(crate) fn take_vectors(&mut self) -> BTreeMap<Scope, VectorRequest> {
        std::mem::take(&mut self.vectors)
    }

    /// Drops a scope that one side no longer wants.
    pub(crate) fn forget(&mut self, scope: &Scope) {
        self.vectors.remove(scope);
    }
}

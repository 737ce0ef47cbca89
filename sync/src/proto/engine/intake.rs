//! Receiving events: the replica stages them, and the peers are acknowledged after the next commit.

use std::collections::BTreeSet;

use driftless_core::event::ChainId;
use driftless_core::event::record::LogRecord;
use driftless_core::event::watermark::Watermark;
use driftless_core::name::Scope;
use driftless_core::replica::{MergeError, MissingPrerequisite, ProtocolViolation, Replica};

use super::exchange::ScopeExchange;
use super::gate::SessionGate;
use crate::proto::frame::codec;
use crate::proto::interest::SessionId;
use crate::proto::quota;
use crate::proto::reason::{EngineInputError, Violation};
use crate::proto::session::PeerSession;
use crate::proto::status::EngineCounters;
use crate::proto::this_node::ThisNode;

/// The receiver of event frames, which tracks the sessions to acknowledge after the next commit.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    uncommitted: BTreeSet<SessionId>,
    counters: EngineCounters,
}

impl Intake {
    /// Returns the sessions that are owed a reply after the next commit.
    pub(crate) fn uncommitted(&self) -> &BTreeSet<SessionId> {
        &self.uncommitted
    }

    /// Removes and returns the sessions that are owed a reply, once the commit is done.
    pub(crate) fn committed(&mut self) -> BTreeSet<SessionId> {
        std::mem::take(&mut self.uncommitted)
    }

    /// Marks a session as owed a reply after the next commit.
    pub(crate) fn await_commit(&mut self, id: SessionId) {
        self.uncommitted.insert(id);
    }

    /// Forgets a session that has ended.
    pub(crate) fn forget(&mut self, id: SessionId) {
        self.uncommitted.remove(&id);
    }

    pub(crate) fn counters(&self) -> EngineCounters {
        self.counters
    }

    /// Decodes an event frame and merges it into the replica. `number` is the frame's number.
    ///
    /// Returns the heads of its chains that can be provisional, whether or not they were merged.
    pub(crate) fn events(
        &mut self,
        session: &mut PeerSession,
        (number, body): (u64, &[u8]),
        gate: &mut SessionGate,
        exchange: &mut ScopeExchange,
        node: &ThisNode,
        replica: &mut Replica,
    ) -> Result<Watermark, EngineInputError> {
        let _step = tracing::trace_span!("receive").entered();
        let records = codec::decode(replica.fleet(), body, &mut session.flow.received)?;
        let mut taken = Vec::with_capacity(records.len());
        let mut places = Vec::with_capacity(records.len());
        for record in records {
            let place = ReceivedHead::of(&record.record);
            if !session.shares(&place.scope, node) {
                session.check_unshared(&place.scope)?;
                continue;
            }
            if replica.is_past(&place.scope, &place.chain) {
                continue;
            }
            taken.push(record);
            places.push(place);
        }
        let weight = quota::weight(&session.peer, &taken);
        let heads =
            taken.iter().map(|one| (one.record.scope(), one.record.chain(), one.record.last().last_place()));
        let heads: Watermark = heads
            .filter(|(scope, chain, _)| Watermark::tracks_scope(scope) && Watermark::tracks_chain(chain))
            .collect();
        let merged = match replica.merge_provisional(taken) {
            Ok(merged) => merged,
            Err(MergeError::Violation(ProtocolViolation::Signature(bad))) => {
                let signed = places.into_iter().find(|place| place.chain.author == bad.author);
                let scope = signed.map(|place| place.scope);
                return Err(Violation::Signature { author: bad.author, scope }.into());
            }
            Err(MergeError::Violation(violation)) => {
                return Err(Violation::Events(violation.to_string()).into());
            }
            Err(MergeError::Store(error)) => return Err(error.into()),
        };
        self.counters.events_accepted += merged.accepted;
        self.counters.events_duplicate += merged.duplicates;
        self.counters.events_refused += merged.refused.len() as u64;
        gate.note_events(&session.peer, &merged.refused, node);
        if merged.accepted > 0 {
            gate.spend(&session.peer, weight, node)?;
        }
        session.replies.record_frame(number);
        self.uncommitted.insert(session.id);
        let refused: BTreeSet<_> =
            merged.refused.iter().map(|refusal| (refusal.scope.clone(), refusal.chain)).collect();
        // The peer was already told of known rejections. Reporting the frame as incomplete again would make it resend
        // forever.
        let is_known = session.scopes.refuse(&refused);
        if merged.wanted.is_empty() && is_known {
            // Do not record rejected events as stored by the peer: they are unverified.
            places.retain(|place| !refused.contains(&(place.scope.clone(), place.chain)));
            note_received(session, places, exchange, replica);
            return Ok(heads);
        }
        session.replies.record_incomplete(number)?;
        // The peer cannot know which of the frame's events were accepted, so send it the version vectors.
        places.into_iter().for_each(|place| session.replies.queue_vector(place.scope));
        for want in merged.wanted {
            if matches!(want, MissingPrerequisite::Enrolment { .. }) {
                session.replies.request_restart(Scope::fleet());
            }
            let (MissingPrerequisite::Chain { scope, .. }
            | MissingPrerequisite::Event { scope, .. }
            | MissingPrerequisite::Enrolment { scope, .. }) = want;
            session.replies.request_restart(scope);
        }
        Ok(heads)
    }
}

/// Records that a peer stores the events that it sent, and which of them came from a hub.
fn note_received(
    session: &mut PeerSession,
    places: Vec<ReceivedHead>,
    exchange: &mut ScopeExchange,
    replica: &Replica,
) {
    for ReceivedHead { scope, chain, last_seq } in places {
        let own = exchange.holdings.vector(&scope, replica);
        session.scopes.known(&scope, Some(&own));
        session.scopes.record_received(&scope, chain, last_seq);
        if session.is_hub() {
            exchange.sender.note_via_hub(scope, chain, last_seq);
        }
    }
}

/// The scope, chain and last sequence number of a received record.
struct ReceivedHead {
    scope: Scope,
    chain: ChainId,
    last_seq: u64,
}

impl ReceivedHead {
    fn of(record: &LogRecord) -> Self {
        Self { scope: record.scope().clone(), chain: record.chain(), last_seq: record.last().seq }
    }
}

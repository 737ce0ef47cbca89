//! Taking events of peers. The replica stages them, and the peers get their acknowledgement after the next commit.

use std::collections::BTreeSet;

use driftless_core::event::ChainId;
use driftless_core::event::record::Record;
use driftless_core::event::watermark::Watermark;
use driftless_core::name::Scope;
use driftless_core::replica::{MergeError, ProtocolViolation, Replica, Want};

use super::exchange::Exchange;
use super::gate::Gate;
use crate::proto::allowance;
use crate::proto::frame::codec;
use crate::proto::interest::SessionId;
use crate::proto::reason::{Fault, Violation};
use crate::proto::session::Session;
use crate::proto::status::Counters;
use crate::proto::this_node::ThisNode;

/// Takes events, and knows whom to answer after the next commit.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    uncommitted: BTreeSet<SessionId>,
    counters: Counters,
}

impl Intake {
    /// Lists the sessions whose peers hear from this node after the next commit.
    pub(crate) fn uncommitted(&self) -> &BTreeSet<SessionId> {
        &self.uncommitted
    }

    /// Takes the sessions whose peers hear from this node now, after a commit.
    pub(crate) fn committed(&mut self) -> BTreeSet<SessionId> {
        std::mem::take(&mut self.uncommitted)
    }

    /// Has a peer hear from this node after the next commit.
    pub(crate) fn await_commit(&mut self, id: SessionId) {
        self.uncommitted.insert(id);
    }

    /// Forgets a session that has ended.
    pub(crate) fn forget(&mut self, id: SessionId) {
        self.uncommitted.remove(&id);
    }

    pub(crate) fn counters(&self) -> Counters {
        self.counters
    }

    /// Takes a frame of events. `number` is that of the frame.
    ///
    /// Returns the heads of the chains in it that can be provisional, whether they could be merged or not.
    pub(crate) fn events(
        &mut self,
        session: &mut Session,
        (number, body): (u64, &[u8]),
        gate: &mut Gate,
        exchange: &mut Exchange,
        node: &ThisNode,
        replica: &mut Replica,
    ) -> Result<Watermark, Fault> {
        let _step = tracing::trace_span!("receive").entered();
        let records = codec::decode(replica.fleet(), body, &mut session.flow.received)?;
        let mut taken = Vec::with_capacity(records.len());
        let mut places = Vec::with_capacity(records.len());
        for record in records {
            let place = Place::of(&record.record);
            if !session.shares(&place.scope, node) {
                session.outside(&place.scope)?;
                continue;
            }
            if replica.is_past(&place.scope, &place.chain) {
                continue;
            }
            taken.push(record);
            places.push(place);
        }
        let weight = allowance::weight(&session.peer, &taken);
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
        session.replies.take(number);
        self.uncommitted.insert(session.id);
        let refused: BTreeSet<_> =
            merged.refused.iter().map(|refusal| (refusal.scope.clone(), refusal.chain)).collect();
        // The peer has heard of known refusals. If this node called the frame incomplete, it would send it for ever.
        let is_known = session.scopes.refuse(&refused);
        if merged.wanted.is_empty() && is_known {
            // What is no member is not remembered of the peer either: it could be anything.
            places.retain(|place| !refused.contains(&(place.scope.clone(), place.chain)));
            note_received(session, places, exchange, replica);
            return Ok(heads);
        }
        session.replies.leave_out(number)?;
        // This node took what else the frame carried, and the peer cannot know.
        places.into_iter().for_each(|place| session.replies.tell(place.scope));
        for want in merged.wanted {
            if matches!(want, Want::Enrolment { .. }) {
                session.replies.ask_again(Scope::fleet());
            }
            let (Want::Chain { scope, .. } | Want::Event { scope, .. } | Want::Enrolment { scope, .. }) =
                want;
            session.replies.ask_again(scope);
        }
        Ok(heads)
    }
}

/// Notes that a peer holds what it sent, and what came from hubs.
fn note_received(session: &mut Session, places: Vec<Place>, exchange: &mut Exchange, replica: &Replica) {
    for Place { scope, chain, last_seq } in places {
        let own = exchange.holdings.vector(&scope, replica);
        session.scopes.known(&scope, Some(&own));
        session.scopes.note_received(&scope, chain, last_seq);
        if session.is_hub() {
            exchange.sender.note_via_hub(scope, chain, last_seq);
        }
    }
}

/// Where a record belongs.
struct Place {
    scope: Scope,
    chain: ChainId,
    last_seq: u64,
}

impl Place {
    fn of(record: &Record) -> Self {
        Self { scope: record.scope().clone(), chain: record.chain(), last_seq: record.last().seq }
    }
}

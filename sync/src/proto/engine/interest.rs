//! Changing interest while sessions go on. The nodes synchronise what is added, and forget what is left.

use driftless_core::name::{Scope, ScopeKind};
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use super::Engine;
use super::exchange::holdings::held_now;
use crate::proto::frame::{Frame, Held};
use crate::proto::interest::{Class, Interest, SessionId};
use crate::proto::output::Output;
use crate::proto::reason::Fault;

impl Engine {
    /// Changes what this node wants to hold. The replica forgets the scopes that the node leaves, except for entries. The
    /// engine synchronises the new ones with every peer that shares them.
    ///
    /// # Panics
    /// If the interest was or becomes everything: a node does not change its role while it runs.
    pub fn set_interest(
        &mut self,
        now_ms: u64,
        interest: Interest,
        replica: &mut Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), StoreError> {
        self.node.advance(now_ms);
        let (Interest::Scopes(old), Interest::Scopes(new)) = (&self.node.config.interest, &interest) else {
            assert_eq!(self.node.config.interest, interest, "hubs want everything for ever, edges never");
            return Ok(());
        };
        let removed: Vec<Scope> = old.difference(new).cloned().collect();
        let added: Vec<Scope> = new.difference(old).cloned().collect();
        if removed.is_empty() && added.is_empty() {
            return Ok(());
        }
        self.node.config.interest = interest;
        for scope in &removed {
            self.sessions.leave(scope);
            self.exchange.holdings.drop_vector(scope);
            self.exchange.sender.leave(scope);
            // What programs of this node wrote may not have reached any hub yet.
            if !matches!(scope.kind(), ScopeKind::Entries { .. }) {
                replica.forget(scope)?;
            }
        }
        for id in self.sessions.ids_of(|_| true) {
            self.tell_interest(id, &added, &removed, replica, out);
        }
        self.watermarks.interest_changed(&removed);
        self.advance_watermarks(replica, out);
        Ok(())
    }

    fn tell_interest(
        &mut self,
        id: SessionId,
        added: &[Scope],
        removed: &[Scope],
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        // A dialler that has not been greeted yet has told its old interest already. The acceptor has not told any.
        if !session.is_live() && !session.peer.dialled {
            return;
        }
        removed.iter().for_each(|scope| session.leave(scope));
        let mut held = Vec::with_capacity(added.len());
        for scope in added {
            session.scopes.take_up(scope);
            let own = self.exchange.holdings.vector(scope, replica);
            held.push((scope.clone(), held_now(scope, &own, replica)));
            session.scopes.say(scope, own);
        }
        session.send(&Frame::Interest { added: held, removed: removed.to_vec() }, Class::Control, out);
        let taken: Vec<&Scope> = added.iter().filter(|scope| session.takes(scope)).collect();
        taken.into_iter().for_each(|scope| self.sessions.subscribe(id, scope));
    }

    /// Takes a change of a peer's interest.
    pub(super) fn interest_changed(
        &mut self,
        id: SessionId,
        added: Vec<(Scope, Held)>,
        removed: &[Scope],
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), Fault> {
        let Some(session) = self.sessions.get_mut(id) else { return Ok(()) };
        let added = session.change_interest(added, removed, &self.node)?;
        self.watermarks.ask(session, &self.node, replica);
        removed.iter().for_each(|scope| self.sessions.unsubscribe(id, scope));
        for (scope, held) in added.iter().filter(|(scope, _)| self.node.wants(scope)) {
            self.sessions.subscribe(id, scope);
            let Some(session) = self.sessions.get_mut(id) else { return Ok(()) };
            // Whether the peer has heard what is held here, and answers that, is not known.
            self.exchange.compare_scope(session, scope, (None, held), &self.node, replica, out)?;
        }
        Ok(())
    }
}

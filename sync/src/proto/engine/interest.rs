//! Changes of interest during live sessions: added scopes are synced, and removed ones are evicted.

use driftless_core::name::{Scope, ScopeKind};
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use super::SyncEngine;
use super::exchange::holdings::scope_digest;
use crate::proto::frame::{Frame, ScopeSummary};
use crate::proto::interest::{Class, Interest, SessionId};
use crate::proto::output::Output;
use crate::proto::reason::EngineInputError;

impl SyncEngine {
    /// Changes the set of scopes that this node replicates. Removed scopes are deleted from the replica, except scopes
    /// of entries. Added ones are synced with every peer that shares them.
    ///
    /// # Panics
    /// If the interest changes from or to [`Interest::All`]: a node cannot change its role while it runs.
    pub fn set_interest(
        &mut self,
        now_ms: u64,
        interest: Interest,
        replica: &mut Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), StoreError> {
        self.node.advance(now_ms);
        let (Interest::Scopes(old), Interest::Scopes(new)) = (&self.node.config.interest, &interest) else {
            assert_eq!(
                self.node.config.interest, interest,
                "the interest cannot change from or to all scopes"
            );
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
            // Keep entries: local applications' writes may not have reached any hub yet.
            if !matches!(scope.kind(), ScopeKind::Entries { .. }) {
                replica.forget(scope)?;
            }
        }
        for id in self.sessions.ids_of(|_| true) {
            self.send_interest(id, &added, &removed, replica, out);
        }
        self.watermarks.interest_changed(&removed);
        self.advance_watermarks(replica, out);
        Ok(())
    }

    fn send_interest(
        &mut self,
        id: SessionId,
        added: &[Scope],
        removed: &[Scope],
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        // Before the handshake completes, a dialler has already sent its old interest, but an acceptor has sent none.
        if !session.is_live() && !session.peer.dialled {
            return;
        }
        removed.iter().for_each(|scope| session.leave(scope));
        let mut held = Vec::with_capacity(added.len());
        for scope in added {
            session.scopes.rejoin(scope);
            let own = self.exchange.holdings.vector(scope, replica);
            held.push((scope.clone(), scope_digest(scope, &own, replica)));
            session.scopes.record_sent_summary(scope, own);
        }
        session.send(&Frame::Interest { added: held, removed: removed.to_vec() }, Class::Control, out);
        let taken: Vec<&Scope> = added.iter().filter(|scope| session.accepts(scope)).collect();
        taken.into_iter().for_each(|scope| self.sessions.subscribe(id, scope));
    }

    /// Handles a change of a peer's interest.
    pub(super) fn interest_changed(
        &mut self,
        id: SessionId,
        added: Vec<(Scope, ScopeSummary)>,
        removed: &[Scope],
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), EngineInputError> {
        let Some(session) = self.sessions.get_mut(id) else { return Ok(()) };
        let added = session.change_interest(added, removed, &self.node)?;
        self.watermarks.schedule_request(session, &self.node, replica);
        removed.iter().for_each(|scope| self.sessions.unsubscribe(id, scope));
        for (scope, held) in added.iter().filter(|(scope, _)| self.node.wants(scope)) {
            self.sessions.subscribe(id, scope);
            let Some(session) = self.sessions.get_mut(id) else { return Ok(()) };
            // Pass `None`: it is unknown whether the peer has received this node's digest and will reply to it.
            self.exchange.compare_scope(session, scope, (None, held), &self.node, replica, out)?;
        }
        Ok(())
    }
}

//! The sessions of an engine, with their indexes.
//!
//! An engine with thousands of sessions must not scan them all for one event. They are therefore indexed by key, by
//! scope, and by whether they have timers. Only this module updates the indexes.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::ids::{Author, WriterEpoch};
use driftless_core::name::Scope;

use crate::proto::interest::{Interest, SessionId};
use crate::proto::session::{PeerSession, SessionPhase};
use crate::proto::this_node::ThisNode;

/// Maximum number of sessions with one key; a further one ends the oldest. There is normally one per peer, and a few
/// more while links flap.
pub(crate) const SESSIONS_PER_KEY_MAX: usize = 4;

/// The indexed sessions of one node.
#[derive(Debug, Default)]
pub(crate) struct SessionTable {
    /// All sessions by id. They are boxed, because ascending ids leave the B-tree's nodes half empty.
    all: BTreeMap<SessionId, Box<PeerSession>>,
    /// Session ids by the peer's key, so that a reconnect storm needs no scan of the other sessions.
    by_key: BTreeMap<Author, BTreeSet<SessionId>>,
    /// Sessions that await the peer's `Hello`. Apart from live sessions with hubs, only these have timers.
    handshaking: BTreeSet<SessionId>,
    /// Live sessions with hubs.
    hubs: BTreeSet<SessionId>,
    /// Live sessions by each scope that the peer lists.
    subscribers: BTreeMap<Scope, BTreeSet<SessionId>>,
    /// Live sessions whose peer replicates every scope.
    subscribers_of_all: BTreeSet<SessionId>,
}

/// Access by id.
impl SessionTable {
    pub(crate) fn get(&self, id: &SessionId) -> Option<&PeerSession> {
        self.all.get(id).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, id: SessionId) -> Option<&mut PeerSession> {
        self.all.get_mut(&id).map(Box::as_mut)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SessionId, &PeerSession)> {
        self.all.iter().map(|(id, session)| (*id, &**session))
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &PeerSession> {
        self.all.values().map(Box::as_ref)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut PeerSession> {
        self.all.values_mut().map(Box::as_mut)
    }

    /// Collects the ids of the matching sessions, so that the caller can modify the table while it iterates.
    pub(crate) fn ids_of(&self, is_chosen: impl Fn(&PeerSession) -> bool) -> Vec<SessionId> {
        self.iter().filter(|(_, session)| is_chosen(session)).map(|(id, _)| id).collect()
    }
}

/// Session lifecycle.
impl SessionTable {
    /// Adds a session that awaits the handshake.
    ///
    /// # Panics
    /// If its id is already in use.
    pub(crate) fn insert(&mut self, session: PeerSession) {
        let id = session.id;
        self.by_key.entry(session.peer.key).or_default().insert(id);
        self.handshaking.insert(id);
        let replaced = self.all.insert(id, Box::new(session));
        assert!(replaced.is_none(), "session ids must not be reused");
    }

    /// Updates the indexes after the peer's `Hello` arrived.
    pub(crate) fn complete_handshake(&mut self, id: SessionId) {
        self.handshaking.remove(&id);
        if self.get(&id).is_some_and(PeerSession::is_hub) {
            self.hubs.insert(id);
        }
    }

    /// Removes a session from every index.
    pub(crate) fn remove(&mut self, id: SessionId) -> Option<PeerSession> {
        let session = self.all.remove(&id)?;
        for sessions in [&mut self.handshaking, &mut self.hubs, &mut self.subscribers_of_all] {
            sessions.remove(&id);
        }
        if let Some(sessions) = self.by_key.get_mut(&session.peer.key) {
            sessions.remove(&id);
            if sessions.is_empty() {
                self.by_key.remove(&session.peer.key);
            }
        }
        for scope in session.interest().into_iter().flat_map(Interest::listed) {
            self.unsubscribe(id, scope);
        }
        Some(*session)
    }

    /// Returns the sessions whose handshake has timed out.
    pub(crate) fn handshake_timeouts(&self, now_ms: u64) -> Vec<SessionId> {
        let is_late =
            |id: &&SessionId| self.deadline_ms(**id).is_some_and(|deadline_ms| deadline_ms <= now_ms);
        self.handshaking.iter().filter(is_late).copied().collect()
    }

    /// Returns the earliest timer of any session.
    pub(crate) fn next_timeout(&self) -> Option<u64> {
        let greetings = self.handshaking.iter().filter_map(|id| self.deadline_ms(*id));
        let hubs = self.hubs().flat_map(PeerSession::timers_ms);
        greetings.chain(hubs).min()
    }

    fn deadline_ms(&self, id: SessionId) -> Option<u64> {
        match self.all.get(&id)?.phase {
            SessionPhase::Handshake { deadline_ms, .. } => Some(deadline_ms),
            SessionPhase::Live { .. } => None,
        }
    }
}

/// Sessions with hubs.
impl SessionTable {
    pub(crate) fn hubs(&self) -> impl Iterator<Item = &PeerSession> {
        self.hubs.iter().filter_map(|id| self.get(id))
    }

    /// Calls `with` on each live session with a hub.
    pub(crate) fn each_hub(&mut self, mut with: impl FnMut(&mut PeerSession)) {
        for id in &self.hubs {
            self.all.get_mut(id).map(Box::as_mut).into_iter().for_each(&mut with);
        }
    }

    pub(crate) fn hub_ids(&self) -> &BTreeSet<SessionId> {
        &self.hubs
    }
}

/// Sessions by key.
impl SessionTable {
    pub(crate) fn has_key(&self, key: Author) -> bool {
        self.by_key.contains_key(&key)
    }

    pub(crate) fn with_key(&self, key: Author) -> impl Iterator<Item = &PeerSession> {
        self.by_key.get(&key).into_iter().flatten().filter_map(|id| self.get(id))
    }

    /// Returns the oldest session with `key` if the key is at its session limit. It must end before another begins.
    pub(crate) fn surplus(&self, key: Author) -> Option<SessionId> {
        let sessions = self.by_key.get(&key).filter(|sessions| sessions.len() >= SESSIONS_PER_KEY_MAX);
        sessions?.first().copied()
    }

    /// Returns the other live sessions with the same key and writer epoch.
    pub(crate) fn duplicates(&self, of: &PeerSession) -> Vec<SessionId> {
        let others = self.with_key(of.peer.key).filter(|other| other.id != of.id && other.is_live());
        others.filter(|other| other.boot() == of.boot()).map(|other| other.id).collect()
    }

    /// Returns since when two writer epochs of a key have had live sessions at the same time, or `None` if they do not.
    pub(crate) fn second_epoch_since_ms(&self, key: Author) -> Option<u64> {
        let mut runs: BTreeMap<WriterEpoch, u64> = BTreeMap::new();
        for session in self.with_key(key) {
            if let Some(boot) = session.boot() {
                let since_ms = runs.entry(boot).or_insert(session.since_ms);
                *since_ms = session.since_ms.min(*since_ms);
            }
        }
        let mut since_ms: Vec<u64> = runs.into_values().collect();
        since_ms.sort_unstable();
        since_ms.get(1).copied()
    }
}

/// Sessions by scope.
impl SessionTable {
    /// Subscribes a session to all scopes in both the peer's and this node's interest.
    pub(crate) fn subscribe_to(&mut self, id: SessionId, interest: &Interest, node: &ThisNode) {
        match interest {
            Interest::All => {
                self.subscribers_of_all.insert(id);
            }
            Interest::Scopes(scopes) => {
                scopes.iter().filter(|scope| node.wants(scope)).for_each(|scope| self.subscribe(id, scope));
            }
        }
    }

    /// Subscribes a session to a scope, unless it is already subscribed to all scopes.
    pub(crate) fn subscribe(&mut self, id: SessionId, scope: &Scope) {
        if !self.subscribers_of_all.contains(&id) {
            self.subscribers.entry(scope.clone()).or_default().insert(id);
        }
    }

    pub(crate) fn unsubscribe(&mut self, id: SessionId, scope: &Scope) {
        if let Some(sessions) = self.subscribers.get_mut(scope) {
            sessions.remove(&id);
            if sessions.is_empty() {
                self.subscribers.remove(scope);
            }
        }
    }

    /// Removes all explicit subscriptions to a scope.
    pub(crate) fn leave(&mut self, scope: &Scope) {
        self.subscribers.remove(scope);
    }

    /// Returns the sessions subscribed to a scope, explicit subscribers first.
    pub(crate) fn interested(&self, scope: &Scope) -> Vec<SessionId> {
        let listed = self.subscribers.get(scope).into_iter().flatten();
        listed.chain(&self.subscribers_of_all).copied().collect()
    }
}

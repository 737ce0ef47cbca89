//! The sessions of an engine, and the indices that find them.
//!
//! An engine with thousands of sessions never looks through all of them for one event. So this module indexes them by
//! key, by scope, and by whether they have timers. Only functions here change a session's place in an index.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::ids::{Author, Boot};
use driftless_core::name::Scope;

use crate::proto::interest::{Interest, SessionId};
use crate::proto::session::{Phase, Session};
use crate::proto::this_node::ThisNode;

/// Most sessions with one key. The oldest ends when another begins. A node has one with each peer, and a few more while
/// links come and go.
pub(crate) const SESSIONS_PER_KEY_MAX: usize = 4;

/// The sessions of one node.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    /// Numbers ascend, which leaves the nodes of the tree half empty. So they hold boxes.
    all: BTreeMap<SessionId, Box<Session>>,
    /// The same by the peer's key, so that a storm of connections costs the other sessions nothing.
    by_key: BTreeMap<Author, BTreeSet<SessionId>>,
    /// Sessions that wait for a greeting. Beside live ones with hubs, only these have timers.
    greeting: BTreeSet<SessionId>,
    /// Live sessions with hubs.
    hubs: BTreeSet<SessionId>,
    /// Live sessions by each scope that the peer lists.
    subscribers: BTreeMap<Scope, BTreeSet<SessionId>>,
    /// Live sessions whose peer wants everything.
    subscribers_of_all: BTreeSet<SessionId>,
}

/// Sessions by number.
impl Sessions {
    pub(crate) fn get(&self, id: &SessionId) -> Option<&Session> {
        self.all.get(id).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        self.all.get_mut(&id).map(Box::as_mut)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.all.iter().map(|(id, session)| (*id, &**session))
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &Session> {
        self.all.values().map(Box::as_ref)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Session> {
        self.all.values_mut().map(Box::as_mut)
    }

    /// Lists the numbers of some sessions. The caller can change the sessions meanwhile.
    pub(crate) fn ids_of(&self, is_chosen: impl Fn(&Session) -> bool) -> Vec<SessionId> {
        self.iter().filter(|(_, session)| is_chosen(session)).map(|(id, _)| id).collect()
    }
}

/// The life of a session.
impl Sessions {
    /// Adds a session that waits for its greeting.
    ///
    /// # Panics
    /// If the shell uses a number twice.
    pub(crate) fn insert(&mut self, session: Session) {
        let id = session.id;
        self.by_key.entry(session.peer.key).or_default().insert(id);
        self.greeting.insert(id);
        let replaced = self.all.insert(id, Box::new(session));
        assert!(replaced.is_none(), "the shell never uses a session's number twice");
    }

    /// Notes that the peer of a session has greeted.
    pub(crate) fn greeted(&mut self, id: SessionId) {
        self.greeting.remove(&id);
        if self.get(&id).is_some_and(Session::is_hub) {
            self.hubs.insert(id);
        }
    }

    /// Removes a session from every index.
    pub(crate) fn remove(&mut self, id: SessionId) -> Option<Session> {
        let session = self.all.remove(&id)?;
        for sessions in [&mut self.greeting, &mut self.hubs, &mut self.subscribers_of_all] {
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

    /// Lists the sessions whose peer has not greeted in time.
    pub(crate) fn late(&self, now_ms: u64) -> Vec<SessionId> {
        let is_late =
            |id: &&SessionId| self.deadline_ms(**id).is_some_and(|deadline_ms| deadline_ms <= now_ms);
        self.greeting.iter().filter(is_late).copied().collect()
    }

    /// Tells when the first session has something to do that no input announces.
    pub(crate) fn next_timeout(&self) -> Option<u64> {
        let greetings = self.greeting.iter().filter_map(|id| self.deadline_ms(*id));
        let hubs = self.hubs().flat_map(Session::timers_ms);
        greetings.chain(hubs).min()
    }

    fn deadline_ms(&self, id: SessionId) -> Option<u64> {
        match self.all.get(&id)?.phase {
            Phase::Greeting { deadline_ms, .. } => Some(deadline_ms),
            Phase::Live { .. } => None,
        }
    }
}

/// Sessions with hubs.
impl Sessions {
    pub(crate) fn hubs(&self) -> impl Iterator<Item = &Session> {
        self.hubs.iter().filter_map(|id| self.get(id))
    }

    /// Does something with each of them.
    pub(crate) fn each_hub(&mut self, mut with: impl FnMut(&mut Session)) {
        for id in &self.hubs {
            self.all.get_mut(id).map(Box::as_mut).into_iter().for_each(&mut with);
        }
    }

    pub(crate) fn hub_ids(&self) -> &BTreeSet<SessionId> {
        &self.hubs
    }
}

/// Sessions by key.
impl Sessions {
    pub(crate) fn has_key(&self, key: Author) -> bool {
        self.by_key.contains_key(&key)
    }

    pub(crate) fn with_key(&self, key: Author) -> impl Iterator<Item = &Session> {
        self.by_key.get(&key).into_iter().flatten().filter_map(|id| self.get(id))
    }

    /// Gives the session that has to end before another one with this key begins.
    pub(crate) fn surplus(&self, key: Author) -> Option<SessionId> {
        let sessions = self.by_key.get(&key).filter(|sessions| sessions.len() >= SESSIONS_PER_KEY_MAX);
        sessions?.first().copied()
    }

    /// Lists the other live sessions with the same run of the same node.
    pub(crate) fn twins(&self, of: &Session) -> Vec<SessionId> {
        let others = self.with_key(of.peer.key).filter(|other| other.id != of.id && other.is_live());
        others.filter(|other| other.boot() == of.boot()).map(|other| other.id).collect()
    }

    /// Tells since when two runs of a key have a live session, if they have.
    pub(crate) fn second_run_ms(&self, key: Author) -> Option<u64> {
        let mut runs: BTreeMap<Boot, u64> = BTreeMap::new();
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
impl Sessions {
    /// Has the peer of a session hear of all that both nodes want.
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

    /// Has the peer of a session hear of a scope. A peer that wants everything hears of it anyway.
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

    /// Has no peer hear of a scope any more.
    pub(crate) fn leave(&mut self, scope: &Scope) {
        self.subscribers.remove(scope);
    }

    /// Lists the sessions whose peers want a scope: first those that list it.
    pub(crate) fn interested(&self, scope: &Scope) -> Vec<SessionId> {
        let listed = self.subscribers.get(scope).into_iter().flatten();
        listed.chain(&self.subscribers_of_all).copied().collect()
    }
}

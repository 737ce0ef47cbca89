//! Queries between hubs about how far events have propagated, made on a client's request.
//!
//! Each hub knows only its own peers, so it queries the other hubs over their existing sessions. The engine answers
//! immediately from its state, so nothing queues and an idle fleet sends no queries. Responses are bounded pages, and
//! the next query continues after the last entry. Only hubs send and answer queries.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::ids::Author;
use driftless_core::name::{Scope, ScopeKind};
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use super::SyncEngine;
use super::delivery::{BACKLOG_BYTES_MAX, PeerView, backlog};
use super::exchange::holdings::LocalVectors;
use crate::proto::frame::query::{
    Backlog, EventBits, EventLocator, PeerDelivery, PropagationQuery, PropagationResponse, QUERY_EVENTS_MAX,
    RESPONSE_ENTRIES_MAX, SiteReach,
};
use crate::proto::interest::{PeerInfo, PeerKind, SessionId};
use crate::proto::output::Output;

/// Maximum number of peers for which a response includes the exact backlog in bytes.
const EXACT_PEERS_MAX: usize = 16;

impl SyncEngine {
    /// Returns whether this node is a hub.
    pub fn is_hub(&self) -> bool {
        self.node.is_hub()
    }

    /// Iterates over the connected hubs, which this node can query.
    pub fn hubs_to_ask(&self) -> impl Iterator<Item = (SessionId, &PeerInfo)> {
        self.sessions.hubs().map(|session| (session.id, &session.peer))
    }

    /// Sends a query to a hub, and returns the number that [`Output::Answered`] will carry.
    ///
    /// Returns `None` if the session is not with a hub, or already has
    /// `OPEN_QUERIES_MAX` outstanding queries.
    ///
    /// # Panics
    /// If the query covers more than [`QUERY_EVENTS_MAX`] events.
    pub fn inquire(
        &mut self,
        id: SessionId,
        question: PropagationQuery,
        out: &mut Vec<Output>,
    ) -> Option<u64> {
        assert!(
            question.event_count() <= QUERY_EVENTS_MAX,
            "a query may cover at most {QUERY_EVENTS_MAX} events"
        );
        self.sessions.get_mut(id)?.send_query(question, self.node.now_ms, out)
    }

    /// Answers a query from this node's own state.
    ///
    /// # Panics
    /// If the query covers more than [`QUERY_EVENTS_MAX`] events.
    pub fn answer(
        &self,
        question: &PropagationQuery,
        replica: &Replica,
    ) -> Result<PropagationResponse, StoreError> {
        match question {
            PropagationQuery::Deliveries { place, site, after } => {
                let asked = |peer: &PeerKind| match (peer, site) {
                    (PeerKind::Hub { .. }, _) => false,
                    (PeerKind::Site { .. }, None) => true,
                    (PeerKind::Site { namespace, site, .. }, Some(asked)) => {
                        *namespace == asked.0 && *site == asked.1
                    }
                };
                let exact = self.peer_views().filter(|view| asked(view.peer));
                let exact = exact.take(EXACT_PEERS_MAX + 1).count() <= EXACT_PEERS_MAX;
                let mut peers = self.deliveries(place, asked, exact, replica)?;
                peers.retain(|peer| peer.key > *after);
                let more = peers.len() > RESPONSE_ENTRIES_MAX;
                peers.truncate(RESPONSE_ENTRIES_MAX);
                Ok(PropagationResponse::Deliveries { peers, more })
            }
            PropagationQuery::Reach { places, after } => {
                assert!(
                    places.len() <= QUERY_EVENTS_MAX,
                    "a query may cover at most {QUERY_EVENTS_MAX} events"
                );
                let (sites, more) = reach(self.peer_views(), places, after, &self.exchange.holdings);
                Ok(PropagationResponse::Reach { sites, more })
            }
        }
    }

    /// Returns the delivery status of an event for each connected or remembered peer that `which` selects, sorted by
    /// key.
    ///
    /// With `exact`, also reads the log to measure the backlog ahead of the event. That reads up to
    /// [`BACKLOG_BYTES_MAX`] per peer, so use it only for a few peers.
    pub fn deliveries(
        &self,
        place: &EventLocator,
        which: impl Fn(&PeerKind) -> bool,
        exact: bool,
        replica: &Replica,
    ) -> Result<Vec<PeerDelivery>, StoreError> {
        let mut found = BTreeMap::new();
        let kept = self.exchange.holdings.vectors().get(&place.scope).cloned();
        let own = kept.unwrap_or_else(|| Arc::new(replica.vector(&place.scope)));
        for view in self.peer_views().filter(|view| which(view.peer)) {
            let link = (self.is_cut(view.peer), self.node.now_ms);
            let delivery = view.delivery((place, &own), link, exact.then_some(replica))?;
            found.insert(view.key, delivery);
        }
        Ok(found.into_values().collect())
    }

    /// Measures how far behind a peer is, over all scopes. An unknown peer is not behind.
    ///
    /// This reads at most [`BACKLOG_BYTES_MAX`] of the log.
    pub fn backlog(&self, key: Author, replica: &Replica) -> Result<Backlog, StoreError> {
        let mut total = Backlog::default();
        let Some(view) = PeerView::find(key, &self.sessions, &self.disconnected) else { return Ok(total) };
        for (scope, known) in view.all_known() {
            if self.exchange.holdings.lag([(scope, known)].into_iter()) == 0 {
                continue;
            }
            let room = BACKLOG_BYTES_MAX.saturating_sub(total.bytes);
            let part = backlog(replica, scope, &known.acked, None, room)?;
            total.events += part.events;
            total.bytes += part.bytes;
            total.more |= part.more;
            total.oldest_ms = total.oldest_ms.into_iter().chain(part.oldest_ms).min();
            if total.more {
                break;
            }
        }
        Ok(total)
    }

    fn peer_views(&self) -> impl Iterator<Item = PeerView<'_>> {
        PeerView::all(&self.sessions, &self.disconnected)
    }
}

/// Returns one page of sites, each with the events that it wants and has acknowledged, and whether more pages follow.
fn reach<'a>(
    views: impl Iterator<Item = PeerView<'a>>,
    places: &[EventLocator],
    after: &(String, String),
    holdings: &LocalVectors,
) -> (Vec<SiteReach>, bool) {
    let asked = QueriedEvents::new(places);
    let mut sites: BTreeMap<(&str, &str), Vec<PeerView<'_>>> = BTreeMap::new();
    for view in views {
        let PeerKind::Site { namespace, site, .. } = view.peer else { continue };
        let key = (namespace.as_str(), site.as_str());
        if key > (after.0.as_str(), after.1.as_str()) {
            sites.entry(key).or_default().push(view);
        }
    }
    let more = sites.len() > RESPONSE_ENTRIES_MAX;
    let page = sites.into_iter().take(RESPONSE_ENTRIES_MAX);
    (page.map(|(site, nodes)| reach_of(site, &nodes, &asked, holdings)).collect(), more)
}

fn reach_of(
    site: (&str, &str),
    nodes: &[PeerView<'_>],
    asked: &QueriedEvents<'_>,
    holdings: &LocalVectors,
) -> SiteReach {
    let connected = nodes.iter().any(|node| node.session.is_some());
    // Use a site's disconnected nodes only if none of its nodes is connected.
    let nodes = || nodes.iter().filter(|node| node.session.is_some() == connected);
    let mut wants = EventBits::default();
    let mut holds = EventBits::default();
    for (scope, events) in asked.of_site(site) {
        if !nodes().any(|node| node.wants(scope)) {
            continue;
        }
        let own = holdings.cached(scope);
        for (at, place) in events {
            let mut that_want = nodes().filter(|node| node.wants(scope));
            let held = if connected {
                that_want.all(|node| node.has_acknowledged(place, &own))
            } else {
                that_want.any(|node| node.has_acknowledged(place, &own))
            };
            wants.set(*at, true);
            holds.set(*at, held);
        }
    }
    SiteReach { site: (site.0.to_owned(), site.1.to_owned()), connected, wants, holds }
}

/// The events of a query by scope, split into shared scopes and those of single sites.
struct QueriedEvents<'a> {
    shared: ByScope<'a>,
    own: ByScope<'a>,
}

/// Events of a query by scope, each with its index in the query.
type ByScope<'a> = BTreeMap<&'a Scope, Vec<(usize, &'a EventLocator)>>;

impl<'a> QueriedEvents<'a> {
    fn new(places: &'a [EventLocator]) -> Self {
        let mut asked = Self { shared: BTreeMap::new(), own: BTreeMap::new() };
        for (at, place) in places.iter().enumerate() {
            let is_own = matches!(place.scope.kind(), ScopeKind::Site { .. });
            let by_scope = if is_own { &mut asked.own } else { &mut asked.shared };
            by_scope.entry(&place.scope).or_default().push((at, place));
        }
        asked
    }

    /// Returns the queried events that can affect a site: those of shared scopes and of its own.
    fn of_site(&self, site: (&str, &str)) -> Vec<(&'a Scope, &[(usize, &'a EventLocator)])> {
        let scope = Scope::site(site.0, site.1);
        let shared = self.shared.iter().map(|(scope, events)| (*scope, events.as_slice()));
        shared
            .chain(self.own.get_key_value(&scope).map(|(scope, events)| (*scope, events.as_slice())))
            .collect()
    }
}

//! Scatter-gather queries that ask all reachable hubs which nodes have received given events.
//!
//! Each hub knows only its own peers, so this node merges its own knowledge with the other hubs' responses and lists
//! the hubs that did not respond. What only such a hub could know is reported as unknown, never as delivered. The API
//! evaluates the effect of delivered events at sites.

use std::collections::BTreeMap;
use std::time::Duration;

use driftless_core::owner::{Handle, WriterStopped};
use driftless_core::store::StoreError;
use driftless_fleet::hub_answers::{Deliveries, HubName, HubResponse, HubUnavailable};
use driftless_sync::proto::{
    EventLocator, PeerKind, PropagationQuery, PropagationResponse, SessionId, SiteReach,
};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::owner::DaemonNode;

/// Timeout for a hub's response to one query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of result pages requested from one hub; enough for the number of sites that a hub is designed for.
const PAGES_MAX: usize = 20;

/// Local failure that prevented a delivery query.
#[derive(Debug, thiserror::Error)]
pub enum ConvergenceError {
    /// The node is shutting down.
    #[error(transparent)]
    Stopped(#[from] WriterStopped),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Returns the delivery state of one event at the other hubs, and at the nodes of `site` (or of all sites).
pub(crate) async fn deliveries(
    owner: &Handle<DaemonNode>,
    own: HubName,
    place: EventLocator,
    site: Option<(String, String)>,
) -> Result<Deliveries, ConvergenceError> {
    let asked = place.clone();
    let here = owner.read_async(move |node| {
        let hubs = node.engine.deliveries(&asked, PeerKind::is_hub, true, &node.replica);
        let holds = node.replica.vector(&asked.scope).covers(&asked.chain, asked.seq);
        hubs.map(|mut hubs| {
            hubs.retain(|hub| !node.replica.authority().is_revoked(&hub.key));
            (holds, hubs)
        })
    });
    let (holds, hubs) = here.await??;
    let question = PropagationQuery::Deliveries { place, site, after: Default::default() };
    let sites = query_all_hubs(owner, own, question, |answer| match answer {
        PropagationResponse::Deliveries { peers, .. } => Some(peers),
        PropagationResponse::Reach { .. } | PropagationResponse::Busy => None,
    });
    Ok(Deliveries { holds, hubs, sites: sites.await? })
}

/// Returns each hub's report of which sites have stored which of the given events.
pub(crate) async fn reach(
    owner: &Handle<DaemonNode>,
    own: HubName,
    places: Vec<EventLocator>,
) -> Result<Vec<HubResponse<Vec<SiteReach>>>, ConvergenceError> {
    let question = PropagationQuery::Reach { places, after: Default::default() };
    query_all_hubs(owner, own, question, |answer| match answer {
        PropagationResponse::Reach { sites, .. } => Some(sites),
        PropagationResponse::Deliveries { .. } | PropagationResponse::Busy => None,
    })
    .await
}

/// Runs a query on this node and, in parallel, on every other hub of the fleet.
async fn query_all_hubs<T: Send + 'static>(
    owner: &Handle<DaemonNode>,
    own: HubName,
    question: PropagationQuery,
    entries: fn(PropagationResponse) -> Option<Vec<T>>,
) -> Result<Vec<HubResponse<Vec<T>>>, ConvergenceError> {
    let name = own.name.clone();
    let others = owner.read_async(move |node| other_hubs(node, &name)).await?;
    let mut responses =
        vec![HubResponse { said: Ok(query_locally(owner, question.clone(), entries).await?), hub: own }];
    let mut asked = JoinSet::new();
    for (hub, link) in others {
        match link {
            Ok(session) => {
                let owner = owner.clone();
                let question = question.clone();
                asked.spawn(async move {
                    HubResponse { hub, said: query_hub(&owner, session, question, entries).await }
                });
            }
            Err(silence) => responses.push(HubResponse { hub, said: Err(silence) }),
        }
    }
    while let Some(answer) = asked.join_next().await {
        responses.extend(answer);
    }
    responses[1..].sort_by(|a, b| a.hub.cmp(&b.hub));
    Ok(responses)
}

async fn query_locally<T>(
    owner: &Handle<DaemonNode>,
    question: PropagationQuery,
    entries: fn(PropagationResponse) -> Option<Vec<T>>,
) -> Result<Vec<T>, ConvergenceError> {
    let mut found = vec![];
    let mut next = Some(question);
    for _ in 0..PAGES_MAX {
        let Some(question) = next else { break };
        let asked = question.clone();
        let answer = owner.read_async(move |node| node.engine.answer(&asked, &node.replica)).await??;
        next = question.next(&answer);
        found.extend(entries(answer).into_iter().flatten());
    }
    Ok(found)
}

async fn query_hub<T>(
    owner: &Handle<DaemonNode>,
    session: SessionId,
    question: PropagationQuery,
    entries: fn(PropagationResponse) -> Option<Vec<T>>,
) -> Result<Vec<T>, HubUnavailable> {
    let mut found = vec![];
    let mut next = Some(question);
    for _ in 0..PAGES_MAX {
        let Some(question) = next else { break };
        let asked = question.clone();
        let pending = owner.write_async(move |node| node.inquire(session, asked)).await;
        let pending = pending.map_err(|_| HubUnavailable::Late)?.ok_or(HubUnavailable::Busy)?;
        let answered = timeout(QUERY_TIMEOUT, pending).await.map_err(|_| HubUnavailable::Late)?;
        let answer = answered.map_err(|_| HubUnavailable::Late)?;
        next = question.next(&answer);
        found.extend(entries(answer).ok_or(HubUnavailable::Busy)?);
    }
    Ok(found)
}

/// Returns the other hubs of the fleet, each with its session or the reason why it has none. Empty at an edge.
///
/// A revoked hub is not among them: no site can be connected there, so its silence makes no site unknown.
fn other_hubs(node: &DaemonNode, own: &str) -> Vec<(HubName, Result<SessionId, HubUnavailable>)> {
    if !node.engine.is_hub() {
        return vec![];
    }
    let mut hubs: BTreeMap<HubName, Result<SessionId, HubUnavailable>> = BTreeMap::new();
    for hub in crate::known_hubs(&node.replica) {
        if hub.name != own && hub.key.is_none_or(|key| !node.replica.authority().is_revoked(&key)) {
            let kind = PeerKind::Hub { name: hub.name.clone(), region: hub.region.clone() };
            let reason = "no session since this node started".to_owned();
            let silence =
                HubUnavailable::NotConnected { for_ms: None, reason, cut: node.engine.is_cut(&kind) };
            hubs.insert(HubName { name: hub.name, region: hub.region }, Err(silence));
        }
    }
    for peer in node.engine.peers() {
        let PeerKind::Hub { name, .. } = &peer.peer.kind else { continue };
        let Some(entry) = hubs.iter_mut().find(|(hub, _)| hub.name == *name) else { continue };
        let cut = node.engine.is_cut(&peer.peer.kind);
        let since = node.now_ms().saturating_sub(peer.since_ms);
        match (entry.1.is_ok(), peer.session) {
            (true, _) => {}
            (false, Some(session)) if node.engine.hubs_to_ask().any(|(id, _)| id == session) => {
                *entry.1 = Ok(session);
            }
            (false, Some(_)) => {
                let reason = "the session is being opened".to_owned();
                *entry.1 = Err(HubUnavailable::NotConnected { for_ms: Some(since), reason, cut });
            }
            (false, None) => {
                let reason = peer.reason.unwrap_or_default();
                *entry.1 = Err(HubUnavailable::NotConnected { for_ms: Some(since), reason, cut });
            }
        }
    }
    hubs.into_iter().collect()
}

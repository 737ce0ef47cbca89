//! Presence: which sites are connected to this node or another hub, and when the others were last seen.
//!
//! A site has a *lease* at a hub for as long as the transport keeps their session open. Afterwards the lease records
//! when the site was last seen. Hubs send each other their own leases: all of them when their session begins, then
//! batches of changes, so an idle fleet sends nothing. They send ages instead of timestamps, because clocks differ.
//!
//! Another hub's reports are valid while this node has a session with it. After that, its sites count as last seen when
//! that hub was. Presence is kept only in memory. When a hub restarts, the others send it back what it had reported.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use driftless_core::ids::WriterEpoch;
use driftless_core::name::Scope;

pub use super::frame::presence::{PAGE_SITES_MAX, SitePresenceReport};
use super::interest::{PeerId, PeerInfo, PeerKind};
use super::reason::Violation;
use super::this_node::ThisNode;

#[doc(hidden)]
pub use crate::compat::proto_presence::*;

/// Delay between two pages of a large presence table, in milliseconds.
const PAGE_PAUSE_MS: u64 = 20;

/// Whether a node or site is connected, or when it was last seen.
///
/// Times are in milliseconds on the engine's clock. They are negative if another hub reports a time before this engine
/// started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lease {
    /// A session is live, so the peer was seen within the transport's idle timeout.
    Connected,
    /// There is no session any more.
    Gone {
        /// Time at which the peer was last seen.
        heard_ms: i64,
    },
}

impl Lease {
    /// Returns the time at which the peer was last seen, which is `now_ms` while it is connected.
    pub fn heard_ms(&self, now_ms: u64) -> i64 {
        match self {
            Self::Connected => signed(now_ms),
            Self::Gone { heard_ms } => *heard_ms,
        }
    }

    /// Whether there is a session.
    pub fn is_connected(&self) -> bool {
        *self == Self::Connected
    }
}

/// Another hub, and the leases that it reported for its current and former sites.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HubPresence {
    /// The hub's name.
    pub name: String,
    /// The hub's region.
    pub region: String,
    /// This node's connection to the hub, which determines how fresh the hub's reports are.
    pub lease: Lease,
    boot: WriterEpoch,
    sites: Arc<BTreeMap<Scope, Lease>>,
}

/// A site's lease, and the hub at which the site has it.
#[derive(Debug, Clone, Copy)]
pub struct LeaseAtHub<'a> {
    /// The lease.
    pub lease: Lease,
    /// The hub that the site has or had a session with; `None` for this node. The lease is only as fresh as that hub's
    /// last-seen time.
    pub hub: Option<&'a HubPresence>,
}

/// The site leases known to a node: its own and those reported by other hubs. Cloning is cheap, because the tables are
/// copy-on-write.
#[derive(Debug, Clone, Default)]
pub struct Presence {
    own: Arc<BTreeMap<Scope, LocalLease>>,
    hubs: BTreeMap<PeerId, HubPresence>,
}

/// The lease of a site at this node.
#[derive(Debug, Clone, Copy)]
struct LocalLease {
    /// Live sessions with nodes of the site.
    sessions: usize,
    /// Latest last-seen time among the site's closed sessions.
    heard_ms: i64,
    /// Sequence number of the lease's last change.
    change: u64,
}

/// Maintains a node's presence tables and produces the updates for other hubs.
#[derive(Debug, Default)]
pub(crate) struct PresenceTracker {
    known: Presence,
    /// Sites with a lease at this node, keyed by the sequence number of their last change.
    changes: BTreeMap<u64, Scope>,
    next_change: u64,
    connected: usize,
}

/// Progress of sending this node's presence to one other hub.
#[derive(Debug, Default)]
pub(crate) struct PresenceCursor {
    /// Sequence number of the last change sent.
    through: u64,
    /// Time at which the next page is due.
    at_ms: Option<u64>,
    replay: Option<PresenceReplay>,
}

/// The leases that a hub reported before it restarted, which are being sent back to it.
#[derive(Debug)]
struct PresenceReplay {
    sites: Arc<BTreeMap<Scope, Lease>>,
    /// The last site sent so far.
    last_sent: Option<Scope>,
}

impl Presence {
    /// Returns a site's best lease: a live session here, else one at another hub, else the most recently seen. Returns
    /// `None` if no hub has seen the site.
    pub fn site(&self, site: &Scope) -> Option<LeaseAtHub<'_>> {
        let here = self.own.get(site).map(|own| LeaseAtHub { lease: own.lease(), hub: None });
        let elsewhere = self.hubs.values().filter_map(|hub| {
            let lease = *hub.sites.get(site)?;
            Some(LeaseAtHub { lease, hub: Some(hub) })
        });
        here.into_iter().chain(elsewhere).reduce(|best, other| match (best.lease, other.lease) {
            (Lease::Connected, _) => best,
            (_, Lease::Connected) => other,
            (Lease::Gone { heard_ms: a }, Lease::Gone { heard_ms: b }) => {
                if b > a {
                    other
                } else {
                    best
                }
            }
        })
    }

    /// Lists the sites that have a lease, once for each hub at which they have one.
    pub fn sites(&self) -> impl Iterator<Item = &Scope> {
        self.own.keys().chain(self.hubs.values().flat_map(|hub| hub.sites.keys()))
    }

    /// Lists the other hubs that this node has or had a session with.
    pub fn hubs(&self) -> impl Iterator<Item = (&PeerId, &HubPresence)> {
        self.hubs.iter()
    }

    fn reported_site_count(&self) -> usize {
        self.hubs.values().map(|hub| hub.sites.len()).sum()
    }
}

impl LocalLease {
    fn lease(&self) -> Lease {
        match self.sessions {
            0 => Lease::Gone { heard_ms: self.heard_ms },
            _ => Lease::Connected,
        }
    }
}

impl PresenceCursor {
    /// Returns when the next presence page is due.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.at_ms
    }

    /// Schedules a presence update for `at_ms`, unless one is already scheduled.
    pub(crate) fn note_change(&mut self, at_ms: u64) {
        self.at_ms.get_or_insert(at_ms);
    }
}

/// Session lifecycle.
impl PresenceTracker {
    pub(crate) fn known(&self) -> &Presence {
        &self.known
    }

    /// Returns the writer epoch of the hub whose leases this node has recorded.
    pub(crate) fn epoch_of(&self, hub: PeerId) -> Option<WriterEpoch> {
        self.known.hubs.get(&hub).map(|hub| hub.boot)
    }

    /// Returns whether any site has or had a lease at this node.
    pub(crate) fn has_sites(&self) -> bool {
        !self.known.own.is_empty()
    }

    /// Records that a session became live. If the peer is a hub, schedules sending it this node's presence. Returns
    /// whether a site's lease changed.
    pub(crate) fn begin(
        &mut self,
        peer: &PeerInfo,
        boot: WriterEpoch,
        cursor: &mut PresenceCursor,
        node: &ThisNode,
    ) -> bool {
        let (name, region) = match &peer.kind {
            PeerKind::Hub { name, region } => (name.clone(), region.clone()),
            PeerKind::Site { namespace, site, .. } => {
                return self.change(&Scope::site(namespace, site), node, |own| own.sessions += 1);
            }
        };
        let hub = PeerId(peer.key);
        let known = self.known.hubs.get(&hub);
        let mut sites = known.map(|known| known.sites.clone()).unwrap_or_default();
        if known.is_some_and(|known| known.boot != boot) {
            // The hub has restarted, which ended its sessions and lost its presence table.
            disconnect(&mut sites, signed(node.now_ms));
            cursor.replay = Some(PresenceReplay { sites: sites.clone(), last_sent: None });
        }
        cursor.at_ms = Some(node.now_ms);
        self.known.hubs.insert(hub, HubPresence { name, region, lease: Lease::Connected, boot, sites });
        self.drop_longest_gone_hub(node);
        false
    }

    /// Records that a live session ended. `is_last` means that no other session with the same hub remains. Returns
    /// whether a site's lease changed.
    pub(crate) fn end(&mut self, peer: &PeerInfo, heard_ms: i64, is_last: bool, node: &ThisNode) -> bool {
        if let Some(site) = peer.kind.own_scope() {
            return self.change(&site, node, |own| {
                own.sessions = own.sessions.saturating_sub(1);
                own.heard_ms = own.heard_ms.max(heard_ms);
            });
        }
        if let Some(hub) = self.known.hubs.get_mut(&PeerId(peer.key)).filter(|_| is_last) {
            hub.lease = Lease::Gone { heard_ms };
            disconnect(&mut hub.sites, heard_ms);
        }
        false
    }

    /// Updates a site's lease at this node with `with`. Returns whether the lease changed.
    fn change(&mut self, site: &Scope, node: &ThisNode, with: impl FnOnce(&mut LocalLease)) -> bool {
        let own = Arc::make_mut(&mut self.known.own);
        let entry =
            own.entry(site.clone()).or_insert(LocalLease { sessions: 0, heard_ms: i64::MIN, change: 0 });
        let before = entry.lease();
        with(entry);
        if before == entry.lease() {
            return false;
        }
        self.changes.remove(&entry.change);
        self.next_change += 1;
        entry.change = self.next_change;
        match entry.lease() {
            Lease::Connected => self.connected += 1,
            Lease::Gone { .. } if before.is_connected() => self.connected -= 1,
            Lease::Gone { .. } => {}
        }
        self.changes.insert(self.next_change, site.clone());
        if own.len() > self.connected + node.limits().presence_sites_max {
            let gone = own.iter().filter(|(_, own)| own.sessions == 0);
            for site in least_recently_seen(gone.map(|(site, own)| (site, own.heard_ms))) {
                let dropped = own.remove(&site);
                dropped.map(|own| self.changes.remove(&own.change));
            }
        }
        true
    }

    fn drop_longest_gone_hub(&mut self, node: &ThisNode) {
        let hubs = &mut self.known.hubs;
        if hubs.len() > node.limits().presence_hubs_max {
            let gone = hubs.iter().filter(|(_, hub)| !hub.lease.is_connected());
            let longest = gone.min_by_key(|(_, hub)| hub.lease.heard_ms(node.now_ms)).map(|(id, _)| *id);
            longest.map(|id| hubs.remove(&id));
        }
    }
}

/// Exchange with other hubs.
impl PresenceTracker {
    /// Returns the next page of reports due for a hub. It is empty if none is due or this node is not a hub.
    pub(crate) fn due(&self, cursor: &mut PresenceCursor, node: &ThisNode) -> Vec<SitePresenceReport> {
        if cursor.at_ms.is_none_or(|at_ms| at_ms > node.now_ms) {
            return vec![];
        }
        cursor.at_ms = None;
        if !node.is_hub() {
            return vec![];
        }
        let page = self.page(cursor, node.now_ms);
        let is_all_sent = cursor.through >= self.next_change && cursor.replay.is_none();
        cursor.at_ms = (!is_all_sent).then_some(node.now_ms + PAGE_PAUSE_MS);
        page
    }

    /// Records a hub's presence reports about its sites.
    pub(crate) fn receive(
        &mut self,
        (peer, boot): (&PeerInfo, Option<WriterEpoch>),
        reports: Vec<SitePresenceReport>,
        node: &ThisNode,
    ) -> Result<(), Violation> {
        if !peer.kind.is_hub() || !node.is_hub() {
            return Err(Violation::Turn("presence"));
        }
        // Two writer epochs of one hub have different sites. Only the one with the latest handshake counts.
        let hub = self.known.hubs.get_mut(&PeerId(peer.key)).filter(|hub| Some(hub.boot) == boot);
        let Some(hub) = hub else { return Ok(()) };
        let sites = Arc::make_mut(&mut hub.sites);
        for SitePresenceReport { site, silent_ms } in reports {
            let lease = match silent_ms {
                None => Lease::Connected,
                Some(silent_ms) => {
                    Lease::Gone { heard_ms: signed(node.now_ms).saturating_sub(signed(silent_ms)) }
                }
            };
            sites.insert(site, lease);
        }
        while self.known.reported_site_count() > node.limits().presence_sites_max {
            let hubs = self.known.hubs.values_mut();
            let Some(largest) = hubs.max_by_key(|hub| hub.sites.len()) else { break };
            let sites = Arc::make_mut(&mut largest.sites);
            let heard = sites.iter().map(|(site, lease)| (site, lease.heard_ms(node.now_ms)));
            for site in least_recently_seen(heard) {
                sites.remove(&site);
            }
        }
        Ok(())
    }

    /// Builds the next page of reports that a hub has not received, and advances its cursor.
    fn page(&self, cursor: &mut PresenceCursor, now_ms: u64) -> Vec<SitePresenceReport> {
        let silent = |lease: Lease| match lease {
            Lease::Connected => None,
            Lease::Gone { heard_ms } => Some(now_ms_since(now_ms, heard_ms)),
        };
        let mut page = vec![];
        let mut changes = self.changes.range(cursor.through + 1..);
        for (_, site) in changes.by_ref().take(PAGE_SITES_MAX) {
            let lease = self.known.own.get(site).map(LocalLease::lease);
            page.extend(
                lease.map(|lease| SitePresenceReport { site: site.clone(), silent_ms: silent(lease) }),
            );
        }
        cursor.through = changes.next().map_or(self.next_change, |(next, _)| next - 1);
        let Some(lost) = &mut cursor.replay else { return page };
        let after = lost.last_sent.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let more = PAGE_SITES_MAX - page.len();
        let rest: Vec<_> = lost.sites.range((after, Bound::Unbounded)).take(more).collect();
        if let Some((site, _)) = rest.last() {
            lost.last_sent = Some((*site).clone());
        }
        let ended = rest.len() < more;
        let rest = rest.into_iter().filter(|(site, _)| !self.known.own.contains_key(site));
        page.extend(
            rest.map(|(site, lease)| SitePresenceReport { site: site.clone(), silent_ms: silent(*lease) }),
        );
        if ended {
            cursor.replay = None;
        }
        page
    }
}

/// Returns the least recently seen quarter of these sites, at least one. Evicting in batches amortises the cost of
/// sorting.
fn least_recently_seen<'a>(heard: impl Iterator<Item = (&'a Scope, i64)>) -> Vec<Scope> {
    let mut heard: Vec<(i64, &Scope)> = heard.map(|(site, heard_ms)| (heard_ms, site)).collect();
    heard.sort_unstable();
    heard.truncate(heard.len().div_ceil(4));
    heard.into_iter().map(|(_, site)| site.clone()).collect()
}

/// Marks every connected site in `sites` as last seen at `heard_ms`.
fn disconnect(sites: &mut Arc<BTreeMap<Scope, Lease>>, heard_ms: i64) {
    if sites.values().any(Lease::is_connected) {
        let connected = Arc::make_mut(sites).values_mut().filter(|lease| lease.is_connected());
        connected.for_each(|lease| *lease = Lease::Gone { heard_ms });
    }
}

pub(crate) fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

fn now_ms_since(now_ms: u64, heard_ms: i64) -> u64 {
    u64::try_from(signed(now_ms).saturating_sub(heard_ms)).unwrap_or_default()
}

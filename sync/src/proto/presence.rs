//! Presence: which site was heard when, at this node and at the other hubs.
//!
//! A site holds a *lease* at the hub that it has a session with: the site counts as heard for as long as the transport
//! keeps that session. Afterwards it was heard when the session last was. Hubs tell each other of their own leases: all
//! of them when their session begins, then those that change, gathered for a moment. An idle fleet says nothing. Hubs
//! send ages, because clocks differ.
//!
//! The word of another hub holds for as long as this node has a session with it. After that, its sites count as heard
//! when the hub last was. Hubs keep nothing of this in the log or on disk. After a restart of a hub, the others tell it
//! what it told them before.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use driftless_core::ids::Boot;
use driftless_core::name::Scope;

pub use super::frame::presence::{PAGE_SITES_MAX, Told};
use super::interest::{PeerId, PeerInfo, PeerKind};
use super::reason::Violation;
use super::this_node::ThisNode;

/// Pause between two frames of a long table, in milliseconds.
const PAGE_PAUSE_MS: u64 = 20;

/// Whether a node or site is connected, or when it was last heard.
///
/// Times are those of the engine's clock in milliseconds. They may lie before its start: others were
/// there already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lease {
    /// A session is live: heard within the idle timeout of the transport.
    Connected,
    /// There is no session any more.
    Gone {
        /// When it was heard last.
        heard_ms: i64,
    },
}

impl Lease {
    /// When the holder was heard, as of `now_ms`.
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

/// Another hub, and what it told of the sites that it has or had sessions with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HubPresence {
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: String,
    /// Whether there is a session with it: as of when it can be asked.
    pub lease: Lease,
    boot: Boot,
    sites: Arc<BTreeMap<Scope, Lease>>,
}

/// A lease of a site, and who gave it.
#[derive(Debug, Clone, Copy)]
pub struct Heard<'a> {
    /// The lease.
    pub lease: Lease,
    /// The hub that the site has or had the session with; `None` if that is this node. What is known is
    /// known as of when that hub was heard.
    pub hub: Option<&'a HubPresence>,
}

/// Everything that a node knows of presence. Cheap to clone: tables are shared until they change.
#[derive(Debug, Clone, Default)]
pub struct Presence {
    own: Arc<BTreeMap<Scope, Own>>,
    hubs: BTreeMap<PeerId, HubPresence>,
}

/// The lease of a site at this node.
#[derive(Debug, Clone, Copy)]
struct Own {
    /// Live sessions with nodes of the site.
    sessions: usize,
    /// When a session that has ended last was heard.
    heard_ms: i64,
    /// The number of its last change.
    change: u64,
}

/// What a node knows of presence, and what it has to tell other hubs.
#[derive(Debug, Default)]
pub(crate) struct Teller {
    known: Presence,
    /// The sites with a lease here by the number of their last change.
    changes: BTreeMap<u64, Scope>,
    next_change: u64,
    connected: usize,
}

/// How far another hub has been told.
#[derive(Debug, Default)]
pub(crate) struct Telling {
    /// Changes up to this number were told.
    through: u64,
    /// When to tell more.
    at_ms: Option<u64>,
    lost: Option<Lost>,
}

/// What a hub told before it restarted, which it is told again.
#[derive(Debug)]
struct Lost {
    sites: Arc<BTreeMap<Scope, Lease>>,
    /// The last site that it was told.
    told: Option<Scope>,
}

impl Presence {
    /// Gives what this node knows of a site: a session here, else one elsewhere, else the hub that heard it last.
    /// `None` if no hub has heard it.
    pub fn site(&self, site: &Scope) -> Option<Heard<'_>> {
        let here = self.own.get(site).map(|own| Heard { lease: own.lease(), hub: None });
        let elsewhere = self.hubs.values().filter_map(|hub| {
            let lease = *hub.sites.get(site)?;
            Some(Heard { lease, hub: Some(hub) })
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

    /// The other hubs that there was a session with.
    pub fn hubs(&self) -> impl Iterator<Item = (&PeerId, &HubPresence)> {
        self.hubs.iter()
    }

    fn told_sites(&self) -> usize {
        self.hubs.values().map(|hub| hub.sites.len()).sum()
    }
}

impl Own {
    fn lease(&self) -> Lease {
        match self.sessions {
            0 => Lease::Gone { heard_ms: self.heard_ms },
            _ => Lease::Connected,
        }
    }
}

impl Telling {
    /// Tells when the hub hears more.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.at_ms
    }

    /// Has the hub hear what changed, at this time unless it hears something before.
    pub(crate) fn note_change(&mut self, at_ms: u64) {
        self.at_ms.get_or_insert(at_ms);
    }
}

/// Sessions begin and end.
impl Teller {
    pub(crate) fn known(&self) -> &Presence {
        &self.known
    }

    /// Gives the run of a hub whose leases this node knows.
    pub(crate) fn boot_of(&self, hub: PeerId) -> Option<Boot> {
        self.known.hubs.get(&hub).map(|hub| hub.boot)
    }

    /// Tells whether a site has or had a lease at this node.
    pub(crate) fn has_sites(&self) -> bool {
        !self.known.own.is_empty()
    }

    /// Notes that a session is live, so that its peer is present. Another hub has to hear who else is. Returns whether
    /// the lease of a site has changed.
    pub(crate) fn begin(
        &mut self,
        peer: &PeerInfo,
        boot: Boot,
        telling: &mut Telling,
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
            // Its sessions ended with its last run, and with it what it knew.
            disconnect(&mut sites, signed(node.now_ms));
            telling.lost = Some(Lost { sites: sites.clone(), told: None });
        }
        telling.at_ms = Some(node.now_ms);
        self.known.hubs.insert(hub, HubPresence { name, region, lease: Lease::Connected, boot, sites });
        self.drop_longest_gone_hub(node);
        false
    }

    /// Notes that a live session is over. `is_last` says that no other session with the same hub is left. Returns
    /// whether the lease of a site has changed.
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

    /// Changes the lease of a site at this node. Returns whether it is another one then.
    fn change(&mut self, site: &Scope, node: &ThisNode, with: impl FnOnce(&mut Own)) -> bool {
        let own = Arc::make_mut(&mut self.known.own);
        let entry = own.entry(site.clone()).or_insert(Own { sessions: 0, heard_ms: i64::MIN, change: 0 });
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
            for site in longest_gone(gone.map(|(site, own)| (site, own.heard_ms))) {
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

/// Telling and hearing.
impl Teller {
    /// Gives the next page that is due for a hub, if any. A node that is no hub tells nothing.
    pub(crate) fn due(&self, telling: &mut Telling, node: &ThisNode) -> Vec<Told> {
        if telling.at_ms.is_none_or(|at_ms| at_ms > node.now_ms) {
            return vec![];
        }
        telling.at_ms = None;
        if !node.is_hub() {
            return vec![];
        }
        let page = self.page(telling, node.now_ms);
        let is_all_told = telling.through >= self.next_change && telling.lost.is_none();
        telling.at_ms = (!is_all_told).then_some(node.now_ms + PAGE_PAUSE_MS);
        page
    }

    /// Takes what a hub tells of its sites.
    pub(crate) fn take(
        &mut self,
        (peer, boot): (&PeerInfo, Option<Boot>),
        told: Vec<Told>,
        node: &ThisNode,
    ) -> Result<(), Violation> {
        if !peer.kind.is_hub() || !node.is_hub() {
            return Err(Violation::Turn("presence"));
        }
        // Two runs of one hub have other sites. The run that greeted last counts.
        let hub = self.known.hubs.get_mut(&PeerId(peer.key)).filter(|hub| Some(hub.boot) == boot);
        let Some(hub) = hub else { return Ok(()) };
        let sites = Arc::make_mut(&mut hub.sites);
        for Told { site, silent_ms } in told {
            let lease = match silent_ms {
                None => Lease::Connected,
                Some(silent_ms) => {
                    Lease::Gone { heard_ms: signed(node.now_ms).saturating_sub(signed(silent_ms)) }
                }
            };
            sites.insert(site, lease);
        }
        while self.known.told_sites() > node.limits().presence_sites_max {
            let hubs = self.known.hubs.values_mut();
            let Some(largest) = hubs.max_by_key(|hub| hub.sites.len()) else { break };
            let sites = Arc::make_mut(&mut largest.sites);
            let heard = sites.iter().map(|(site, lease)| (site, lease.heard_ms(node.now_ms)));
            for site in longest_gone(heard) {
                sites.remove(&site);
            }
        }
        Ok(())
    }

    /// Fills a page with what a hub does not know yet.
    fn page(&self, telling: &mut Telling, now_ms: u64) -> Vec<Told> {
        let silent = |lease: Lease| match lease {
            Lease::Connected => None,
            Lease::Gone { heard_ms } => Some(now_ms_since(now_ms, heard_ms)),
        };
        let mut page = vec![];
        let mut changes = self.changes.range(telling.through + 1..);
        for (_, site) in changes.by_ref().take(PAGE_SITES_MAX) {
            let lease = self.known.own.get(site).map(Own::lease);
            page.extend(lease.map(|lease| Told { site: site.clone(), silent_ms: silent(lease) }));
        }
        telling.through = changes.next().map_or(self.next_change, |(next, _)| next - 1);
        let Some(lost) = &mut telling.lost else { return page };
        let after = lost.told.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let more = PAGE_SITES_MAX - page.len();
        let rest: Vec<_> = lost.sites.range((after, Bound::Unbounded)).take(more).collect();
        if let Some((site, _)) = rest.last() {
            lost.told = Some((*site).clone());
        }
        let ended = rest.len() < more;
        let rest = rest.into_iter().filter(|(site, _)| !self.known.own.contains_key(site));
        page.extend(rest.map(|(site, lease)| Told { site: site.clone(), silent_ms: silent(*lease) }));
        if ended {
            telling.lost = None;
        }
        page
    }
}

/// A quarter of these sites, at least one: those that were heard longest ago. Dropping so many at a time
/// keeps the cost of a limit small.
fn longest_gone<'a>(heard: impl Iterator<Item = (&'a Scope, i64)>) -> Vec<Scope> {
    let mut heard: Vec<(i64, &Scope)> = heard.map(|(site, heard_ms)| (heard_ms, site)).collect();
    heard.sort_unstable();
    heard.truncate(heard.len().div_ceil(4));
    heard.into_iter().map(|(_, site)| site.clone()).collect()
}

/// Ends all leases of a table.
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

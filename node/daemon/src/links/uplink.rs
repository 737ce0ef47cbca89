//! An edge's uplink: hub selection and failover for the one session that a site keeps with a hub.
//!
//! The edge prefers the hubs of its home region. Each node orders them by a hash of its own key (rendezvous hashing),
//! which spreads the load. If none responds, it tries the site's fallback regions in order; a site without fallback
//! regions accepts any region.
//!
//! An edge connected to another region periodically tries to fail back, and closes the old session only once the new
//! one is live. If the operator configured hub addresses, the first one counts as home.
//!
//! A node opens no uplink while another node of its site with a smaller key has one, unless it replicates the site's
//! entries, which the other node may not.

use std::collections::BTreeSet;
use std::time::Duration;

use driftless_core::ids::Author;
use driftless_core::name::{Document, Kind};
use driftless_identity::{ALPN_SYNC, NodeRole, quic_client_config_with};
use driftless_sync::proto::SessionId;
use driftless_sync::quic::ConnectionSide;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{Backoff, DialError, KnownHub, STABLE_SESSION};
use crate::Runtime;
use crate::enrolment::renewal;

/// Initial and maximum backoff between attempts to fail back to the home region.
const FAILBACK_BACKOFF: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(20));
/// Maximum backoff while no hub responds. It can be short, since such an attempt costs a few packets and itself takes
/// ten seconds.
const UNREACHABLE_BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Fraction of the ping interval over which edges spread their reconnects after losing a hub, to avoid a thundering
/// herd.
const RECONNECT_SPREAD: f64 = 0.2;
/// Interval at which an edge checks whether another node of its site has the uplink.
const STANDBY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum random delay before a standby node takes over the site's uplink.
const TAKEOVER_JITTER: Duration = Duration::from_secs(2);
/// Timeout for a new session to complete its handshake and become live.
const LIVE_WITHIN: Duration = Duration::from_secs(15);
/// Interval at which the edge checks whether the session is live.
const LIVE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for closing a session gracefully.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum interval between two cross-checks, in which an edge briefly syncs with a hub other than its uplink's.
const CROSS_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// How long a cross-check session stays open, so that the other hub can send new events.
const CROSS_CHECK_DURATION: Duration = Duration::from_secs(5);

/// A live session with a hub. Dropping it ends the session.
struct UplinkSession {
    session: SessionId,
    hub: Author,
    address: String,
    since: Instant,
    /// The one task that runs the session.
    task: JoinSet<String>,
}

/// The hubs that an edge may use for its uplink, with the site's region preferences.
#[derive(Debug, Default)]
struct UplinkCandidates {
    hubs: Vec<KnownHub>,
    /// Addresses that the node received when it joined.
    joined_by: Vec<String>,
    region: String,
    fallback: Vec<String>,
}

/// A hub address whose last session ended, and which is therefore tried later than others.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DemotedAddress {
    address: String,
    /// Whether it ranks behind the hubs of all regions, or only behind those of its own region.
    everywhere: bool,
}

/// Reason why no uplink could be established.
enum NoUplink {
    /// No address answered.
    Unanswered,
    /// A hub answered, but no session became live.
    Refused,
}

/// Maintains the site's uplink for as long as the node runs, using only the `given` addresses if there are any.
pub(crate) async fn maintain(runtime: Runtime, given: Vec<String>) {
    let mut backoff = Backoff::new(super::REDIAL_BACKOFF);
    let mut home = Backoff::new(FAILBACK_BACKOFF);
    let mut healed = runtime.healed();
    let mut failures = BTreeSet::new();
    let mut avoid = None;
    loop {
        stand_by(&runtime).await;
        let addresses = runtime.uplinks(&given, avoid.as_ref()).await;
        match first_live(&runtime, addresses, &mut failures).await {
            Ok(mut uplink) => {
                let has_moved = supervise(&runtime, &given, &mut uplink, &mut home).await;
                let was_stable = uplink.since.elapsed() >= STABLE_SESSION;
                avoid = Some(DemotedAddress { address: uplink.address, everywhere: !was_stable });
                // If the home hub fails soon after a failback, the edge fails over again immediately, and retries its
                // home region less often.
                if was_stable || has_moved {
                    backoff.reset();
                    failures.clear();
                }
                if was_stable {
                    home.reset();
                    // All edges of a restarted hub notice the loss within one ping interval, so spread out their
                    // reconnects.
                    sleep(runtime.ping_every().mul_f64(RECONNECT_SPREAD * super::random_fraction())).await;
                    continue;
                }
            }
            Err(NoUplink::Unanswered) => backoff.shorten(UNREACHABLE_BACKOFF_MAX),
            Err(NoUplink::Refused) => {}
        }
        backoff.wait_or_healed(&mut healed).await;
    }
}

/// Briefly syncs with a hub other than the uplink's every five to ten minutes, and whenever an operator heals links.
/// Uses only the `given` addresses, if there are any.
///
/// A compromised hub could hide its own revocation from its sites. Another hub delivers the revocation, and the edge
/// then closes its session with the revoked hub.
pub(crate) async fn cross_check_hubs(runtime: Runtime, given: Vec<String>) {
    let mut healed = runtime.healed();
    loop {
        let pause = CROSS_CHECK_INTERVAL.mul_f64(0.5 + super::random_fraction() / 2.0);
        tokio::select! {
            () = sleep(pause) => {}
            Ok(()) = healed.changed() => {}
        }
        for address in runtime.cross_check_addresses(&given).await {
            match cross_check(&runtime, &address).await {
                Ok(()) => break,
                Err(error) => tracing::debug!(address, error, "no other hub can be asked there"),
            }
        }
    }
}

async fn cross_check(runtime: &Runtime, address: &str) -> Result<(), String> {
    let connection = UplinkSession::dial(runtime, address).await.map_err(|error| error.to_string())?;
    let hub =
        super::dial::peer_of(&connection, &runtime.identity().fleet).map_err(|error| error.to_string())?;
    if runtime.is_connected(Some(hub.key)).await {
        connection.close(0u32.into(), b"");
        return Err("this node follows that hub".to_owned());
    }
    let mut other = UplinkSession::begin(runtime, address, connection).await?;
    sleep(CROSS_CHECK_DURATION).await;
    other.end(runtime).await;
    Ok(())
}

/// Waits while another node of the site has the uplink, then for a random delay so that standby nodes do not all dial
/// at once.
async fn stand_by(runtime: &Runtime) {
    let mut waited = false;
    while runtime.has_uplink_elsewhere().await {
        if !std::mem::replace(&mut waited, true) {
            tracing::info!("another node of the site has the uplink");
        }
        sleep(STANDBY_POLL_INTERVAL).await;
        if !runtime.has_uplink_elsewhere().await {
            sleep(TAKEOVER_JITTER.mul_f64(super::random_fraction())).await;
        }
    }
}

/// Dials the addresses in order, and returns the first session that becomes live.
///
/// If a handshake fails on a certificate's validity period, a renewal fixes either the certificate or the edge's clock.
/// The hub's clock may be the wrong one, though, so an edge whose renewal is not due tries all other hubs first.
async fn first_live(
    runtime: &Runtime,
    addresses: Vec<String>,
    failures: &mut BTreeSet<String>,
) -> Result<UplinkSession, NoUplink> {
    let mut why = NoUplink::Unanswered;
    let mut disagreeing = vec![];
    for address in addresses {
        let (error, closed) = match UplinkSession::dial(runtime, &address).await {
            Ok(connection) => {
                why = NoUplink::Refused;
                match UplinkSession::begin(runtime, &address, connection.clone()).await {
                    Ok(uplink) => return Ok(uplink),
                    Err(error) => (error, connection.close_reason().map(DialError::from)),
                }
            }
            Err(error) => (error.to_string(), Some(error)),
        };
        if failures.insert(error.clone()) {
            tracing::warn!(address, error, "cannot connect the uplink; trying the next address");
        } else {
            tracing::debug!(address, error, "cannot connect the uplink; trying the next address");
        }
        if closed.is_some_and(|closed| closed.is_out_of_date()) {
            why = NoUplink::Refused;
            if !runtime.is_renewal_due() {
                disagreeing.push(address);
            } else if let Some(uplink) = after_renewal(runtime, address).await {
                return Ok(uplink);
            }
        }
    }
    for address in disagreeing {
        if let Some(uplink) = after_renewal(runtime, address).await {
            return Ok(uplink);
        }
    }
    Err(why)
}

async fn after_renewal(runtime: &Runtime, address: String) -> Option<UplinkSession> {
    // The future is boxed, as it is large and rare.
    if !Box::pin(renewal::renew(runtime, std::slice::from_ref(&address))).await {
        return None;
    }
    let opened = UplinkSession::open(runtime, &address).await;
    opened
        .inspect_err(|error| {
            tracing::warn!(address, error, "cannot connect the uplink, even with renewed certificates")
        })
        .ok()
}

/// Holds the uplink until it ends or another node of the site has one, failing back to the home region when possible.
/// Returns whether it failed back.
async fn supervise(
    runtime: &Runtime,
    given: &[String],
    uplink: &mut UplinkSession,
    home: &mut Backoff,
) -> bool {
    let mut has_moved = false;
    loop {
        let hub = uplink.hub;
        let address = uplink.address.clone();
        let found = tokio::select! {
            reason = uplink.task.join_next() => {
                tracing::debug!(address = uplink.address, ?reason, "the uplink ended");
                return has_moved;
            }
            () = wait_for_uplink_elsewhere(runtime) => {
                tracing::info!("another node of the site has the uplink; this node closes its own");
                uplink.end(runtime).await;
                return has_moved;
            }
            found = fail_back(runtime, given, (hub, &address), home) => found,
        };
        tracing::info!(
            from = uplink.address,
            to = found.address,
            "the uplink failed back to a preferred hub"
        );
        let mut away = std::mem::replace(uplink, found);
        away.end(runtime).await;
        has_moved = true;
    }
}

async fn wait_for_uplink_elsewhere(runtime: &Runtime) {
    while !runtime.has_uplink_elsewhere().await {
        sleep(STANDBY_POLL_INTERVAL).await;
    }
}

/// Retries with backoff until it has a live session with a hub that is preferred over `hub` at `address`, and returns
/// it.
async fn fail_back(
    runtime: &Runtime,
    given: &[String],
    (hub, address): (Author, &str),
    backoff: &mut Backoff,
) -> UplinkSession {
    let mut healed = runtime.healed();
    loop {
        backoff.wait_or_healed(&mut healed).await;
        let nearer = if given.is_empty() {
            runtime.uplink_candidates().await.failback_addresses(&hub, &runtime.identity().author())
        } else {
            given.iter().take_while(|given| *given != address).cloned().collect()
        };
        for address in nearer {
            match UplinkSession::open(runtime, &address).await {
                Ok(uplink) => return uplink,
                Err(error) => tracing::debug!(address, error, "no hub of the home region can be reached yet"),
            }
        }
    }
}

impl UplinkSession {
    /// Opens a session, and waits until it is live. The error gives the reason.
    async fn open(runtime: &Runtime, address: &str) -> Result<Self, String> {
        let connection = Self::dial(runtime, address).await.map_err(|error| error.to_string())?;
        Self::begin(runtime, address, connection).await
    }

    async fn dial(runtime: &Runtime, address: &str) -> Result<quinn::Connection, DialError> {
        let tls = quic_client_config_with(&runtime.identity(), ALPN_SYNC, &runtime.time().clock)?;
        super::dial::dial(runtime.endpoint(), address, tls, runtime.ping_every()).await
    }

    async fn begin(runtime: &Runtime, address: &str, connection: quinn::Connection) -> Result<Self, String> {
        let (opened, session) = oneshot::channel();
        let mut task = JoinSet::new();
        let own = runtime.clone();
        task.spawn(
            async move { super::session(&own, &connection, ConnectionSide::Dialled, Some(opened)).await },
        );
        let live = async {
            let (session, hub) = session.await.ok()?;
            while !runtime.owner.read_async(move |node| node.engine.is_live(session)).await.ok()? {
                sleep(LIVE_POLL_INTERVAL).await;
            }
            Some((session, hub))
        };
        tokio::select! {
            live = timeout(LIVE_WITHIN, live) => match live {
                Ok(Some((session, hub))) => {
                    Ok(Self { session, hub, address: address.to_owned(), since: Instant::now(), task })
                }
                Ok(None) => Err("the session did not begin".to_owned()),
                Err(_) => Err(format!("no handshake within {} s", LIVE_WITHIN.as_secs())),
            },
            ended = task.join_next() => {
                Err(ended.and_then(Result::ok).unwrap_or_else(|| "the session ended".to_owned()))
            }
        }
    }

    /// Closes the session gracefully, waiting at most [`CLOSE_TIMEOUT`].
    async fn end(&mut self, runtime: &Runtime) {
        let session = self.session;
        // If the node is stopping, it closes its sessions itself.
        let _ = runtime.owner.write_async(move |node| node.end_moved(session)).await;
        let _ = timeout(CLOSE_TIMEOUT, self.task.join_next()).await;
    }
}

impl UplinkCandidates {
    /// Returns addresses in the order in which the edge tries them.
    fn addresses<'a>(&'a self, own: &Author, avoid: Option<&DemotedAddress>) -> Vec<String> {
        let rank_of = |hub: &KnownHub| match self.fallback.iter().position(|region| *region == hub.region) {
            _ if hub.region == self.region => Some(0),
            Some(position) => Some(position + 2),
            None => self.fallback.is_empty().then_some(2),
        };
        let known = |(hub, rank): (&'a KnownHub, usize)| {
            let order = order(own, &hub.name);
            hub.addresses.iter().map(move |address| (rank, order, address))
        };
        let ranked = self.hubs.iter().filter_map(|hub| Some((hub, rank_of(hub)?)));
        let is_known = |address: &String| self.hubs.iter().any(|hub| hub.addresses.contains(address));
        let others = self.joined_by.iter().filter(|address| !is_known(address));
        let others = others.map(|address| (1, [0; 8], address));
        let mut found: Vec<_> = ranked.flat_map(known).chain(others).collect();
        // If the site's regions have no hub at all, any hub is better than none.
        if found.is_empty() {
            found = self.hubs.iter().map(|hub| (hub, 0)).flat_map(known).collect();
        }
        found.sort_by_key(|(rank, order, address)| {
            let ended = avoid.filter(|avoid| avoid.address == **address);
            (ended.is_some_and(|avoid| avoid.everywhere), *rank, ended.is_some(), *order)
        });
        let mut seen = BTreeSet::new();
        found.into_iter().map(|(.., address)| address.clone()).filter(|a| seen.insert(a.clone())).collect()
    }

    /// Returns the addresses of the home region's hubs if `hub` is in another region; otherwise none.
    fn failback_addresses(&self, hub: &Author, own: &Author) -> Vec<String> {
        if self.is_away(hub) { self.at_home(own) } else { vec![] }
    }

    /// Returns the addresses of hubs in the own region.
    fn at_home(&self, own: &Author) -> Vec<String> {
        let mut hubs: Vec<&KnownHub> = self.hubs.iter().filter(|hub| hub.region == self.region).collect();
        hubs.sort_by_key(|hub| order(own, &hub.name));
        hubs.into_iter().flat_map(|hub| hub.addresses.clone()).collect()
    }

    /// Returns whether a hub is known to belong to another region.
    fn is_away(&self, key: &Author) -> bool {
        self.hubs.iter().any(|hub| hub.key == Some(*key) && hub.region != self.region)
    }
}

/// Returns the configured addresses in order, except that one whose last session failed early comes last.
fn ordered_addresses(given: &[String], avoid: Option<&DemotedAddress>) -> Vec<String> {
    let is_last = |address: &String| avoid.is_some_and(|avoid| avoid.everywhere && avoid.address == *address);
    let mut given = given.to_vec();
    given.sort_by_key(is_last);
    given
}

/// Returns the rendezvous hash of this node and a hub, which orders equally suitable hubs differently for each node.
fn order(own: &Author, hub: &str) -> [u8; 8] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&own.0).update(hub.as_bytes());
    let mut first = [0; 8];
    first.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    first
}

impl Runtime {
    /// Returns the addresses for an edge's uplink, best first.
    pub(crate) async fn uplink_addresses(&self, given: &[String]) -> Vec<String> {
        self.uplinks(given, None).await
    }

    async fn uplinks(&self, given: &[String], avoid: Option<&DemotedAddress>) -> Vec<String> {
        if given.is_empty() {
            self.uplink_candidates().await.addresses(&self.identity().author(), avoid)
        } else {
            ordered_addresses(given, avoid)
        }
    }

    /// Returns, in random order, the addresses of hubs with which this node has no session. Empty unless it is
    /// connected to some hub.
    ///
    /// Any `given` addresses are returned unfiltered, because only dialling reveals which hub is behind them.
    async fn cross_check_addresses(&self, given: &[String]) -> Vec<String> {
        let hubs = self.owner.read_async(move |node| {
            let mut hubs = node.hubs_to_dial();
            let known = hubs.len();
            hubs.retain(|hub| !hub.key.is_some_and(|key| node.engine.is_connected(key)));
            (hubs.len() < known).then_some(hubs)
        });
        let Some(hubs) = hubs.await.ok().flatten() else { return vec![] };
        let mut addresses: Vec<String> = if given.is_empty() {
            hubs.into_iter().flat_map(|hub| hub.addresses).collect()
        } else {
            given.to_vec()
        };
        // The order is random, because a fixed choice could always be a compromised hub.
        addresses.sort_by_cached_key(|_| super::random_fraction().to_bits());
        addresses
    }

    async fn has_uplink_elsewhere(&self) -> bool {
        let is_elsewhere =
            self.owner.read_async(|node| node.engine.uplink_elsewhere() && !node.entries.is_replicating());
        is_elsewhere.await.unwrap_or_default()
    }

    /// Reads the known hubs from the fleet's documents and the node's identity. If the store fails, there are
    /// none, and the node stops soon after.
    async fn uplink_candidates(&self) -> UplinkCandidates {
        let identity = self.identity();
        let joined_by = identity.hub_addresses.clone();
        let (NodeRole::Edge { region, .. } | NodeRole::Hub { region, .. }) = &identity.role;
        let region = region.clone();
        let own = self.local().site.clone();
        let map = self.owner.read_async(move |node| {
            let document =
                own.and_then(|(namespace, site)| Document::new(Kind::Site, &namespace, &site).ok());
            let view = document.and_then(|document| node.replica.get(&document).ok().flatten());
            let spec = view.as_ref().and_then(|view| view.resource.get("spec"));
            let declared =
                spec.and_then(|spec| spec.get("region")?.as_str()).filter(|region| !region.is_empty());
            let fallback = spec.and_then(|spec| spec.get("fallbackRegions")?.as_array());
            let fallback = fallback.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned);
            UplinkCandidates {
                region: declared.map_or(region, str::to_owned),
                fallback: fallback.collect(),
                hubs: node.hubs_to_dial(),
                joined_by,
            }
        });
        map.await.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(fallback: &[&str]) -> UplinkCandidates {
        let hub = |name: &str, region: &str| KnownHub {
            name: name.to_owned(),
            region: region.to_owned(),
            key: Some(Author([name.as_bytes()[3]; 32])),
            addresses: vec![name.to_owned()],
            api: String::new(),
        };
        UplinkCandidates {
            hubs: vec![hub("ap-1", "ap"), hub("eu-1", "eu"), hub("eu-2", "eu"), hub("us-1", "us")],
            joined_by: vec!["us-1".to_owned(), "seed".to_owned()],
            region: "eu".to_owned(),
            fallback: fallback.iter().map(|region| (*region).to_owned()).collect(),
        }
    }

    fn sorted_home(addresses: &[String]) -> Vec<&str> {
        let mut home: Vec<&str> = addresses[..2].iter().map(String::as_str).collect();
        home.sort_unstable();
        home
    }

    #[test]
    fn home_comes_first_then_fallback_regions_in_their_order() {
        let own = Author([7; 32]);
        let tried = map(&["us", "ap"]).addresses(&own, None);
        assert_eq!(sorted_home(&tried), ["eu-1", "eu-2"]);
        assert_eq!(tried[2..], ["seed", "us-1", "ap-1"]);
        assert_eq!(map(&["ap"]).addresses(&own, None)[2..], ["seed", "ap-1"], "others are not wanted");
        assert_eq!(map(&[]).addresses(&own, None).len(), 5, "a site that names none takes any");
    }

    #[test]
    fn edges_are_spread_over_the_hubs_of_a_region() {
        let first = |node: u8| map(&[]).addresses(&Author([node; 32]), None)[0].clone();
        let of_first = (0..200).filter(|node| first(*node) == "eu-1").count();
        assert!((60..140).contains(&of_first), "{of_first} of 200");
    }

    #[test]
    fn a_hub_that_has_just_failed_is_tried_later() {
        let own = Author([7; 32]);
        let first = map(&["us"]).addresses(&own, None)[0].clone();
        let avoid = |everywhere| DemotedAddress { address: first.clone(), everywhere };
        let tried = map(&["us"]).addresses(&own, Some(&avoid(false)));
        assert_eq!(tried[1], first, "after its neighbour, before other regions: {tried:?}");
        let tried = map(&["us"]).addresses(&own, Some(&avoid(true)));
        assert_eq!(tried.last(), Some(&first), "a hub that takes no session to the end is tried last");
        let given = ["b", "a", "c"].map(str::to_owned);
        let avoid = |everywhere| DemotedAddress { address: "b".to_owned(), everywhere };
        assert_eq!(ordered_addresses(&given, Some(&avoid(false))), given);
        assert_eq!(ordered_addresses(&given, Some(&avoid(true))), ["a", "c", "b"]);
    }

    #[test]
    fn a_region_without_hubs_is_served_by_any() {
        let mut map = map(&["sa"]);
        map.joined_by.clear();
        map.region = "af".to_owned();
        assert_eq!(map.addresses(&Author([7; 32]), None).len(), 4);
        assert!(map.is_away(&Author([b'1'; 32])) && map.at_home(&Author([7; 32])).is_empty());
    }
}

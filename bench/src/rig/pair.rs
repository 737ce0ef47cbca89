//! Two replicas with the sync engines of real nodes, connected without a network. Passes frames between them, and
//! counts bytes, message flights and CPU time.

use std::collections::BTreeSet;

use anyhow::ensure;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;
use driftless_core::store::MemoryStore;
use driftless_core::testing;
use driftless_sync::proto::{
    Class, EngineConfig, EngineInput, Interest, Output, PeerInfo, PeerKind, SessionId, SyncEngine,
};

use super::process::thread_cpu_seconds;

/// Indices of the two sides' test keys.
pub(crate) const KEYS: [u16; 2] = [1, 2];
const HUBS: [(&str, u16); 2] = [("hub-1", KEYS[0]), ("hub-2", KEYS[1])];
pub(crate) const NAMESPACE: &str = "default";
pub(crate) const SITE: &str = "store-0001";
const SESSION: SessionId = SessionId(1);
/// Upper bound on message flights, to catch an exchange that does not terminate.
const FLIGHTS_MAX: u32 = 100_000;
/// Virtual time at which all frames are exchanged.
const NOW_MS: u64 = 1;
/// A later virtual time, by which the engines have sent everything that they delay.
const LATER_MS: u64 = NOW_MS + 1_000;

/// Role of the second side of a pair, which dials. The first side is always a hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiallerRole {
    /// An edge of one site.
    Edge,
    /// Another hub.
    Hub,
}

/// Two in-memory replicas to sync: a hub, and an edge or another hub.
pub(crate) struct ReplicaPair {
    pub(crate) replicas: [Replica<MemoryStore>; 2],
    other: DiallerRole,
}

/// Traffic sent and CPU time used by one side of a sync exchange.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct SideStats {
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
    /// Bytes in frames that carry events.
    pub(crate) event_bytes: u64,
    /// CPU seconds of this side, excluding the merging of received events.
    pub(crate) cpu: f64,
    /// Number of flights, by either side, before this side first sent events.
    pub(crate) flights_before_events: Option<u32>,
}

/// Statistics of one completed sync exchange between a pair of replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct ExchangeStats {
    /// Statistics of the first and the second side.
    pub(crate) sides: [SideStats; 2],
    /// Total number of one-way message flights.
    pub(crate) flights: u32,
}

impl ExchangeStats {
    /// Returns the number of flights before every side that has events starts sending them, or all flights if no events
    /// were sent.
    pub(crate) fn flights_before_events(&self) -> u32 {
        let before = self.sides.iter().filter_map(|stats| stats.flights_before_events).max();
        before.unwrap_or(self.flights)
    }
}

impl ReplicaPair {
    /// Creates a hub and a second side, both enrolled and with no events of their own.
    pub(crate) fn enrolled(other: DiallerRole) -> Self {
        let enrolled = match other {
            DiallerRole::Edge => testing::enrolled(&HUBS[..1], &[(NAMESPACE, SITE, KEYS[1])]),
            DiallerRole::Hub => testing::enrolled(&HUBS, &[]),
        };
        Self::from_enrolment(&enrolled, other)
    }

    /// Creates two hubs with no events of their own, and `others` further enrolled hubs to write with.
    pub(crate) fn with_writers(others: u16) -> (Self, Vec<Replica<MemoryStore>>) {
        let keys = KEYS[1] + 1..=KEYS[1] + others;
        let names: Vec<String> = keys.clone().map(|key| format!("hub-{key}")).collect();
        let others = names.iter().map(String::as_str).zip(keys.clone());
        let enrolled = testing::enrolled(&HUBS.into_iter().chain(others).collect::<Vec<_>>(), &[]);
        let writers = keys.map(|key| opened(&enrolled, key)).collect();
        (Self::from_enrolment(&enrolled, DiallerRole::Hub), writers)
    }

    /// Creates two hubs of a fleet with `sites` sites, each of which is a scope.
    pub(crate) fn hubs_of(sites: usize) -> Self {
        let names: Vec<String> = (0..sites).map(crate::rig::fleet::site).collect();
        let members: Vec<_> =
            names.iter().zip(KEYS[1] + 1..).map(|(site, key)| (NAMESPACE, site.as_str(), key)).collect();
        Self::from_enrolment(&testing::enrolled(&HUBS, &members), DiallerRole::Hub)
    }

    fn from_enrolment(enrolled: &Replica<MemoryStore>, other: DiallerRole) -> Self {
        Self { replicas: KEYS.map(|key| opened(enrolled, key)), other }
    }

    /// Copies all events between the two sides directly, bypassing the sync protocol.
    pub(crate) fn copy_events(&mut self) {
        let [first, second] = &mut self.replicas;
        testing::carry(first, second);
        testing::carry(second, first);
    }

    /// Connects the two sides, and passes frames until both are in sync and have nothing more to send.
    pub(crate) fn exchange(&mut self) -> anyhow::Result<ExchangeStats> {
        let kinds = [PeerKind::Hub { name: "hub-1".to_owned(), region: "eu".to_owned() }, self.other.kind()];
        let interests = [Interest::All, self.other.interest()];
        let info = |side: usize, dialled| PeerInfo {
            key: testing::author(KEYS[side]),
            kind: kinds[side].clone(),
            dialled,
        };
        let mut engines =
            [0, 1].map(|side| SyncEngine::new(EngineConfig::new(info(side, false), interests[side].clone())));
        let mut exchange = ExchangeStats::default();
        let mut outs = [vec![], vec![]];
        // The second side dials.
        for (side, dialled) in [(0, false), (1, true)] {
            let input = EngineInput::Connected { session: SESSION, peer: info(1 - side, dialled) };
            let cpu = thread_cpu_seconds();
            engines[side].handle(NOW_MS, input, &mut self.replicas[side], &mut outs[side])?;
            exchange.sides[side].cpu += thread_cpu_seconds() - cpu;
        }
        let in_sync = |engine: &SyncEngine| engine.peers().iter().all(|peer| peer.lag_events == 0);
        let mut flights = 0;
        let mut side = 1;
        loop {
            if outs.iter().all(Vec::is_empty) {
                if engines.iter().all(in_sync) {
                    break;
                }
                // Hubs delay some data for each other. A later tick makes them send it.
                for side in [0, 1] {
                    engines[side].handle(
                        LATER_MS,
                        EngineInput::Tick,
                        &mut self.replicas[side],
                        &mut outs[side],
                    )?;
                }
                ensure!(
                    outs.iter().any(|out| !out.is_empty()),
                    "the engines are not in sync but have nothing to send"
                );
            }
            ensure!(flights < FLIGHTS_MAX, "the exchange did not terminate");
            let sent = std::mem::take(&mut outs[side]);
            if !sent.is_empty() {
                let other = 1 - side;
                let stats = &mut exchange.sides;
                let carrying = ReceivingSide {
                    engine: &mut engines[other],
                    replica: &mut self.replicas[other],
                    out: &mut outs[other],
                };
                carrying.receive(sent, side, flights, stats)?;
                flights += 1;
            }
            side = 1 - side;
        }
        exchange.flights = flights;
        let [first, second] = &self.replicas;
        let shared = first.scopes().filter(|scope| interests[1].contains(scope));
        for scope in shared {
            ensure!(first.vector(scope) == second.vector(scope), "{scope} differs between the two sides");
        }
        Ok(exchange)
    }
}

fn opened(enrolled: &Replica<MemoryStore>, key: u16) -> Replica<MemoryStore> {
    let mut replica = testing::open(MemoryStore::new(), key, 1);
    testing::carry(enrolled, &mut replica);
    replica
}

/// The engine, replica and output queue of the side that receives a flight of frames.
struct ReceivingSide<'a> {
    engine: &'a mut SyncEngine,
    replica: &'a mut Replica<MemoryStore>,
    out: &'a mut Vec<Output>,
}

impl ReceivingSide<'_> {
    fn receive(
        self,
        sent: Vec<Output>,
        from: usize,
        turn: u32,
        stats: &mut [SideStats; 2],
    ) -> anyhow::Result<()> {
        for output in sent {
            let Output::Send { bytes, class, .. } = output else {
                anyhow::bail!("an exchange between honest sides goes on: {output:?}")
            };
            let events = class != Class::Control;
            let length = bytes.len() as u64;
            let speaker = &mut stats[from];
            speaker.frames += 1;
            speaker.bytes += length;
            if events {
                speaker.event_bytes += length;
                speaker.flights_before_events.get_or_insert(turn);
            }
            let cpu = thread_cpu_seconds();
            self.engine.handle(
                NOW_MS,
                EngineInput::Frame { session: SESSION, bytes },
                self.replica,
                self.out,
            )?;
            if !events {
                stats[1 - from].cpu += thread_cpu_seconds() - cpu;
            }
        }
        if self.engine.wants_commit() {
            let changed = self.replica.commit()?.scopes.into_iter().collect();
            self.engine.handle(NOW_MS, EngineInput::Committed { changed }, self.replica, self.out)?;
        }
        if self.engine.next_timeout().is_some_and(|at| at <= NOW_MS) {
            self.engine.handle(NOW_MS, EngineInput::Tick, self.replica, self.out)?;
        }
        Ok(())
    }
}

impl DiallerRole {
    fn kind(self) -> PeerKind {
        match self {
            Self::Edge => PeerKind::Site {
                namespace: NAMESPACE.to_owned(),
                site: SITE.to_owned(),
                node: "n1".to_owned(),
            },
            Self::Hub => PeerKind::Hub { name: "hub-2".to_owned(), region: "us".to_owned() },
        }
    }

    fn interest(self) -> Interest {
        let namespace = NAMESPACE.to_owned();
        let site = SITE.to_owned();
        match self {
            Self::Edge => Interest::Scopes(BTreeSet::from([
                Scope::fleet(),
                Scope::profiles(&namespace),
                Scope::site(&namespace, &site),
            ])),
            Self::Hub => Interest::All,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rig::workload;

    #[test]
    fn exchange_transfers_and_counts_missing_events() {
        for other in [DiallerRole::Edge, DiallerRole::Hub] {
            let mut pair = ReplicaPair::enrolled(other);
            for profile in 0..20 {
                pair.replicas[0].write(workload::make(profile)).expect("a hub writes profiles");
            }
            pair.replicas[0].commit().expect("memory does not fail");
            let exchange = pair.exchange().expect("an exchange");
            let [hub, other] = exchange.sides;
            assert!(hub.event_bytes > 0 && hub.event_bytes < hub.bytes, "{exchange:?}");
            assert!(other.event_bytes == 0 && other.bytes > 0, "only the hub had something: {exchange:?}");
            assert!(exchange.flights_before_events() < exchange.flights, "{exchange:?}");
        }
    }

    #[test]
    fn replicas_in_sync_send_no_events() {
        let mut pair = ReplicaPair::enrolled(DiallerRole::Edge);
        pair.replicas[0].write(workload::make(1)).expect("a hub writes profiles");
        pair.replicas[0].commit().expect("memory does not fail");
        pair.copy_events();
        let exchange = pair.exchange().expect("an exchange");
        assert!(
            exchange.sides.iter().all(|stats| stats.event_bytes == 0 && stats.frames > 0),
            "{exchange:?}"
        );
        assert_eq!(exchange.flights_before_events(), exchange.flights);
    }
}

//! Model-based test of what the nodes of a small fleet report about each other under random faults.
//!
//! Nodes are killed, stopped and restarted, links are cut and healed, a data directory is copied, and every node
//! writes. The model tracks which nodes run and what each disk stores. It checks `peers`, the lag and the conditions
//! against these rules:
//!
//! - A duplicate key is reported exactly while two running nodes share it.
//! - A peer reported as missing no events misses none, whether or not it is connected.
//! - After a quiet period, all nodes are connected, have converged, and report no condition.
//!
//! Peers keep a dead node's sessions until their transport times out, or until the node restarts and resets them.

use std::collections::BTreeSet;

use driftless_core::ids::Author;
use driftless_core::testing::random::{Random, seeds};

use super::*;
use crate::proto::PeerKind;

/// Range of the transport's idle timeout, after which it closes the session of a silent peer.
const IDLE_TIMEOUT_MS: std::ops::Range<u64> = 10_000..12_500;
/// Maximum time until a peer notices that a node has restarted: one ping interval.
const RESET_MS: u64 = 5_000;
/// Step by which simulated time advances, in milliseconds.
const STEP_MS: u64 = 1_000;
/// Maximum time for a fleet without faults to converge and clear its conditions, in milliseconds.
const RECOVERY_MS: u64 = 35_000;
const CASES: u64 = 20;

const HUBS: [(&str, u16); 3] = [("hub-eu", HUB_EU), ("hub-us", HUB_US), ("hub-ap", 3)];
const SITES: [(&str, u16); 2] = [("store-1", STORE_1), ("store-2", STORE_2)];

#[test]
fn peer_status_matches_the_model_under_random_faults() {
    for seed in seeds(CASES) {
        let lived = std::panic::catch_unwind(|| run_seed(seed));
        if let Err(panic) = lived {
            eprintln!("repeat it with DRIFTLESS_SEED={seed} DRIFTLESS_CASES=1");
            std::panic::resume_unwind(panic);
        }
    }
}

/// In this seed the hub is partitioned, a site that it does not know yet dials it, and the hub writes.
#[test]
fn first_write_counts_as_lag_of_a_disconnected_hub() {
    run_seed(500_430);
}

/// In this seed the other hub is killed, restarts and stops, while the session of its killed process is still open.
#[test]
fn stale_session_does_not_hide_writes_from_the_lag() {
    run_seed(701_341);
}

/// An operator cuts a hub off before the first handshake, and the next input is a commit.
#[test]
fn hub_without_a_handshake_lags_by_all_events() {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    world.write(eu, Kind::Profile, "base", 1);
    let kind = PeerKind::Hub { name: "hub-us".into(), region: "us".into() };
    let peer = PeerInfo { key: testing::author(HUB_US), kind, dialled: false };
    world.input(eu, EngineInput::Connected { session: SessionId(900), peer });
    world.nodes[eu].engine.cut(CutTarget::All, None, &mut vec![]);
    world.write(eu, Kind::Profile, "base", 2);
    let held = &world.nodes[eu].replica;
    let events: u64 = held.scopes().map(|scope| held.vector(scope).events()).sum();
    assert_eq!(world.nodes[eu].engine.peers()[0].lag_events, events);
}

fn run_seed(seed: u64) {
    let mut fleet = FleetModel::new(Random::new(seed));
    for _ in 0..fleet.random.within(5..25) {
        fleet.random_action();
        // Some faults follow each other before any node has detected the first.
        let ms = if fleet.random.chance(400) { 3_000 } else { 20_000 };
        fleet.pass_up_to(ms);
    }
    // Heal all faults. The node with the copied data directory, if any, keeps running.
    fleet.heal();
    fleet.pass(RECOVERY_MS);
    fleet.reports_every_copy();
    fleet.end_copy();
    fleet.pass(RECOVERY_MS);
    fleet.assert_healthy();
}

/// The model's state for one node.
struct ModelNode {
    name: &'static str,
    key: u16,
    runs: bool,
    /// Time at which the node was last stopped or killed.
    died_ms: u64,
    is_copy: bool,
}

/// A half-open session, whose remote node is dead.
struct HalfOpenSession {
    node: usize,
    session: SessionId,
    /// Index of the dead node.
    peer: usize,
    heard_ms: u64,
    given_up_ms: u64,
}

struct FleetModel {
    table: TestNetwork,
    machines: Vec<ModelNode>,
    hubs: usize,
    dangling: Vec<HalfOpenSession>,
    boots: u64,
    /// Whether the node with the copied data directory has ever run.
    has_copy: bool,
    random: Random,
}

impl FleetModel {
    fn new(mut random: Random) -> Self {
        let mut table = TestNetwork::new();
        let hubs = random.within(2..4) as usize;
        let mut machines = vec![];
        let machine =
            |(name, key), is_copy: bool| ModelNode { name, key, runs: !is_copy, died_ms: 0, is_copy };
        for hub in &HUBS[..hubs] {
            table.hub(hub.0, hub.1, 1);
            machines.push(machine(*hub, false));
        }
        for (site, is_copy) in SITES.map(|site| (site, false)).into_iter().chain([(SITES[0], true)]) {
            table.edge(site.0, site.1, 1);
            machines.push(machine(site, is_copy));
        }
        let mut fleet = Self { table, machines, hubs, dangling: vec![], boots: 1, has_copy: false, random };
        fleet.pass(STEP_MS * 3);
        fleet
    }

    fn random_action(&mut self) {
        let node = self.random.below(self.machines.len() as u64) as usize;
        match (self.random.below(10), self.machines[node].runs) {
            (0..3, true) => self.write(node),
            (3..5, true) => self.kill(node),
            (5, true) => self.stop(node),
            (6, true) => self.cut(node),
            (7, true) => {
                self.table.nodes[node].engine.heal(&CutTarget::All);
            }
            (_, false) => self.start(node),
            (_, true) => {
                // Some writes reach the peers, and others are lost with the node.
                self.write(node);
                let steps = self.random.below(12);
                let _ = (0..steps).all(|_| self.table.step());
                self.kill(node);
            }
        }
        self.assert_reports_match();
    }

    fn write(&mut self, node: usize) {
        let name = self.machines[node].name;
        let value = self.random.below(1_000);
        match node < self.hubs {
            true if self.random.chance(500) => self.table.write(node, Kind::Profile, "base", value),
            true => self.table.write(node, Kind::Override, &format!("{}.ops", SITES[0].0), value),
            // A site's node writes only after it has received its enrolment.
            false if self.table.nodes[node].replica.scopes().count() < 2 => {}
            false => self.table.write(node, Kind::Machine, &format!("{name}.m1"), value),
        }
    }

    fn stop(&mut self, node: usize) {
        let mut outputs = vec![];
        self.table.nodes[node].engine.stop(&mut outputs);
        self.table.route_outputs(node, outputs);
        self.table.run();
        self.kill(node);
    }

    /// Kills a node without notifying its peers.
    fn kill(&mut self, node: usize) {
        let now = self.table.now;
        let ends: Vec<_> = self.table.links.iter().filter(|((at, _), _)| *at == node).collect();
        let ends: Vec<_> = ends.into_iter().map(|(own, theirs)| (*own, *theirs)).collect();
        for (own, (peer, session)) in ends {
            self.table.links.remove(&own);
            self.table.links.remove(&(peer, session));
            let given_up_ms = now + self.random.within(IDLE_TIMEOUT_MS);
            self.dangling.push(HalfOpenSession {
                node: peer,
                session,
                peer: node,
                heard_ms: now,
                given_up_ms,
            });
        }
        self.dangling.retain(|dangling| dangling.node != node);
        self.table.waiting.retain(|(to, _)| *to != node);
        self.machines[node].runs = false;
        self.machines[node].died_ms = now;
        self.replace(node, node);
    }

    /// Starts a node from its own disk. The copy first starts from the current disk of the site's first node.
    fn start(&mut self, node: usize) {
        let disk = if self.machines[node].is_copy && !self.has_copy { self.hubs } else { node };
        self.replace(node, disk);
        self.machines[node].runs = true;
        self.has_copy |= self.machines[node].is_copy;
        // Peers of the node's previous process detect the restart with their next ping.
        for dangling in self.dangling.iter_mut().filter(|dangling| dangling.peer == node) {
            let noticed_ms = self.table.now + self.random.below(RESET_MS);
            dangling.given_up_ms = dangling.given_up_ms.min(noticed_ms);
        }
    }

    fn replace(&mut self, node: usize, disk: usize) {
        self.boots += 1;
        let disk = self.table.nodes[disk].replica.store().fork();
        let seat = &self.table.nodes[node];
        let interest = seat.engine.node.config.interest.clone();
        self.table.nodes[node] = NetworkNode::new(seat.kind.clone(), seat.key, self.boots, disk, interest);
    }

    fn cut(&mut self, node: usize) {
        let peer = self.random.pick(&self.machines).map(|machine| machine.name.to_owned());
        let target = peer.filter(|_| self.random.chance(500)).map_or(CutTarget::All, CutTarget::Named);
        let until_ms = self.random.chance(500).then(|| self.table.now + self.random.below(30_000));
        let mut outputs = vec![];
        self.table.nodes[node].engine.cut(target, until_ms, &mut outputs);
        self.table.route_outputs(node, outputs);
        self.table.run();
    }

    fn pass_up_to(&mut self, ms: u64) {
        let ms = self.random.below(ms);
        self.pass(ms);
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(STEP_MS) {
            self.table.now += STEP_MS;
            self.expire_sessions();
            for node in 0..self.machines.len() {
                if self.machines[node].runs {
                    self.table.input(node, EngineInput::Tick);
                    self.table.run();
                    self.dial(node);
                }
            }
        }
        self.assert_reports_match();
    }

    /// Simulates the transport by closing half-open sessions that have timed out or been reset.
    fn expire_sessions(&mut self) {
        let now = self.table.now;
        let (ended, dangling) =
            std::mem::take(&mut self.dangling).into_iter().partition(|dangling| dangling.given_up_ms <= now);
        self.dangling = dangling;
        for HalfOpenSession { node, session, heard_ms, .. } in ended {
            let silent_ms = now - heard_ms;
            self.table.input(node, EngineInput::Closed { session, reason: "lost".into(), silent_ms });
        }
        self.table.run();
    }

    /// Dials as the daemon does: an edge keeps a session with one hub, and a hub with every other hub.
    fn dial(&mut self, node: usize) {
        let is_edge = node >= self.hubs;
        if is_edge && self.table.nodes[node].engine.site_has_uplink() {
            return;
        }
        let mut hubs: Vec<usize> =
            (0..self.hubs).filter(|hub| *hub != node && self.machines[*hub].runs).collect();
        if is_edge && self.random.chance(500) {
            hubs.reverse();
        }
        for hub in hubs {
            let seat = &self.table.nodes[node];
            let is_needless = seat.engine.is_connected(testing::author(self.machines[hub].key))
                || seat.engine.is_cut(&self.table.nodes[hub].kind);
            if !is_needless {
                self.table.connect(node, hub);
            }
            if is_edge && self.table.nodes[node].engine.site_has_uplink() {
                return;
            }
        }
    }
}

/// Assertions against the model.
impl FleetModel {
    /// Asserts that the current reports of every running node agree with the model.
    fn assert_reports_match(&self) {
        for node in (0..self.machines.len()).filter(|node| self.machines[*node].runs) {
            for key in self.reported(node) {
                assert!(self.was_duplicated(key), "{} takes a restart for a copy", self.machines[node].name);
            }
            for status in self.table.nodes[node].engine.peers() {
                let says_all = status.lag_events == 0
                    && matches!(status.state, PeerState::InSync | PeerState::Gone { .. });
                let lacks = self.least_missing(node, status.peer.key);
                assert!(
                    !says_all || lacks == 0,
                    "{} says that {} misses nothing ({:?}), and it misses {lacks} events",
                    self.machines[node].name,
                    status.peer.kind,
                    status.state,
                );
            }
        }
    }

    /// Returns the keys that a node reports as duplicates. Only a node that shares a copied data directory may also
    /// report that peers have events of its own that it lacks, because its twin wrote them.
    fn reported(&self, node: usize) -> Vec<Author> {
        let is_copied = self.has_copy && self.machines[node].key == SITES[0].1;
        let twice =
            self.table.nodes[node].engine.conditions().iter().filter_map(|condition| match condition {
                SyncCondition::SameKeyTwice { key } => Some(*key),
                SyncCondition::OwnHistoryRecovered { .. } if is_copied => None,
                SyncCondition::OwnHistoryRecovered { .. } => {
                    panic!("{} lost nothing", self.machines[node].name)
                }
            });
        twice.collect()
    }

    /// Returns whether two nodes with `key` are running, or were within the transport's idle timeout.
    fn was_duplicated(&self, key: Author) -> bool {
        let lately = |machine: &&ModelNode| {
            machine.runs || machine.died_ms + IDLE_TIMEOUT_MS.end + STEP_MS >= self.table.now
        };
        self.machines.iter().filter(lately).filter(|machine| testing::author(machine.key) == key).count() > 1
    }

    /// Counts the events that `node` stores and that the peer with `key` wants but lacks. If two nodes have that key,
    /// returns the smaller count.
    fn least_missing(&self, node: usize, key: Author) -> u64 {
        let with_key =
            (0..self.machines.len()).filter(|peer| testing::author(self.machines[*peer].key) == key);
        with_key.map(|peer| self.missing(node, peer)).min().unwrap_or_default()
    }

    fn missing(&self, node: usize, peer: usize) -> u64 {
        let own = &self.table.nodes[node];
        let theirs = &self.table.nodes[peer];
        let is_shared = |scope: &&Scope| {
            [own, theirs].iter().all(|seat| seat.engine.node.config.interest.contains(scope))
                && theirs.kind.may_hold(scope)
        };
        let scopes = own.replica.scopes().filter(is_shared);
        scopes.map(|scope| own.replica.vector(scope).missing_in(&theirs.replica.vector(scope))).sum()
    }

    /// Heals every fault except the copied data directory.
    fn heal(&mut self) {
        for node in 0..self.machines.len() {
            if !self.machines[node].runs && !self.machines[node].is_copy {
                self.start(node);
            }
            self.table.nodes[node].engine.heal(&CutTarget::All);
        }
    }

    fn end_copy(&mut self) {
        let copy = self.machines.len() - 1;
        if self.machines[copy].runs {
            self.kill(copy);
        }
    }

    /// Asserts that every hub connected to both copies reports the duplicate key.
    fn reports_every_copy(&self) {
        let copy = self.machines.len() - 1;
        let original = self.hubs;
        for hub in 0..self.hubs {
            let follows =
                |node: usize| self.table.links.iter().any(|((n, _), (h, _))| (*n, *h) == (node, hub));
            let is_reported = !self.reported(hub).is_empty();
            assert_eq!(is_reported, follows(copy) && follows(original), "{}", self.machines[hub].name);
        }
    }

    /// Asserts that all running nodes are connected, have converged and report no condition.
    fn assert_healthy(&self) {
        let live: Vec<usize> = (0..self.machines.len()).filter(|node| self.machines[*node].runs).collect();
        for node in &live {
            let name = self.machines[*node].name;
            let seat = &self.table.nodes[*node];
            assert_eq!(self.reported(*node), [], "{name}");
            assert!(live.iter().all(|peer| self.missing(*node, *peer) == 0), "{name} holds more than others");
            let connected = seat.engine.peers().into_iter().filter(|status| status.session.is_some());
            let connected: BTreeSet<Author> = connected
                .map(|status| {
                    assert_eq!((status.state, status.lag_events), (PeerState::InSync, 0), "{name}");
                    status.peer.key
                })
                .collect();
            let hubs =
                (0..self.hubs).filter(|hub| connected.contains(&testing::author(self.machines[*hub].key)));
            assert_eq!(hubs.count(), if *node < self.hubs { self.hubs - 1 } else { 1 }, "{name}");
        }
    }
}

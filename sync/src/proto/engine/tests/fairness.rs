//! Tests that a slow, stuck or hostile peer does not affect the sessions of other peers.

use std::collections::BTreeMap;

use super::star::{HUB, SentFrame, Star};
use super::*;

const EDGES: usize = 8;
/// Index of the misbehaving edge.
const FAULTY_EDGE: usize = 5;
const FAST: u64 = 1_000_000;

/// Behaviour of the misbehaving edge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Misbehaviour {
    Absent,
    Honest,
    /// Receives frames and never acknowledges them.
    Stuck,
    /// Receives at 100 bytes per second.
    Slow,
    /// Requests retransmission repeatedly, sends invalid frames, and reconnects.
    Hostile,
}

/// Runs a write-heavy workload at the hub. Returns the frames that it sent to each well-behaved edge, with their times,
/// and the network.
fn busy(odd: Misbehaviour) -> (BTreeMap<usize, Vec<SentFrame>>, Star) {
    let mut star = Star::new(EDGES, edge_interest, EngineLimits::default());
    star.write(HUB, &corpus::profiles()[..50], 1);
    for edge in 1..=EDGES {
        match odd {
            Misbehaviour::Absent if edge == FAULTY_EDGE => {}
            Misbehaviour::Slow if edge == FAULTY_EDGE => star.connect(edge, 100, 50),
            _ => star.connect(edge, FAST, 10 + edge as u64),
        }
        star.seats[edge].commits = odd != Misbehaviour::Stuck || edge != FAULTY_EDGE;
    }
    for round in 0..40 {
        star.write(HUB, &corpus::profiles()[50 + round * 10..][..10], 1);
        for _ in 0..10 {
            star.pass(10);
            if odd == Misbehaviour::Hostile {
                run_hostile_round(&mut star, round);
            }
        }
    }
    star.pass(5_000);
    let mut others: BTreeMap<usize, Vec<SentFrame>> = BTreeMap::new();
    for sent in star.sent.iter().filter(|sent| sent.from == HUB && sent.to != FAULTY_EDGE) {
        others.entry(sent.to).or_default().push(sent.clone());
    }
    (others, star)
}

/// Runs one round of the hostile edge, which completes a normal handshake, requests and acknowledges the profiles
/// repeatedly, violates the protocol, and reconnects.
fn run_hostile_round(star: &mut Star, round: usize) {
    match round % 8 {
        0 => {
            star.muted.remove(&FAULTY_EDGE);
            if star.session(FAULTY_EDGE).is_none() {
                star.connect(FAULTY_EDGE, FAST, 10);
            }
        }
        7 => star.forge(FAULTY_EDGE, &Frame::Ack { through: u64::MAX / 2, incomplete: vec![] }),
        _ => {
            star.muted.insert(FAULTY_EDGE);
            let scope: Scope = "profiles/acme".parse().unwrap();
            star.forge(
                FAULTY_EDGE,
                &Frame::Vector { scope, vector: VersionVector::default(), ask: VectorRequest::Restart },
            );
            let through = star.session(FAULTY_EDGE).map_or(0, |session| session.next_sent - 1);
            star.forge(FAULTY_EDGE, &Frame::Ack { through, incomplete: vec![] });
        }
    }
}

#[test]
#[ignore = "second tier: large"]
fn slow_stuck_or_hostile_peer_does_not_affect_other_peers() {
    let (calm, star) = busy(Misbehaviour::Absent);
    for edge in (1..=EDGES).filter(|edge| *edge != FAULTY_EDGE) {
        assert!(star.is_complete(edge, |_| true), "edge {edge}");
    }
    let frames = calm.values().map(|sent| sent.iter().filter(|sent| sent.is_events).count());
    assert!(frames.clone().count() == EDGES - 1 && frames.min() > Some(100), "the others are kept busy");
    for odd in [Misbehaviour::Honest, Misbehaviour::Stuck, Misbehaviour::Slow, Misbehaviour::Hostile] {
        let (others, star) = busy(odd);
        for (edge, without) in &calm {
            assert_eq!(&others[edge], without, "{odd:?}");
        }
        let limits = EngineLimits::default();
        if let Some(session) = star.session(FAULTY_EDGE).filter(|_| odd != Misbehaviour::Honest) {
            assert!(
                session.queue.in_flight_bytes() <= limits.window_bytes * 2,
                "{odd:?}: {}",
                session.queue.in_flight_bytes()
            );
            assert!(session.queue.pending().len() <= 3, "a peer that lags is a cursor for each scope");
        }
        if odd == Misbehaviour::Hostile {
            let bytes = |to| star.sent.iter().filter(|s| s.to == to).map(|s| s.bytes).sum::<usize>();
            assert!(
                bytes(FAULTY_EDGE) > 4 * bytes(FAULTY_EDGE + 1),
                "it gets what it asks for, {} bytes",
                bytes(FAULTY_EDGE)
            );
        }
        let violations = star.seats[HUB].engine.counters().violations;
        assert_eq!(violations > 0, odd == Misbehaviour::Hostile, "{odd:?}: {violations}");
    }
}

#[test]
fn a_stuck_peer_has_few_bytes_in_flight() {
    let (_, star) = busy(Misbehaviour::Stuck);
    let session = star.session(FAULTY_EDGE).unwrap();
    let limits = EngineLimits::default();
    assert!(
        session.queue.in_flight_bytes() <= limits.window_bytes_first * 2,
        "{}",
        session.queue.in_flight_bytes()
    );
    assert!(session.queue.in_flight().len() <= limits.window_frames);
    let profiles: Scope = "profiles/acme".parse().unwrap();
    assert!(session.queue.pending().contains_key(&profiles), "the rest waits in the log");
}

//! Tests of a server with unauthenticated clients, on loopback.
#![allow(clippy::unwrap_used)]

use tokio::sync::oneshot::error::TryRecvError;

use super::*;

#[test]
fn a_member_synchronises_while_unauthenticated_clients_hold_connections() {
    let dir = tempfile::tempdir().unwrap();
    let shop = Store::open(dir.path().join("shop")).unwrap();
    let copy = shop.replica(dir.path().join("copy")).unwrap();
    shop.put("tills/17", &2, "opening day").unwrap();
    let server = shop.serve("127.0.0.1:0").unwrap();
    let clients = QuicRuntime::start("127.0.0.1:0", EndpointConfig::default(), None).unwrap();
    let connect = || clients.handle().block_on(dial(&clients.endpoint, server.address()));
    let mut idle: Vec<_> = (0..CONNECTIONS_MAX + 20).map(|_| connect().unwrap()).collect();
    // Some of them begin a handshake, and never finish it.
    for (_, (_, writer)) in idle.iter_mut().rev().take(20) {
        clients.handle().block_on(writer.write_all(b"driftless")).unwrap();
    }

    let _link = copy.connect(server.address()).unwrap();
    let has_arrived = (0..3_000).any(|_| {
        thread::park_timeout(Duration::from_millis(10));
        copy.get::<u32>("tills/17").unwrap() == Some(2)
    });
    assert!(has_arrived);
    // The member did not have to wait until the idle connections timed out.
    let closed = clients.handle().block_on(idle[0].0.closed());
    assert!(closed.to_string().contains("too many unauthenticated"), "{closed}");
}

#[test]
fn a_flood_from_one_network_evicts_only_its_own_connections() {
    let mut pending = PendingConnections::default();
    let mut member = pending.add("192.0.2.1:7000".parse().unwrap());
    let mut flood: Vec<_> =
        (0..1_000).map(|host| pending.add(format!("[2001:db8::{host:x}]:7000").parse().unwrap())).collect();
    assert_eq!(member.try_recv(), Err(TryRecvError::Empty));
    let kept: Vec<usize> =
        (0..flood.len()).filter(|at| flood[*at].try_recv() == Err(TryRecvError::Empty)).collect();
    assert_eq!(kept, Vec::from_iter(745..1_000));
    assert!(pending.needs_validation());
    drop(flood);
    assert!(!pending.needs_validation());
}

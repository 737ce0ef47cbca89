//! Delivery status of events, for an engine's own peers and by queries to other hubs.

use driftless_core::ids::Author;

use super::*;
use crate::proto::frame::query::RESPONSE_ENTRIES_MAX;
use crate::proto::session::queries::{OPEN_QUERIES_MAX, QUERIES_PER_MINUTE};
use crate::proto::{EventLocator, PeerDelivery, PeerKind, PropagationQuery, PropagationResponse};

/// Returns two connected hubs with one edge each.
fn fleet() -> (TestNetwork, [usize; 4]) {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    let one = world.edge("store-1", STORE_1, 1);
    let two = world.edge("store-2", STORE_2, 1);
    world.connect(eu, us);
    world.connect(one, eu);
    world.connect(two, us);
    (world, [eu, us, one, two])
}

fn last(world: &TestNetwork, author: usize, scope: &str) -> EventLocator {
    let (scope, chain): (Scope, _) = (scope.parse().unwrap(), world.chain(author));
    let seq = world.nodes[author].replica.vector(&scope).seq(&chain);
    EventLocator { scope, chain, seq }
}

fn ask(world: &mut TestNetwork, asker: usize, asked: usize, question: PropagationQuery) -> Option<u64> {
    let session = world.session(asker, asked);
    let mut outputs = vec![];
    let number = world.nodes[asker].engine.inquire(session, question, &mut outputs);
    world.route_outputs(asker, outputs);
    number
}

fn deliveries(
    world: &mut TestNetwork,
    asker: usize,
    asked: usize,
    question: PropagationQuery,
) -> Vec<PeerDelivery> {
    ask(world, asker, asked, question).unwrap();
    world.run();
    match world.answers.pop() {
        Some((_, PropagationResponse::Deliveries { peers, more: false })) => peers,
        other => panic!("{other:?}"),
    }
}

fn about(place: &EventLocator, site: &str) -> PropagationQuery {
    let site = Some(("acme".to_owned(), site.to_owned()));
    PropagationQuery::Deliveries { place: place.clone(), site, after: Author::default() }
}

#[test]
fn hub_reports_delivery_status_of_its_own_sites() {
    let (mut world, [eu, us, _, two]) = fleet();
    world.write(eu, Kind::Profile, "base", 1);
    world.run();
    let place = last(&world, eu, "profiles/acme");
    let said = deliveries(&mut world, eu, us, about(&place, "store-2"));
    assert_eq!((said.len(), &said[0].peer, &said[0].delivery), (1, &kind_of("store-2"), &Delivery::Durable));
    assert!(said[0].connected);
    assert_eq!(deliveries(&mut world, eu, us, about(&place, "store-1")), [], "another hub's site");
    world.disconnect(two, us, "idle timeout");
    world.write(eu, Kind::Profile, "base", 2);
    world.advance_time(3_000);
    let place = last(&world, eu, "profiles/acme");
    let said = deliveries(&mut world, eu, us, about(&place, "store-2"));
    let expected = Delivery::NotConnected { for_ms: 3_000, reason: "idle timeout".into() };
    assert_eq!((said[0].connected, &said[0].delivery), (false, &expected));
}

#[test]
fn hub_without_the_event_reports_not_here_for_its_sites() {
    let (mut world, [eu, us, ..]) = fleet();
    world.write(eu, Kind::Profile, "base", 1);
    let place = last(&world, eu, "profiles/acme");
    // The query overtakes the event only because this hub's commits are disabled.
    world.nodes[us].commits = false;
    let said = deliveries(&mut world, eu, us, about(&place, "store-2"));
    assert_eq!(said[0].delivery, Delivery::NotHere);
    let eu_seat = &world.nodes[eu];
    let us_key = testing::author(HUB_US);
    let hubs = eu_seat.engine.deliveries(&place, PeerKind::is_hub, true, &eu_seat.replica).unwrap();
    assert_eq!((hubs[0].key, &hubs[0].delivery), (us_key, &Delivery::InFlight));
}

#[test]
fn events_behind_a_window_are_counted_with_their_bytes() {
    let (mut world, [eu, _, one, _]) = fleet();
    world.nodes[eu].engine.node.config.limits.window_frames = 1;
    world.nodes[one].commits = false;
    for value in 0..10 {
        world.write(eu, Kind::Profile, "base", value);
    }
    world.run();
    let seat = &world.nodes[eu];
    let place = EventLocator { seq: 6, ..last(&world, eu, "profiles/acme") };
    let which = |peer: &PeerKind| *peer == kind_of("store-1");
    let said = seat.engine.deliveries(&place, which, true, &seat.replica).unwrap();
    let Delivery::Waiting { events, bytes: Some(bytes) } = said[0].delivery else { panic!("{said:?}") };
    assert_eq!(events, 6, "five before it, and it");
    let backlog = seat.engine.backlog(testing::author(STORE_1), &seat.replica).unwrap();
    assert_eq!((backlog.events, backlog.more), (10, false));
    assert!(bytes > 0 && bytes < backlog.bytes, "{bytes} of {}", backlog.bytes);
    assert_eq!(backlog.oldest_ms, Some(1_700_000_000_000));
    world.nodes[one].commits = true;
    world.commit(one);
    world.run();
    let seat = &world.nodes[eu];
    let backlog = seat.engine.backlog(testing::author(STORE_1), &seat.replica).unwrap();
    assert_eq!(backlog, crate::proto::Backlog::default());
}

#[test]
fn reach_query_reports_interest_and_acknowledgement_per_site() {
    let (mut world, [eu, us, one, two]) = fleet();
    world.write(eu, Kind::Profile, "base", 1);
    world.write(eu, Kind::Override, "store-2.ops", 1);
    world.write(eu, Kind::App, "pos", 1);
    world.advance_time(2_000);
    let places: Vec<EventLocator> = ["profiles/acme", "sites/acme/store-2", "catalog/acme/pos"]
        .map(|scope| last(&world, eu, scope))
        .into();
    let told = |world: &mut TestNetwork| {
        let question = PropagationQuery::Reach { places: places.clone(), after: Default::default() };
        ask(world, eu, us, question).unwrap();
        world.run();
        match world.answers.pop() {
            Some((_, PropagationResponse::Reach { sites, .. })) => sites,
            other => panic!("{other:?}"),
        }
    };
    let sites = told(&mut world);
    assert_eq!(sites.len(), 1);
    let bits = |bits: crate::proto::EventBits| [bits.get(0), bits.get(1), bits.get(2)];
    assert_eq!(bits(sites[0].wants), [true, true, false], "no profile names the app");
    assert_eq!(bits(sites[0].holds), [true, true, false]);
    world.disconnect(two, us, "gone");
    let sites = told(&mut world);
    assert!(!sites[0].connected && bits(sites[0].holds) == [true, true, false], "it still has its events");
    let own = PropagationQuery::Reach { places: places.clone(), after: Default::default() };
    let seat = &world.nodes[eu];
    let PropagationResponse::Reach { sites, more } = seat.engine.answer(&own, &seat.replica).unwrap() else {
        panic!()
    };
    assert_eq!((bits(sites[0].wants), bits(sites[0].holds)), ([true, false, false], [true, false, false]));
    assert!(!more && world.is_connected(eu, one));
}

#[test]
fn stale_session_does_not_mask_a_reconnected_node() {
    let (mut world, [eu, _, one, _]) = fleet();
    // The node lost power, and reconnects before the hub has noticed.
    world.links.retain(|(node, _), (peer, _)| *node != one && *peer != one);
    let again = world.edge("store-1", STORE_1, 2);
    world.write(eu, Kind::Profile, "base", 1);
    world.connect(again, eu);
    let place = last(&world, eu, "profiles/acme");
    let seat = &world.nodes[eu];
    let which = |peer: &PeerKind| *peer == kind_of("store-1");
    let said = seat.engine.deliveries(&place, which, true, &seat.replica).unwrap();
    assert_eq!((said.len(), &said[0].delivery), (1, &Delivery::Durable));
    let question = PropagationQuery::Reach { places: vec![place], after: Default::default() };
    let PropagationResponse::Reach { sites, .. } = seat.engine.answer(&question, &seat.replica).unwrap()
    else {
        panic!()
    };
    assert!(sites[0].connected && sites[0].holds.get(0), "{sites:?}");
}

#[test]
fn excess_queries_get_busy_and_unsolicited_responses_end_the_session() {
    let (mut world, [eu, us, one, _]) = fleet();
    world.write(eu, Kind::Profile, "base", 1);
    let place = last(&world, eu, "profiles/acme");
    for _ in 0..OPEN_QUERIES_MAX {
        assert!(ask(&mut world, eu, us, about(&place, "store-2")).is_some());
    }
    assert!(ask(&mut world, eu, us, about(&place, "store-2")).is_none(), "too many wait");
    world.run();
    world.answers.clear();
    for _ in OPEN_QUERIES_MAX as u32..QUERIES_PER_MINUTE {
        ask(&mut world, eu, us, about(&place, "store-2")).unwrap();
        world.run();
    }
    ask(&mut world, eu, us, about(&place, "store-2")).unwrap();
    world.run();
    assert_eq!(world.answers.last(), Some(&(eu, PropagationResponse::Busy)));
    assert!(world.is_connected(eu, us));
    let session = world.session(eu, us);
    let number = world.nodes[eu].engine.sessions.get(&session).unwrap().next_received;
    let bytes = frame::encode(number, &Frame::Answer { number: 1, answer: PropagationResponse::Busy });
    world.input(eu, EngineInput::Frame { session, bytes });
    assert!(world.reason(eu, us).contains("answer out of turn"), "{}", world.reason(eu, us));
    // Edges may not send queries.
    let session = world.session(eu, one);
    let number = world.nodes[eu].engine.sessions.get(&session).unwrap().next_received;
    let bytes = frame::encode(number, &Frame::Inquiry { number: 1, question: about(&place, "store-2") });
    world.input(eu, EngineInput::Frame { session, bytes });
    assert!(world.reason(eu, one).contains("inquiry out of turn"));
}

#[test]
fn answers_about_a_large_fleet_come_in_pages() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    world.write(hub, Kind::Profile, "base", 1);
    let place = last(&world, hub, "profiles/acme");
    let engine = &mut world.nodes[hub].engine;
    let many = RESPONSE_ENTRIES_MAX + 10;
    for at in 0..many {
        let key = Author(*blake3::hash(&at.to_be_bytes()).as_bytes());
        let peer = PeerInfo { key, kind: kind_of(&format!("store-{at}")), dialled: false };
        let session = PeerSession::new(SessionId(at as u64), peer, 0, engine.node.limits());
        engine.disconnected.remember(
            session,
            (&Reason::Stopping, 0),
            &engine.node,
            &engine.exchange.holdings,
        );
    }
    let mut after = Author::default();
    let mut seen = BTreeSet::new();
    let mut pages = 0;
    loop {
        let question = PropagationQuery::Deliveries { place: place.clone(), site: None, after };
        let seat = &world.nodes[hub];
        let PropagationResponse::Deliveries { peers, more } =
            seat.engine.answer(&question, &seat.replica).unwrap()
        else {
            panic!()
        };
        assert!(peers.len() <= RESPONSE_ENTRIES_MAX);
        after = peers.last().unwrap().key;
        seen.extend(peers.into_iter().map(|peer| peer.key));
        pages += 1;
        if !more {
            break;
        }
    }
    assert_eq!((seen.len(), pages), (many, 2));
    let reach = |after| {
        let seat = &world.nodes[hub];
        match seat
            .engine
            .answer(&PropagationQuery::Reach { places: vec![place.clone()], after }, &seat.replica)
        {
            Ok(PropagationResponse::Reach { sites, more }) => (sites, more),
            other => panic!("{other:?}"),
        }
    };
    let (first, more) = reach(Default::default());
    assert_eq!((first.len(), more), (RESPONSE_ENTRIES_MAX, true));
    for (after, rest) in [(9, RESPONSE_ENTRIES_MAX), (RESPONSE_ENTRIES_MAX - 1, 10)] {
        let (sites, more) = reach(first[after].site.clone());
        assert_eq!((sites.len(), more), (rest, false));
    }
}

#[test]
fn scope_under_comparison_is_not_reported_as_acknowledged() {
    let (mut world, [eu, _, one, _]) = fleet();
    let (scope, id) = (Scope::profiles("acme"), world.session(eu, one));
    let session = world.nodes[eu].engine.sessions.get_mut(id).unwrap();
    assert!(session.is_compared(&scope));
    session.scopes.set_stage(&scope, crate::proto::session::scopes::ComparisonStage::Requested);
    assert!(!session.is_compared(&scope) && session.is_compared(&Scope::fleet()));
}

//! Table-driven attacks on the engine: what a peer with a valid certificate sends, and how its session ends.
//!
//! After every attack, the hub's documents are unchanged and another site still receives changes. Attacks on the events
//! themselves are in core's `replica::tests::attacks`.

use driftless_core::capability::Capabilities;
use driftless_core::event::ChainId;
use driftless_core::event::version_vector::VersionVector;
use driftless_core::ids::{Author, EventId, WriterEpoch};

use super::super::*;
use crate::proto::PropagationQuery;
use crate::proto::engine::sessions::SESSIONS_PER_KEY_MAX;
use crate::proto::frame::codec::EventsEncoder;
use crate::proto::frame::presence::SitePresenceReport;
use crate::proto::frame::{Cells, HandshakeDigests, ScopeDifferences, ScopeSummary};

struct EngineAttackFixture {
    world: TestNetwork,
    hub: usize,
    mallory: usize,
    honest: usize,
    news: u64,
}

impl EngineAttackFixture {
    /// Creates a hub with two sites, one of which has a compromised node.
    fn new() -> Self {
        let mut world = TestNetwork::new();
        let hub = world.hub("hub-eu", HUB_EU, 1);
        let mallory = world.edge("store-1", STORE_1, 1);
        let honest = world.edge("store-2", STORE_2, 1);
        world.write(hub, Kind::Profile, "base", 1);
        world.connect(mallory, hub);
        world.connect(honest, hub);
        Self { world, hub, mallory, honest, news: 1 }
    }

    /// Asserts that a new write reaches the honest site, and that nothing else has changed at the hub.
    fn assert_unaffected(&mut self, attack: &str) {
        self.news += 1;
        self.world.write(self.hub, Kind::Profile, "base", self.news);
        self.world.run();
        assert!(self.world.is_connected(self.honest, self.hub), "{attack}");
        assert!(self.world.shows(self.honest, Kind::Profile, "base", self.news), "{attack}");
        assert_eq!(self.world.peer(self.hub, self.honest).lag_events, 0, "{attack}");
        let forks = self.world.nodes[self.hub].replica.authority().forks().count();
        assert_eq!(forks, 0, "{attack}");
    }
}

fn scope(name: &str) -> Scope {
    name.parse().unwrap()
}

fn chain(number: u16) -> ChainId {
    ChainId {
        author: Author([7; 32]),
        boot: WriterEpoch([number.to_be_bytes(); 8].concat().try_into().unwrap()),
    }
}

fn heads(heads: impl IntoIterator<Item = (ChainId, u64)>) -> VersionVector {
    let head = |seq| driftless_core::event::version_vector::ChainHead { seq, id: EventId([7; 32]) };
    heads.into_iter().map(|(chain, seq)| (chain, head(seq))).collect()
}

fn vector(name: &str, vector: VersionVector, ask: VectorRequest) -> Frame {
    Frame::Vector { scope: scope(name), vector, ask }
}

/// Expected result of an attack: the session ends with a reason that contains this text, or it continues and the attack
/// has no effect.
#[derive(Clone, Copy)]
enum AttackOutcome {
    Ends(&'static str),
    GoesOn,
}
use AttackOutcome::*;

type AttackFrames = fn(&EngineAttackFixture) -> Vec<Frame>;

/// The attacks, each as a name, an expected outcome and a function that builds its frames.
const ATTACKS: &[(&str, AttackOutcome, AttackFrames)] = &[
    ("asks for another tenant's profiles", Ends("may not replicate"), |_| {
        vec![Frame::Interest {
            added: vec![(scope("profiles/other"), ScopeSummary::default())],
            removed: vec![],
        }]
    }),
    ("asks for another site", Ends("may not replicate"), |_| {
        vec![Frame::Interest {
            added: vec![(scope("sites/acme/store-2"), ScopeSummary::default())],
            removed: vec![],
        }]
    }),
    ("tells of a scope that is not shared", Ends("outside this session"), |_| {
        vec![vector("sites/acme/store-2", VersionVector::default(), VectorRequest::Reply)]
    }),
    ("lists more scopes than a peer may", Ends("malformed scopes"), |_| {
        let added = |app| (scope(&format!("catalog/acme/app-{app}")), ScopeSummary::default());
        vec![Frame::Interest { added: (0..5_000).map(added).collect(), removed: vec![] }]
    }),
    ("greets twice", Ends("out of turn"), |stage| {
        vec![Frame::Hello(Hello {
            protocol: (1, 1),
            schema: (1, 1),
            fleet: testing::fleet(),
            boot: testing::boot(5),
            interest: edge_interest("store-1"),
            holdings: HandshakeDigests::Scopes(vec![ScopeSummary::default(); stage.world.nodes.len()]),
            knows_entries: true,
            offers_blobs: false,
            capabilities: Capabilities::CURRENT,
        })]
    }),
    ("speaks as if it were a hub, of presence", Ends("out of turn"), |_| {
        vec![Frame::Presence(vec![SitePresenceReport { site: scope("sites/acme/store-2"), silent_ms: None }])]
    }),
    ("announces unknown chains", GoesOn, |_| {
        vec![Frame::Announce(vec![(scope("fleet"), heads([(chain(1), 5)]))])]
    }),
    ("speaks as if it were a hub, of cells", Ends("out of turn"), |_| {
        vec![Frame::Cells(Cells { root: Some([3; 16]), first: 0, scopes: 1, cells: vec![Cell::default()] })]
    }),
    ("speaks as if it were a hub, of pages", Ends("out of turn"), |_| {
        vec![Frame::Page { scopes: vec![(scope("fleet"), ScopeSummary::default())], last: true }]
    }),
    ("speaks as if it were a hub, of what was found", Ends("out of turn"), |_| {
        vec![Frame::Found(ScopeDifferences { differing: vec![[1; 4]], ..ScopeDifferences::default() })]
    }),
    ("asks where a change is, which hubs do", Ends("out of turn"), |_| {
        vec![Frame::Inquiry {
            number: 1,
            question: PropagationQuery::Reach { places: vec![], after: Default::default() },
        }]
    }),
    ("asks for cells without end", Ends("out of turn"), |_| vec![Frame::More { cells: 4_096 }]),
    ("acknowledges events that the hub never announced", GoesOn, |_| {
        vec![Frame::Covers { scopes: vec![scope("fleet")] }; 100]
    }),
    ("acknowledges what was never sent", Ends("was not sent"), |_| {
        vec![Frame::Ack { through: u64::MAX, incomplete: vec![] }]
    }),
    ("has the hub search its log again and again", Ends("searches of the log"), |_| {
        vec![vector("fleet", VersionVector::default(), VectorRequest::Restart); 1_000]
    }),
    ("holds places that no event can have", GoesOn, |_| {
        let places = [1, u64::MAX / 2, u64::MAX / 2 + 1, u64::MAX - 2, u64::MAX - 1];
        let rows = places.into_iter().enumerate().map(|(number, seq)| (chain(number as u16), seq));
        vec![vector("fleet", heads(rows), VectorRequest::Reply)]
    }),
    ("holds thousands of unknown chains", GoesOn, |_| {
        vec![vector("fleet", heads((0..8_000).map(|number| (chain(number), 5))), VectorRequest::Reply)]
    }),
    ("holds other events at every place", GoesOn, |stage| {
        let own = stage.world.nodes[stage.hub].replica.vector(&Scope::fleet());
        let rows = own.iter().map(|(chain, head)| (chain, head.seq));
        vec![vector("fleet", heads(rows), VectorRequest::Reply); 20]
    }),
    ("says that every chain parts", GoesOn, |stage| {
        let own = stage.world.nodes[stage.hub].replica.vector(&Scope::fleet());
        vec![
            vector("fleet", heads(own.iter().map(|(chain, _)| (chain, u64::MAX - 1))), VectorRequest::Reply);
            20
        ]
    }),
    ("sends frames of unknown types", GoesOn, |_| vec![Frame::Unknown { code: 99 }; 100]),
];

#[test]
fn no_attack_stops_or_slows_another_peer() {
    let mut unexpected = vec![];
    for (attack, expected, make) in ATTACKS {
        let mut stage = EngineAttackFixture::new();
        let before = stage.world.views(stage.hub);
        let frames = make(&stage);
        let reason = stage.world.inject(stage.hub, stage.mallory, frames);
        let is_connected = stage.world.is_connected(stage.hub, stage.mallory);
        let as_expected = match expected {
            Ends(why) => !is_connected && reason.contains(why),
            GoesOn => is_connected,
        };
        if !as_expected {
            unexpected.push(format!("{attack}: {reason}"));
        }
        assert_eq!(stage.world.views(stage.hub), before, "{attack}");
        stage.world.run();
        stage.assert_unaffected(attack);
    }
    assert!(unexpected.is_empty(), "{unexpected:#?}");
}

#[test]
fn sessions_and_tracked_scopes_are_bounded_per_key() {
    let mut stage = EngineAttackFixture::new();
    let hub = stage.hub;
    let mallory = stage.mallory;
    let frames = (0..20).flat_map(|round| {
        let names = (0..100).map(|name| scope(&format!("catalog/acme/a{round}-{name}")));
        let added: Vec<_> = names.map(|scope| (scope, ScopeSummary::default())).collect();
        let removed = added.iter().map(|(scope, _)| scope.clone()).collect();
        [Frame::Interest { added, removed: vec![] }, Frame::Interest { added: vec![], removed }]
    });
    stage.world.inject(hub, mallory, frames.collect());
    assert!(stage.world.is_connected(hub, mallory));
    assert!(stage.world.nodes[hub].engine.exchange.holdings.vectors().len() < 10);
    stage.assert_unaffected("two thousand names");
    let key = testing::author(STORE_1);
    for number in 0..100 {
        let peer = PeerInfo { key, kind: kind_of("store-1"), dialled: false };
        let session = SessionId(1_000_000 + number);
        stage.world.input(hub, EngineInput::Connected { session, peer });
    }
    assert_eq!(stage.world.nodes[hub].engine.sessions.with_key(key).count(), SESSIONS_PER_KEY_MAX);
    stage.assert_unaffected("a hundred connections");
}

/// Returns an encoded, valid frame of events.
fn events_frame(stage: &EngineAttackFixture, number: u64) -> Vec<u8> {
    let replica = &stage.world.nodes[stage.honest].replica;
    let profiles = scope("profiles/acme");
    let entries = replica.log(&profiles, 0, usize::MAX).unwrap().entries;
    let pack = Pack::of(entries.iter().map(|entry| (&profiles, entry)));
    frame::encode_events(
        number,
        &EventsEncoder::default().encode(&pack, &Prefix::default()),
        SenderBacklog::Drained,
    )
}

/// Corrupts every byte of every kind of frame, once by flipping one bit and once by flipping all.
#[test]
fn corrupted_frames_neither_panic_nor_propagate() {
    let mut stage = EngineAttackFixture::new();
    let before = stage.world.views(stage.hub);
    type Encoded = Box<dyn Fn(&EngineAttackFixture, u64) -> Vec<u8>>;
    let mut kinds: Vec<Encoded> = vec![Box::new(events_frame)];
    for frame in frame::tests::frames() {
        kinds.push(Box::new(move |_, number| frame::encode(number, &frame)));
    }
    let mut flips = 0;
    let mut violations = 0;
    for make in kinds {
        let length = make(&stage, 5).len();
        for at in 0..length {
            for mask in [1u8 << (at % 8), 0xff] {
                if !stage.world.is_connected(stage.hub, stage.mallory) {
                    stage.world.connect(stage.mallory, stage.hub);
                }
                let session = stage.world.session(stage.hub, stage.mallory);
                let number =
                    stage.world.nodes[stage.hub].engine.sessions.get(&session).unwrap().next_received;
                let mut bytes = make(&stage, number);
                let at = at.min(bytes.len() - 1);
                bytes[at] ^= mask;
                stage.world.input(stage.hub, EngineInput::Frame { session, bytes });
                flips += 1;
                violations += u64::from(!stage.world.is_connected(stage.hub, stage.mallory));
            }
        }
    }
    assert!(flips > 1_500 && violations > flips / 2, "{violations} of {flips}");
    assert_eq!(stage.world.views(stage.hub), before);
    stage.world.run();
    stage.assert_unaffected("flipped bits");
}

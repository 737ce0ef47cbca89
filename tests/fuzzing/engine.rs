//! Fuzzes a sync engine whose peer sends arbitrary payloads in well-formed frames.

use driftless_core::event::codec::{BinaryReader, BinaryWriter};
use driftless_core::replica::Replica;
use driftless_core::store::MemoryStore;
use driftless_core::testing;
use driftless_sync::proto::{
    EngineConfig, EngineInput, Interest, Output, PeerInfo, PeerKind, SessionId, SyncEngine,
};

use super::merging::{EDGE, HUB, store};

/// Maximum number of frames in one input.
const FRAMES_MAX: usize = 64;
/// Id of the session with the peer.
const SESSION: SessionId = SessionId(1);

/// Fuzzes a hub's engine. The first input byte selects the peer. Frames without sequence numbers or checksums follow,
/// each prefixed with a two-byte length.
pub(super) fn engine(input: &[u8]) {
    let Some((who, mut rest)) = input.split_first() else { return };
    let mut hub = FuzzedNode::hub(HUB, "hub-eu");
    let peer = if who % 2 == 0 { hub_of(2, "hub-us") } else { edge() };
    hub.handle(1, EngineInput::Connected { session: SESSION, peer });
    for number in 0..FRAMES_MAX as u64 {
        let Some(([high, low], behind)) = rest.split_first_chunk() else { break };
        let length = usize::from(u16::from_be_bytes([*high, *low])).min(behind.len());
        let (inner, behind) = behind.split_at(length);
        rest = behind;
        let Some((code, body)) = inner.split_first() else { continue };
        hub.handle(2 + number, EngineInput::Frame { session: SESSION, bytes: sealed(*code, number, body) });
    }
    hub.handle(10_000, EngineInput::Tick);
    hub.handle(200_000, EngineInput::Tick);
    hub.handle(200_001, EngineInput::Closed { session: SESSION, reason: "over".to_owned(), silent_ms: 0 });
}

/// A sync engine with its replica, recording the frames that it sends.
pub(super) struct FuzzedNode {
    pub(super) replica: Replica<MemoryStore>,
    engine: SyncEngine,
    pub(super) sent: Vec<Vec<u8>>,
}

impl FuzzedNode {
    pub(super) fn hub(key: u16, name: &str) -> Self {
        Self::new(hub_of(key, name), key, Interest::All)
    }

    pub(super) fn new(local: PeerInfo, key: u16, interest: Interest) -> Self {
        let replica = testing::open(store(), key, u64::from(key) + 20);
        let engine = SyncEngine::new(EngineConfig::new(local, interest));
        Self { replica, engine, sent: vec![] }
    }

    pub(super) fn handle(&mut self, now_ms: u64, input: EngineInput) {
        let mut out = vec![];
        let replica = &mut self.replica;
        self.engine.handle(now_ms, input, replica, &mut out).expect("memory does not fail");
        let committed = replica.commit().expect("memory does not fail");
        if !committed.scopes.is_empty() || self.engine.wants_commit() {
            let changed = committed.scopes.into_iter().collect();
            self.engine
                .handle(now_ms, EngineInput::Committed { changed }, replica, &mut out)
                .expect("memory does not fail");
        }
        self.sent.extend(out.into_iter().filter_map(|output| match output {
            Output::Send { bytes, .. } => Some(bytes),
            Output::Close { .. } | Output::Condition(_) | Output::Answered { .. } => None,
        }));
    }
}

pub(super) fn hub_of(key: u16, name: &str) -> PeerInfo {
    let kind = PeerKind::Hub { name: name.to_owned(), region: "eu".to_owned() };
    PeerInfo { key: testing::author(key), kind, dialled: false }
}

pub(super) fn edge() -> PeerInfo {
    let [namespace, site, node] = ["acme", "store-1", "n1"].map(str::to_owned);
    PeerInfo { key: testing::author(EDGE), kind: PeerKind::Site { namespace, site, node }, dialled: false }
}

fn sealed(code: u8, number: u64, body: &[u8]) -> Vec<u8> {
    let mut inner = BinaryWriter::default();
    inner.byte(code);
    inner.varint(number);
    inner.fixed(body);
    let mut frame = BinaryWriter::default();
    frame.varint(inner.bytes.len() as u64 + 4);
    frame.fixed(&inner.bytes);
    frame.fixed(&blake3::hash(&inner.bytes).as_bytes()[..4]);
    frame.bytes
}

/// Reverses [`sealed`].
pub(super) fn opened(frame: &[u8]) -> Option<Vec<u8>> {
    let mut reader = BinaryReader::new(frame);
    reader.varint("length").ok()?;
    let code = reader.byte("code").ok()?;
    reader.varint("number").ok()?;
    let body = reader.take(reader.remaining().checked_sub(4)?, "body").ok()?;
    Some([&[code], body].concat())
}

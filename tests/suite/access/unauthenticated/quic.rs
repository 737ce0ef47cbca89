//! Attacks on QUIC.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use driftless::identity::{
    ALPN_SYNC, EnrolmentRequest, JOIN_EXPORTER_LABEL, JoinExporter, JoinReply, NodeIdentity,
    QUIC_SERVER_NAME, RetireRequest, join_client_config, quic_client_config,
};
use driftless_core::authority::RevocationList;
use driftless_core::event::codec::BinaryWriter;
use driftless_core::ids::FleetId;
use driftless_sync::quic::client_config;
use quinn::{Connection, ConnectionError, Endpoint, RecvStream, SendStream};
use tokio::time::timeout;

use super::AttackedHub;

/// Time within which the hub must close an unwanted connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn garbage(target: &AttackedHub) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for n in 0..2_000u32 {
        let datagram: Vec<u8> =
            (0..1_200u32).map(|at| (n ^ at).wrapping_mul(2_654_435_761).to_be_bytes()[0]).collect();
        // The kernel may drop a datagram, as a network may.
        let _ = socket.send_to(&datagram, target.quic);
    }
}

pub(super) fn unknown_protocol(target: &AttackedHub) {
    let refused = target.attack(dial(target, quic_client_config(&target.edge, b"driftless/99").unwrap()));
    assert!(refused.is_err(), "no protocol in common");
}

pub(super) fn anonymous(target: &AttackedHub) {
    let mut tls = join_client_config(&target.edge.fleet).unwrap();
    tls.alpn_protocols = vec![ALPN_SYNC.to_vec()];
    assert_session_closed(target, tls, b"", "no certificate");
}

pub(super) fn foreign(target: &AttackedHub) {
    // A node of another fleet would not trust this hub, so change its fleet id to make the client accept the hub.
    let mut stranger = target.foreign.clone();
    stranger.fleet = target.edge.fleet;
    assert_session_closed(target, quic_client_config(&stranger, ALPN_SYNC).unwrap(), b"", "certificate");
}

pub(super) fn silent_joins(target: &AttackedHub) {
    target.attack(async {
        let mut held = vec![];
        for _ in 0..80 {
            held.push(dial(target, join_client_config(&target.edge.fleet).unwrap()).await.unwrap());
        }
        let mut refused = 0;
        for (_, connection) in &held {
            let closed = timeout(Duration::from_millis(50), connection.closed()).await;
            refused += usize::from(closed.is_ok_and(|why| why.to_string().contains("too many joins")));
        }
        assert!(refused > 0, "one address has no more than its part of the joins");
    });
}

pub(super) fn malformed_join(target: &AttackedHub) {
    let answer = join(target, b"\0\0\0\x09{\"no\": 1}");
    assert!(answer.contains("alformed"), "{answer}");
}

pub(super) fn endless_join(target: &AttackedHub) {
    assert_eq!(join(target, &vec![b'['; 4 << 20]), "", "it is not read to its end");
}

/// Tries to retire another node's key. An enrolled node may retire only its own former keys.
pub(super) fn false_retirement(target: &AttackedHub) {
    let hub = NodeIdentity::load(&target.fleet.path("hub-eu")).unwrap();
    let answer = target.attack(async {
        let (_endpoint, connection) =
            dial(target, join_client_config(&target.edge.fleet).unwrap()).await.unwrap();
        let mut exporter = JoinExporter::default();
        connection.export_keying_material(&mut exporter, JOIN_EXPORTER_LABEL, b"").unwrap();
        let request = RetireRequest::new(&target.edge, hub.author(), RevocationList::default(), &exporter);
        let (mut send, mut receive) = connection.open_bi().await.unwrap();
        send.write_all(&EnrolmentRequest::Retire(request).to_frame()).await.unwrap();
        send.finish().unwrap();
        receive.read_to_end(1 << 20).await.unwrap()
    });
    assert!(matches!(JoinReply::from_frame(&answer), Ok(JoinReply::Refused(_))), "{answer:?}");
    let revocations = target.fleet.json("hub-eu", &["get", "revocations"]);
    assert_eq!(revocations["items"].as_array().unwrap().len(), 0);
}

pub(super) fn no_frames(target: &AttackedHub) {
    assert_session_closed(
        target,
        as_edge(&target.edge),
        b"\x05GET / HTTP/1.1\r\n\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff",
        "protocol violation",
    );
}

pub(super) fn future_versions(target: &AttackedHub) {
    let hello = hello((7, 9), target.edge.fleet, true);
    assert_session_closed(target, as_edge(&target.edge), &hello, "no common protocol version");
}

pub(super) fn other_fleet(target: &AttackedHub) {
    assert_session_closed(target, as_edge(&target.edge), &hello((1, 1), FleetId([9; 32]), true), "fleet");
}

pub(super) fn greedy_interest(target: &AttackedHub) {
    assert_session_closed(
        target,
        as_edge(&target.edge),
        &hello((1, 1), target.edge.fleet, false),
        "may not replicate everything",
    );
}

pub(super) fn silent_sessions(target: &AttackedHub) {
    target.attack(async {
        let mut held = vec![];
        for _ in 0..40 {
            held.push(dial(target, as_edge(&target.edge)).await.unwrap());
        }
        for (_, connection) in &held {
            timeout(CLOSE_TIMEOUT, connection.closed()).await.expect("the hub ends who never greets");
        }
    });
}

fn as_edge(identity: &NodeIdentity) -> rustls::ClientConfig {
    quic_client_config(identity, ALPN_SYNC).unwrap()
}

/// Builds a handshake frame with no version vectors. Its interest is a single scope if `is_modest`, otherwise
/// everything.
fn hello(protocol: (u64, u64), fleet: FleetId, is_modest: bool) -> Vec<u8> {
    let mut body = BinaryWriter::default();
    [1, 0].into_iter().for_each(|code| body.byte(code));
    [protocol.0, protocol.1, 1, 1].into_iter().for_each(|version| body.varint(version));
    body.fixed(&fleet.0);
    body.fixed(&[3; 16]);
    if is_modest {
        body.byte(1);
        body.varint(1);
        body.text("fleet");
    } else {
        body.byte(0);
    }
    body.byte(0);
    body.fixed(&[0; 16]);
    let mut frame = BinaryWriter::default();
    frame.varint(body.bytes.len() as u64 + 4);
    frame.fixed(&body.bytes);
    frame.fixed(&blake3::hash(&body.bytes).as_bytes()[..4]);
    frame.bytes
}

/// Opens a session and sends bytes. Asserts that the hub closes the session in time, with a reason that contains
/// `words`.
#[track_caller]
fn assert_session_closed(target: &AttackedHub, tls: rustls::ClientConfig, bytes: &[u8], words: &str) {
    let why = target.attack(async {
        let (_endpoint, connection) = match dial(target, tls).await {
            Ok(dialled) => dialled,
            Err(error) => return error.to_string(),
        };
        let opened = async {
            let (mut send, receive) = connection.open_bi().await?;
            let _ = send.write_all(bytes).await;
            Ok::<(SendStream, RecvStream), ConnectionError>((send, receive))
        };
        let _streams = opened.await;
        timeout(CLOSE_TIMEOUT, connection.closed()).await.expect("the hub ends it soon").to_string()
    });
    assert!(why.contains(words), "{why}");
}

/// Sends bytes as a join request, and returns the hub's response, or an empty string if there is none.
fn join(target: &AttackedHub, bytes: &[u8]) -> String {
    target.attack(async {
        let tls = join_client_config(&target.edge.fleet).unwrap();
        let (_endpoint, connection) = dial(target, tls).await.unwrap();
        let (mut send, mut receive) = connection.open_bi().await.unwrap();
        let _ = send.write_all(bytes).await;
        let _ = send.finish();
        let answer =
            timeout(CLOSE_TIMEOUT, receive.read_to_end(1 << 20)).await.expect("the hub ends it soon");
        String::from_utf8_lossy(&answer.unwrap_or_default()).into_owned()
    })
}

async fn dial(
    target: &AttackedHub,
    tls: rustls::ClientConfig,
) -> Result<(Endpoint, Connection), ConnectionError> {
    let endpoint = Endpoint::client(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let config = client_config(tls).unwrap();
    let connecting = endpoint.connect_with(config, target.quic, QUIC_SERVER_NAME).unwrap();
    let connection = timeout(CLOSE_TIMEOUT, connecting).await.expect("the hub answers")?;
    Ok((endpoint, connection))
}

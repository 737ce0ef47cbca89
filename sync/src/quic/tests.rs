#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use driftless_core::testing::random::Random;
use quinn::Endpoint;
use quinn::crypto::rustls::HandshakeData;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::*;

const COMPACTED: &[u8] = b"sync";
const OTHER: &[u8] = b"join";

#[test]
fn chunks_split_into_the_same_frames_as_the_whole_stream() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let mut stream = random_frames(&mut random, 8).concat();
        if random.chance(500) {
            let at = random.below(stream.len() as u64) as usize;
            stream.splice(at..at, [0xff; 4]);
        }
        let (mut expected, mut rest) = (vec![], &stream[..]);
        while let Some(frame) = frame_length(rest).ok().flatten().and_then(|length| rest.split_off(..length))
        {
            expected.push(frame);
        }
        let (mut partial, mut frames) = (vec![], vec![]);
        let mut chunks = stream.chunks(*random.pick(&[1, 2, 3, 130, 1_400, READ_BYTES]).unwrap());
        let outcome = chunks.try_for_each(|chunk| split_frames(chunk, &mut partial, &mut frames));
        assert!(frames == expected, "seed {seed}");
        assert_eq!(outcome.is_ok(), frame_length(rest).is_ok(), "seed {seed}");
        assert!(outcome.is_err() || partial == rest, "seed {seed}");
    }
}

#[tokio::test]
async fn compacted_session_carries_frames_across_key_updates_and_full_windows() {
    let (client, server) = connect(true, COMPACTED, true).await.unwrap();
    let sent = random_frames(&mut Random::new(1), 600);
    assert!(sent.concat().len() > 1 << 20, "several windows");
    let (queue, outgoing) = mpsc::channel(OUTGOING_FRAMES_MAX);
    sent.iter().for_each(|frame| queue.try_send(Outgoing::Frame(frame.clone())).unwrap());
    let (_open, nothing) = mpsc::channel(1);
    let (mut queue, mut received, mut deliveries) = (Some(queue), vec![], 0);
    let deliver = |frames| {
        received.extend(frames);
        deliveries += 1;
        server.force_key_update();
        queue.take_if(|_| received.len() == sent.len());
        async { true }
    };
    tokio::join!(
        run(&client, ConnectionSide::Dialled, outgoing, |_| async { true }),
        run(&server, ConnectionSide::Accepted, nothing, deliver),
    );
    assert!(received == sent);
    assert!(deliveries > 1);
}

#[tokio::test]
async fn packets_that_have_arrived_are_delivered_together_before_the_stream_ends() {
    let (client, server) = connect(true, COMPACTED, true).await.unwrap();
    let (mut send, _receive) = client.open_bi().await.unwrap();
    send.write_all(&[99; 100 * 100]).await.unwrap();
    send.finish().unwrap();
    send.stopped().await.unwrap();
    let mut deliveries = vec![];
    let reason = read_frames(server.accept_bi().await.unwrap().1, |frames| {
        deliveries.push(frames.len());
        async { true }
    });
    assert_eq!(reason.await, "the peer ended the session");
    assert_eq!(deliveries, [100]);
}

#[tokio::test]
async fn compacting_server_differs_from_the_standard_one_only_in_the_exporter() {
    for (is_compact, protocol) in [(false, COMPACTED), (true, COMPACTED), (true, OTHER)] {
        let (client, server) = connect(is_compact, protocol, true).await.unwrap();
        let chain =
            |side: &Connection| side.peer_identity().unwrap().downcast::<Vec<CertificateDer>>().unwrap();
        assert_eq!(chain(&server), chain(&client), "both present the same certificate");
        let handshake = server.handshake_data().unwrap().downcast::<HandshakeData>().unwrap();
        assert_eq!(
            (handshake.protocol.as_deref(), handshake.server_name.as_deref()),
            (Some(protocol), Some("hub"))
        );
        let export = |side: &Connection| {
            let mut material = [0; 16];
            side.export_keying_material(&mut material, b"label", b"").ok().map(|()| material)
        };
        assert_eq!(export(&server), export(&client).filter(|_| !is_compact || protocol == OTHER));
    }
    for (protocol, is_trusted) in [(COMPACTED, false), (b"unknown", true)] {
        let refusal = async |is_compact| connect(is_compact, protocol, is_trusted).await.unwrap_err();
        assert_eq!(refusal(true).await, refusal(false).await);
    }
}

/// Returns frames with random bodies, and with length prefixes of one to three bytes.
fn random_frames(random: &mut Random, count: usize) -> Vec<Vec<u8>> {
    let prefixes: [&[u8]; 6] = [&[0], &[1], &[127], &[128, 1], &[128, 11], &[128, 128, 1]];
    let frame = |_| {
        let mut frame = random.pick(&prefixes).unwrap().to_vec();
        frame.resize_with(frame_length(&frame).unwrap().unwrap(), || random.bits() as u8);
        frame
    };
    (0..count).map(frame).collect()
}

/// Connects a client to a server on loopback, and returns both sides or the server's error.
async fn connect(
    is_compact: bool,
    protocol: &[u8],
    is_trusted: bool,
) -> Result<(Connection, Connection), ConnectionError> {
    let identities = [(); 2].map(|()| rcgen::generate_simple_self_signed(["hub".to_owned()]).unwrap());
    let chain = |which: usize| vec![identities[which].cert.der().clone()];
    let key = |which: usize| PrivateKeyDer::Pkcs8(identities[which].signing_key.serialize_der().into());
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(chain(0));
    let verifier = WebPkiClientVerifier::builder(Arc::new(roots.clone())).build().unwrap();
    let tls = rustls::ServerConfig::builder().with_client_cert_verifier(verifier);
    let mut tls = tls.with_single_cert(chain(0), key(0)).unwrap();
    tls.alpn_protocols = vec![COMPACTED.to_vec(), OTHER.to_vec()];
    let config = if is_compact { compact_server_config(tls, COMPACTED) } else { server_config(tls) };
    let loopback = "127.0.0.1:0".parse().unwrap();
    let server = Endpoint::server(config.unwrap(), loopback).unwrap();
    let own = usize::from(!is_trusted);
    let tls = rustls::ClientConfig::builder().with_root_certificates(roots);
    let mut tls = tls.with_client_auth_cert(chain(own), key(own)).unwrap();
    tls.alpn_protocols = vec![protocol.to_vec()];
    let client = Endpoint::client(loopback).unwrap();
    let connecting =
        client.connect_with(client_config(tls).unwrap(), server.local_addr().unwrap(), "hub").unwrap();
    let accepted = server.accept().await.unwrap().await?;
    Ok((connecting.await.unwrap(), accepted))
}

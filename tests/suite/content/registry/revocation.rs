//! Transfers that are in progress when their credential is revoked or expires.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;

use super::*;
use crate::rig::{handshake, read_response};

/// Blob size, larger than the socket buffers of both ends.
const BLOB_BYTES: usize = 12 << 20;

#[tokio::test]
async fn downloads_and_uploads_abort_when_their_token_becomes_invalid() {
    if !crate::rig::has_curl() {
        return;
    }
    let fleet = TestFleet::new();
    let blob = vec![7; BLOB_BYTES];
    let (digest, new) = (Digest::of(&blob), Digest::of(b"first, second"));
    let file = fleet.path("large.bin");
    std::fs::write(&file, &blob).unwrap();
    run(&fleet, HUB, &format!("catalog push {} --app till --version 1", file.display())).ok();
    let [revoked, kept] = ["operator@default", "operator"].map(|role| token(&fleet, role));
    let api: SocketAddr = address_of(&fleet, HUB).parse().unwrap();
    let begin = async |token: &str, request: &str, length: usize, body: &[u8]| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(256 << 10).unwrap();
        let identity = fleet.path(HUB).join("identity");
        let mut stream = handshake(&identity, None, socket.connect(api).await.unwrap()).await.unwrap();
        let head = format!(
            "{request} HTTP/1.1\r\nHost: hub\r\nAuthorization: Bearer {token}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
        );
        stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
        stream.flush().await.unwrap();
        stream
    };
    let push = format!("POST /v2/default/till/blobs/uploads/?digest={digest}");
    assert!(
        read_response(&mut begin(&kept, &push, BLOB_BYTES, &blob).await).await.starts_with("HTTP/1.1 201")
    );

    let mut downloads = vec![];
    for path in [format!("/v2/default/till/blobs/{digest}"), format!("/v1/content/default/{digest}")] {
        for token in [&revoked, &kept] {
            let mut stream = begin(token, &format!("GET {path}"), 0, b"").await;
            assert_eq!(stream.read_u8().await.unwrap(), b'H');
            downloads.push((stream, *token == kept));
        }
    }
    let mut uploads = vec![];
    for path in
        [format!("/v2/default/till/blobs/uploads/?digest={new}"), format!("/v1/content/default/{new}")]
    {
        uploads.push(begin(&revoked, &format!("POST {path}"), 13, b"first, ").await);
    }
    until("the hub has accepted both uploads", || {
        let files = fleet.path(HUB).join("content/default").read_dir().unwrap();
        files.filter(|file| file.as_ref().unwrap().path().extension().is_some()).count() == 2
    });
    run(&fleet, HUB, "access revoke operator-default").ok();
    until("the token is refused", || registry_request(&fleet, HUB, &revoked, "GET", "/v2/", "").0 == 401);

    for mut stream in uploads {
        stream.write_all(b"second").await.unwrap();
        stream.flush().await.unwrap();
        let answer = read_response(&mut stream).await;
        assert!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    }
    assert!(!blob_file(&fleet, HUB, new).exists());
    for (mut stream, is_valid) in downloads {
        let mut bytes = vec![];
        // An aborted download ends with a TLS or TCP error.
        let _ = stream.read_to_end(&mut bytes).await;
        assert_eq!(bytes.len() > BLOB_BYTES, is_valid, "{} bytes", bytes.len());
    }

    // An idle response is aborted too, although nothing wakes its handler.
    let brief = run(&fleet, HUB, "token create --user brief --role viewer --ttl 5s").ok().stdout;
    let watch = "GET /apis/driftless.dev/v1/namespaces/default/profiles?watch=true";
    let mut stream = begin(brief.trim(), watch, 0, b"").await;
    assert!(read_response(&mut stream).await.starts_with("HTTP/1.1 200"));
    let mut rest = vec![];
    let ended = tokio::time::timeout(Duration::from_secs(30), stream.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "the watch outlasts its token");
}

//! Attacks on the API.

use std::net::SocketAddr;

use driftless::api::server::UNAUTHENTICATED_PER_ADDRESS_MAX;
use driftless::identity::ClientPem;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use super::{AttackedHub, HONEST_MAX};
use crate::rig::{self, read_response};

/// Number of connections to open, above the limit for one address.
const CONNECTIONS: usize = 300;
/// The attacker's source address, on loopback.
const ATTACKER: &str = "127.0.0.66:0";

pub(super) fn half_open(target: &AttackedHub) {
    target.attack(async {
        let mut held = connections(target).await;
        let mut closed = 0;
        for stream in &mut held {
            closed += usize::from(is_closed(stream).await);
        }
        let too_many = CONNECTIONS - UNAUTHENTICATED_PER_ADDRESS_MAX;
        assert!((too_many..CONNECTIONS).contains(&closed), "{closed} of {CONNECTIONS} were closed");
        served_meanwhile(target).await;
    });
}

/// Opens more connections than unauthenticated clients may. A client with a certificate is allowed to.
pub(super) fn many_of_an_operator(target: &AttackedHub) {
    target.attack(async {
        let mut held = vec![];
        for _ in 0..CONNECTIONS {
            held.push(as_operator(target).await);
        }
        for stream in &mut held {
            stream.write_all(b"GET /v1/whoami HTTP/1.1\r\nHost: hub\r\n\r\n").await.unwrap();
            let answer = read_response(stream).await;
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        }
    });
}

pub(super) fn slow_handshakes(target: &AttackedHub) {
    target.attack(async {
        let mut held = connections(target).await;
        for stream in &mut held {
            // Start a TLS record that never ends. The write fails on connections that the hub has closed.
            let _ = stream.write_all(&[22, 3, 1, 2, 0, 1, 0]).await;
        }
        served_meanwhile(target).await;
    });
}

pub(super) fn slow_heads(target: &AttackedHub) {
    target.attack(async {
        let mut held = vec![];
        for _ in 0..64 {
            let mut stream = as_operator(target).await;
            stream.write_all(b"GET /v1/status HTTP/1.1\r\nHost: hub\r\nX-Slow: ").await.unwrap();
            held.push(stream);
        }
        served_meanwhile(target).await;
        for stream in &mut held {
            stream.write_all(b"a").await.unwrap();
        }
        served_meanwhile(target).await;
    });
}

pub(super) fn slow_bodies(target: &AttackedHub) {
    target.attack(async {
        // Exceed the limit of concurrent requests for one caller. The hub must still serve other callers.
        let mut held = vec![];
        for _ in 0..250 {
            let mut stream = as_operator(target).await;
            let head = b"POST /v1/resolve HTTP/1.1\r\nHost: hub\r\nContent-Type: application/json\r\nContent-Length: 100000\r\n\r\n{";
            stream.write_all(head).await.unwrap();
            held.push(stream);
        }
        let mut refused = 0;
        for stream in &mut held {
            let answer = timeout(std::time::Duration::from_millis(20), read_response(stream)).await;
            refused += usize::from(answer.is_ok_and(|answer| answer.starts_with("HTTP/1.1 429")));
        }
        assert!(refused > 0, "one caller has no more than its part");
        let mut other = as_node(target).await;
        other.write_all(b"GET /v1/whoami HTTP/1.1\r\nHost: hub\r\n\r\n").await.unwrap();
        let answer = timeout(HONEST_MAX, read_response(&mut other)).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    });
}

pub(super) fn long_header(target: &AttackedHub) {
    let head = format!("GET /v1/status HTTP/1.1\r\nHost: hub\r\nX-Long: {}\r\n\r\n", "a".repeat(1 << 20));
    refused(target, head.as_bytes(), &["431", ""]);
}

pub(super) fn many_headers(target: &AttackedHub) {
    let headers: String = (0..10_000).map(|n| format!("X-{n}: a\r\n")).collect();
    refused(
        target,
        format!("GET /v1/status HTTP/1.1\r\nHost: hub\r\n{headers}\r\n").as_bytes(),
        &["431", ""],
    );
}

pub(super) fn large_body(target: &AttackedHub) {
    let body = vec![b' '; (3 << 20) + 1];
    refused(target, &post("application/json", "", &body), &["413"]);
}

pub(super) fn compressed_body(target: &AttackedHub) {
    let bomb = zstd::encode_all(&vec![b' '; 64 << 20][..], 3).unwrap();
    refused(target, &post("application/json", "Content-Encoding: zstd\r\n", &bomb), &["400", "415"]);
}

pub(super) fn nested_body(target: &AttackedHub) {
    refused(target, &post("application/json", "", "[".repeat(100_000).as_bytes()), &["400"]);
}

pub(super) fn yaml_body(target: &AttackedHub) {
    refused(target, &post("application/yaml", "", b"a: &a [*a, *a]"), &["400"]);
}

pub(super) fn yaml_bomb(target: &AttackedHub) {
    let mut bomb = "a0: &a0 [x,x,x,x,x,x,x,x,x]\n".to_owned();
    for level in 1..12 {
        let before = format!("*a{}", level - 1);
        bomb.push_str(&format!("a{level}: &a{level} [{}]\n", [before.as_str(); 9].join(",")));
    }
    target.fleet.apply("hub-eu", &bomb).refused(1, &["anchors and aliases"]);
}

pub(super) fn traversal(target: &AttackedHub) {
    for path in ["..%2f..%2f..%2fetc%2fpasswd", "../../../../etc/passwd", "%2e%2e", "a%00b", "a%2fb"] {
        let get = format!(
            "GET /apis/driftless.dev/v1/namespaces/default/profiles/{path} HTTP/1.1\r\nHost: hub\r\nConnection: close\r\n\r\n"
        );
        refused(target, get.as_bytes(), &["404", "400"]);
    }
    for name in ["../../etc/passwd", "..", "a/b", "/etc/passwd"] {
        let manifest = format!(
            "{{apiVersion: driftless.dev/v1, kind: Profile, metadata: {{name: '{name}'}}, \
             spec: {{priority: 1, selector: {{matchAll: true}}, values: {{}}}}}}"
        );
        assert_eq!(target.fleet.apply("hub-eu", &manifest).code, 1, "{name}");
    }
}

pub(super) fn anonymous(target: &AttackedHub) {
    target.attack(async {
        for path in ["/v1/status", "/v1/tokens", "/v1/audit/verify", "/metrics", "/apis"] {
            let mut stream = tls(target, None, SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
            let get = format!("GET {path} HTTP/1.1\r\nHost: hub\r\nAuthorization: Bearer guess\r\n\r\n");
            stream.write_all(get.as_bytes()).await.unwrap();
            let answer = read_response(&mut stream).await;
            assert!(answer.starts_with("HTTP/1.1 401"), "{path}: {answer}");
        }
    });
}

/// Sends a thousand invalid tokens on unauthenticated connections, which the hub must reject, report and count. A valid
/// token authenticates its connection.
pub(super) fn false_tokens(target: &AttackedHub) {
    let create = ["token", "create", "--user", "ci", "--role", "viewer"];
    let good = target.fleet.cli("hub-eu", &create).ok().stdout.trim().to_owned();
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let admin = ["admin".to_owned()];
    let of_other = target.foreign.mint_access("ci", &admin, (now, 600), [1; 16]).unwrap().1;
    let mut edited = good.clone();
    edited.replace_range(30..31, if good.as_bytes()[30] == b'A' { "B" } else { "A" });
    target.attack(async {
        let mut stream = tls(target, None, ATTACKER.parse().unwrap()).await.unwrap();
        for number in 0..1_000 {
            let guess = format!("{}{number:03}", &edited[..edited.len() - 3]);
            let token = [of_other.as_str(), &edited, &guess, "guess"][number % 4];
            let answer = whoami_with(&mut stream, token).await;
            assert!(answer.starts_with("HTTP/1.1 401"), "{token}: {answer}");
        }
        let mut held = vec![];
        for _ in 0..CONNECTIONS {
            let mut stream = tls(target, None, ATTACKER.parse().unwrap()).await.unwrap();
            let answer = whoami_with(&mut stream, &good).await;
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
            held.push(stream);
        }
    });
    let (_, metrics) = target.fleet.curl_with(&good, "hub-eu", "GET", "/metrics", "");
    let counted = metrics.lines().find_map(|line| line.strip_prefix("driftless_api_refused_tokens_total "));
    assert!(counted.unwrap().parse::<u64>().unwrap() >= 1_000, "{counted:?}");
}

/// Requests `/v1/whoami` with a bearer token, and returns the raw response.
async fn whoami_with(stream: &mut TlsStream<TcpStream>, token: &str) -> String {
    let ask = format!("GET /v1/whoami HTTP/1.1\r\nHost: hub\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(ask.as_bytes()).await.unwrap();
    let head = read_response(stream).await;
    let (head, begun) = head.split_once("\r\n\r\n").unwrap_or((&head, ""));
    let length =
        head.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut rest = vec![0; length.unwrap_or(0) - begun.len()];
    stream.read_exact(&mut rest).await.unwrap();
    head.to_owned()
}

pub(super) fn foreign(target: &AttackedHub) {
    target.attack(async {
        let (certificates, key) = pem_of(&target.foreign);
        let client = ClientPem { certificates: &certificates, key: &key };
        let mut stream = tls(target, Some(client), ATTACKER.parse().unwrap()).await.unwrap();
        // With TLS 1.3, a client learns that its certificate was rejected only after it has sent data.
        let _ = stream.write_all(b"GET /v1/status HTTP/1.1\r\nHost: hub\r\n\r\n").await;
        assert_eq!(read_response(&mut stream).await, "", "a certificate of another fleet opens nothing");
    });
}

/// Submits an unsigned signing request to the hub as if it were the authority's response, and then one that names
/// another fleet.
pub(super) fn unsigned_answer(target: &AttackedHub) {
    let request = target.fleet.path("request").display().to_string();
    target.fleet.cli("hub-eu", &["revoke", "--site", "store-01", "--prepare", &request]).ok();
    let asked = std::fs::read_to_string(&request).unwrap();
    let fleet = target.edge.fleet.to_string();
    for answer in [
        asked.replace("toSign", "signed"),
        asked.replace("toSign", "signed").replace(&fleet, &"ab".repeat(32)),
    ] {
        let post = format!(
            "POST /v1/authority HTTP/1.1\r\nHost: hub\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{answer}",
            answer.len()
        );
        refused(target, post.as_bytes(), &["400"]);
    }
    let revocations = target.fleet.json("hub-eu", &["get", "revocations"]);
    assert_eq!(revocations["items"].as_array().unwrap().len(), 0);
}

pub(super) fn garbage(target: &AttackedHub) {
    let garbage: Vec<u8> = (0..100_000u32).map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes()[0]).collect();
    refused(target, &garbage, &["400", "431", ""]);
}

/// Sends raw bytes as the hub's operator, and asserts that the response has one of `statuses`. An empty status means a
/// closed connection.
#[track_caller]
fn refused(target: &AttackedHub, bytes: &[u8], statuses: &[&str]) {
    let answer = target.attack(async {
        let mut stream = as_operator(target).await;
        // The hub may close the connection during the write.
        let _ = stream.write_all(bytes).await;
        read_response(&mut stream).await
    });
    let status = answer.split(' ').nth(1).unwrap_or_default();
    assert!(statuses.contains(&status), "{answer}");
}

fn post(media_type: &str, more: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "POST /apis/driftless.dev/v1/namespaces/default/profiles HTTP/1.1\r\nHost: hub\r\nConnection: close\r\n\
         Content-Type: {media_type}\r\n{more}Content-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

/// Opens idle connections from the attacker's address.
async fn connections(target: &AttackedHub) -> Vec<TcpStream> {
    let mut held = vec![];
    for _ in 0..CONNECTIONS {
        held.push(connect(target, ATTACKER.parse().unwrap()).await);
    }
    held
}

async fn connect(target: &AttackedHub, from: SocketAddr) -> TcpStream {
    rig::connect(target.api, from).await.unwrap()
}

async fn is_closed(stream: &mut TcpStream) -> bool {
    let read = timeout(std::time::Duration::from_millis(5), stream.read(&mut [0; 1])).await;
    matches!(read, Ok(Ok(0) | Err(_)))
}

/// Asserts that an honest operator at another address gets a timely response.
async fn served_meanwhile(target: &AttackedHub) {
    let mut stream = as_operator(target).await;
    stream.write_all(b"GET /v1/whoami HTTP/1.1\r\nHost: hub\r\n\r\n").await.unwrap();
    let answer = timeout(HONEST_MAX, read_response(&mut stream)).await.expect("no client is delayed");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

async fn as_operator(target: &AttackedHub) -> TlsStream<TcpStream> {
    rig::as_operator(&target.identity("hub-eu"), target.api).await.unwrap()
}

async fn as_node(target: &AttackedHub) -> TlsStream<TcpStream> {
    let (certificates, key) = pem_of(&target.edge);
    let client = ClientPem { certificates: &certificates, key: &key };
    tls(target, Some(client), SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap()
}

fn pem_of(node: &driftless::identity::NodeIdentity) -> (String, String) {
    (driftless::identity::encode_certificates(&node.chain), node.key.to_pem())
}

async fn tls(
    target: &AttackedHub,
    client: Option<ClientPem<'_>>,
    from: SocketAddr,
) -> std::io::Result<TlsStream<TcpStream>> {
    rig::handshake(&target.identity("hub-eu"), client, connect(target, from).await).await
}

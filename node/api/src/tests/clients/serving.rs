//! Tests of the TLS server on a real socket.

use std::time::Duration;

use driftless_identity::{
    ClientPem, NodeIdentity, PeerIdentity, encode_certificates, https_client_config, https_server_config,
};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::*;
use crate::http::server::ApiServer;

/// A hub on loopback.
struct LoopbackHub {
    identity: NodeIdentity,
    address: std::net::SocketAddr,
    stop: signal::Sender<bool>,
    running: tokio::task::JoinHandle<()>,
    _dir: tempfile::TempDir,
}

impl LoopbackHub {
    async fn start() -> Self {
        Self::serving(ApiHarness::hub().router).await
    }

    async fn serving(router: Router) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let now = driftless_fleet::clock::now_seconds();
        let identity = NodeIdentity::create_fleet(dir.path(), "hub-eu-1", "eu", &[], now).unwrap();
        let fleet = identity.fleet;
        let server = ApiServer {
            tls: signal::channel(Arc::new(https_server_config(&identity).unwrap())).1,
            identify: Arc::new(move |chain| {
                let peer = PeerIdentity::from_connection_certs(&fleet, chain).ok()?;
                let caller = Caller::from(&peer);
                Some(Arc::new(move || Some(caller.clone())))
            }),
            router,
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = signal::channel(false);
        let running = tokio::spawn(server.run(listener, stopped));
        Self { identity, address, stop, running, _dir: dir }
    }

    /// Opens a connection, as the local operator or without a credential.
    async fn connect(&self, known: bool, protocols: &[&str]) -> TlsStream<TcpStream> {
        let operator = &self.identity.operator;
        let certificates = encode_certificates(&operator.chain);
        let key = operator.key.to_pem();
        let client = known.then_some(ClientPem { certificates: &certificates, key: &key });
        let mut tls = https_client_config(&self.identity.root_pem(), client).unwrap();
        tls.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        let stream = TcpStream::connect(self.address).await.unwrap();
        let name = rustls::pki_types::ServerName::try_from("localhost").unwrap();
        TlsConnector::from(Arc::new(tls)).connect(name, stream).await.unwrap()
    }

    /// Sends one request on a connection of its own.
    async fn request(
        &self,
        known: bool,
        method: Method,
        path: &str,
        body: String,
    ) -> hyper::Response<hyper::body::Incoming> {
        let stream = self.connect(known, &["http/1.1"]).await;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake::<_, String>(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
        sender
            .send_request(request.header(header::CONTENT_TYPE, "application/json").body(body).unwrap())
            .await
            .unwrap()
    }
}

/// Sends a whole request before reading, as simple clients do. Returns the response headers.
async fn exchange(stream: &mut TlsStream<TcpStream>, head: &str, body_bytes: usize) -> String {
    stream.write_all(head.as_bytes()).await.unwrap();
    let part = vec![b' '; 64 << 10];
    for _ in 0..body_bytes / part.len() {
        stream.write_all(&part).await.unwrap();
    }
    stream.flush().await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(stream.read_u8().await.unwrap());
    }
    let head = String::from_utf8(answer).unwrap().to_lowercase();
    let length = head.split("content-length: ").nth(1).unwrap().lines().next().unwrap();
    stream.read_exact(&mut vec![0; length.parse().unwrap()]).await.unwrap();
    head
}

#[tokio::test]
async fn client_sending_whole_body_still_receives_error_response() {
    let hub = LoopbackHub::start().await;
    for (known, path, status) in
        [(false, PROFILES, "401"), (true, "/nothing", "404"), (true, "/version", "405")]
    {
        let post = |bytes: usize| {
            format!(
                "POST {path} HTTP/1.1\r\nHost: hub\r\nAuthorization: Bearer x\r\nContent-Length: {bytes}\r\n\r\n"
            )
        };
        let mut stream = hub.connect(known, &["http/1.1"]).await;
        let mebibyte = 1 << 20;
        let answer = exchange(&mut stream, &post(mebibyte), mebibyte).await;
        assert!(answer.starts_with(&format!("http/1.1 {status}")) && !answer.contains("close"), "{answer}");
        // The connection stays open. After a larger body it closes, and the response announces that.
        let answer = exchange(&mut stream, &post(32 * mebibyte), 32 * mebibyte).await;
        assert!(answer.starts_with(&format!("http/1.1 {status}")), "{answer}");
        assert!(answer.contains("connection: close"), "{answer}");
        assert!(stream.read_u8().await.is_err(), "the connection ends");
    }
}

#[tokio::test]
async fn expect_continue_client_is_rejected_without_sending_body() {
    let hub = LoopbackHub::start().await;
    let mut stream = hub.connect(false, &["http/1.1"]).await;
    let head = format!(
        "POST {PROFILES} HTTP/1.1\r\nHost: hub\r\nExpect: 100-continue\r\nContent-Length: 100000\r\n\r\n"
    );
    let answer = exchange(&mut stream, &head, 0).await;
    assert!(answer.starts_with("http/1.1 401") && answer.contains("connection: close"), "{answer}");
}

#[tokio::test]
async fn http_1_0_is_supported_and_host_header_is_required() {
    let hub = LoopbackHub::start().await;
    let mut stream = hub.connect(false, &["http/1.0"]).await;
    let answer = exchange(&mut stream, "GET /version HTTP/1.0\r\n\r\n", 0).await;
    assert!(answer.starts_with("http/1.0 200"), "{answer}");
    for hosts in ["", "Host: a\r\nHost: b\r\n"] {
        let mut stream = hub.connect(false, &["http/1.1"]).await;
        let answer = exchange(&mut stream, &format!("GET /version HTTP/1.1\r\n{hosts}\r\n"), 0).await;
        assert!(answer.starts_with("http/1.1 400"), "{answer}");
    }
}

async fn text(response: hyper::Response<hyper::body::Incoming>) -> String {
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

#[tokio::test]
async fn client_certificate_authenticates_caller() {
    let hub = LoopbackHub::start().await;
    let whoami = text(hub.request(true, Method::GET, "/v1/whoami", String::new()).await).await;
    let whoami: Value = serde_json::from_str(&whoami).unwrap();
    let name = "user/admin";
    assert_eq!(whoami["name"], json!(name));
    let created = hub.request(true, Method::POST, PROFILES, store_base().to_string()).await;
    assert_eq!(created.status(), StatusCode::CREATED);
    let history =
        text(hub.request(true, Method::GET, "/v1/history/Profile/acme/store-base", String::new()).await)
            .await;
    assert!(history.contains(&format!("\"by\":{}", json!(name))), "{history}");
}

#[tokio::test]
async fn unauthenticated_client_reaches_only_health_endpoints() {
    let hub = LoopbackHub::start().await;
    assert_eq!(hub.request(false, Method::GET, "/readyz", String::new()).await.status(), StatusCode::OK);
    let refused = hub.request(false, Method::GET, "/apis", String::new()).await;
    assert_eq!(refused.status(), StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn garbage_and_idle_connections_do_not_affect_clients() {
    let hub = LoopbackHub::start().await;
    let _silent = TcpStream::connect(hub.address).await.unwrap();
    let mut noisy = TcpStream::connect(hub.address).await.unwrap();
    noisy.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    // The connection ends with an alert or a reset.
    let _ = tokio::time::timeout(Duration::from_secs(20), noisy.read_to_end(&mut answer)).await.unwrap();
    assert_eq!(hub.request(true, Method::GET, "/apis", String::new()).await.status(), StatusCode::OK);
}

#[tokio::test]
async fn shutdown_ends_watches() {
    let hub = LoopbackHub::start().await;
    let watch = hub.request(true, Method::GET, &format!("{PROFILES}?watch=true"), String::new()).await;
    assert_eq!(watch.status(), StatusCode::OK);
    hub.stop.send_replace(true);
    tokio::time::timeout(Duration::from_secs(20), hub.running).await.unwrap().unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(20), watch.into_body().collect()).await;
    assert!(ended.is_ok(), "the watch did not end with the node");
    assert!(TcpStream::connect(hub.address).await.is_err());
}

/// Counts everything from TLS to the commit, which all runs on this thread. With 300 profiles, each has left the
/// replica's own cache of views before its turn comes again.
#[test]
fn patch_of_one_value_takes_at_most_400_allocations() {
    const PATCHES: usize = 10;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let [few, many] = [PATCHES, 300].map(|count| {
        let rig = ApiHarness::hub();
        let hub = runtime.block_on(LoopbackHub::serving(rig.router.clone()));
        let mut stream = runtime.block_on(hub.connect(true, &["http/1.1"]));
        runtime.block_on(create_profiles_and_sites(&rig, count));
        let mut response = vec![0; 16 << 10];
        let mut allocations = [0; PATCHES];
        for (number, counted) in allocations.iter_mut().enumerate() {
            // Every second patch adds a field instead of replacing one.
            let map = ["pos", "settings"][number % 2];
            let patch = json!({"spec": {"values": {map: {"replicas": 77}}}}).to_string();
            let request = format!(
                "PATCH {PROFILES}/p{number} HTTP/1.1\r\nHost: hub\r\nAccept: application/json\r\n\
                 Content-Type: application/merge-patch+json\r\nContent-Length: {}\r\n\r\n{patch}",
                patch.len()
            );
            rig.bench.pass(400);
            let exchange = async {
                stream.write_all(request.as_bytes()).await.unwrap();
                let length = stream.read(&mut response).await.unwrap();
                let text = std::str::from_utf8(&response[..length]).unwrap();
                assert!(text.contains(r#""replicas":77"#) && text.ends_with('}'), "{text}");
            };
            *counted = allocation_counter::measure(|| runtime.block_on(exchange)).count_total;
        }
        allocations.sort_unstable();
        // The first request also fills caches and buffers, and another may flush the log.
        allocations[PATCHES - 3]
    });
    assert!(few <= 400 && many <= 400.min(few + 20), "{few} with few profiles and sites, {many} with many");
}

/// Creates sites, and as many profiles of 1 KB that select none of them.
async fn create_profiles_and_sites(rig: &ApiHarness, count: usize) {
    for name in (0..count).map(|number| format!("s{number}")) {
        put_directly(rig, Kind::Site, &name, site(&name, "de")).await;
    }
    let mut profile = store_base();
    profile["spec"]["selector"]["matchLabels"]["class"] = json!("tower");
    profile["spec"]["values"]["settings"] =
        (10..34).map(|number| (format!("setting-{number}"), format!("value of {number}"))).collect();
    for number in 0..count {
        profile["metadata"]["name"] = json!(format!("p{number}"));
        rig.create("profiles", &profile).await;
    }
}

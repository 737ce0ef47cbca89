//! An HTTP client that returns the status, the content type and the exact bytes of a response.

use std::net::SocketAddr;

use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use serde_json::Value;

use crate::rig::{DEADLINE, TestFleet, as_operator, connect, handshake};

/// A request to one node. Without a token, the client authenticates as the node's operator.
#[derive(Clone)]
pub(super) struct ApiRequest {
    pub(super) node: &'static str,
    /// The method and the target, as in `GET /v1/status`.
    pub(super) line: String,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
}

pub(super) struct ApiResponse {
    pub(super) status: u16,
    pub(super) content_type: Option<String>,
    pub(super) body: Vec<u8>,
}

/// Creates a request from a line such as `GET /v1/status`.
pub(super) fn request(node: &'static str, line: &str) -> ApiRequest {
    ApiRequest { node, line: line.to_owned(), headers: vec![], body: vec![] }
}

impl ApiRequest {
    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub(super) fn token(self, token: &str) -> Self {
        self.header("authorization", &format!("Bearer {token}"))
    }

    pub(super) fn json(self, body: Value) -> Self {
        self.bytes("application/json", body.to_string().into_bytes())
    }

    pub(super) fn bytes(self, content_type: &str, body: Vec<u8>) -> Self {
        Self { body, ..self.header("content-type", content_type) }
    }

    pub(super) fn send(&self, fleet: &TestFleet) -> ApiResponse {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let response = runtime.block_on(async { tokio::time::timeout(DEADLINE, self.exchange(fleet)).await });
        response.unwrap_or_else(|_| panic!("{} timed out", self.line))
    }

    async fn exchange(&self, fleet: &TestFleet) -> ApiResponse {
        let api: SocketAddr = fleet.url(self.node).trim_start_matches("https://").parse().unwrap();
        let identity = fleet.path(self.node).join("identity");
        let stream = if self.headers.iter().any(|(name, _)| *name == "authorization") {
            let stream = connect(api, SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
            handshake(&identity, None, stream).await.unwrap()
        } else {
            as_operator(&identity, api).await.unwrap()
        };
        stream.get_ref().0.set_nodelay(true).unwrap();
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);

        let (method, target) = self.line.split_once(' ').unwrap();
        let mut request =
            hyper::Request::builder().method(method).uri(target).header("host", api.to_string());
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let request = request.body(Full::new(Bytes::from(self.body.clone()))).unwrap();
        let (head, mut frames) = sender.send_request(request).await.unwrap().into_parts();
        let mut body = vec![];
        while let Some(frame) = frames.frame().await {
            body.extend(frame.unwrap().into_data().unwrap_or_default());
            // This stream does not end, so the client reads only its first line.
            if target.starts_with("/v1/pulse")
                && let Some(end) = body.iter().position(|byte| *byte == b'\n')
            {
                body.truncate(end);
                break;
            }
        }
        let content_type = head.headers.get("content-type").map(|value| value.to_str().unwrap().to_owned());
        ApiResponse { status: head.status.as_u16(), content_type, body }
    }
}

impl ApiResponse {
    #[track_caller]
    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&self.body)))
    }

    /// Returns the string at a JSON pointer of the body.
    #[track_caller]
    pub(super) fn string(&self, pointer: &str) -> String {
        let body = self.json();
        let found = body.pointer(pointer).and_then(Value::as_str);
        found.unwrap_or_else(|| panic!("no string at {pointer} in {body}")).to_owned()
    }
}

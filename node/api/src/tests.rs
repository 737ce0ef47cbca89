//! Black-box tests of the API, which send requests to the router of an in-memory node.
#![allow(clippy::unwrap_used)]

mod auditing;
mod clients;
mod fleet_size;
mod impacts;
mod informing;
mod internal_profiles;
mod kubernetes;
mod own;
mod past;
mod patching;
mod rendering;
mod resolving;
mod reverting;
mod rollouts;
mod tracing;
mod turns;
mod verbs;
mod watching;
mod writing;

use axum::body::Body;
use axum::http::{HeaderMap, Method, Request, StatusCode, header};
use driftless_control::write;
use driftless_core::ids::Author;
use driftless_core::name::{Document, Kind};
use serde_json::Value;
use serde_json::json;
use tokio::sync::watch as signal;
use tower_service::Service as _;

use crate::testing::{NOON_MS, TestBackend};
use crate::*;

pub(crate) const PROFILES: &str = "/apis/driftless.dev/v1/namespaces/acme/profiles";

pub(crate) fn store_base() -> Value {
    json!({
        "apiVersion": "driftless.dev/v1",
        "kind": "Profile",
        "metadata": {"name": "store-base", "namespace": "acme", "labels": {"team": "retail"}},
        "spec": {
            "priority": 200,
            "selector": {"matchLabels": {"class": "store"}},
            "values": {"pos": {"version": "2.3.1", "replicas": 2}},
        },
    })
}

pub(crate) fn site(name: &str, country: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"class": "store", "country": country}},
        "spec": {"region": "eu"},
    })
}

pub(crate) async fn report(rig: &ApiHarness, site: &str, status: Value) {
    put_directly(rig, Kind::SiteStatus, site, json!({"status": status})).await;
}

/// Writes a document in the namespace `acme` directly to the replica, bypassing the API's checks.
pub(crate) async fn put_directly(rig: &ApiHarness, kind: Kind, name: &str, resource: Value) {
    use driftless_core::replica::{ChangeRequest, DocumentWrite};
    let document = Document::new(kind, "acme", name).unwrap();
    let change = ChangeRequest::Put(write::with_identity(&document, resource));
    let write = DocumentWrite::new(document, change, "ns/acme/site/store-17/node/a", NOON_MS);
    rig.bench.write(Box::new(move |held| drop(held.write(write).unwrap()))).await.unwrap();
}

/// In-memory node with a client for its API.
pub(crate) struct ApiHarness {
    pub(crate) bench: Arc<TestBackend>,
    pub(crate) api: Api,
    pub(crate) router: Router,
    pub(crate) caller: Option<Caller>,
}

/// HTTP response with its body fully read.
pub(crate) struct TestResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

impl TestResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap()
    }

    pub(crate) fn reason(&self) -> String {
        self.json()["reason"].as_str().unwrap_or_default().to_owned()
    }
}

impl ApiHarness {
    pub(crate) fn hub() -> Self {
        Self::of(TestBackend::hub())
    }

    pub(crate) fn of(bench: TestBackend) -> Self {
        let bench = Arc::new(bench);
        let backend: Arc<dyn Backend> = Arc::clone(&bench) as Arc<dyn Backend>;
        let caller = Caller { name: "user/mia".into(), roles: vec!["admin".into()], site: None };
        let api = Api::new(backend);
        Self { bench, router: api.clone().router(), api, caller: Some(caller) }
    }

    pub(crate) async fn send(&self, mut request: Request<Body>) -> axum::response::Response {
        if let Some(caller) = &self.caller {
            request.extensions_mut().insert(caller.clone());
        }
        self.router.clone().call(request).await.unwrap()
    }

    pub(crate) async fn fetch(&self, request: Request<Body>) -> TestResponse {
        let response = self.send(request).await;
        let status = response.status();
        let headers = response.headers().clone();
        let bytes = axum::body::to_bytes(response.into_body(), 64 << 20).await.unwrap();
        TestResponse { status, headers, text: String::from_utf8(bytes.to_vec()).unwrap() }
    }

    pub(crate) async fn get(&self, path: &str) -> TestResponse {
        self.fetch(Request::get(path).body(Body::empty()).unwrap()).await
    }

    pub(crate) async fn get_table(&self, path: &str) -> Value {
        let request =
            Request::get(path).header(header::ACCEPT, "application/json;as=Table;v=v1;g=meta.k8s.io");
        self.fetch(request.body(Body::empty()).unwrap()).await.json()
    }

    pub(crate) async fn send_json(
        &self,
        method: Method,
        path: &str,
        media_type: &str,
        body: &Value,
    ) -> TestResponse {
        let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, media_type);
        self.fetch(request.body(Body::from(body.to_string())).unwrap()).await
    }

    pub(crate) async fn post(&self, path: &str, body: &Value) -> TestResponse {
        self.send_json(Method::POST, path, "application/json", body).await
    }

    /// Creates a resource in the namespace acme.
    pub(crate) async fn create(&self, plural: &str, resource: &Value) -> Value {
        let answer = self.post(&format!("/apis/driftless.dev/v1/namespaces/acme/{plural}"), resource).await;
        assert_eq!(answer.status, StatusCode::CREATED, "{}", answer.text);
        answer.json()
    }
}

//! Registers Driftless's kinds as custom resources in a real Kubernetes API server.

use serde_json::{Value, json};

use super::server::{ConformanceRequest, ConformanceServer};

const GROUP: &str = "driftless.dev";

/// Creates a CustomResourceDefinition for each of a hub's kinds, from the schemas that the hub publishes.
pub(super) async fn define_kinds(hub: &ConformanceServer, kubernetes: &ConformanceServer) {
    let read = async |server: &ConformanceServer, path: &str| server.send(&get(path)).await.json();
    until_ready(kubernetes).await;
    let published = read(hub, "/openapi/v3/apis/driftless.dev/v1").await;
    let kinds = read(hub, "/apis/driftless.dev/v1").await;
    let mut plurals = vec![];
    for kind in kinds["resources"].as_array().unwrap() {
        let plural = kind["name"].as_str().unwrap();
        if plural.contains('/') {
            continue;
        }
        let schema = &published["components"]["schemas"]
            [format!("dev.driftless.v1.{}", kind["kind"].as_str().unwrap())];
        let definition = definition(kind, schema);
        let ask = ConformanceRequest {
            method: "POST".into(),
            path: "/apis/apiextensions.k8s.io/v1/customresourcedefinitions".into(),
            headers: vec![("content-type".into(), "application/json".into())],
            body: Some(definition.to_string()),
        };
        let answer = kubernetes.send(&ask).await;
        assert!(answer.code.is_success(), "{plural}: {}", String::from_utf8_lossy(&answer.body));
        plurals.push(plural.to_owned());
    }
    for plural in plurals {
        let path = format!("/apis/driftless.dev/v1/{plural}");
        while !kubernetes.send(&get(&path)).await.code.is_success() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }
}

/// Creates a namespace, which the Kubernetes API server requires before objects can be created in it.
pub(super) async fn make_namespace(kubernetes: &ConformanceServer, name: &str) {
    let body = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    let ask = ConformanceRequest {
        method: "POST".into(),
        path: "/api/v1/namespaces".into(),
        headers: vec![("content-type".into(), "application/json".into())],
        body: Some(body.to_string()),
    };
    let answer = kubernetes.send(&ask).await;
    assert!(answer.code.is_success(), "{name}: {}", String::from_utf8_lossy(&answer.body));
}

/// Returns the version of a server.
pub(super) async fn version(server: &ConformanceServer) -> String {
    server.send(&get("/version")).await.json()["gitVersion"].as_str().unwrap_or("unknown").to_owned()
}

async fn until_ready(kubernetes: &ConformanceServer) {
    while !kubernetes.send(&get("/readyz")).await.code.is_success() {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}

fn get(path: &str) -> ConformanceRequest {
    ConformanceRequest { method: "GET".into(), path: path.into(), headers: vec![], body: None }
}

fn definition(kind: &Value, schema: &Value) -> Value {
    let plural = kind["name"].as_str().unwrap();
    let name = kind["kind"].as_str().unwrap();
    let mut schema = schema.clone();
    schema.as_object_mut().unwrap().remove("x-kubernetes-group-version-kind");
    // Kubernetes validates metadata itself, and rejects a custom schema for it.
    schema["properties"]["metadata"] = json!({"type": "object"});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{GROUP}")},
        "spec": {
            "group": GROUP,
            "scope": if kind["namespaced"] == true { "Namespaced" } else { "Cluster" },
            "names": {
                "plural": plural, "kind": name, "listKind": format!("{name}List"),
                "singular": kind["singularName"], "shortNames": kind["shortNames"], "categories": kind["categories"],
            },
            "versions": [{
                "name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": schema},
            }],
        },
    })
}

//! Registers Driftless's kinds as custom resources in a real Kubernetes API server.

use serde_json::{Value, json};

use super::server::{Ask, Server};

const GROUP: &str = "driftless.dev";

/// Creates a CustomResourceDefinition for each of a hub's kinds, from the schemas that the hub publishes.
pub(super) async fn define_kinds(hub: &Server, judge: &Server) {
    let read = async |server: &Server, path: &str| server.answer(&get(path)).await.json();
    until_ready(judge).await;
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
        let ask = Ask {
            method: "POST".into(),
            path: "/apis/apiextensions.k8s.io/v1/customresourcedefinitions".into(),
            headers: vec![("content-type".into(), "application/json".into())],
            body: Some(definition.to_string()),
        };
        let answer = judge.answer(&ask).await;
        assert!(answer.code.is_success(), "{plural}: {}", String::from_utf8_lossy(&answer.body));
        plurals.push(plural.to_owned());
    }
    for plural in plurals {
        let path = format!("/apis/driftless.dev/v1/{plural}");
        while !judge.answer(&get(&path)).await.code.is_success() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }
}

/// Creates a namespace, which the Kubernetes API server requires before objects can be created in it.
pub(super) async fn make_namespace(judge: &Server, name: &str) {
    let body = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    let ask = Ask {
        method: "POST".into(),
        path: "/api/v1/namespaces".into(),
        headers: vec![("content-type".into(), "application/json".into())],
        body: Some(body.to_string()),
    };
    let answer = judge.answer(&ask).await;
    assert!(answer.code.is_success(), "{name}: {}", String::from_utf8_lossy(&answer.body));
}

/// Returns the version of a server.
pub(super) async fn version(server: &Server) -> String {
    server.answer(&get("/version")).await.json()["gitVersion"].as_str().unwrap_or("unknown").to_owned()
}

async fn until_ready(judge: &Server) {
    while !judge.answer(&get("/readyz")).await.code.is_success() {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}

fn get(path: &str) -> Ask {
    Ask { method: "GET".into(), path: path.into(), headers: vec![], body: None }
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

//! Tests of compatibility with Kubernetes clients and proxies: discovery, content negotiation, probes and reviews.

mod damage;
mod events;
mod quotas;
mod serving;

use http_body_util::BodyExt as _;

use super::*;

const REVIEWS: &str = "/apis/authorization.k8s.io/v1";

/// Sends a GET with this `Accept` header.
async fn get_as(rig: &ApiHarness, path: &str, accept: &str) -> TestResponse {
    rig.fetch(Request::get(path).header(header::ACCEPT, accept).body(Body::empty()).unwrap()).await
}

#[tokio::test]
async fn trailing_slash_is_ignored() {
    let rig = ApiHarness::hub();
    rig.create("profiles", &store_base()).await;
    let profile = format!("{PROFILES}/store-base");
    for path in
        ["/version", "/api", "/api/v1", "/apis", "/apis/driftless.dev", "/healthz", PROFILES, &profile]
    {
        let answer = rig.get(path).await;
        assert_eq!(answer.status, StatusCode::OK, "{path}");
        assert_eq!(rig.get(&format!("{path}/")).await.text, answer.text, "{path}/");
    }
    // The route's access rule applies to both paths.
    let stranger = ApiHarness { caller: None, ..ApiHarness::hub() };
    assert_eq!(stranger.get("/version/").await.status, StatusCode::OK);
    assert_eq!(stranger.get("/apis/").await.status, StatusCode::UNAUTHORIZED);
    assert_eq!(rig.get("/nothing/").await.status, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn kubernetes_probes_succeed_without_credential() {
    let rig = ApiHarness { caller: None, ..ApiHarness::hub() };
    for path in ["healthz", "livez", "readyz"] {
        assert_eq!(rig.get(&format!("/{path}")).await.text, "ok");
        assert_eq!(rig.get(&format!("/{path}/ping")).await.text, "ok");
        let verbose = rig.get(&format!("/{path}?verbose&exclude=etcd")).await.text;
        assert!(
            verbose.starts_with("[+]") && verbose.ends_with(&format!("{path} check passed\n")),
            "{verbose}"
        );
    }
}

#[tokio::test]
async fn aggregated_discovery_lists_all_resources() {
    let rig = ApiHarness::hub();
    for version in ["v2", "v2beta1"] {
        let accept = format!(
            "application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList,application/json"
        );
        let answer = get_as(&rig, "/apis", &accept).await;
        let media_type = answer.headers[header::CONTENT_TYPE].to_str().unwrap().to_owned();
        assert!(accept.starts_with(&media_type), "{media_type}");
        let group = &answer.json()["items"][0];
        assert_eq!(group["metadata"]["name"], "driftless.dev");
        let plain = rig.get("/apis/driftless.dev/v1").await.json();
        let names = |list: &Value, key: &str| -> Vec<Value> {
            list["resources"].as_array().unwrap().iter().map(|resource| resource[key].clone()).collect()
        };
        assert_eq!(names(&group["versions"][0], "resource"), names(&plain, "name"));
        assert_eq!(names(&group["versions"][0], "verbs"), names(&plain, "verbs"));
        let core = get_as(&rig, "/api", &accept).await.json();
        assert_eq!(
            names(&core["items"][0]["versions"][0], "resource"),
            [json!("events"), json!("namespaces")]
        );
    }
    assert_eq!(get_as(&rig, "/apis", "application/json").await.json()["kind"], "APIGroupList");
}

#[tokio::test]
async fn response_format_follows_accept_header() {
    let rig = ApiHarness::hub();
    rig.create("profiles", &store_base()).await;
    let path = format!("{PROFILES}/store-base");
    let yaml = get_as(&rig, &path, "application/yaml").await;
    assert_eq!(yaml.headers[header::CONTENT_TYPE], "application/yaml");
    let read = driftless_format::yaml::parse("answer", yaml.text.as_bytes()).unwrap();
    assert_eq!(read[0].value, rig.get(&path).await.json());
    assert!(get_as(&rig, &format!("{path}x"), "application/yaml").await.text.contains("reason: NotFound"));

    let protobuf = "application/vnd.kubernetes.protobuf";
    let refused = get_as(&rig, &path, protobuf).await;
    assert_eq!((refused.status, refused.reason()), (StatusCode::NOT_ACCEPTABLE, "NotAcceptable".into()));
    let both = get_as(&rig, &path, &format!("{protobuf},application/json")).await;
    assert_eq!(both.status, StatusCode::OK);
    let watch = get_as(&rig, &format!("{PROFILES}?watch=true"), "application/yaml").await;
    assert_eq!(watch.status, StatusCode::NOT_ACCEPTABLE);
    let head = Request::head(&path).header(header::ACCEPT, "application/yaml").body(Body::empty()).unwrap();
    assert_eq!(rig.fetch(head).await.status, StatusCode::OK);
    // A refused request changes nothing.
    let delete = Request::delete(&path).header(header::ACCEPT, protobuf).body(Body::empty()).unwrap();
    assert_eq!(rig.fetch(delete).await.status, StatusCode::NOT_ACCEPTABLE);
    assert_eq!(rig.get(&path).await.status, StatusCode::OK);
}

#[tokio::test]
async fn partial_object_metadata_omits_spec_and_status() {
    let rig = ApiHarness::hub();
    let profile = rig.create("profiles", &store_base()).await;
    let accept = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
    let partial = json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": profile["metadata"]});
    let list = get_as(&rig, PROFILES, accept).await.json();
    assert_eq!((&list["kind"], &list["items"]), (&json!("PartialObjectMetadataList"), &json!([partial])));
    assert_eq!(get_as(&rig, &format!("{PROFILES}/store-base"), accept).await.json(), partial);
    assert_eq!(get_as(&rig, &format!("{PROFILES}/none"), accept).await.reason(), "NotFound");
    let watch = Request::get(format!("{PROFILES}?watch=true")).header(header::ACCEPT, accept);
    let mut watch = rig.send(watch.body(Body::empty()).unwrap()).await.into_body();
    let line = watch.frame().await.unwrap().unwrap().into_data().unwrap();
    let event: Value = serde_json::from_slice(&line).unwrap();
    assert_eq!(event, json!({"type": "ADDED", "object": partial}));
}

#[tokio::test]
async fn headers_disable_proxy_caching_and_buffering() {
    let rig = ApiHarness::hub();
    let list = rig.get(PROFILES).await;
    assert_eq!(list.headers[header::CACHE_CONTROL], "no-cache, private");
    let watch = rig.send(Request::get(format!("{PROFILES}?watch=true")).body(Body::empty()).unwrap()).await;
    assert_eq!(watch.headers()["x-accel-buffering"], "no");
}

#[tokio::test]
async fn secrets_request_explains_helm_alternatives() {
    let rig = ApiHarness::hub();
    let secrets = "/api/v1/namespaces/acme/secrets";
    for answer in [
        rig.get(&format!("{secrets}?labelSelector=owner%3Dhelm")).await,
        rig.get(&format!("{secrets}/sh.helm.release.v1.x.v1")).await,
        rig.post(secrets, &json!({"metadata": {"name": "sh.helm.release.v1.x.v1"}})).await,
    ] {
        assert_eq!(answer.reason(), "MethodNotAllowed");
        assert!(answer.text.contains("HELM_DRIVER"), "{}", answer.text);
    }
}

/// Returns a hub with a caller that has one role.
fn user_with_role(role: &str) -> ApiHarness {
    let caller = Caller { name: "user/mia".into(), roles: vec![role.into()], site: None };
    ApiHarness { caller: Some(caller), ..ApiHarness::hub() }
}

#[tokio::test]
async fn access_review_supports_wildcards() {
    let can = async |role: &str, verb: &str, resource: &str, namespace: &str| {
        let wish = json!({"verb": verb, "resource": resource, "group": if resource == "*" { "" } else { GROUP }, "namespace": namespace});
        let review = json!({"spec": {"resourceAttributes": wish}});
        let answer = user_with_role(role).post(&format!("{REVIEWS}/selfsubjectaccessreviews"), &review).await;
        answer.json()["status"]["allowed"] == true
    };
    assert!(can("admin", "*", "*", "acme").await && can("operator", "*", "*", "").await);
    assert!(can("operator@acme", "*", "*", "acme").await && !can("operator@acme", "*", "*", "").await);
    assert!(can("viewer", "get", "*", "acme").await && !can("viewer", "*", "*", "acme").await);
    assert!(can("operator", "*", "profiles", "acme").await && !can("viewer", "*", "profiles", "acme").await);
    // Only sites write their machines.
    assert!(!can("admin", "*", "machines", "acme").await);
}

#[tokio::test]
async fn rules_review_agrees_with_access_reviews() {
    for role in ["viewer", "operator@acme", "admin"] {
        let rig = user_with_role(role);
        let review = json!({"spec": {"namespace": "acme"}});
        let answer = rig.post(&format!("{REVIEWS}/selfsubjectrulesreviews"), &review).await;
        assert_eq!(answer.status, StatusCode::CREATED, "{}", answer.text);
        let rules = answer.json()["status"].clone();
        for served in SERVED {
            let rule = rules["resourceRules"].as_array().unwrap().iter();
            let rule = rule.clone().find(|rule| rule["resources"][0] == served.plural);
            for verb in served.verbs() {
                let wish =
                    json!({"verb": verb, "group": GROUP, "resource": served.plural, "namespace": "acme"});
                let question = json!({"spec": {"resourceAttributes": wish}});
                let may = rig.post(&format!("{REVIEWS}/selfsubjectaccessreviews"), &question).await.json();
                let is_listed =
                    rule.is_some_and(|rule| rule["verbs"].as_array().unwrap().contains(&json!(verb)));
                assert_eq!(may["status"]["allowed"], is_listed, "{role}: {verb} {}", served.plural);
            }
        }
        let paths = rules["nonResourceRules"].to_string();
        assert_eq!(paths.contains("/v1/compact"), role == "admin", "{paths}");
    }
}

#[tokio::test]
async fn subject_review_responds_in_requested_version() {
    for version in ["v1", "v1beta1"] {
        let path = format!("/apis/authentication.k8s.io/{version}/selfsubjectreviews");
        let answer = user_with_role("viewer").post(&path, &json!({})).await.json();
        assert_eq!(answer["apiVersion"], format!("authentication.k8s.io/{version}"));
        assert_eq!(answer["status"]["userInfo"], json!({"username": "user/mia", "groups": ["viewer"]}));
    }
}

/// Returns the names in braces of a path.
fn braces(path: &str) -> Vec<&str> {
    path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')).collect()
}

#[tokio::test]
async fn openapi_is_valid_for_client_generators() {
    let rig = ApiHarness::hub();
    let three = rig.get("/openapi/v3/apis/driftless.dev/v1").await.json();
    let two = rig.get("/openapi/v2").await.json();
    for (document, schemas) in [(&three, "/components/schemas"), (&two, "/definitions")] {
        let mut ids = std::collections::BTreeSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            let declared = item["parameters"].as_array().unwrap().iter();
            let declared: Vec<&str> = declared.map(|parameter| parameter["name"].as_str().unwrap()).collect();
            assert_eq!(declared, braces(path), "{path}");
            for (method, operation) in
                item.as_object().unwrap().iter().filter(|(key, _)| *key != "parameters")
            {
                assert!(ids.insert(operation["operationId"].to_string()), "{}", operation["operationId"]);
                // Every path in the OpenAPI document must have a route.
                let rule = RouteRule::of_path(
                    &method.to_uppercase().parse().unwrap(),
                    &path.replace(['{', '}'], ""),
                );
                assert!(rule.is_some(), "{method} {path}");
            }
        }
        let text = document.to_string();
        for reference in text.split("\"$ref\":\"#").skip(1) {
            let pointer = reference.split('"').next().unwrap();
            assert!(pointer.starts_with(schemas) && document.pointer(pointer).is_some(), "{pointer}");
        }
    }
    let one = &three["paths"]["/apis/driftless.dev/v1/namespaces/{namespace}/profiles/{name}"];
    let patches = &one["patch"]["requestBody"]["content"];
    assert_eq!(patches["application/json-patch+json"]["schema"]["type"], "array");
    for method in ["get", "put", "patch", "delete"] {
        assert!(one[method].is_object(), "{method}");
    }
    let all = &three["paths"]["/apis/driftless.dev/v1/namespaces/{namespace}/profiles"];
    assert!(all["get"].is_object() && all["post"]["requestBody"].is_object());
}

//! Tests of the blast radius of changes, and of its limit.

use std::collections::BTreeMap;

use driftless_core::event::record::LogRecord;
use driftless_core::event::record::group::EventGroup;
use driftless_core::event::{ChainId, Event, Header, RegisterOperation, SCHEMA_VERSION};
use driftless_core::testing::boot;

use super::{TestResponse, *};

const OVERRIDES: &str = "/apis/driftless.dev/v1/namespaces/acme/overrides";

/// Creates stores 1 to 6 with a profile, and an override for store 6. Store 1 is in Belgium.
async fn stores() -> ApiHarness {
    let rig = ApiHarness::hub();
    rig.create("profiles", &store_base()).await;
    for number in 1..=6 {
        rig.create("sites", &site(&format!("store-{number}"), if number == 1 { "be" } else { "nl" })).await;
    }
    rig.create("overrides", &override_resource("store-6.tills", None, 9)).await;
    rig
}

fn override_resource(name: &str, selector: Option<Value>, replicas: u64) -> Value {
    let mut resource = json!({
        "kind": "Override", "metadata": {"name": name, "namespace": "acme"},
        "spec": {"values": {"pos": {"replicas": replicas}}, "reason": "INC-42", "permanent": true},
    });
    if let Some(selector) = selector {
        resource["spec"]["selector"] = selector;
    }
    resource
}

fn profile(replicas: Value) -> Value {
    let mut profile = store_base();
    profile["spec"]["values"]["pos"]["replicas"] = replicas;
    profile
}

async fn impact(rig: &ApiHarness, question: Value) -> Value {
    let answer = rig.post("/v1/impact", &question).await;
    assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
    answer.json()
}

#[tokio::test]
async fn impact_previews_affected_sites_and_paths() {
    let rig = stores().await;
    let position = rig.get("/apis").await.headers["x-driftless-position"].clone();
    let sum = impact(&rig, json!({"apply": [profile(json!(3))]})).await;
    assert_eq!((&sum["sites"], &sum["changed"], &sum["offline"]), (&json!(6), &json!(5), &json!(5)));
    assert_eq!(sum["listed"][0]["name"], "store-1");
    let path = &sum["paths"]["listed"][0];
    assert_eq!((&path["path"], &path["change"]), (&json!("pos.replicas"), &json!("Changed")));
    assert_eq!((&path["sites"], &path["before"], &path["after"]), (&json!(5), &json!(2), &json!(3)));
    assert_eq!(sum["masked"]["listed"][0]["override"], "store-6.tills");

    // In the same request, an override may cancel out a profile's change.
    let belgium = override_resource("belgium", Some(json!({"matchLabels": {"country": "be"}})), 2);
    let sum = impact(&rig, json!({"apply": [profile(json!(3)), belgium]})).await;
    assert_eq!(sum["changed"], 4);

    let sum = impact(&rig, json!({"apply": [profile(json!("${absent}"))]})).await;
    assert_eq!(sum["effects"]["Fails"], 5);
    assert!(sum["listed"][0]["why"].as_str().unwrap().contains("absent"), "{sum}");
    let gone = json!({"kind": "Profile", "namespace": "acme", "name": "store-base"});
    let sum = impact(&rig, json!({"delete": [gone]})).await;
    assert_eq!(sum["effects"]["LosesProfiles"], 6);
    let mut tower = site("store-2", "nl");
    (tower["kind"], tower["metadata"]["labels"]["class"]) = (json!("Site"), json!("tower"));
    let mut new = site("store-7", "nl");
    new["kind"] = json!("Site");
    let gone = json!({"kind": "Site", "name": "store-3"});
    let sum = impact(&rig, json!({"namespace": "acme", "apply": [tower, new], "delete": [gone]})).await;
    let effects = &sum["effects"];
    assert_eq!(
        (&effects["LosesProfiles"], &effects["Created"], &effects["Deleted"]),
        (&json!(1), &json!(1), &json!(1))
    );
    assert_eq!(sum["changed"], 2);

    assert_eq!(rig.get("/apis").await.headers["x-driftless-position"], position, "nothing was stored");
    for wrong in [json!({"apply": [{"kind": "Pod"}]}), json!({"apply": [store_base()], "maxSites": "many"})] {
        assert_eq!(rig.post("/v1/impact", &wrong).await.reason(), "BadRequest");
    }
    assert_eq!(rig.post("/v1/impact", &json!({"apply": [profile(json!(null))]})).await.reason(), "Invalid");
}

#[tokio::test]
async fn editing_pinned_profile_affects_no_site() {
    let rig = stores().await;
    let revision = rig.get(&format!("{PROFILES}/store-base")).await.json()["status"]["revision"].clone();
    let mut pinned = profile(json!(7));
    pinned["spec"]["revision"] = revision;
    let sum = impact(&rig, json!({"apply": [pinned.clone()]})).await;
    assert_eq!(sum["changed"], 0, "{sum}");
    let question = json!({"site": "store-1", "namespace": "acme", "with": [pinned]});
    assert_eq!(rig.post("/v1/resolve", &question).await.json()["values"]["pos"]["replicas"], 2);
}

#[tokio::test]
async fn write_exceeding_site_limit_is_rejected_without_effect() {
    let rig = stores().await;
    let path = format!("{PROFILES}/store-base");
    let patch = async |query: &str, replicas: u64| {
        let body = json!({"spec": {"values": {"pos": {"replicas": replicas}}}});
        rig.send_json(Method::PATCH, &format!("{path}?{query}"), "application/merge-patch+json", &body).await
    };
    let refused = patch("maxSites=4", 3).await;
    assert_eq!((refused.status, refused.reason()), (StatusCode::FORBIDDEN, "Forbidden".into()));
    let said = refused.json()["message"].as_str().unwrap().to_owned();
    assert!(said.contains("5 of 6 sites") && said.contains("store-1, store-2"), "{said}");
    assert_eq!(refused.json()["details"]["causes"][0]["reason"], "TooManySites");
    assert_eq!(patch("maxSites=4&dryRun=All", 3).await.reason(), "Forbidden");
    assert_eq!(rig.get(&path).await.json()["spec"]["values"]["pos"]["replicas"], 2);
    assert_eq!(patch("maxSites=x", 3).await.reason(), "BadRequest");
    assert_eq!(patch("maxSites=5", 3).await.status, StatusCode::OK);
    // A percentage does not limit a small fleet, and annotations affect no site.
    assert_eq!(patch("maxSites=25%25", 4).await.status, StatusCode::OK);
    let note = json!({"metadata": {"annotations": {"a": "b"}}});
    let noted = rig
        .send_json(Method::PATCH, &format!("{path}?maxSites=0"), "application/merge-patch+json", &note)
        .await;
    assert_eq!(noted.status, StatusCode::OK, "{}", noted.text);

    let everywhere = override_resource("everywhere", Some(json!({"matchAll": true})), 5);
    assert_eq!(rig.post(&format!("{OVERRIDES}?maxSites=4"), &everywhere).await.reason(), "Forbidden");
    assert_eq!(rig.post(&format!("{OVERRIDES}?maxSites=5"), &everywhere).await.status, StatusCode::CREATED);
    let delete = async |path: &str| rig.fetch(Request::delete(path).body(Body::empty()).unwrap()).await;
    assert_eq!(delete(&format!("{path}?maxSites=5")).await.reason(), "Forbidden");
    assert_eq!(delete(&format!("{OVERRIDES}/store-6.tills?maxSites=0")).await.reason(), "Forbidden");
    assert_eq!(delete(&format!("{OVERRIDES}/store-6.tills?maxSites=1")).await.status, StatusCode::OK);
    assert_eq!(delete(&format!("{path}?maxSites=6")).await.status, StatusCode::OK);
    // A caller with a role in one namespace sees only that one.
    let mut rig = rig;
    rig.caller = Some(Caller { name: "user/eve".into(), roles: vec!["operator@acme".into()], site: None });
    assert_eq!(rig.post("/v1/impact", &json!({"apply": [store_base()]})).await.status, StatusCode::OK);
    let elsewhere = json!({"delete": [{"kind": "Profile", "namespace": "other", "name": "a"}]});
    assert_eq!(rig.post("/v1/impact", &elsewhere).await.reason(), "Forbidden");
    let together = json!({"apply": [everywhere], "maxSites": "0"});
    assert_eq!(rig.post("/v1/impact", &together).await.status, StatusCode::OK, "it is so already");
}

/// A change of ten thousand sites exceeds the size of other requests.
#[tokio::test]
async fn impact_accepts_request_above_normal_body_limit() {
    let rig = ApiHarness::hub();
    for number in 0..12 {
        rig.create("sites", &site(&format!("store-{number}"), "nl")).await;
    }
    let moved = |number: usize| {
        let mut site = site(&format!("store-{number}"), "be");
        (site["kind"], site["metadata"]["namespace"]) = (json!("Site"), json!("acme"));
        site
    };
    let question = json!({"apply": (0..12).map(moved).collect::<Vec<_>>()}).to_string();
    let padded = async |path: &str, bytes: usize| {
        let body = Body::from(format!("{question}{}", " ".repeat(bytes)));
        rig.fetch(Request::post(path).header(header::CONTENT_TYPE, "application/json").body(body).unwrap())
            .await
    };
    let answer = padded("/v1/impact", 2 * BODY_BYTES_MAX).await;
    assert_eq!((answer.status, &answer.json()["sites"]), (StatusCode::OK, &json!(12)), "{}", answer.text);
    for (path, bytes) in [("/v1/impact", 17 << 20), ("/v1/resources", 2 * BODY_BYTES_MAX)] {
        assert_eq!(padded(path, bytes).await.status, StatusCode::PAYLOAD_TOO_LARGE, "{path}");
    }
}

/// A hub of a newer version writes a field that this hub does not know.
#[tokio::test]
async fn unknown_fields_from_newer_release_do_not_block_impact() {
    let rig = ApiHarness::hub();
    rig.create("sites", &site("store-17", "nl")).await;
    rig.create("profiles", &store_base()).await;
    let record = rig.api.read(newer).await.unwrap();
    rig.bench.write(Box::new(move |held| drop(held.merge(&[record]).unwrap()))).await.unwrap();

    let mut would_be = rig.get(&format!("{PROFILES}/store-base")).await.json();
    assert_eq!(would_be["metadata"]["cohort"], 12);
    would_be["spec"]["values"]["pos"]["replicas"] = json!(5);
    let what_if = json!({"site": "store-17", "namespace": "acme", "with": [would_be]});
    let resolved = rig.post("/v1/resolve", &what_if).await;
    assert_eq!(resolved.json()["values"]["pos"]["replicas"], 5, "{}", resolved.text);
    let impact = rig.post("/v1/impact", &json!({"apply": [would_be]})).await;
    assert_eq!(impact.json()["changed"], 1, "{}", impact.text);

    would_be["metadata"]["cohort"] = json!(13);
    assert_eq!(rig.post("/v1/impact", &json!({"apply": [would_be]})).await.reason(), "Invalid");
}

/// Returns an event from another writer epoch of the authority, with a field of a later release.
fn newer(held: &NodeReplica) -> Vec<u8> {
    let profile = Document::new(Kind::Profile, "acme", "store-base").unwrap();
    let state = held.state(&profile).unwrap().unwrap();
    let key = ed25519_dalek::SigningKey::from_bytes(&[7; 32]);
    let header = Header {
        schema: SCHEMA_VERSION,
        fleet: held.fleet(),
        document: profile,
        incarnation: 1,
        chain: ChainId { author: held.fleet().into(), boot: boot(99) },
        author_seq: 1,
        previous: None,
        succeeds: None,
        dependencies: state.heads().to_vec(),
        lamport: state.next_lamport(),
        time_ms: NOON_MS,
        by: "ann".into(),
        reason: String::new(),
        extensions: BTreeMap::new(),
    };
    let put = RegisterOperation::Put { path: "/metadata/cohort".into(), value: "12".into() };
    LogRecord::Group(EventGroup::sign(&key, vec![Arc::new(Event::new(header, vec![put]))])).encode()
}

#[tokio::test]
async fn change_breaking_site_resolution_warns() {
    let rig = stores().await;
    let digest = format!("sha256:{}", "a".repeat(64));
    let release = json!({
        "metadata": {"name": "pos.1.0.0"},
        "spec": {"app": "pos", "version": "1.0.0", "digest": digest},
    });
    rig.create("releases", &release).await;
    let app = json!({"metadata": {"name": "pos"}, "spec": {"channels": {"stable": "1.0.0"}}});
    rig.create("apps", &app).await;
    let change = async |path: &str, patch: Value| {
        let path = format!("/apis/driftless.dev/v1/namespaces/acme/{path}?maxSites=10");
        let answer = rig.send_json(Method::PATCH, &path, "application/merge-patch+json", &patch).await;
        assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);
        warned(&answer)
    };
    let runs = json!({"spec": {"apps": [{"app": "pos", "channel": "stable"}]}});
    assert_eq!(change("profiles/store-base", runs).await, "");
    let said = change("apps/pos", json!({"spec": {"channels": {"stable": "2.0.0"}}})).await;
    let expected = "299 - \"app/pos: sites that do not resolve with this keep what they run: store-1, store-2, store-3, \
                    store-4, store-5 and 1 more (app/pos: the catalog has no release 2.0.0)\"";
    assert_eq!(said, expected);
    // These sites did not resolve before either.
    assert_eq!(change("apps/pos", json!({"spec": {"channels": {"stable": "3.0.0"}}})).await, "");
    assert_eq!(change("apps/pos", json!({"spec": {"channels": {"stable": "1.0.0"}}})).await, "");

    let gone = format!("{PROFILES}/store-base?maxSites=10");
    let deleted = rig.send_json(Method::DELETE, &gone, "application/json", &json!({})).await;
    assert!(warned(&deleted).contains("no profile applies"), "{:?}", deleted.headers);
}

/// kubectl sets no limit on changed sites, but still shows warnings.
#[tokio::test]
async fn failing_profile_warns_without_site_limit() {
    let rig = stores().await;
    let patch = json!({"spec": {"apps": [{"app": "pos", "channel": "stable"}]}});
    let path = format!("{PROFILES}/store-base");
    let changed = rig.send_json(Method::PATCH, &path, "application/merge-patch+json", &patch).await;
    let said = warned(&changed);
    assert!(said.contains("profile/store-base: Failed: 6 sites") && said.contains("app/pos"), "{said}");
}

#[tokio::test]
async fn blocked_rollout_is_accepted_with_warning() {
    let rig = ApiHarness::hub();
    let rollout = json!({
        "metadata": {"name": "pos-2"},
        "spec": {"coordinator": "hub-eu-1", "subject": {"kind": "App", "name": "pos", "channel": "stable", "to": "2.0.0"}},
    });
    let created = rig.post("/apis/driftless.dev/v1/namespaces/acme/rollouts", &rollout).await;
    assert_eq!(created.status, StatusCode::CREATED, "{}", created.text);
    assert!(warned(&created).contains("it waits: its subject does not exist"), "{:?}", created.headers);
}

fn warned(answer: &TestResponse) -> String {
    let warning = answer.headers.get(header::WARNING).map(|warning| warning.to_str().unwrap().to_owned());
    warning.unwrap_or_default()
}

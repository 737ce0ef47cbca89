#![allow(clippy::unwrap_used)]

use driftless_core::replica::{ChangeRequest, DocumentWrite};
use driftless_core::store::MemoryStore;
use driftless_core::testing::{carry, enrolled, open, put};
use serde_json::json;

use super::*;

/// Creates a namespace with one site, and a profile that assigns one app to retail stores.
fn fleet() -> Replica<MemoryStore> {
    let mut replica = enrolled(&[("hub-a", 1), ("hub-b", 2)], &[]);
    let mut put = |kind, name, resource| drop(put(&mut replica, kind, "acme", name, resource));
    let labels = json!({"class": "store", "country": "nl"});
    put(Kind::Site, "store-17", json!({"metadata": {"labels": labels}, "spec": {"region": "eu"}}));
    put(Kind::Site, "store-18", json!({"spec": {"region": "eu"}}));
    put(
        Kind::Profile,
        "store-base",
        json!({"spec": {
            "priority": 200, "selector": {"matchLabels": {"class": "store"}},
            "values": {"pos": {"replicas": 2}}, "apps": [{"app": "pos", "channel": "stable"}],
        }}),
    );
    put(
        Kind::Override,
        "store-17.replicas",
        json!({"spec": {"values": {"pos": {"replicas": 4}}, "reason": "INC-42", "permanent": true}}),
    );
    replica.commit().unwrap();
    replica
}

fn catalog(replica: &mut Replica<MemoryStore>) {
    put(replica, Kind::App, "acme", "pos", json!({"spec": {"channels": {"stable": "2.3.1"}}}));
    put(replica, Kind::App, "acme", "other", json!({"spec": {"channels": {}}}));
    let digest = format!("sha256:{}", "a".repeat(64));
    let spec = json!({"app": "pos", "version": "2.3.1", "digest": digest});
    put(replica, Kind::Release, "acme", "pos.2-3-1", json!({"spec": spec}));
    replica.commit().unwrap();
}

fn survey_of(replica: &Replica<MemoryStore>, site: &str) -> SiteSurvey {
    survey(replica, "acme", site, &mut RelevantObjects::default()).unwrap()
}

fn resolved(replica: &Replica<MemoryStore>, site: &str) -> Option<Resolution> {
    survey_of(replica, site).site.map(|(_, resolution)| resolution)
}

fn scopes(replica: &Replica<MemoryStore>, site: &str) -> Vec<String> {
    survey_of(replica, site).interest.iter().map(ToString::to_string).collect()
}

#[test]
fn site_resolves_from_stored_documents() {
    let mut replica = fleet();
    assert!(resolved(&replica, "nowhere").is_none());
    assert!(resolved(&replica, "Not A Name").is_none());
    let missing = resolved(&replica, "store-17").unwrap();
    assert_eq!(missing.failed.unwrap().reason, "UnknownApp");
    catalog(&mut replica);
    let resolution = resolved(&replica, "store-17").unwrap();
    assert_eq!(resolution.failed, None);
    assert_eq!(resolution.values, json!({"pos": {"replicas": 4}}));
    assert_eq!(resolution.apps["pos"]["version"], "2.3.1");
    assert_eq!(resolution.config_hash.len(), 64);
}

#[test]
fn app_is_in_interest_before_its_data_arrives() {
    let mut replica = fleet();
    let own = ["fleet", "profiles/acme", "sites/acme/store-17"];
    assert_eq!(scopes(&replica, "store-17")[..3], own);
    assert_eq!(scopes(&replica, "store-17")[3..], ["catalog/acme/pos"]);
    assert_eq!(scopes(&replica, "store-18"), ["fleet", "profiles/acme", "sites/acme/store-18"]);
    assert_eq!(scopes(&replica, "nowhere").len(), 3);
    catalog(&mut replica);
    assert_eq!(scopes(&replica, "store-17").len(), 4);
}

#[test]
fn overrides_add_and_remove_apps_from_interest() {
    let mut replica = fleet();
    let spec = json!({"apps": [{"app": "pos", "$delete": true}, {"app": "kiosk", "version": "1"}],
        "reason": "trial", "permanent": true});
    put(&mut replica, Kind::Override, "acme", "store-17.apps", json!({"spec": spec}));
    replica.commit().unwrap();
    assert_eq!(scopes(&replica, "store-17")[3..], ["catalog/acme/kiosk", "catalog/acme/pos"]);
    assert_eq!(scopes(&replica, "store-18").len(), 3);
}

#[test]
fn catalog_stays_in_interest_while_resolution_fails() {
    let mut replica = fleet();
    let spec = json!({"priority": 1, "selector": {"matchLabels": {"class": "store"}}});
    put(&mut replica, Kind::Profile, "acme", "broken", json!({"spec": spec}));
    replica.commit().unwrap();
    // Two hubs change the selector concurrently, and the merged result is invalid.
    let mut a = open(MemoryStore::new(), 1, 7);
    let mut b = open(MemoryStore::new(), 2, 7);
    carry(&replica, &mut a);
    carry(&replica, &mut b);
    let document = Document::new(Kind::Profile, "acme", "broken").unwrap();
    let patch = |selector: Value| ChangeRequest::MergePatch(json!({"spec": {"selector": selector}}));
    let all = patch(json!({"matchAll": true, "matchLabels": null}));
    a.write(DocumentWrite::new(document.clone(), all, "ann", 1)).unwrap();
    a.commit().unwrap();
    let dutch = patch(json!({"matchLabels": {"country": "nl"}}));
    b.write(DocumentWrite::new(document, dutch, "ben", 1)).unwrap();
    b.commit().unwrap();
    carry(&b, &mut a);
    let resolution = resolved(&a, "store-17").unwrap();
    assert!(resolution.failed.is_some() && resolution.profiles.is_empty(), "{resolution:?}");
    assert_eq!(scopes(&a, "store-17")[3..], ["catalog/acme/pos"]);
}

#![allow(clippy::unwrap_used)]
use driftless_core::replica::{ChangeRequest, DocumentWrite};
use driftless_core::resolve::resolve;
use driftless_core::store::MemoryStore;
use driftless_core::testing;

use serde_json::json;

use super::*;
use crate::override_expiry::Expiries;

pub(super) const NOW_MS: u64 = 1_795_356_000_000;

pub(super) fn fleet() -> Replica<MemoryStore> {
    let mut replica = testing::open(MemoryStore::new(), testing::AUTHORITY, 1);
    put(
        &mut replica,
        Kind::Site,
        "store-17",
        json!({"metadata": {"labels": {"class": "store"}}, "spec": {"region": "eu"}}),
    );
    put(&mut replica, Kind::Profile, "base", profile(2, ""));
    let elsewhere = json!({"priority": 200, "selector": {"matchLabels": {"class": "tower"}}, "values": {}});
    put(&mut replica, Kind::Profile, "towers", json!({"spec": elsewhere}));
    replica
}

pub(super) fn profile(replicas: u64, pin: &str) -> Value {
    json!({"spec": {
        "priority": 100,
        "selector": {"matchLabels": {"class": "store"}},
        "revision": pin,
        "values": {"pos": {"replicas": replicas}},
    }})
}

pub(super) fn put(replica: &mut Replica<MemoryStore>, kind: Kind, name: &str, mut resource: Value) {
    resource["apiVersion"] = json!("driftless.dev/v1");
    resource["kind"] = json!(kind.name());
    resource["metadata"]["name"] = json!(name);
    let document = Document::new(kind, "acme", name).unwrap();
    replica.write(DocumentWrite::new(document, ChangeRequest::Put(resource), "mia", NOW_MS)).unwrap();
    replica.commit().unwrap();
}

pub(super) fn replicas(replica: &Replica<MemoryStore>) -> Value {
    let site = Document::new(Kind::Site, "acme", "store-17").unwrap();
    let site = SiteFacts::collect(replica, &site).unwrap().unwrap();
    let desired = NamespaceInputs::collect(replica, "acme", &mut PinnedRevisionCache::default()).unwrap();
    let resolution = resolve(&desired.inputs(&site));
    assert_eq!(resolve(&desired.of_many().inputs(&site)), resolution);
    let reaching = NamespaceInputs::collect_for(replica, &site, &mut RelevantObjects::default()).unwrap();
    assert_eq!(resolve(&reaching.inputs(&site)), resolution);
    assert!(
        reaching.profiles.iter().all(|profile| &*profile.name != "towers"),
        "inputs of other namespaces are dropped"
    );
    assert_eq!(resolution.failed, None);
    resolution.values["pos"]["replicas"].clone()
}

#[test]
fn local_override_expires_by_site_report_not_by_clock() {
    let mut replica = fleet();
    let site = |lifetime: &str| {
        let allowed = json!({"allow": true, "maxTTL": lifetime, "paths": ["pos.replicas"]});
        json!({"metadata": {"labels": {"class": "store"}}, "spec": {"localOverride": allowed}})
    };
    put(&mut replica, Kind::Site, "store-17", site("72h"));
    let spec = json!({"values": {"pos": {"replicas": 9}}, "reason": "queue", "permanent": true});
    let local = |spec: &Value| json!({"spec": spec});
    put(&mut replica, Kind::Override, "store-17.local", local(&spec));
    assert_eq!(replicas(&replica), 9);
    let ends = |replica: &Replica<MemoryStore>| {
        let ends = Expiries::collect(replica, Some("acme"), Some("store-17")).unwrap();
        let ends = ends.passed(u64::MAX).map(|(_, text)| text.to_owned()).collect::<Vec<_>>();
        ends.concat()
    };
    let end = ends(&replica);
    assert_eq!(end, "2026-11-25T14:00:00Z", "72 hours after it was written");
    put(&mut replica, Kind::SiteStatus, "store-17", json!({"status": {"expired": {"store-17.local": end}}}));
    assert_eq!(replicas(&replica), 2);

    // An extension or a new write reactivates the override until the site reports the new expiry time as passed.
    put(&mut replica, Kind::Site, "store-17", site("96h"));
    assert_eq!((replicas(&replica), ends(&replica).as_str()), (json!(9), "2026-11-26T14:00:00Z"));
    let mut sooner = spec.clone();
    sooner["expiresAt"] = json!("2026-11-23T00:00:00Z");
    sooner.as_object_mut().unwrap().remove("permanent");
    put(&mut replica, Kind::Override, "store-17.local", local(&sooner));
    assert_eq!(ends(&replica), "2026-11-23T00:00:00Z");
}

#[test]
fn selector_override_expires_per_reporting_site_until_extended() {
    let mut replica = fleet();
    let sale = |end: &str| {
        let selector = json!({"matchLabels": {"class": "store"}});
        json!({"spec": {"values": {"pos": {"replicas": 9}}, "reason": "sale", "expiresAt": end, "selector": selector}})
    };
    put(&mut replica, Kind::Override, "sale", sale("2026-11-23T00:00:00Z"));
    assert_eq!(replicas(&replica), 9);
    let said = json!({"status": {"expired": {"sale": "2026-11-23T00:00:00Z"}}});
    put(&mut replica, Kind::SiteStatus, "store-17", said);
    assert_eq!(replicas(&replica), 2);
    put(&mut replica, Kind::Override, "sale", sale("2026-11-24T00:00:00Z"));
    assert_eq!(replicas(&replica), 9);
}

#[test]
fn stamp_changes_with_every_input_of_the_site() {
    let mut replica = fleet();
    let stamp = |replica: &Replica<MemoryStore>| {
        let site = Document::new(Kind::Site, "acme", "store-17").unwrap();
        let site = SiteFacts::collect(replica, &site).unwrap().unwrap();
        NamespaceInputs::collect(replica, "acme", &mut PinnedRevisionCache::default()).unwrap().stamp(&site)
    };
    let mut last = stamp(&replica);
    let other = json!({"spec": {"values": {"a": 1}, "reason": "r", "permanent": true}});
    put(&mut replica, Kind::Override, "store-18.other", other.clone());
    assert_eq!(stamp(&replica), last);
    for (kind, name, resource) in [
        (Kind::Profile, "base", profile(5, "")),
        (Kind::Override, "store-17.own", other),
        (Kind::SiteStatus, "store-17", json!({"status": {"claims": {"gpu": "a100"}}})),
        (Kind::App, "pos", json!({"spec": {"channels": {"stable": "1"}}})),
    ] {
        put(&mut replica, kind, name, resource);
        assert_ne!(stamp(&replica), last, "{kind}");
        last = stamp(&replica);
    }
}

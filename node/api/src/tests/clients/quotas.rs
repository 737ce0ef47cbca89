//! Tests of who may write a `ContentQuota`, and when.

use driftless_core::testing::{author, put};
use driftless_fleet::hubs::capabilities::Announcement;
use driftless_fleet::hubs::content_quota;

use crate::tests::*;

const QUOTAS: &str = "/apis/driftless.dev/v1/namespaces/acme/contentquotas";

#[tokio::test]
async fn a_quota_is_refused_until_the_named_hub_is_upgraded() {
    let rig = ApiHarness::hub();
    let announce = async |spec: Value| {
        let written = rig.bench.write(Box::new(move |held| {
            put(
                held,
                Kind::Hub,
                "",
                "hub-us",
                json!({"spec": {"key": author(77).to_string(), "region": "us"}}),
            );
            put(held, Kind::HubStatus, "", "hub-us", json!({"spec": spec}));
        }));
        written.await.unwrap();
    };
    announce(json!({"version": "0.1.0", "entries": true, "rollouts": true})).await;
    let refused = rig.post(QUOTAS, &content_quota::resource("1GB")).await;
    assert!(refused.text.contains("hub-us (0.2.0) lacks the capability content-quotas"), "{}", refused.text);
    announce(json!(Announcement::current())).await;
    rig.create("contentquotas", &content_quota::resource("1GB")).await;
}

#[tokio::test]
async fn a_tenant_reads_its_quota_and_cannot_delete_it() {
    let mut rig = ApiHarness::hub();
    rig.create("contentquotas", &content_quota::resource("1GB")).await;
    rig.caller = Some(Caller { name: "user/ada".into(), roles: vec!["admin@acme".into()], site: None });
    for path in [QUOTAS.to_owned(), format!("{QUOTAS}/default")] {
        let deleted = rig.send_json(Method::DELETE, &path, "application/json", &json!({})).await;
        assert_eq!(deleted.status, StatusCode::FORBIDDEN, "{}", deleted.text);
    }
    assert_eq!(rig.get(QUOTAS).await.json()["items"][0]["spec"]["limit"], "1GB");
}

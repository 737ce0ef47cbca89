//! Tests that tables and counts omit archived revisions and the limits profile, which remain readable.

use super::*;

const ARCHIVED_REVISION: &str = "store-base.1d5915635046";
const LIMITS: &str = "driftless-limits";

#[tokio::test]
async fn table_omits_internal_profiles() {
    let rig = hub_with_internal_profiles().await;
    // A page of one row shows that hidden profiles neither fill a page nor leave a further one.
    for path in [PROFILES.to_owned(), format!("{PROFILES}?limit=1")] {
        let table = rig.get_table(&path).await;
        assert_eq!(row_names(&table), ["store-base"], "{path}");
        assert!(table["metadata"]["continue"].is_null(), "{path}");
    }
}

#[tokio::test]
async fn json_list_and_request_by_name_return_internal_profiles() {
    let rig = hub_with_internal_profiles().await;
    assert_eq!(rig.get(PROFILES).await.json()["items"].as_array().unwrap().len(), 3);
    for name in [ARCHIVED_REVISION, LIMITS] {
        assert_eq!(rig.get(&format!("{PROFILES}/{name}")).await.json()["metadata"]["name"], name);
        for path in [format!("{PROFILES}/{name}"), format!("{PROFILES}?fieldSelector=metadata.name%3D{name}")]
        {
            assert_eq!(row_names(&rig.get_table(&path).await), [name], "{path}");
        }
    }
}

#[tokio::test]
async fn metrics_and_status_do_not_count_internal_profiles() {
    let mut rig = hub_with_internal_profiles().await;
    let metrics = rig.get("/metrics").await.text;
    assert!(metrics.contains("driftless_documents{kind=\"Profile\"} 1\n"), "{metrics}");
    // The API counts for the caller of a site, whereas the count of the whole fleet comes from the daemon.
    let site = Some(("acme".into(), "store-17".into()));
    rig.caller = Some(Caller { name: "user/eve".into(), roles: vec!["viewer@acme".into()], site });
    assert_eq!(rig.get("/v1/status").await.json()["profiles"], 1);
}

async fn hub_with_internal_profiles() -> ApiHarness {
    let rig = ApiHarness::hub();
    rig.create("profiles", &store_base()).await;
    for (name, lifecycle) in [(ARCHIVED_REVISION, "Archived"), (LIMITS, "Draft")] {
        let spec =
            json!({"lifecycle": lifecycle, "priority": 0, "selector": {"matchLabels": {"class": "store"}}});
        put_directly(&rig, Kind::Profile, name, json!({"spec": spec})).await;
    }
    rig
}

fn row_names(table: &Value) -> Vec<&str> {
    table["rows"].as_array().unwrap().iter().map(|row| row["cells"][0].as_str().unwrap()).collect()
}

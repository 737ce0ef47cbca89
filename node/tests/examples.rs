//! Runs the `site_store` example unmodified against a real hub.
#![allow(clippy::unwrap_used, clippy::print_stdout, dead_code, missing_docs, unreachable_pub)]

#[path = "../examples/site_store.rs"]
mod site_store;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use driftless::api::{Backend as _, NodeOperation};
use driftless::daemon::{HubOptions, start_hub};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn site_store_example_runs_against_a_hub() {
    let dir = tempfile::tempdir().unwrap();
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let options = HubOptions { name: Some("hub-1".into()), ..HubOptions::new(dir.path().join("hub")) };
    let hub = start_hub(HubOptions { listen: any, api: any, ..options }).await.unwrap();
    let request = json!({"role": "edge", "site": "store-17"});
    let create = NodeOperation::TokenCreate { request, by: "tester".into() };
    let minted = hub.runtime().operate(create).await.unwrap();
    let token = dir.path().join("token");
    std::fs::write(&token, minted["token"].as_str().unwrap()).unwrap();

    let data_dir = dir.path().join("till");
    let till = site_store::run(data_dir.to_str().unwrap(), token.to_str()).await.unwrap();
    till.stop().await.unwrap();
    std::fs::remove_file(token).unwrap();
    let till = site_store::run(data_dir.to_str().unwrap(), None).await.unwrap();

    let store = hub.runtime().store("default", "store-17").await.unwrap();
    let mut positions = hub.runtime().positions();
    let arrived = async {
        loop {
            let tills = store.tasks().list::<site_store::Till>("tills/").await.unwrap();
            if tills.iter().any(|(_, till)| till.starts.value() == 2) {
                return tills;
            }
            positions.changed().await.unwrap();
        }
    };
    let tills = tokio::time::timeout(Duration::from_secs(30), arrived).await.expect("both starts arrive");
    assert_eq!(tills.len(), 1);
    till.stop().await.unwrap();
    hub.stop().await.unwrap();
}

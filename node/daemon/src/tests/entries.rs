//! Tests of the embedded store through which a site's applications share entries with the fleet.

use driftless_api::{Backend as _, NodeOperation};
use driftless_identity::{hub_resource, hub_status_resource};
use driftless_store::{Error, Store, Tasks};
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct TillEntry {
    replicas: u32,
    greeting: String,
}

fn till(replicas: u32, greeting: &str) -> TillEntry {
    TillEntry { replicas, greeting: greeting.to_owned() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_replicate_to_the_hub_and_other_nodes_of_the_site() {
    let dir = tempfile::tempdir().unwrap();
    let hub = hub(&dir.path().join("hub"), "hub-1", None).await;
    let join = token(&hub, json!({"role": "edge", "site": "store-17", "uses": 2})).await;
    let first = node(dir.path(), "n1", Some(&join)).await;
    let second = node(dir.path(), "n2", Some(&join)).await;
    let shop = store(&first, "store-17").await;
    let back = store(&second, "store-17").await;
    let office = store(&hub, "store-17").await;
    shop.put("tills/17", &till(2, "Hello"), "opening day").await.unwrap();
    for (node, store) in [(&second, &back), (&hub, &office)] {
        wait_for_value(node, store, "tills/17", &till(2, "Hello")).await;
    }

    // Two applications change the entry while partitioned.
    let by = || "ann".to_owned();
    let cut = NodeOperation::Cut { peer: None, for_ms: None, by: by() };
    first.runtime().operate(cut).await.unwrap();
    shop.put("tills/17", &till(3, "Hello"), "Saturdays").await.unwrap();
    shop.put("tills/18", &till(1, "Hi"), "a new till").await.unwrap();
    office
        .update("tills/17", "a new sign", |till: &mut TillEntry| "Welcome".clone_into(&mut till.greeting))
        .await
        .unwrap();
    wait_for_value(&second, &back, "tills/17", &till(2, "Welcome")).await;
    assert_eq!(office.get::<TillEntry>("tills/18").await.unwrap(), None);
    first.runtime().operate(NodeOperation::Heal { peer: None, by: by() }).await.unwrap();
    for (node, store) in [(&first, &shop), (&second, &back), (&hub, &office)] {
        wait_for_value(node, store, "tills/17", &till(3, "Welcome")).await;
        wait_for_value(node, store, "tills/18", &till(1, "Hi")).await;
        let history = store.history("tills/17").await.unwrap();
        let mut told: Vec<(&str, &str)> =
            history.iter().map(|revision| (revision.by.as_str(), revision.reason.as_str())).collect();
        told.sort_unstable_by_key(|(_, reason)| *reason);
        let node = "ns/default/site/store-17/node/n1";
        assert_eq!(told, [(node, "Saturdays"), ("hub/hub-1", "a new sign"), (node, "opening day")]);
    }

    // Stopping a node closes its store even while handles exist. The entries stay on its disk.
    second.stop().await.unwrap();
    assert!(matches!(back.get::<TillEntry>("tills/17").await, Err(Error::Closed)));
    hub.stop().await.unwrap();
    let second = node(dir.path(), "n2", None).await;
    let back = store(&second, "store-17").await;
    assert_eq!(back.list::<TillEntry>("tills/").await.unwrap().len(), 2);
    back.delete("tills/18", "it is gone").await.unwrap();
    assert_eq!(back.list::<TillEntry>("tills/").await.unwrap().len(), 1);
    for node in [first, second] {
        node.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn site_cannot_read_or_write_entries_of_another_site() {
    let dir = tempfile::tempdir().unwrap();
    let hub = hub(&dir.path().join("hub"), "hub-1", None).await;
    let [ours, theirs] = ["store-17", "store-18"].map(|site| json!({"role": "edge", "site": site}));
    let ours = node(dir.path(), "n1", Some(&token(&hub, ours).await)).await;
    let theirs = node(dir.path(), "n2", Some(&token(&hub, theirs).await)).await;
    let own = store(&theirs, "store-18").await;
    own.put("tills/17", &till(5, "Moin"), "ours").await.unwrap();
    store(&ours, "store-17").await.put("tills/17", &till(2, "Hello"), "").await.unwrap();
    let office = store(&hub, "store-17").await;
    wait_for_value(&hub, &office, "tills/17", &till(2, "Hello")).await;

    let foreign = store(&theirs, "store-17").await;
    assert_eq!(foreign.get::<TillEntry>("tills/17").await.unwrap(), None);
    let refused = foreign.put("tills/17", &till(9, "Ha"), "").await.unwrap_err();
    assert!(refused.to_string().contains("store-17/tills/17"), "{refused}");
    assert_eq!(own.get::<TillEntry>("tills/17").await.unwrap(), Some(till(5, "Moin")));
    for node in [ours, theirs, hub] {
        node.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_are_refused_while_a_hub_lacks_support() {
    let dir = tempfile::tempdir().unwrap();
    let hub = hub(&dir.path().join("hub"), "hub-1", None).await;
    let join = token(&hub, json!({"role": "edge", "site": "store-17"})).await;
    let edge = node(dir.path(), "n1", Some(&join)).await;
    let shop = store(&edge, "store-17").await;
    let office = store(&hub, "store-17").await;
    shop.put("tills/17", &till(2, "Hello"), "").await.unwrap();
    wait_for_value(&hub, &office, "tills/17", &till(2, "Hello")).await;

    // A hub of the first release joins; its status lacks the `entries` capability.
    let old = Author([7; 32]);
    let enrolment = hub_resource("hub-old", "default", &old);
    let fleet = Author(hub.runtime().identity().fleet.0);
    let enrolled = hub.runtime().owner.write_async(move |node| {
        enrolment::admission::put(&mut node.replica, &enrolment, "ann", Some(fleet))?;
        let status = hub_status_resource("hub-old", &[], "", "0.1.0");
        enrolment::admission::put(&mut node.replica, &status, "ann", Some(fleet))
    });
    enrolled.await.unwrap().unwrap();
    for (node, store) in [(&hub, &office), (&edge, &shop)] {
        wait_until(node, move |node| node.replica.authority().is_enrolled(&old)).await;
        let refused = store.put("tills/17", &till(3, "Hello"), "").await.unwrap_err();
        assert!(matches!(&refused, Error::OldHub(name) if name == "hub-old"), "{refused}");
        assert_eq!(
            store.get::<TillEntry>("tills/17").await.unwrap(),
            Some(till(2, "Hello")),
            "it is still there"
        );
    }

    // Once that hub is revoked, entries are accepted again.
    hub.runtime().revoke(json!({"key": old.to_string()}), "ann".to_owned()).await.unwrap();
    wait_until(&edge, move |node| node.replica.authority().is_revoked(&old)).await;
    shop.put("tills/17", &till(4, "Hello"), "").await.unwrap();
    wait_for_value(&hub, &office, "tills/17", &till(4, "Hello")).await;
    for node in [edge, hub] {
        node.stop().await.unwrap();
    }
}

async fn node(dir: &Path, name: &str, join: Option<&String>) -> Daemon {
    let options =
        EdgeOptions { node: Some(name.to_owned()), join: join.cloned(), ..EdgeOptions::new(dir.join(name)) };
    start_edge(EdgeOptions { listen: ANY, api: ANY, ..options }).await.unwrap()
}

async fn store(node: &Daemon, site: &str) -> Tasks {
    node.runtime().store("default", site).await.as_ref().map(Store::tasks).unwrap()
}

/// Waits until a node's store shows a value, checking after each commit of the node.
async fn wait_for_value(node: &Daemon, store: &Tasks, key: &str, value: &TillEntry) {
    let mut positions = node.runtime().positions();
    let shown = async {
        while store.get::<TillEntry>(key).await.unwrap().as_ref() != Some(value) {
            positions.changed().await.unwrap();
        }
    };
    let outcome = tokio::time::timeout(Duration::from_secs(30), shown).await;
    assert!(outcome.is_ok(), "{key} is {:?} at {}", store.get::<TillEntry>(key).await, node.api_url());
}

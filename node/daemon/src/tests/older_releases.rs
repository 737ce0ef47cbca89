//! Certificates and hub statuses as older releases wrote them.

use driftless_identity::{hub_status_resource, operator_node_key};

use super::*;
use crate::enrolment::admission;

/// Older hubs issue site operator certificates without the node's key, so a revocation can be matched only by issue
/// time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_site_refuses_operator_certificates_without_a_node_key() {
    let dir = tempfile::tempdir().unwrap();
    let hub = hub(&dir.path().join("hub"), "hub-1", None).await;
    let mut edges = vec![];
    for site in ["bystander", "revoked", "closed"] {
        let join = token(&hub, json!({"role": "edge", "site": site})).await;
        edges.push(edge(&dir.path().join(site), Some(join)).await);
    }
    let operators: Vec<PeerIdentity> = edges
        .iter()
        .map(|edge| {
            let identity = edge.runtime().identity();
            assert_eq!(operator_node_key(&identity.operator.chain[0]), Some(identity.author()));
            PeerIdentity::from_connection_certs(&identity.fleet, &identity.operator.chain).unwrap()
        })
        .collect();
    hub.runtime().revoke(json!({"site": "revoked"}), "ann".to_owned()).await.unwrap();
    hub.runtime().decommission(json!({"sites": ["closed"], "online": true}), "ann".to_owned()).await.unwrap();

    let mut credentials = edges[0].runtime().credentials_watch();
    let heard =
        credentials.wait_for(|known| operators[1..].iter().all(|operator| known.refuses(operator, None)));
    let known = tokio::time::timeout(Duration::from_secs(20), heard).await.unwrap().unwrap().clone();
    assert!(!known.refuses(&operators[0], None));
    for operator in &operators[1..] {
        let of_successor = PeerIdentity { not_before: operator.not_before + 600, ..operator.clone() };
        assert!(!known.refuses(&of_successor, None));
    }
}

/// Older hubs publish their addresses without saying whether an operator set them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hub_keeps_a_published_name_and_replaces_a_published_ip_address() {
    for (published, is_kept) in [("localhost:7000", true), ("127.0.0.9:7000", false)] {
        let dir = tempfile::tempdir().unwrap();
        let older = hub(dir.path(), "hub-1", None).await;
        let status = Document::new(Kind::HubStatus, "", "hub-1").unwrap();
        let mut positions = older.runtime().positions();
        let is_described = |status: Document| {
            older.runtime().owner.read_async(move |node| node.replica.get(&status).unwrap().is_some())
        };
        while !is_described(status.clone()).await.unwrap() {
            positions.changed().await.unwrap();
        }
        let resource =
            hub_status_resource("hub-1", &[published.to_owned()], "https://localhost:7001", "0.1.0");
        let written = older
            .runtime()
            .owner
            .write_async(move |node| admission::put(&mut node.replica, &resource, "", None));
        written.await.unwrap().unwrap();
        older.stop().await.unwrap();

        let upgraded = hub(dir.path(), "hub-1", None).await;
        let expected = if is_kept { published.to_owned() } else { upgraded.quic_address().to_string() };
        assert_eq!(upgraded.runtime().own_addresses(), [expected]);
        upgraded.stop().await.unwrap();
    }
}

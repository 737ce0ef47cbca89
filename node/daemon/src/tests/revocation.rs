//! Tests of keys, tokens and certificates after a revocation, or after a site was decommissioned.

use driftless_core::event::VALUE_BYTES_MAX;
use driftless_core::ids::Author;
use driftless_core::log::SEGMENT_BYTES_MAX;
use driftless_core::name::FLEET_NAMESPACE;
use driftless_core::store::{FaultCounts, FaultyStore, MemoryStore, Store};
use driftless_core::testing::{self, carry, enrolled, open};
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::Principal;

use super::*;
use crate::authority::offline;
use crate::credentials::{Credentials, join_tokens};

const OTHER_HUB: u16 = 2;
const TILL: u16 = 3;

/// Writes a resource at a hub, in the name of the fleet's authority or of another key.
async fn write(hub: &Daemon, author: Option<u16>, kind: Kind, name: &str, spec: Value) {
    let namespace = if matches!(kind, Kind::Site | Kind::Member) { "default" } else { FLEET_NAMESPACE };
    let resource = json!({
        "apiVersion": "driftless.dev/v1", "kind": kind.name(), "metadata": {"name": name}, "spec": spec,
    });
    let document = Document::new(kind, namespace, name).unwrap();
    let mut write = DocumentWrite::new(document, ChangeRequest::Put(resource), "ann", clock::now_ms());
    let written = hub.runtime().owner.write_async(move |node| {
        if let Some(number) = author {
            node.replica.add_author(testing::key(number), testing::boot(number.into()));
        }
        write.author = Some(author.map_or(Author(node.replica.fleet().0), testing::author));
        node.replica.write(write).map(drop)
    });
    written.await.unwrap().unwrap();
}

/// Returns a principal with a recent certificate of that hub.
fn holder(hub: &Daemon, principal: Principal, key: u16) -> PeerIdentity {
    let identity = hub.runtime().identity();
    PeerIdentity {
        fleet: identity.fleet,
        principal,
        key: testing::author(key),
        roles: vec![],
        issuer: "hub-1".to_owned(),
        issuer_key: identity.author(),
        not_before: clock::now_seconds(),
        not_after: clock::now_seconds() + 3_600,
    }
}

#[tokio::test]
async fn the_operator_of_a_decommissioned_site_loses_access_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let hub = hub(dir.path(), "hub-1", None).await;
    write(&hub, None, Kind::Site, "store-17", json!({"region": "eu"})).await;
    let key = testing::author(TILL).to_string();
    write(&hub, None, Kind::Member, "store-17.n1", json!({"key": key, "role": "edge", "node": "n1"})).await;
    let site = |site: &str| Principal::SiteOperator {
        namespace: "default".into(),
        site: site.into(),
        name: "admin".into(),
    };
    // An operator's key differs from its node's key.
    let operator = holder(&hub, site("store-17"), TILL + 1);
    assert!(!hub.runtime().credentials().refuses(&operator, None));

    let request = json!({"sites": ["store-17"], "reason": "lease ended"});
    hub.runtime().decommission(request, "ann".into()).await.unwrap();

    assert!(hub.runtime().credentials().refuses(&operator, None));
    assert!(!hub.runtime().credentials().refuses(&holder(&hub, site("store-18"), TILL + 1), None));
    hub.stop().await.unwrap();
}

#[tokio::test]
async fn token_revocation_survives_revocation_of_its_hub() {
    let dir = tempfile::tempdir().unwrap();
    let hub = hub(dir.path(), "hub-1", None).await;
    let request = json!({"user": "ci", "roles": ["viewer"]});
    let minted = hub.runtime().mint_access(request, "ann".into()).await.unwrap();
    let id = minted["id"].as_str().unwrap();
    let token = minted["token"].as_str().unwrap();
    assert!(hub.runtime().holder_of_token(token).is_ok());
    let key = testing::author(OTHER_HUB).to_string();
    write(&hub, None, Kind::Hub, "hub-2", json!({"key": key, "region": "us"})).await;
    let withdrawn = json!({"withdrawnTokens": {id: minted["expires"]}});
    write(&hub, Some(OTHER_HUB), Kind::HubStatus, "hub-2", withdrawn).await;
    assert!(hub.runtime().holder_of_token(token).is_err());

    // From now on, no event of this hub is effective.
    let request = json!({"hub": "hub-2", "nothingStands": true});
    hub.runtime().revoke(request, "ann".into()).await.unwrap();

    let refused = hub.runtime().holder_of_token(token).err().unwrap().to_string();
    assert!(refused.contains("revoked"), "{refused}");
    hub.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_revocation_copies_no_token_revocations() {
    let dir = tempfile::tempdir().unwrap();
    let first = hub(&dir.path().join("hub-1"), "hub-1", None).await;
    let key = testing::author(OTHER_HUB).to_string();
    write(&first, None, Kind::Hub, "hub-2", json!({"key": key, "region": "us"})).await;
    let id = "ab".repeat(16);
    let withdrawn = json!({"withdrawnTokens": {&id: clock::now_seconds() + 3_600}});
    write(&first, Some(OTHER_HUB), Kind::HubStatus, "hub-2", withdrawn).await;
    let join = token(&first, json!({"role": "hub", "region": "us"})).await;
    let third = hub(&dir.path().join("hub-3"), "hub-3", Some(join)).await;
    let lists_token = async |name: &str| {
        let status = Document::new(Kind::HubStatus, FLEET_NAMESPACE, name).unwrap();
        let view = third.runtime().owner.read_async(move |node| node.replica.get(&status)).await;
        view.unwrap().unwrap().is_some_and(|view| view.resource.to_string().contains(&id))
    };
    let mut positions = third.runtime().positions();
    let replicated = async {
        while !lists_token("hub-2").await {
            positions.changed().await.unwrap();
        }
    };
    tokio::time::timeout(Duration::from_secs(20), replicated).await.expect("the status arrives");

    let refused = third.runtime().revoke(json!({"hub": "hub-2"}), "ann".into()).await.unwrap_err();

    assert!(format!("{refused:?}").contains("authority"), "{refused:?}");
    assert!(!lists_token("hub-3").await);
    third.stop().await.unwrap();
    first.stop().await.unwrap();
}

#[tokio::test]
async fn compromised_hub_cannot_block_its_own_revocation() {
    let dir = tempfile::tempdir().unwrap();
    let hub = hub(dir.path(), "hub-1", None).await;
    let key = testing::author(OTHER_HUB).to_string();
    write(&hub, None, Kind::Hub, "hub-2", json!({"key": key, "region": "us"})).await;
    // The hub claims more revoked tokens than fit, with no end of validity.
    for tokens in [800, 1_600] {
        let withdrawn: serde_json::Map<String, Value> =
            (0..tokens).map(|number| (format!("{number:032x}"), json!(u64::MAX))).collect();
        write(&hub, Some(OTHER_HUB), Kind::HubStatus, "hub-2", json!({"withdrawnTokens": withdrawn})).await;
    }

    hub.runtime().revoke(json!({"hub": "hub-2"}), "ann".into()).await.unwrap();

    let request = json!({"user": "ci", "roles": ["viewer"]});
    let minted = hub.runtime().mint_access(request, "ann".into()).await.unwrap();
    hub.runtime().revoke_token(minted["id"].as_str().unwrap(), "ann".into()).await.unwrap();
    hub.stop().await.unwrap();
}

#[tokio::test]
async fn pending_hub_joins_are_limited_by_token_uses() {
    const USES: u16 = 5;
    let dir = tempfile::tempdir().unwrap();
    let hub = hub(dir.path(), "hub-1", None).await;
    let request = json!({"role": "hub", "region": "us", "uses": USES});
    let id = hub.runtime().mint(request).await.unwrap()["id"].as_str().unwrap().to_owned();
    let token = id.parse().unwrap();
    let noted = hub.runtime().owner.write_async(move |node| {
        let record = join_tokens::load(&node.replica, token).unwrap().unwrap();
        // The first hub asks repeatedly, with a resource that cannot be written.
        for number in (0..=USES).flat_map(|number| [0, number]) {
            let key = testing::author(10 + number);
            let region = if number == 0 { "x".repeat(VALUE_BYTES_MAX + 1) } else { "us".to_owned() };
            let resource = json!({
                "apiVersion": "driftless.dev/v1", "kind": "Hub", "metadata": {"name": format!("hub-{number}")},
                "spec": {"key": key.to_string(), "region": region},
            });
            offline::record_pending_join(&mut node.replica, &record, &key, resource).unwrap();
        }
    });
    noted.await.unwrap();
    let asked = hub.runtime().unsigned("ann".into()).await.unwrap();
    let events = asked["toSign"].as_array().unwrap().len();
    assert_eq!(events, usize::from(USES) - 1, "as far as they can be written");

    hub.runtime().revoke_token(&id, "ann".into()).await.unwrap();
    let refused = hub.runtime().unsigned("ann".into()).await.unwrap_err().to_string();
    assert!(refused.contains("nothing waits"), "{refused}");
    hub.stop().await.unwrap();
}

#[test]
fn a_revocation_that_cannot_be_read_still_refuses_its_key() {
    let mut authority = enrolled(&[("hub-1", 1), ("hub-2", OTHER_HUB)], &[]);
    let spec = json!({"key": testing::author(OTHER_HUB).to_string()});
    for note in ["", &"x".repeat(SEGMENT_BYTES_MAX)] {
        let resource = json!({"metadata": {"annotations": {"note": note}}, "spec": spec});
        testing::put(&mut authority, Kind::Revocation, "", "r1", resource);
        authority.commit().unwrap();
    }
    let mut hub = open(MemoryStore::new(), 1, 1);
    carry(&authority, &mut hub);
    hub.flush_to_segments().unwrap();
    hub.flush_store().unwrap();
    // Both the document's record and its events in the log are damaged.
    let disk = FaultyStore::new(hub.store().fork(), 1, FaultCounts::default());
    let keys = disk.keys();
    let run = keys.iter().position(|key| key.starts_with(b"rfleet"));
    let record = keys.iter().position(|key| key.starts_with(b"dfleet") && key.ends_with(b"r1"));
    for number in [run, record] {
        disk.rot(number.unwrap() as u64, |_| true).unwrap();
    }
    let held: NodeReplica = open(Box::new(disk) as Box<dyn Store>, 1, 2);
    let revocation = Document::new(Kind::Revocation, FLEET_NAMESPACE, "r1").unwrap();
    assert!(held.get(&revocation).is_err());

    let credentials = Credentials::of(&held).unwrap();

    let peer = |number| PeerIdentity {
        fleet: testing::fleet(),
        principal: Principal::Hub { name: format!("hub-{number}") },
        key: testing::author(number),
        roles: vec![],
        issuer: format!("hub-{number}"),
        issuer_key: testing::author(number),
        not_before: 0,
        not_after: u64::MAX,
    };
    assert!(credentials.refuses(&peer(OTHER_HUB), None) && !credentials.refuses(&peer(1), None));
}

/// Any hub that sees a token could use it, even a revoked one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_token_is_sent_only_to_the_issuing_hub() {
    let dir = tempfile::tempdir().unwrap();
    let first = hub(&dir.path().join("hub-1"), "hub-1", None).await;
    let join = token(&first, json!({"role": "hub", "region": "us"})).await;
    let second = hub(&dir.path().join("hub-2"), "hub-2", Some(join)).await;
    // The other hub listens at the second hub's address, with its certificates.
    let tls = driftless_identity::quic_server_config(&second.runtime().identity()).unwrap();
    let config = driftless_sync::quic::server_config(tls).unwrap();
    let listener = quinn::Endpoint::server(config, ANY).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let shown = tokio::spawn(async move {
        let connection = listener.accept().await.unwrap().await.unwrap();
        let (_send, mut receive) = connection.accept_bi().await.ok()?;
        receive.read_to_end(1 << 20).await.ok()
    });
    let text = token(&first, json!({"role": "edge", "site": "store-01"})).await;
    let node = driftless_identity::JoiningNode::begin(&dir.path().join("edge")).unwrap();
    let refused = join_at(node, &text, &[address]).await.unwrap_err();
    assert!(refused.to_string().contains("minted by hub hub-1, which alone can honour it"), "{refused}");
    assert_eq!(shown.await.unwrap(), None, "not a byte of the token left the node");
    second.stop().await.unwrap();
    first.stop().await.unwrap();
}

async fn join_at(
    node: driftless_identity::JoiningNode,
    token: &str,
    hubs: &[String],
) -> Result<NodeIdentity, JoinFailure> {
    join(node, &JoinToken::parse(token).unwrap(), hubs, "n1", None, &[]).await
}

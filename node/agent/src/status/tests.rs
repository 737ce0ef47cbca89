#![allow(clippy::unwrap_used)]

use driftless_core::store::{MemoryStore, Store};
use driftless_core::testing as rig;

use super::*;
use crate::AgentNode as _;
use crate::testing::MemoryNode;

fn place(node: &str) -> SiteIdentity {
    SiteIdentity { namespace: "acme".into(), site: "store-17".into(), node: node.into() }
}

fn report(hash: &str) -> EdgeStatusReport {
    EdgeStatusReport { active: Some(json!({"configHash": hash})), ..EdgeStatusReport::default() }
}

/// Makes a site with these nodes and their keys.
fn site(nodes: &[(&str, u16)]) -> MemoryNode {
    let bench = MemoryNode::new();
    for (node, key) in nodes {
        let spec = json!({"key": rig::author(*key).to_string(), "role": "edge", "node": node});
        let name = format!("store-17.{node}");
        let put = move |held: &mut NodeReplica| {
            drop(rig::put(held, Kind::Member, "acme", &name, json!({"spec": spec})))
        };
        drop(bench.write(Box::new(put)));
    }
    bench
}

/// Writes a node's report. Returns the resulting status, and whether an event was written.
fn write_report(bench: &MemoryNode, node: &str, report: &EdgeStatusReport) -> (Value, bool) {
    let place = place(node);
    let report = report.clone();
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    drop(bench.write(Box::new(move |held| {
        let is_new = updated_resource(held, &place, &report).unwrap().is_some();
        write(held, &place, &report, 1).unwrap();
        let document = Document::new(Kind::SiteStatus, "acme", "store-17").unwrap();
        let status = held.get(&document).unwrap().unwrap().resource["status"].clone();
        sender.send((status, is_new)).unwrap();
    })));
    receiver.recv().unwrap()
}

fn reported_hashes(status: &Value) -> Vec<(&str, &str)> {
    reports(status).map(|report| (report.node, report.active_hash().unwrap())).collect()
}

#[test]
fn nodes_of_a_site_do_not_trigger_each_other() {
    let bench = site(&[("till", 11), ("screen", 12)]);
    assert_eq!(reported_hashes(&write_report(&bench, "till", &report("aa")).0), [("till", "aa")]);
    let (status, _) = write_report(&bench, "screen", &report("bb"));
    assert_eq!(reported_hashes(&status), [("till", "aa"), ("screen", "bb")]);
    assert_eq!(write_report(&bench, "till", &report("aa")), (status.clone(), false));
    assert_eq!(write_report(&bench, "screen", &report("bb")), (status, false));
    assert_eq!(
        reported_hashes(&write_report(&bench, "till", &report("cc")).0),
        [("till", "cc"), ("screen", "bb")]
    );
}

#[test]
fn concurrent_reports_of_two_nodes_are_both_kept() {
    let open = |key| rig::open(Box::new(MemoryStore::new()) as Box<dyn Store>, key, 1);
    let nodes = [("till", 11), ("screen", 12)];
    let mut hub = open(rig::AUTHORITY);
    rig::put(&mut hub, Kind::Site, "acme", "store-17", json!({}));
    for (node, key) in nodes {
        let spec = json!({"key": rig::author(key).to_string(), "role": "edge", "node": node});
        rig::put(&mut hub, Kind::Member, "acme", &format!("store-17.{node}"), json!({"spec": spec}));
    }
    hub.commit().unwrap();
    let [mut till, mut screen] = nodes.map(|(_, key)| open(key));
    let carry = |from: &NodeReplica, to: &mut NodeReplica| {
        rig::carry(from, to);
        to.commit().unwrap();
    };
    carry(&hub, &mut till);
    carry(&hub, &mut screen);
    let speak = |held: &mut NodeReplica, node: &str| {
        let has_news = updated_resource(held, &place(node), &report(node)).unwrap().is_some();
        write(held, &place(node), &report(node), 1).unwrap();
        held.commit().unwrap();
        u32::from(has_news)
    };
    let mut events = vec![];
    while events.last() != Some(&0) {
        assert!(events.len() < 4, "{events:?}");
        events.push(speak(&mut till, "till") + speak(&mut screen, "screen"));
        carry(&till, &mut screen);
        carry(&screen, &mut till);
    }
    let document = Document::new(Kind::SiteStatus, "acme", "store-17").unwrap();
    for held in [till, screen] {
        let view = held.get(&document).unwrap().unwrap();
        let mut said = reported_hashes(&view.resource["status"]);
        said.sort();
        assert_eq!(said, [("screen", "screen"), ("till", "till")]);
    }
}

#[test]
fn report_of_a_revoked_node_is_removed() {
    let bench = site(&[("till", 11), ("screen", 12)]);
    write_report(&bench, "till", &report("aa"));
    write_report(&bench, "screen", &report("bb"));
    let spec = json!({"key": rig::author(11).to_string(), "reason": "stolen"});
    let revoke = move |held: &mut NodeReplica| {
        drop(rig::put(held, Kind::Revocation, "", "till", json!({"spec": spec})))
    };
    drop(bench.write(Box::new(revoke)));
    let (status, _) = write_report(&bench, "screen", &report("bb"));
    assert_eq!(reported_hashes(&status), [("screen", "bb")]);
    assert!(status.get("nodes").is_none(), "{status}");
}

#[test]
fn legacy_report_format_coexists_with_other_nodes() {
    let bench = site(&[("till", 11), ("screen", 12)]);
    write_report(&bench, "till", &report("aa"));
    // Nodes of earlier versions wrote this format, without `status.nodes`.
    let old = json!({"status": {"active": {"configHash": "bb"}, "conditions": [], "node": "screen"}});
    drop(bench.write(Box::new(|held| drop(rig::put(held, Kind::SiteStatus, "acme", "store-17", old)))));
    let (status, is_new) = write_report(&bench, "till", &report("aa"));
    assert_eq!((reported_hashes(&status), is_new), (vec![("screen", "bb"), ("till", "aa")], true));
}

#[test]
fn stale_expiry_is_removed_by_the_next_report() {
    let bench = site(&[]);
    let end = |name: &str| BTreeMap::from([(name.to_owned(), "2026-11-22T14:00:00Z".to_owned())]);
    let mut words = EdgeStatusReport { expired: end("sale"), expiry_times: end("sale"), ..report("aa") };
    assert_eq!(write_report(&bench, "till", &words).0["expired"], json!(end("sale")));
    (words.expired, words.expiry_times) = Default::default();
    assert!(!write_report(&bench, "till", &words).1, "a hub has said it, which is no reason to write");
    words.active = Some(json!({"configHash": "bb"}));
    assert!(write_report(&bench, "till", &words).0.get("expired").is_none());
}

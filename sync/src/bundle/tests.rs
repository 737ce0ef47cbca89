//! Fixtures: a hub and two air-gapped sites that exchange bundles.
#![allow(clippy::unwrap_used)]

mod carrying;
mod encodings;
mod files;

use std::collections::BTreeMap;

use driftless_core::name::{Document, Kind};
use driftless_core::store::MemoryStore;
use driftless_core::testing;
use serde_json::json;

use super::*;
use crate::proto::Interest;
use crate::sim::random::Random;

const HUB: u16 = 1;
const NOON_MS: u64 = 1_795_356_000_000;

/// The parts of a node that bundles need.
struct BundleNode {
    replica: Replica<MemoryStore>,
    kind: PeerKind,
    receipts: BTreeMap<Author, BundleReceipt>,
}

fn hub_kind() -> PeerKind {
    PeerKind::Hub { name: "hub-eu".into(), region: "eu".into() }
}

fn site_kind(site: &str) -> PeerKind {
    PeerKind::Site { namespace: "acme".into(), site: site.into(), node: "n1".into() }
}

/// Returns a hub and the nodes of two sites, which are enrolled and still empty.
fn fleet() -> (BundleNode, [BundleNode; 2]) {
    let enrolled = testing::enrolled(&[("hub-eu", HUB)], &[("acme", "store-1", 11), ("acme", "store-2", 12)]);
    let mut hub = BundleNode::new(testing::open(MemoryStore::new(), HUB, 1), hub_kind());
    testing::carry(&enrolled, &mut hub.replica);
    let site = |number: u16| {
        let replica = testing::open(MemoryStore::new(), 10 + number, 1);
        BundleNode::new(replica, site_kind(&format!("store-{number}")))
    };
    (hub, [site(1), site(2)])
}

impl BundleNode {
    fn new(replica: Replica<MemoryStore>, kind: PeerKind) -> Self {
        Self { replica, kind, receipts: BTreeMap::new() }
    }

    fn interest(&self) -> Interest {
        match &self.kind {
            PeerKind::Hub { .. } => Interest::All,
            PeerKind::Site { namespace, site, .. } => Interest::Scopes(scopes_of(namespace, site).into()),
        }
    }

    /// Returns the node after a restart, with the contents of its disk.
    fn restarted(self, key: u16, boot: u64) -> Self {
        let replica = testing::open(self.replica.store().fork(), key, boot);
        Self { replica, ..self }
    }

    fn head(&self, purpose: Purpose) -> BundleHeader {
        BundleHeader {
            fleet: self.replica.fleet(),
            purpose,
            key: self.replica.author(),
            maker: self.kind.clone(),
            boot: self.replica.boot(),
            made_ms: NOON_MS,
            position: self.replica.position(),
            certificates: vec![],
        }
    }

    fn exporter(&self, purpose: Purpose, scopes: &[Scope], known: &ScopeVectors) -> Exporter {
        let known = |scope: &Scope| known.get(scope).cloned().unwrap_or_default();
        let outlines =
            scopes.iter().map(|scope| ScopeOutline::of(&self.replica, scope, &known(scope))).collect();
        Exporter::new(self.head(purpose), outlines, vec![])
    }

    /// Returns a hub's bundle for a site.
    fn for_site(&self, site: &str) -> Vec<u8> {
        let known = self.receipts.get(&testing::author(key_of(site)));
        let known = held_by_all(known.map(|receipt| receipt.scopes.clone()));
        let purpose = Purpose::Site { namespace: "acme".into(), site: site.into() };
        self.write(self.exporter(purpose, &scopes_of("acme", site), &known))
    }

    /// Returns a site's bundle for the hubs.
    fn for_hubs(&self) -> Vec<u8> {
        let known = held_by_any(self.receipts.values().map(|receipt| receipt.scopes.clone()));
        let scopes: Vec<Scope> = self.replica.scopes().cloned().collect();
        self.write(self.exporter(Purpose::Hubs, &scopes, &known))
    }

    fn write(&self, mut exporter: Exporter) -> Vec<u8> {
        let mut file = vec![];
        while let Some(bytes) = exporter.step(&self.replica).unwrap() {
            file.extend(bytes);
        }
        file
    }

    /// Imports the readable part of a file, commits, and keeps the receipt. Also returns the reason if
    /// reading stopped early.
    fn import(&mut self, file: &[u8]) -> (BundleImportOutcome, Result<(), String>) {
        let mut parts = BundleReader::default();
        let mut importer = Importer::new(self.interest());
        let mut read = || -> Result<(), String> {
            for bytes in file.chunks(1_000) {
                parts.push(bytes);
                while let Some(part) = parts.take().map_err(|error| error.to_string())? {
                    importer.take(part, &mut self.replica).map_err(|error| error.to_string())?;
                }
            }
            parts.finish().map_err(|error| error.to_string())
        };
        let read = read();
        self.replica.commit().unwrap();
        if let (Some(receipt), Some(head)) = (importer.receipt(), importer.head()) {
            let before = self.receipts.remove(&head.key);
            let receipt = before.map_or(receipt.clone(), |before| before.renew(receipt));
            self.receipts.insert(head.key, receipt);
        }
        (importer.outcome(&self.replica), read)
    }

    /// Imports a complete file.
    fn take(&mut self, file: &[u8]) -> BundleImportOutcome {
        let (imported, read) = self.import(file);
        assert_eq!(read, Ok(()));
        imported
    }

    fn write_profile(&mut self, name: &str, replicas: u64) {
        let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"replicas": replicas}});
        testing::put(&mut self.replica, Kind::Profile, "acme", name, json!({"spec": spec}));
        self.replica.commit().unwrap();
    }

    fn write_machine(&mut self, name: &str, serial: u64) {
        let spec = json!({"serial": serial.to_string()});
        testing::put(&mut self.replica, Kind::Machine, "acme", name, json!({"spec": spec}));
        self.replica.commit().unwrap();
    }

    fn has(&self, kind: Kind, name: &str) -> bool {
        let document = Document::new(kind, "acme", name).unwrap();
        self.replica.get(&document).unwrap().is_some()
    }
}

fn scopes_of(namespace: &str, site: &str) -> [Scope; 3] {
    [Scope::fleet(), Scope::profiles(namespace), Scope::site(namespace, site)]
}

fn key_of(site: &str) -> u16 {
    10 + site.strip_prefix("store-").unwrap().parse::<u16>().unwrap()
}

/// Returns whether a hub and a site store the same events in the site's scopes.
fn agree(hub: &BundleNode, site: &BundleNode) -> bool {
    let PeerKind::Site { namespace, site: name, .. } = &site.kind else { panic!("a site") };
    scopes_of(namespace, name).iter().all(|scope| hub.replica.digest(scope) == site.replica.digest(scope))
}

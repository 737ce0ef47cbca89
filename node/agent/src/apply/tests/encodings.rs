//! The record of the active configuration has the encoding that `node/agent/src/encodings.txt` shows.

use driftless_core::resolve::{MatchedProfile, Resolution};
use driftless_core::store::{MemoryStore, Store};
use driftless_core::testing::EncodingTable;
use driftless_core::testing::EncodingUse::Stored;

use super::super::active::{self, SiteConfig};
use super::*;

const TABLE: EncodingTable =
    EncodingTable { path: "node/agent/src/encodings.txt", text: include_str!("../../encodings.txt") };

#[test]
fn the_active_configuration_keeps_its_encoding() {
    let mut held: NodeReplica = rig::open(Box::new(MemoryStore::new()) as Box<dyn Store>, 1, 5);
    let namespace = "acme".to_owned();
    let site = "store-17".to_owned();
    let node = "n1".to_owned();
    let profile = MatchedProfile { name: "pos".to_owned(), priority: 1, revision: "ab".repeat(32) };
    let resolution = Resolution {
        site: site.clone(),
        config_hash: "cd".repeat(32),
        values: json!({"pos": {"replicas": 2}}),
        apps: json!({"pos": {"version": "1"}}),
        profiles: vec![profile],
        overrides: vec![],
        variables: json!({}),
        conditions: vec![],
        ambiguous: vec![],
        denied: vec![],
        failed: None,
    };
    let config =
        SiteConfig::new(&SiteIdentity { namespace, site, node }, &resolution, serde_json::Map::new())
            .applied_at(NOON_MS);
    active::store(&mut held, &config).unwrap();
    active::mark_activating(&mut held, &config).unwrap();
    let names = held.local_names("").unwrap().into_iter();
    TABLE.check(names.map(|name| (format!("edge/{name}"), Stored, held.local(&name).unwrap().unwrap())));
}

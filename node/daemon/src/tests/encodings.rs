//! Golden test: node-local records keep the names and encodings listed in `node/daemon/src/encodings.txt`.

use std::collections::BTreeMap;

use driftless_core::store::{MemoryStore, Store};
use driftless_core::testing::EncodingTable;
use driftless_core::testing::EncodingUse::Stored;
use driftless_core::testing::{author, open};
use driftless_fleet::catch_up;
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::{IssuedCredential, TokenId};
use driftless_sync::proto::PeerKind;
use serde_json::json;

use crate::authority::offline;
use crate::credentials::{access_tokens, people};
use crate::start::fixed_settings::StartRecord;

const TABLE: EncodingTable =
    EncodingTable { path: "node/daemon/src/encodings.txt", text: include_str!("../encodings.txt") };
/// An access token record that never expires, because expired tokens are not listed.
const ACCESS: &str = r#"{"user":"ci","roles":["operator@acme"],"minted":7,"expires":18446744073709551615,"by":"user/mia","at":"hubs"}"#;

#[test]
fn own_records_keep_their_encodings() {
    let mut held: NodeReplica = open(Box::new(MemoryStore::new()) as Box<dyn Store>, 1, 5);
    let part = json!({"list": "ab", "number": 2, "of": 3});
    let revocation = json!({"kind": "Revocation", "metadata": {"name": "r1"}, "spec": {"part": part}});
    offline::record_pending(&mut held, &author(2), &revocation).unwrap();
    catch_up::mark_restored(&mut held).unwrap();
    catch_up::record_bundle(&mut held, &PeerKind::Hub { name: "eu-1".into(), region: "eu".into() }).unwrap();
    let names = held.local_names("").unwrap();
    let values = names.into_iter().map(|name| (format!("own/{name}"), held.local(&name).unwrap().unwrap()));
    let mut rows: Vec<(String, Vec<u8>)> = values.collect();

    held.set_local(&format!("access/{}", TokenId([7; 16])), Some(ACCESS.into())).unwrap();
    let listed = access_tokens::rows(&held, "eu-1").unwrap().remove(0);
    rows.push(("own/access".to_owned(), driftless_model::encode(&listed.access).to_string().into_bytes()));

    let issued = IssuedCredential {
        kind: "Certificate".to_owned(),
        user: "mia".to_owned(),
        roles: vec!["viewer".to_owned()],
        issued: Some(7),
        expires: 9,
    };
    let row = people::KnownCredential {
        used: Some(8),
        ..people::KnownCredential::new(issued, "eu-1".to_owned(), &author(1))
    };
    let list = BTreeMap::from([(TokenId([7; 16]).to_string(), row)]);
    rows.push(("own/people".to_owned(), serde_json::to_vec(&list).unwrap()));
    let start = StartRecord { engine: "redb".to_owned(), is_strict: true };
    rows.push(("own/start".to_owned(), serde_json::to_vec(&start).unwrap()));
    TABLE.check(rows.into_iter().map(|(name, bytes)| (name, Stored, bytes)));
}

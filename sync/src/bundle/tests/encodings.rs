//! Every part of a bundle, and a receipt, have the encoding that `sync/src/encodings.txt` shows.

use driftless_core::event::ChainId;
use driftless_core::event::version_vector;
use driftless_core::ids::EventId;
use driftless_core::testing::EncodingTable;
use driftless_core::testing::EncodingUse::Stored;

use super::*;

const TABLE: EncodingTable =
    EncodingTable { path: "sync/src/encodings.txt", text: include_str!("../../encodings.txt") };

#[test]
fn parts_of_bundles_keep_their_encodings() {
    let (mut hub, _) = fleet();
    hub.write_profile("p0", 1);
    let scopes = [Scope::profiles("acme")];
    let outlines =
        scopes.iter().map(|scope| ScopeOutline::of(&hub.replica, scope, &VersionVector::default())).collect();
    let head = BundleHeader { certificates: vec![vec![1, 2]], ..hub.head(Purpose::Snapshot) };
    let record = AuxiliaryRecord { name: "identity/node.key".to_owned(), value: vec![3, 4] };
    let file = hub.write(Exporter::new(head, outlines, vec![record]));
    let (start, mut rest) = file.split_at(MAGIC.len() + 1);
    let mut rows = vec![("bundle/start", start.to_vec())];
    while let Some((length, after)) = rest.split_first_chunk::<LENGTH_BYTES>() {
        let (part, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        rows.push((name(part[0]), [length, part].concat()));
        rest = after;
    }
    assert!((HEAD..=END).all(|kind| rows.iter().any(|(found, _)| *found == name(kind))));
    for purpose in [Purpose::Hubs, Purpose::Site { namespace: "acme".into(), site: "store-1".into() }] {
        let name = if purpose == Purpose::Hubs { "bundle/head for hubs" } else { "bundle/head for a site" };
        let head = BundleHeader { maker: site_kind("store-1"), ..hub.head(purpose) };
        let mut writer = BinaryWriter::default();
        head.encode(&mut writer);
        rows.push((name, writer.bytes));
    }
    TABLE.check(rows.into_iter().map(|(name, bytes)| (name, Stored, bytes)));
}

#[test]
fn receipts_keep_their_encoding() {
    let chain = ChainId { author: Author([1; 32]), boot: WriterEpoch([2; 16]) };
    let head = version_vector::ChainHead { seq: 300, id: EventId([3; 32]) };
    let scopes = [(Scope::fleet(), [(chain, head)].into_iter().collect())].into();
    TABLE.check([("receipt/receipt", Stored, BundleReceipt { boot: WriterEpoch([2; 16]), scopes }.encode())]);
}

fn name(kind: u8) -> &'static str {
    match kind {
        HEAD => "bundle/head",
        SCOPE => "bundle/scope",
        RECORD => "bundle/record",
        EVENTS => "bundle/events",
        END => "bundle/end",
        kind => panic!("a name and a row for parts of type {kind}"),
    }
}

//! Golden tests: identity files, tokens and enrolment messages must match the encodings in `encodings.txt`.

use std::collections::BTreeMap;
use std::path::Path;

use driftless_core::authority::RevocationList;
use driftless_core::event::{ChainId, Event, Header, RegisterOperation, SCHEMA_VERSION};
use driftless_core::ids::WriterEpoch;
use driftless_core::name::{Document, FLEET_NAMESPACE, Kind};
use driftless_core::testing::EncodingTable;
use driftless_core::testing::EncodingUse::{Sent, Stored};

use crate::certificate::issued::spool_issued_record;
use crate::directory::IdentityDirectory;
use crate::testing::{EXPORTER, for_new_sites, for_site};
use crate::*;

const TABLE: EncodingTable =
    EncodingTable { path: "node/identity/src/encodings.txt", text: include_str!("../encodings.txt") };
const NOW: u64 = 1_790_000_000;

#[test]
fn files_keep_their_encodings() {
    let dir = tempfile::tempdir().unwrap();
    let (hub, edge) = (hub(&dir.path().join("hub")), edge(&dir.path().join("edge"), &dir.path().join("hub")));
    let mut rows = vec![];
    for (role, node) in [("hub", &hub), ("edge", &edge)] {
        let files = IdentityDirectory::open(dir.path()).contents(node).unwrap();
        rows.extend(files.into_iter().map(|(name, content)| (format!("file/{name} of a {role}"), content)));
    }
    let path = write_admin_kubeconfig(dir.path(), &hub, "https://hub:7421").unwrap();
    rows.push(("file/admin.kubeconfig".to_owned(), std::fs::read(path).unwrap()));
    spool_issued_record(dir.path(), &hub.fleet, &hub.operator).unwrap();
    let note = std::fs::read_dir(dir.path().join("issued")).unwrap().next().unwrap().unwrap();
    rows.push((format!("file/issued {}", note.file_name().display()), std::fs::read(note.path()).unwrap()));
    TABLE.check(rows.into_iter().map(|(name, bytes)| (name, Stored, bytes)));
}

#[test]
fn tokens_keep_their_encodings() {
    let dir = tempfile::tempdir().unwrap();
    let hub = hub(dir.path());
    let mut rows = vec![];
    for (name, purpose) in
        [("site", for_site("store-17")), ("new sites", for_new_sites("store-*")), ("hub", TokenPurpose::Hub)]
    {
        let (token, mut record) = mint(&hub, purpose);
        record.record_use(&hub.author());
        rows.push((format!("token/join a {name}"), Sent, token.as_str().as_bytes().to_vec()));
        rows.push((format!("token/record of a {name}"), Stored, record.to_bytes()));
    }
    let roles = ["viewer@acme".to_owned(), "operator".to_owned()];
    let (_, text) = hub.mint_access_at("ci", &roles, (NOW, 3_600), Some(NodeKind::Hubs), [7; 16]).unwrap();
    rows.push(("token/access".to_owned(), Sent, text.into_bytes()));
    TABLE.check(rows);
}

#[test]
fn enrolment_keeps_its_encodings() {
    let dir = tempfile::tempdir().unwrap();
    let hub_dir = dir.path().join("hub");
    let edge_dir = dir.path().join("edge");
    let (request, grant) = join(&hub_dir, &edge_dir);
    let (hub, edge) =
        (hub(&dir.path().join("again")), edge(&dir.path().join("joined"), &dir.path().join("its-hub")));
    let renewal = RenewalRequest::new(&edge, &EXPORTER);
    let target = JoinTarget::Member {
        namespace: "default".to_owned(),
        site: "store-17".to_owned(),
        node: "n1".to_owned(),
    };
    let renewed = grant_renewal(&hub, &renewal, &EXPORTER, Some(&target), &[], NOW).unwrap();
    let retirement = RetireRequest::new(&edge, hub.author(), RevocationList::default(), &EXPORTER);
    let asks = [
        EnrolmentRequest::Join(request),
        EnrolmentRequest::Renew(renewal),
        EnrolmentRequest::Retire(retirement),
    ];
    let replies = [
        JoinReply::Granted(Box::new(grant)),
        JoinReply::Renewed(Box::new(renewed)),
        JoinReply::Retired,
        JoinReply::Refused(JoinRefused::Exhausted { uses: 1 }),
    ];
    let asks = asks.iter().map(|ask| (request_name(ask), Sent, ask.to_frame()));
    let replies = replies.iter().map(|reply| (reply_name(reply), Sent, reply.to_frame()));
    TABLE.check(asks.chain(replies));
}

#[test]
fn offline_signing_keeps_its_encodings() {
    let dir = tempfile::tempdir().unwrap();
    let hub = hub(dir.path());
    let put =
        |path: &str, value: String| RegisterOperation::Put { path: path.to_owned(), value: value.into() };
    let header = Header {
        schema: SCHEMA_VERSION,
        fleet: hub.fleet,
        document: Document::new(Kind::Hub, FLEET_NAMESPACE, "us-1").unwrap(),
        incarnation: 1,
        chain: ChainId { author: hub.fleet.into(), boot: WriterEpoch([1; 16]) },
        author_seq: 1,
        previous: None,
        succeeds: None,
        dependencies: vec![],
        lamport: 1,
        time_ms: NOW * 1_000,
        by: "mia".to_owned(),
        reason: String::new(),
        extensions: BTreeMap::new(),
    };
    let key = SecretKey::from_seed([9; 32]).public();
    let operations = vec![put("/spec/key", format!("\"{key}\"")), put("/spec/region", "\"us\"".to_owned())];
    let request = SigningRequest::new(hub.fleet, vec![Event::new(header, operations)]);
    let answer = request.sign(hub.authority.as_ref().unwrap(), NOW).unwrap();
    TABLE.check([
        ("signing/request", Sent, serde_json::to_vec(&request).unwrap()),
        ("signing/answer", Sent, serde_json::to_vec(&answer).unwrap()),
    ]);
}

fn request_name(ask: &EnrolmentRequest) -> &'static str {
    match ask {
        EnrolmentRequest::Join(_) => "enrolment/join",
        EnrolmentRequest::Renew(_) => "enrolment/renew",
        EnrolmentRequest::Retire(_) => "enrolment/retire",
    }
}

fn reply_name(reply: &JoinReply) -> &'static str {
    match reply {
        JoinReply::Granted(_) => "enrolment/granted",
        JoinReply::Renewed(_) => "enrolment/renewed",
        JoinReply::Retired => "enrolment/retired",
        JoinReply::Refused(_) => "enrolment/refused",
    }
}

/// Creates a fleet with keys from fixed seeds, so that its signatures are deterministic.
fn hub(dir: &Path) -> NodeIdentity {
    write_keys(dir, &[("authority.key", 1), ("node.key", 2), ("operator.key", 3)]);
    NodeIdentity::create_fleet(dir, "eu-1", "eu", &["hub.example.com".to_owned()], NOW).unwrap()
}

fn edge(dir: &Path, hub_dir: &Path) -> NodeIdentity {
    join(hub_dir, dir);
    NodeIdentity::load(dir).unwrap()
}

fn join(hub_dir: &Path, edge_dir: &Path) -> (JoinRequest, JoinGrant) {
    let hub = if NodeIdentity::exists(hub_dir) { NodeIdentity::load(hub_dir).unwrap() } else { hub(hub_dir) };
    let (token, mut record) = mint(&hub, for_site("store-17"));
    write_keys(edge_dir, &[("node.key", 4), ("operator.key", 5)]);
    let joining = JoiningNode::begin(edge_dir).unwrap();
    let request = joining.request(&token, "n1", None, &EXPORTER);
    let verified = verify_join(&hub, Some(&record), &request, &EXPORTER, NOW).unwrap();
    let facts = JoinFacts { hub_addresses: token.spec().addresses.clone(), ..JoinFacts::default() };
    let (grant, _) = verified.grant(&hub, &mut record, &facts, NOW).unwrap();
    joining.accept(&token, &request, &grant, &[], NOW).unwrap();
    (request, grant)
}

fn write_keys(dir: &Path, keys: &[(&str, u8)]) {
    let directory = dir.join("identity");
    files::create_private_directory(&directory).unwrap();
    for (name, seed) in keys {
        let key = SecretKey::from_seed([*seed; 32]).to_pem();
        files::write_private(&directory.join(name), key.as_bytes()).unwrap();
    }
}

fn mint(hub: &NodeIdentity, purpose: TokenPurpose) -> (JoinToken, TokenRecord) {
    let spec = TokenSpec {
        purpose,
        region: "eu".to_owned(),
        addresses: vec!["hub.example.com:7420".to_owned()],
        uses: 3,
        expires: NOW + 3_600,
    };
    JoinToken::mint(hub, spec, NOW, [7; 16]).unwrap()
}

#![allow(clippy::unwrap_used)]

use super::*;
use crate::testing::{EXPORTER, IdentityTestFleet, for_new_sites, for_site};
use crate::{EnrolmentRequest, JoinError, JoinFrameError, JoinReply, JoiningNode, NodeRole, PeerIdentity};

const NOW: u64 = 1_790_000_000;

#[test]
fn edge_joins_and_reloads_identity_from_disk() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let (token, mut record) = fleet.token(for_site("store-17"), 1, NOW);
    let dir = fleet.dir.path().join("edge");
    let joining = JoiningNode::begin(&dir).unwrap();
    let asked = EnrolmentRequest::Join(joining.request(&token, "a", None, &EXPORTER));
    let EnrolmentRequest::Join(request) = EnrolmentRequest::from_frame(&asked.to_frame()).unwrap() else {
        panic!()
    };
    let verified = verify_join(&fleet.hub, Some(&record), &request, &EXPORTER, NOW).unwrap();
    assert_eq!(verified.target().to_string(), "node a of site default/store-17");
    let facts = JoinFacts { hub_addresses: vec!["hub:7420".to_owned()], ..JoinFacts::default() };
    let (grant, enrolment) = verified.grant(&fleet.hub, &mut record, &facts, NOW).unwrap();
    assert_eq!(record.uses_left(), 0);
    let EnrolmentResources::Edge { site: Some(site), member } = enrolment else { panic!("{enrolment:?}") };
    assert_eq!(site["metadata"]["labels"]["tier"], "gold");
    assert_eq!(member["metadata"]["name"], "store-17.a");
    let frame = JoinReply::Granted(Box::new(grant)).to_frame();
    assert!(frame.len() < 8_192, "{} bytes", frame.len());
    let JoinReply::Granted(grant) = JoinReply::from_frame(&frame).unwrap() else { panic!() };
    let node = joining.accept(&token, &request, &grant, &[], NOW).unwrap();
    assert_eq!(member["spec"]["key"], node.author().to_string());
    let loaded = NodeIdentity::load(&dir).unwrap();
    assert_eq!(loaded.role, node.role);
    assert_eq!((loaded.author(), loaded.chain), (node.author(), node.chain));
    assert_eq!(loaded.hub_addresses, ["hub:7420"]);
    let operator = PeerIdentity::from_connection_certs(&fleet.hub.fleet, &loaded.operator.chain).unwrap();
    assert_eq!(operator.principal.to_string(), "ns/default/site/store-17/operator/admin");
    assert_eq!((operator.roles, operator.issuer), (vec!["admin".to_owned()], "eu-1".to_owned()));
    assert!(JoiningNode::begin(&dir).is_err(), "an identity is never replaced");
}

#[test]
fn second_hub_joins_and_can_enrol_nodes() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let hub = fleet.enrol_hub("us-1", NOW);
    assert_eq!(hub.role, NodeRole::Hub { name: "us-1".to_owned(), region: "eu".to_owned() });
    assert!(hub.authority.is_none());
    let operator = hub.issue_operator("mia", &["viewer".to_owned()], NOW).unwrap();
    let mia = PeerIdentity::from_connection_certs(&fleet.hub.fleet, &operator.chain).unwrap();
    assert_eq!((mia.principal.to_string(), mia.issuer), ("user/mia".to_owned(), "us-1".to_owned()));
    assert_eq!((mia.roles, mia.key), (vec!["viewer".to_owned()], operator.key.public()));
}

#[test]
fn retry_does_not_consume_another_token_use() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let (token, mut record) = fleet.token(for_new_sites("store-*"), 2, NOW);
    let dir = fleet.dir.path().join("edge");
    let first = JoiningNode::begin(&dir).unwrap();
    attempt_join(&fleet, &mut record, &first, &token, "store-1", &JoinFacts::default()).unwrap();
    assert_eq!(record.uses_left(), 1);
    // The reply was lost and the machine restarted, after the hub had written the `Site` and `Member`.
    let again = JoiningNode::begin(&dir).unwrap();
    let key = again.request(&token, "a", None, &EXPORTER).node_key;
    let facts = JoinFacts { site_exists: true, name_held_by: Some(key), ..JoinFacts::default() };
    let (_, enrolment) = attempt_join(&fleet, &mut record, &again, &token, "store-1", &facts).unwrap();
    assert_eq!(record.uses_left(), 1);
    assert!(matches!(enrolment, EnrolmentResources::Edge { site: None, .. }));
}

#[test]
fn the_last_use_can_be_retried_but_not_shared() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let (token, mut record) = fleet.token(for_site("store-1"), 1, NOW);
    let one = joining(&fleet, "one");
    let two = joining(&fleet, "two");
    attempt_join(&fleet, &mut record, &one, &token, "store-1", &JoinFacts::default()).unwrap();
    attempt_join(&fleet, &mut record, &one, &token, "store-1", &JoinFacts::default()).unwrap();
    let refused =
        attempt_join(&fleet, &mut record, &two, &token, "store-1", &JoinFacts::default()).unwrap_err();
    assert_eq!(refused, JoinRefused::Exhausted { uses: 1 });
    // Two nodes can both be verified before either is granted, but only one gets the token's last use.
    let (token, mut record) = fleet.token(for_site("store-2"), 1, NOW);
    let verified = [&one, &two].map(|node| {
        let request = node.request(&token, "a", None, &EXPORTER);
        verify_join(&fleet.hub, Some(&record), &request, &EXPORTER, NOW).unwrap()
    });
    let [first, second] =
        verified.map(|join| join.grant(&fleet.hub, &mut record, &JoinFacts::default(), NOW).map(|_| ()));
    assert_eq!((first, second), (Ok(()), Err(JoinRefused::Exhausted { uses: 1 })));
}

#[test]
fn token_is_valid_only_for_its_sites() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let (token, mut record) = fleet.token(for_new_sites("store-*"), 9, NOW);
    let node = joining(&fleet, "edge");
    let request = node.request(&token, "a", None, &EXPORTER);
    let missing = verify_join(&fleet.hub, Some(&record), &request, &EXPORTER, NOW).unwrap_err();
    assert_eq!(missing, JoinRefused::SiteMissing { pattern: "store-*".to_owned() });
    let refused =
        attempt_join(&fleet, &mut record, &node, &token, "tower-1", &JoinFacts::default()).unwrap_err();
    assert!(matches!(refused, JoinRefused::SiteNotAllowed { .. }));
    let refused =
        attempt_join(&fleet, &mut record, &node, &token, "../x", &JoinFacts::default()).unwrap_err();
    assert!(matches!(refused, JoinRefused::Name { .. }));
    let exists = JoinFacts { site_exists: true, ..JoinFacts::default() };
    let refused = attempt_join(&fleet, &mut record, &node, &token, "store-1", &exists).unwrap_err();
    assert_eq!(refused, JoinRefused::SiteExists { site: "store-1".to_owned() });
    assert_eq!(record.uses_left(), 9);
    let (token, mut record) = fleet.token(for_site("store-1"), 9, NOW);
    let (_, enrolment) = attempt_join(&fleet, &mut record, &node, &token, "store-1", &exists).unwrap();
    assert!(matches!(enrolment, EnrolmentResources::Edge { site: None, .. }));
}

#[test]
fn name_and_key_cannot_be_enrolled_twice() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let (token, mut record) = fleet.token(for_site("store-1"), 9, NOW);
    let node = joining(&fleet, "edge");
    let taken = JoinFacts { name_held_by: Some(Author([1; 32])), ..JoinFacts::default() };
    let refused = attempt_join(&fleet, &mut record, &node, &token, "store-1", &taken).unwrap_err();
    assert_eq!(refused, JoinRefused::NameTaken { name: "node a of site default/store-1".to_owned() });
    let other = JoinTarget::Hub { name: "eu-9".to_owned() };
    let in_use = JoinFacts { key_enrolled_as: Some(other), ..JoinFacts::default() };
    let refused = attempt_join(&fleet, &mut record, &node, &token, "store-1", &in_use).unwrap_err();
    assert_eq!(refused, JoinRefused::KeyInUse { name: "hub eu-9".to_owned() });
    assert_eq!(record.uses_left(), 9);
}

#[test]
fn token_state_determines_join_outcome() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let (token, mut record) = fleet.token(for_site("store-1"), 1, NOW);
    let node = joining(&fleet, "edge");
    let request = node.request(&token, "a", None, &EXPORTER);
    let refusal = |hub: &NodeIdentity, record: Option<&TokenRecord>, now| {
        verify_join(hub, record, &request, &EXPORTER, now).map(|_| ()).unwrap_err()
    };
    assert_eq!(refusal(&fleet.hub, None, NOW), JoinRefused::UnknownToken { hub: "eu-1".to_owned() });
    let expired = refusal(&fleet.hub, Some(&record), NOW + 3_600);
    assert!(expired.to_string().contains("expired"), "{expired}");
    assert_eq!(refusal(&IdentityTestFleet::start(NOW).hub, None, NOW), JoinRefused::WrongFleet);
    record.revoke();
    assert_eq!(refusal(&fleet.hub, Some(&record), NOW), JoinRefused::Revoked);
    let second = fleet.enrol_hub("us-1", NOW);
    assert_eq!(refusal(&second, None, NOW), JoinRefused::OtherHub { hub: "eu-1".to_owned() });
}

#[test]
fn replayed_or_modified_request_is_rejected() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let (token, record) = fleet.token(for_site("store-1"), 1, NOW);
    let request = joining(&fleet, "edge").request(&token, "a", None, &EXPORTER);
    let verify = |request: &JoinRequest, exporter: &JoinExporter| {
        verify_join(&fleet.hub, Some(&record), request, exporter, NOW).map(|_| ())
    };
    assert_eq!(verify(&request, &EXPORTER), Ok(()));
    assert_eq!(verify(&request, &[43; 32]), Err(JoinRefused::Proof));
    let operator_key = SecretKey::from_seed([5; 32]).public();
    for changed in [
        JoinRequest { operator_key, ..request.clone() },
        JoinRequest { node_key: operator_key, ..request.clone() },
        JoinRequest { node: "b".to_owned(), ..request.clone() },
        JoinRequest { site: Some(String::new()), ..request.clone() },
        JoinRequest { site: Some("store-1".to_owned()), ..request.clone() },
    ] {
        assert_eq!(verify(&changed, &EXPORTER), Err(JoinRefused::Proof), "{changed:?}");
    }
    let (other, _) = IdentityTestFleet::start(NOW).token(for_site("store-1"), 1, NOW);
    let changed = JoinRequest { token: other.as_str().to_owned(), ..request };
    assert_eq!(verify(&changed, &EXPORTER), Err(JoinRefused::WrongFleet));
}

#[test]
fn a_hub_needs_the_authority_to_enrol_a_hub() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let (token, record) = fleet.token(TokenPurpose::Hub, 1, NOW);
    let request = joining(&fleet, "us-1").request(&token, "us-1", None, &EXPORTER);
    let dir = fleet.hub_dir();
    let file = fleet.dir.path().join("authority.pem");
    fleet.hub.export_authority(&dir, &file, true).unwrap();
    let verify = |hub| verify_join(hub, Some(&record), &request, &EXPORTER, NOW).unwrap();
    let refused = verify(&fleet.hub).grant(&fleet.hub, &mut record.clone(), &JoinFacts::default(), NOW);
    assert_eq!(refused.unwrap_err(), JoinRefused::AuthorityNotHere { hub: "eu-1".to_owned() });
    // The holder of the authority key signs the certificate offline, and any hub can deliver it.
    let key = SecretKey::from_pem(&std::fs::read_to_string(&file).unwrap()).unwrap();
    let issuer = certificate::issuer(&key, "us-1", request.node_key, NOW).unwrap();
    let facts = JoinFacts { issuer: Some(issuer.clone()), ..JoinFacts::default() };
    let (grant, _) = verify(&fleet.hub).grant(&fleet.hub, &mut record.clone(), &facts, NOW).unwrap();
    assert_eq!(grant.chain_pem, pem::encode_certificates(&[issuer]));
    fleet.hub.import_authority(&dir, &file).unwrap();
    let verified = verify_join(&fleet.hub, Some(&record), &request, &EXPORTER, NOW).unwrap();
    let mut record = record;
    let (_, enrolment) = verified.grant(&fleet.hub, &mut record, &JoinFacts::default(), NOW).unwrap();
    let EnrolmentResources::Hub { hub } = enrolment else { panic!("{enrolment:?}") };
    assert_eq!((&hub["metadata"]["name"], &hub["spec"]["issuer"]), (&"us-1".into(), &true.into()));
}

#[test]
fn node_rejects_grant_that_differs_from_request() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let (token, mut record) = fleet.token(for_site("store-1"), 9, NOW);
    let node = joining(&fleet, "edge");
    let request = node.request(&token, "a", None, &EXPORTER);
    let (grant, _) =
        attempt_join(&fleet, &mut record, &node, &token, "store-1", &JoinFacts::default()).unwrap();
    let other = joining(&fleet, "other");
    let (others, _) =
        attempt_join(&fleet, &mut record, &other, &token, "store-1", &JoinFacts::default()).unwrap();
    let mut foreign = IdentityTestFleet::start(NOW);
    let foreign_edge = foreign.enrol_edge("store-1", "a", NOW);
    let target = JoinTarget::Member {
        namespace: "default".to_owned(),
        site: "store-2".to_owned(),
        node: "a".to_owned(),
    };
    for wrong in [
        JoinGrant { target, ..grant.clone() },
        JoinGrant { region: "../eu".to_owned(), ..grant.clone() },
        JoinGrant { chain_pem: others.chain_pem, ..grant.clone() },
        JoinGrant { operator_pem: others.operator_pem, ..grant.clone() },
        JoinGrant { operator_pem: None, ..grant.clone() },
        JoinGrant { chain_pem: pem::encode_certificates(&foreign_edge.chain), ..grant.clone() },
        JoinGrant { root_pem: pem::encode_certificates(&[foreign_edge.root]), ..grant.clone() },
        JoinGrant { root_pem: "nothing".to_owned(), ..grant.clone() },
    ] {
        let again = joining(&fleet, "edge");
        let error = again.accept(&token, &request, &wrong, &[], NOW).unwrap_err();
        assert!(!matches!(error, JoinError::Identity(_)), "{error}");
    }
    node.accept(&token, &request, &grant, &[], NOW).unwrap();
}

#[test]
fn oversized_and_truncated_frames_are_rejected() {
    let refused = JoinReply::Refused(JoinRefused::Exhausted { uses: 7 });
    let frame = refused.to_frame();
    assert_eq!(JoinReply::from_frame(&frame).unwrap(), refused);
    for cut in 0..frame.len() {
        assert!(matches!(JoinReply::from_frame(&frame[..cut]), Err(JoinFrameError::Length { .. })), "{cut}");
    }
    assert!(matches!(JoinReply::from_frame(&[0xff; 64]), Err(JoinFrameError::TooLong(_))));
    assert!(matches!(EnrolmentRequest::from_frame(&frame), Err(JoinFrameError::Content(_))));
    let nested = [&1_000_u32.to_be_bytes()[..], &[b'['; 1_000]].concat();
    assert!(matches!(JoinReply::from_frame(&nested), Err(JoinFrameError::Content(_))));
}

fn joining(fleet: &IdentityTestFleet, name: &str) -> JoiningNode {
    JoiningNode::begin(&fleet.dir.path().join(name)).unwrap()
}

/// Makes one join attempt against the fleet's hub and returns the outcome.
fn attempt_join(
    fleet: &IdentityTestFleet,
    record: &mut TokenRecord,
    node: &JoiningNode,
    token: &JoinToken,
    site: &str,
    facts: &JoinFacts,
) -> Result<(JoinGrant, EnrolmentResources), JoinRefused> {
    let request = node.request(token, "a", Some(site), &EXPORTER);
    verify_join(&fleet.hub, Some(record), &request, &EXPORTER, NOW)?.grant(&fleet.hub, record, facts, NOW)
}

#[test]
fn key_rotation_requires_signature_of_current_key() {
    let mut fleet = IdentityTestFleet::start(NOW);
    let edge = fleet.enrol_edge("store-1", "a", NOW);
    let (token, mut record) = fleet.token(for_site("store-1"), 9, NOW);
    let held_by = |key| JoinFacts { site_exists: true, name_held_by: Some(key), ..JoinFacts::default() };
    let dir = tempfile::tempdir().unwrap();
    let succeeding = JoiningNode::succeeding(dir.path(), &edge, false).unwrap();
    let stranger = joining(&fleet, "stranger");
    for node in [&stranger, &succeeding] {
        // The previous key is revoked or enrolled under another name, so its signature authorises nothing.
        let taken = attempt_join(&fleet, &mut record, node, &token, "store-1", &held_by(edge.author()));
        assert!(matches!(taken, Err(JoinRefused::NameTaken { .. })));
    }
    let target = JoinTarget::Member {
        namespace: "default".to_owned(),
        site: "store-1".to_owned(),
        node: "a".to_owned(),
    };
    let facts = JoinFacts { former_enrolled_as: Some(target), ..held_by(edge.author()) };
    attempt_join(&fleet, &mut record, &succeeding, &token, "store-1", &facts).unwrap();

    // The former key's signature is valid for this connection and this new key only.
    let request = succeeding.request(&token, "a", Some("store-1"), &EXPORTER);
    let mut stolen = stranger.request(&token, "a", Some("store-1"), &EXPORTER);
    stolen.succeeds = request.succeeds.clone();
    let refused = verify_join(&fleet.hub, Some(&record), &stolen, &EXPORTER, NOW).unwrap_err();
    assert_eq!(refused, JoinRefused::Proof);
}

use driftless_core::testing;

use super::*;
use crate::proto::interest::{PeerInfo, PeerKind};
use crate::proto::limits::EngineLimits;
use crate::proto::session::{PeerSession, SessionId};

fn session() -> PeerSession {
    let kind = PeerKind::Hub { name: "hub-eu".into(), region: "eu".into() };
    let peer = PeerInfo { key: testing::author(1), kind, dialled: true };
    PeerSession::new(SessionId(1), peer, 0, &EngineLimits::default())
}

#[test]
fn version_vectors_are_requested_in_priority_order_and_in_small_batches() {
    let mut session = session();
    let mut scopes: Vec<Scope> =
        (0..5).map(|number| Scope::site("acme", &format!("store-{number}"))).collect();
    scopes.iter().for_each(|scope| session.scopes.set_stage(scope, ComparisonStage::Waiting));
    assert!(!session.awaits_response());
    scopes.sort();
    assert_eq!(session.scopes.start_requests(2), scopes[..2]);
    assert_eq!(session.scopes.start_requests(2), []);
    assert!(session.awaits_response());
    session.record_peer_vector(&scopes[0], Arc::default(), &Arc::default());
    assert_eq!(session.scopes.start_requests(2), scopes[2..3]);
}

#[test]
fn a_scope_is_at_one_stage_and_has_no_entry_once_forgotten() {
    let mut session = session();
    let scope = Scope::site("acme", "store-1");
    for stage in
        [ComparisonStage::Waiting, ComparisonStage::Requested, ComparisonStage::Expected(tag(&scope))]
    {
        session.scopes.set_stage(&scope, stage);
        assert_eq!(*session.scopes.differing(), [(stage, scope.clone())].into());
    }
    session.leave(&scope);
    assert!(session.scopes.stage(&scope) == ComparisonStage::Left && session.scopes.differing().is_empty());
    session.scopes.rejoin(&scope);
    assert_eq!(session.scopes.len(), 0);
    session.scopes.set_stage(&scope, ComparisonStage::Requested);
    session.scopes.forget(&scope);
    assert!(session.scopes.len() == 0 && session.scopes.differing().is_empty());
}

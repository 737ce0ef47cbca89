//! Certificates and access tokens that the node refuses despite valid signatures.
//!
//! The node derives them from the fleet's documents after each change, and checks them at every request. So a
//! revocation applies as soon as the node holds it. Until then, the node accepts the credential.

pub(crate) mod access_tokens;
pub(crate) mod hub_status;
pub(crate) mod join_tokens;
pub(crate) mod people;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_api::http::server::Holder;
use driftless_api::{Caller, Shown, Voucher};
use driftless_core::authority::{Authority, Enrolment};
use driftless_core::ids::{Author, FleetId};
use driftless_core::name::Kind;
use driftless_core::replica::View;
use driftless_core::store::StoreError;
use driftless_fleet::clock::now_seconds;
use driftless_fleet::held::Held;
use driftless_identity::{
    AccessError, AccessToken, Issued, NodeIdentity, NodeKind, PeerIdentity, Principal, TokenId,
};
use rustls_pki_types::CertificateDer;
use serde_json::Value;

use super::Runtime;
use super::authority::revoke;
use super::credentials::people::Row;

/// The state of all credentials, according to the fleet's documents.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Credentials {
    /// Keys whose access tokens are valid, and the names of their hubs.
    hubs: BTreeMap<Author, String>,
    /// Revoked keys, and whether credentials that they signed are refused too.
    revoked: BTreeMap<Author, bool>,
    /// Sites with a revoked node, and the time of the revocation, in Unix seconds. The local operator's key
    /// lay beside the node's.
    sites: BTreeMap<(String, String), u64>,
    /// Access tokens that were revoked.
    withdrawn: BTreeSet<TokenId>,
    /// People whose access was revoked, by the hash of their names. Credentials issued up to this time are
    /// refused.
    people: BTreeMap<String, u64>,
    /// Time of the newest status of a hub, in Unix seconds. Hubs list a revoked credential only until its end. So one
    /// that ended before this time may be revoked.
    listed_at: u64,
    fleet: FleetId,
}

impl Credentials {
    /// Reads the replica. Once a key was revoked, it looks at each enrolled one.
    pub(crate) fn of(replica: &Held) -> Result<Self, StoreError> {
        let authority = replica.authority();
        let mut revoked = BTreeMap::new();
        let mut sites = BTreeMap::new();
        for view in readable(replica, Kind::Revocation)? {
            let spec = &view.resource["spec"];
            let key = spec["key"].as_str().and_then(|key| key.parse().ok());
            let Some(key) = key.filter(|key| authority.is_revoked(key)) else { continue };
            let is_lost = spec["issuedStands"] != true;
            *revoked.entry(key).or_default() |= is_lost;
            for enrolment in authority.enrolments(&key).filter(|_| is_lost) {
                if let Enrolment::Site { namespace, site, .. } = enrolment {
                    let last: &mut u64 = sites.entry((namespace.clone(), site.clone())).or_default();
                    *last = revoke::revoked_at(view.document.name()).max(*last);
                }
            }
        }
        // The authority knows of a revocation even if its document is damaged. A key whose enrolment no
        // longer counts is treated like a revoked one.
        let is_nobody = |key: &Author| authority.is_revoked(key) || authority.is_disowned(key);
        if authority.has_revocations() {
            for (key, _) in authority.enrolled().filter(|(key, _)| is_nobody(key)) {
                revoked.entry(*key).or_insert(true);
            }
            sites.extend(without_nodes(authority).map(|site| (site, u64::MAX)));
        }
        let is_hub = |key: &Author| authority.counted(key).any(|what| matches!(what, Enrolment::Hub { .. }));
        let hubs = authority.hubs().map(|(key, name)| (*key, name.to_owned()));
        let hubs = hubs.filter(|(key, _)| is_hub(key) && revoked.get(key) != Some(&true)).collect();
        let statuses = readable(replica, Kind::HubStatus)?;
        let ids = statuses.iter().flat_map(|view| withdrawn_in(&view.resource)).map(|(id, _)| id);
        let mut people: BTreeMap<String, u64> = BTreeMap::new();
        for (tag, until) in statuses.iter().flat_map(|view| hub_status::ended_in(&view.resource)) {
            let known = people.entry(tag).or_default();
            *known = until.max(*known);
        }
        let mut listed_at = 0;
        for status in &statuses {
            listed_at =
                replica.state(&status.document)?.map_or(0, |state| state.latest_ms() / 1_000).max(listed_at);
        }
        let fleet = replica.fleet();
        Ok(Self { hubs, revoked, sites, withdrawn: ids.collect(), people, listed_at, fleet })
    }

    /// Checks that a trusted hub signed the token, and that it was not revoked.
    pub(crate) fn check(&self, runtime: &Runtime, token: &AccessToken) -> Result<(), AccessError> {
        token.check(&runtime.identity().fleet, |key| self.hubs.contains_key(key))?;
        if self.has_ended(&token.id, &token.issued()) { Err(AccessError::Revoked) } else { Ok(()) }
    }

    /// Returns whether a token that was checked before is still valid.
    fn counts(&self, token: &AccessToken) -> bool {
        self.hubs.contains_key(&token.issuer) && !self.has_ended(&token.id, &token.issued())
    }

    /// Returns whether an operator revoked a credential of a person or a program.
    pub(crate) fn has_ended(&self, id: &TokenId, credential: &Issued) -> bool {
        self.withdrawn.contains(id) || credential.issued.unwrap_or(1) <= self.ended_until(&credential.user)
    }

    /// Returns the time up to which credentials of a holder are refused, in Unix seconds; 0 if none are.
    pub(crate) fn ended_until(&self, name: &str) -> u64 {
        if self.people.is_empty() {
            0
        } else {
            self.people.get(&people::tag(&self.fleet, name)).copied().unwrap_or_default()
        }
    }

    /// Returns whether a remembered credential is still valid.
    pub(crate) fn takes(&self, id: &TokenId, row: &Row) -> bool {
        let is_refused = |issuer: Author| !self.hubs.contains_key(&issuer) || self.refuses_issuer(&issuer);
        !self.has_ended(id, &row.issued) && !row.issuer.parse().is_ok_and(is_refused)
    }

    /// Returns whether the signing key of certificates was revoked, with all that it signed.
    pub(crate) fn refuses_issuer(&self, issuer: &Author) -> bool {
        self.revoked.get(issuer) == Some(&true)
    }

    /// Returns whether the holder of a certificate is refused.
    pub(crate) fn refuses(&self, peer: &PeerIdentity) -> bool {
        let was_lost = match &peer.principal {
            Principal::SiteOperator { namespace, site, .. } => {
                let revoked_at = self.sites.get(&(namespace.clone(), site.clone()));
                revoked_at.is_some_and(|revoked_at| peer.issued_at() <= *revoked_at)
            }
            _ => peer.issued().is_some_and(|(id, issued)| {
                self.has_ended(&id, &issued) || peer.not_after < self.listed_at.min(now_seconds())
            }),
        };
        was_lost || self.revoked.contains_key(&peer.key) || self.refuses_issuer(&peer.issuer_key)
    }
}

/// Returns sites whose nodes were all revoked, as after decommissioning. Such a site has no valid local
/// operator.
fn without_nodes(authority: &Authority) -> impl Iterator<Item = (String, String)> {
    let sites = |is_revoked: bool| {
        authority.enrolled().filter_map(move |(key, enrolment)| match enrolment {
            Enrolment::Site { namespace, site, .. } if authority.is_revoked(key) == is_revoked => {
                Some((namespace, site))
            }
            _ => None,
        })
    };
    let mut without: BTreeSet<_> = sites(true).collect();
    if !without.is_empty() {
        for site in sites(false) {
            without.remove(&site);
        }
    }
    without.into_iter().map(|(namespace, site)| (namespace.clone(), site.clone()))
}

/// Reads the documents of a kind, except damaged ones, which the store repairs later. So the node can start
/// without them.
///
/// It skips the further parts of a revocation, whose names contain a dot. They have no facts about
/// credentials.
fn readable(replica: &Held, kind: Kind) -> Result<Vec<View>, StoreError> {
    let mut views = vec![];
    let documents = replica.names(kind, None, &BTreeMap::new()).into_iter();
    for document in documents.filter(|document| !document.name().contains('.')) {
        match replica.get(&document) {
            Ok(view) => views.extend(view),
            Err(error @ StoreError::Damaged { .. }) => {
                tracing::error!(%document, %error, "the node cannot read this document about credentials");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(views)
}

/// Returns the access tokens that a hub's status lists as revoked, and the ends of their validity.
pub(crate) fn withdrawn_in(status: &Value) -> impl Iterator<Item = (TokenId, u64)> {
    let tokens = status.pointer("/spec/withdrawnTokens").and_then(Value::as_object);
    tokens.into_iter().flatten().filter_map(|(id, expires)| Some((id.parse().ok()?, expires.as_u64()?)))
}

/// Returns whether a peer is the local operator of a node, by the key in its data directory.
fn is_own(node: &NodeIdentity, peer: &PeerIdentity) -> bool {
    peer.key == node.operator.key.public() && peer.principal == node.role.local_operator()
}

impl Runtime {
    /// Identifies the holder of a certificate of the fleet. The returned function checks the credential at
    /// each request.
    pub(crate) fn holder_of_certificate(&self, chain: &[CertificateDer<'_>]) -> Option<Holder> {
        let peer = PeerIdentity::from_connection_certs(&self.identity().fleet, chain).ok()?;
        let runtime = self.clone();
        // The node always accepts its own local operator, whose key never left the node. The certificate's
        // issuer does not matter.
        Some(Arc::new(move || {
            let own = runtime.identity();
            let is_good = is_own(&own, &peer) || !runtime.credentials().refuses(&peer);
            if let Some((id, issued)) = peer.issued().filter(|_| is_good && !is_own(&own, &peer)) {
                runtime.people().used(id, || Row::new(issued, peer.issuer.clone(), &peer.issuer_key));
            }
            is_good.then(|| Caller::from(&peer).at(runtime.local()))
        }))
    }

    /// Returns the party that vouches for a credential.
    pub(crate) fn voucher_of(&self, shown: Shown<'_>) -> Voucher {
        let own = self.identity();
        let issuer = match shown {
            Shown::Certificates(chain) => match PeerIdentity::from_connection_certs(&own.fleet, chain) {
                Ok(peer) if is_own(&own, &peer) => return Voucher::Own,
                Ok(peer) => Some(peer.issuer_key),
                Err(_) => None,
            },
            Shown::Token(text) => AccessToken::parse(text).ok().map(|token| token.issuer),
        };
        if issuer == Some(own.author()) { Voucher::Here } else { Voucher::Elsewhere }
    }

    /// Identifies the holder of an access token.
    pub(crate) fn holder_of_token(&self, text: &str) -> Result<Holder, AccessError> {
        let token = AccessToken::parse(text)?;
        self.credentials().check(self, &token)?;
        if self.has_expired(&token) {
            return Err(AccessError::Expired);
        }
        let here = if self.identity().is_hub() { NodeKind::Hubs } else { NodeKind::Edges };
        if let Some(at) = token.at.filter(|at| *at != here) {
            return Err(AccessError::NotHere(at));
        }
        let runtime = self.clone();
        Ok(Arc::new(move || {
            let is_good = runtime.credentials().counts(&token) && !runtime.has_expired(&token);
            if is_good {
                let hub = || runtime.credentials().hubs.get(&token.issuer).cloned().unwrap_or_default();
                runtime.people().used(token.id, || Row::new(token.issued(), hub(), &token.issuer));
            }
            is_good.then(|| token.caller())
        }))
    }

    /// A token that was good when the site last heard a hub stays good until it hears one again.
    fn has_expired(&self, token: &AccessToken) -> bool {
        let time = self.time();
        let was_good = |heard: u64| {
            token.issued().issued.unwrap_or(0) <= heard
                && heard.max(self.credentials().listed_at) < token.expires
        };
        let stays_good = || !*time.is_linked.borrow() && time.clock.hub_heard().is_some_and(was_good);
        // A hub without a battery starts in 1970.
        now_seconds().max(self.identity().not_before) >= token.expires && !stays_good()
    }
}

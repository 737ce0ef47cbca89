//! Revocation state of certificates and access tokens: those that the node rejects despite a valid signature.
//!
//! The state is derived from the fleet's documents after each change and checked on every request, so a revocation
//! takes effect on a node as soon as it has replicated there, and not before.
//!
//! Every check must work from the `fleet` scope alone, because an edge replicates nothing of other sites. Hubs
//! therefore copy revocations that follow from a site's own scope into their status: see [`implied_revocations`].

pub(crate) mod access_tokens;
pub(crate) mod hub_status;
pub(crate) mod implied_revocations;
pub(crate) mod join_tokens;
pub(crate) mod people;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_api::http::server::CredentialHolder;
use driftless_api::{Caller, CallerCredential, CredentialOrigin, Stopping};
use driftless_core::authority::{Authority, Enrolment};
use driftless_core::ids::{Author, FleetId};
use driftless_core::name::Kind;
use driftless_core::replica::View;
use driftless_core::store::StoreError;
use driftless_fleet::clock::now_seconds;
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::caller::namespace_of_role;
use driftless_identity::{
    AccessError, AccessToken, IssuedCredential, NodeIdentity, NodeKind, PeerIdentity, Principal, TokenId,
    operator_node_key,
};
use driftless_model::meta::ObjectMeta;
use driftless_model::resources::hub_status::RevokedCredentialLists;
use driftless_model::resources::revocation::RevocationSpec;
use rustls_pki_types::CertificateDer;
use serde_json::Value;

use super::Runtime;
use super::authority::revoke;
use super::credentials::implied_revocations::key_prefix;
use super::credentials::people::KnownCredential;

/// Revocation state of all credentials, derived from the fleet's documents.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Credentials {
    /// Hub keys that may issue access tokens, each with its hub's name.
    hubs: BTreeMap<Author, String>,
    /// Revoked keys, each with whether the credentials that it issued are rejected too.
    revoked: BTreeMap<Author, bool>,
    /// Prefixes of the node keys that hubs list as [implied revocations](implied_revocations).
    implied: BTreeSet<String>,
    /// Time of the last revocation of any node of a site, in Unix seconds, by [`site_tag`]. It invalidates older
    /// certificates of the site's local operators, unless they name a valid node key.
    sites: BTreeMap<String, u64>,
    /// Time of the last revocation of a hub, in Unix seconds.
    hub_revoked_at: u64,
    /// Ids of revoked access tokens and certificates.
    withdrawn: BTreeSet<TokenId>,
    /// Revoked users, by the hash of their name, each with the Unix time in seconds up to which issued credentials are
    /// rejected.
    revoked_users: BTreeMap<String, u64>,
    /// Time of the newest hub status, in Unix seconds. Hubs list a revoked credential only until it expires, so one
    /// that expired before this time may have been revoked.
    listed_at: u64,
    fleet: FleetId,
}

impl Credentials {
    /// Derives the state from the replica. If any key has been revoked, this scans all enrolments.
    pub(crate) fn of(replica: &NodeReplica) -> Result<Self, StoreError> {
        let authority = replica.authority();
        let mut credentials = Self { fleet: replica.fleet(), ..Self::default() };
        credentials.read_revocations(replica)?;
        let is_hub = |key: &Author| authority.counted(key).any(|what| matches!(what, Enrolment::Hub { .. }));
        let hubs = authority.hubs().map(|(key, name)| (*key, name.to_owned()));
        credentials.hubs = hubs.filter(|(key, _)| is_hub(key) && !credentials.refuses_issuer(key)).collect();
        for status in readable(replica, Kind::HubStatus)? {
            credentials.read_hub_status(replica, &status)?;
        }
        Ok(credentials)
    }

    fn read_revocations(&mut self, replica: &NodeReplica) -> Result<(), StoreError> {
        let authority = replica.authority();
        for view in readable(replica, Kind::Revocation)? {
            let spec = RevocationSpec::of(&view.resource);
            let key = spec.key.parse().ok();
            let Some(key) = key.filter(|key| authority.is_revoked(key)) else { continue };
            let is_lost = !spec.issued_credentials_valid;
            *self.revoked.entry(key).or_default() |= is_lost;
            let revoked_at = revoke::revoked_at(view.document.name());
            match revoke::revoked_site(&ObjectMeta::of(&view.resource)) {
                Some(site) if is_lost => self.revoke_site(site_tag(&self.fleet, site), revoked_at),
                Some(_) => {}
                None => self.hub_revoked_at = revoked_at.max(self.hub_revoked_at),
            }
        }
        // The authority state records a revocation even if its document is damaged. A key whose enrolment was
        // invalidated is treated as revoked.
        let is_invalid = |key: &Author| authority.is_revoked(key) || authority.is_disowned(key);
        if authority.has_revocations() {
            for (key, _) in authority.enrolled().filter(|(key, _)| is_invalid(key)) {
                self.revoked.entry(*key).or_insert(true);
            }
            for (namespace, site) in without_nodes(authority) {
                self.revoke_site(site_tag(&self.fleet, (&namespace, &site)), u64::MAX);
            }
        }
        Ok(())
    }

    fn read_hub_status(&mut self, replica: &NodeReplica, status: &View) -> Result<(), StoreError> {
        self.withdrawn.extend(withdrawn_in(&status.resource).map(|(id, _)| id));
        for (tag, until) in hub_status::revoked_users_in(&status.resource) {
            let known = self.revoked_users.entry(tag).or_default();
            *known = until.max(*known);
        }
        // The other hubs derive these entries themselves, so those of a revoked hub are ignored.
        if self.hubs.values().any(|hub| hub == status.document.name()) {
            for (key, revocation) in implied_revocations::listed_in(&status.resource) {
                self.implied.insert(key);
                self.revoke_site(revocation.site_tag, revocation.revoked_at);
            }
        }
        let written_at = replica.state(&status.document)?.map_or(0, |state| state.latest_ms() / 1_000);
        self.listed_at = written_at.max(self.listed_at);
        Ok(())
    }

    fn revoke_site(&mut self, tag: String, revoked_at: u64) {
        let last = self.sites.entry(tag).or_default();
        *last = revoked_at.max(*last);
    }

    /// Checks that a trusted hub signed the token, and that it was not revoked.
    pub(crate) fn check(&self, runtime: &Runtime, token: &AccessToken) -> Result<(), AccessError> {
        token.check(&runtime.identity().fleet, |key| self.hubs.contains_key(key))?;
        if self.is_revoked(&token.id, &token.issued()) { Err(AccessError::Revoked) } else { Ok(()) }
    }

    /// Returns whether a token whose signature was already verified is still valid.
    fn is_still_valid(&self, token: &AccessToken) -> bool {
        self.hubs.contains_key(&token.issuer) && !self.is_revoked(&token.id, &token.issued())
    }

    /// Returns whether the credential of a user or service account was revoked, by id or by name.
    pub(crate) fn is_revoked(&self, id: &TokenId, credential: &IssuedCredential) -> bool {
        self.withdrawn.contains(id)
            || credential.issued.unwrap_or(1) <= self.revoked_until(&credential.user, &credential.roles)
    }

    /// Returns the Unix time in seconds up to which issued credentials with this name and these roles are rejected; 0
    /// if none are.
    pub(crate) fn revoked_until(&self, name: &str, roles: &[String]) -> u64 {
        if self.revoked_users.is_empty() {
            return 0;
        }
        let by_role = roles.iter().map(|role| people::role_tag(&self.fleet, name, namespace_of_role(role)));
        let tags = by_role.chain([people::tag(&self.fleet, name)]);
        tags.filter_map(|tag| self.revoked_users.get(&tag).copied()).max().unwrap_or_default()
    }

    /// Returns whether a credential in this hub's list of known credentials is still valid.
    pub(crate) fn accepts(&self, id: &TokenId, row: &KnownCredential) -> bool {
        let is_refused = |issuer: Author| !self.hubs.contains_key(&issuer) || self.refuses_issuer(&issuer);
        !self.is_revoked(id, &row.issued) && !row.issuer.parse().is_ok_and(is_refused)
    }

    /// Returns whether an issuer's key was revoked together with all credentials that it issued.
    pub(crate) fn refuses_issuer(&self, issuer: &Author) -> bool {
        self.revoked.get(issuer) == Some(&true)
    }

    /// Iterates over the keys that were revoked as lost, rather than retired by a key rotation.
    pub(crate) fn lost_keys(&self) -> impl Iterator<Item = &Author> {
        self.revoked.iter().filter_map(|(key, is_lost)| is_lost.then_some(key))
    }

    /// Returns whether a node's certificate no longer proves its membership. A peer then needs a valid
    /// enrolment in this replica.
    pub(crate) fn distrusts_node(&self, key: &Author, issuer: &Author) -> bool {
        self.refuses_issuer(issuer) || self.is_implied(key)
    }

    /// Returns whether a certificate must be rejected. `node_key` is its [`operator_node_key`].
    pub(crate) fn refuses(&self, peer: &PeerIdentity, node_key: Option<Author>) -> bool {
        let is_revoked = match &peer.principal {
            Principal::SiteOperator { namespace, site, .. } => {
                let revoked_at = self.sites.get(&site_tag(&self.fleet, (namespace, site)));
                let predates_revocation = revoked_at.is_some_and(|at| peer.issued_at() <= *at);
                // A key rotated out by `rekey` invalidates the certificate only together with a later revocation at its
                // site.
                node_key.map_or(predates_revocation, |key| {
                    self.is_implied(&key)
                        || self.revoked.get(&key).is_some_and(|is_lost| *is_lost || predates_revocation)
                })
            }
            Principal::Node { .. } => self.is_implied(&peer.key),
            Principal::Hub { .. } | Principal::User { .. } => peer
                .issued()
                .is_some_and(|(id, issued)| self.is_revoked(&id, &issued) || self.is_outdated(peer)),
        };
        is_revoked || self.revoked.contains_key(&peer.key) || self.refuses_issuer(&peer.issuer_key)
    }

    /// Returns whether a certificate expired long enough ago that hubs may have stopped listing its revocation.
    fn is_outdated(&self, peer: &PeerIdentity) -> bool {
        peer.not_after < self.listed_at.min(now_seconds())
    }

    fn is_implied(&self, key: &Author) -> bool {
        !self.implied.is_empty() && self.implied.contains(&key_prefix(key))
    }
}

/// Returns the hash that identifies a site, without revealing its name, in documents that every site replicates.
fn site_tag(fleet: &FleetId, (namespace, site): (&str, &str)) -> String {
    people::tag(fleet, &format!("{namespace}/{site}"))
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

/// Reads the documents of a kind, skipping damaged ones so that the node can start before they are repaired.
///
/// It also skips the continuation parts of a revocation, whose names contain a dot, because they say nothing about
/// credentials.
fn readable(replica: &NodeReplica, kind: Kind) -> Result<Vec<View>, StoreError> {
    let mut views = vec![];
    let documents = replica.names(kind, None, &BTreeMap::new()).into_iter();
    for document in documents.filter(|document| !document.name().contains('.')) {
        match replica.get(&document) {
            Ok(view) => views.extend(view),
            Err(error @ StoreError::Damaged { .. }) => {
                tracing::error!(%document, %error, "cannot read a document with credential revocations; skipping it");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(views)
}

/// Returns the credentials that a hub's status lists as revoked, each with its expiry time.
pub(crate) fn withdrawn_in(status: &Value) -> impl Iterator<Item = (TokenId, u64)> {
    RevokedCredentialLists::of(status)
        .by_id
        .into_iter()
        .filter_map(|(id, expires)| Some((id.parse().ok()?, expires)))
}

/// Returns whether a peer is this node's own local operator, whose key is in its data directory.
fn is_own(node: &NodeIdentity, peer: &PeerIdentity) -> bool {
    peer.key == node.operator.key.public() && peer.principal == node.role.local_operator()
}

impl Runtime {
    /// Authenticates a client certificate chain. The returned callback rechecks for revocation on each call.
    pub(crate) fn holder_of_certificate(&self, chain: &[CertificateDer<'_>]) -> Option<CredentialHolder> {
        let peer = PeerIdentity::from_connection_certs(&self.identity().fleet, chain).ok()?;
        let node_key = chain.first().and_then(operator_node_key);
        let caller = Caller::from(&peer).at(self.local());
        let is_of_other_site = caller.site.is_some() && caller.site != self.local().site;
        let runtime = self.clone();
        // The node always accepts its own local operator, whose key never left the node. The certificate's
        // issuer does not matter.
        Some(Arc::new(move || {
            let own = runtime.identity();
            let credentials = runtime.credentials();
            let is_refused =
                credentials.refuses(&peer, node_key) || (is_of_other_site && credentials.is_outdated(&peer));
            let is_good = is_own(&own, &peer) || !is_refused;
            if let Some((id, issued)) = peer.issued().filter(|_| is_good && !is_own(&own, &peer)) {
                runtime
                    .credential_usage()
                    .used(id, || KnownCredential::new(issued, peer.issuer.clone(), &peer.issuer_key));
            }
            is_good.then(|| caller.clone())
        }))
    }

    /// Returns whether the node that created a bundle is revoked, by the same rule as for peer sessions.
    pub(crate) async fn refuses_bundle_of(&self, maker: PeerIdentity) -> Result<bool, Stopping> {
        let is_distrusted = self.credentials().distrusts_node(&maker.key, &maker.issuer_key);
        let is_refused = self.owner.read_async(move |node| {
            let authority = node.replica.authority();
            authority.is_revoked(&maker.key)
                || authority.is_disowned(&maker.key)
                || (is_distrusted && authority.counted(&maker.key).next().is_none())
        });
        is_refused.await.map_err(|_| Stopping)
    }

    /// Returns who issued a presented credential: this node's own data directory, this hub, or another.
    pub(crate) fn voucher_of(&self, shown: CallerCredential<'_>) -> CredentialOrigin {
        let own = self.identity();
        let issuer = match shown {
            CallerCredential::Certificates(chain) => {
                match PeerIdentity::from_connection_certs(&own.fleet, chain) {
                    Ok(peer) if is_own(&own, &peer) => return CredentialOrigin::Own,
                    Ok(peer) => Some(peer.issuer_key),
                    Err(_) => None,
                }
            }
            CallerCredential::Token(text) => AccessToken::parse(text).ok().map(|token| token.issuer),
        };
        if issuer == Some(own.author()) { CredentialOrigin::Here } else { CredentialOrigin::Elsewhere }
    }

    /// Authenticates an access token. The returned callback rechecks for revocation and expiry on each call.
    pub(crate) fn holder_of_token(&self, text: &str) -> Result<CredentialHolder, AccessError> {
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
            let is_good = runtime.credentials().is_still_valid(&token) && !runtime.has_expired(&token);
            if is_good {
                let hub = || runtime.credentials().hubs.get(&token.issuer).cloned().unwrap_or_default();
                runtime
                    .credential_usage()
                    .used(token.id, || KnownCredential::new(token.issued(), hub(), &token.issuer));
            }
            is_good.then(|| token.caller())
        }))
    }

    /// Returns whether a token has expired. While a site is disconnected, a token that was valid at its last hub
    /// contact stays valid.
    fn has_expired(&self, token: &AccessToken) -> bool {
        let time = self.time();
        let was_good = |contact_at: u64| {
            token.issued().issued.unwrap_or(0) <= contact_at
                && contact_at.max(self.credentials().listed_at) < token.expires
        };
        let stays_good = || !*time.is_linked.borrow() && time.clock.hub_heard().is_some_and(was_good);
        // A hub without a battery-backed clock boots in 1970, so use its certificate's start time as a lower bound.
        now_seconds().max(self.identity().not_before) >= token.expires && !stays_good()
    }
}

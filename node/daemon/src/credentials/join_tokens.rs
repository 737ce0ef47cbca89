//! Issues and revokes join tokens. Each has one node-local record on the issuing hub, which is never replicated.
//!
//! For access tokens, see [`super::access_tokens`].

use std::time::Duration;

use driftless_api::StatusError;
use driftless_core::authority::Enrolment;
use driftless_core::store::StoreError;
use driftless_fleet::clock::now_seconds;
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::{JoinToken, SitePattern, TokenId, TokenPurpose, TokenRecord, TokenSpec};
use driftless_model::v1::status::FleetRole;
use driftless_model::v1::tokens::{
    CreatedToken, JoinTokenRequest, RevokedToken, TokenList, TokenState, TokenSummary,
};
use driftless_model::{decode, encode};
use serde_json::Value;

use super::Credentials;
use super::access_tokens::{self, WithdrawError};
use crate::Runtime;
use crate::enrolment::second_machine::ExistingSite;

/// Default validity of a token.
const LIFETIME: Duration = Duration::from_secs(3_600);
/// Name prefix of the node-local records of join tokens.
const PREFIX: &str = "token/";

fn name(id: TokenId) -> String {
    format!("{PREFIX}{id}")
}

/// Returns the record of a token, if this hub minted it.
pub(crate) fn load(replica: &NodeReplica, id: TokenId) -> Result<Option<TokenRecord>, StoreError> {
    let Some(bytes) = replica.local(&name(id))? else { return Ok(None) };
    TokenRecord::from_bytes(&bytes)
        .map(Some)
        .map_err(|error| StoreError::Damaged { key: None, reason: format!("token {id}: {error}") })
}

/// Stores a record. It is durable when this returns.
pub(crate) fn store(replica: &mut NodeReplica, record: &TokenRecord) -> Result<(), StoreError> {
    replica.set_local(&name(record.id()), Some(record.to_bytes()))
}

/// Returns whether a token was used by a node of `site` that was revoked as lost, and so may still be on that machine.
pub(crate) fn is_exposed(
    replica: &NodeReplica,
    credentials: &Credentials,
    record: &TokenRecord,
    site: &str,
) -> bool {
    let users = credentials.lost_keys().filter(|key| record.was_used_by(key));
    let mut enrolments = users.flat_map(|key| replica.authority().enrolments(key));
    enrolments
        .any(|enrolment| matches!(enrolment, Enrolment::Site { site: enrolled, .. } if enrolled == site))
}

fn all(replica: &NodeReplica) -> Result<Vec<TokenRecord>, StoreError> {
    let names = replica.local_names(PREFIX)?;
    let ids = names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok());
    ids.filter_map(|id| load(replica, id).transpose()).collect()
}

impl Runtime {
    /// Issues a join token and returns a [`CreatedToken`] once its record is durable.
    pub(crate) async fn mint(&self, request: Value) -> Result<Value, StatusError> {
        let request: JoinTokenRequest =
            serde_json::from_value(request).map_err(|error| StatusError::bad_request(error.to_string()))?;
        let identity = self.identity();
        let spec = self.spec(request)?;
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| StatusError::internal(error.to_string()))?;
        let now = now_seconds();
        let (token, record) = JoinToken::mint(&identity, spec, now, random)
            .map_err(|error| StatusError::bad_request(error.to_string()))?;
        let expires = record.spec().expires;
        let stored = self.owner.write_async(move |node| {
            store(&mut node.replica, &record)?;
            match &record.spec().purpose {
                TokenPurpose::Edge { namespace, site: SitePattern::Named(site), labels } => {
                    ExistingSite::at(&node.replica, (namespace, site, None), labels)
                }
                _ => Ok(None),
            }
        });
        let existing = stored
            .await
            .map_err(|error| StatusError::unavailable(error.to_string()))?
            .map_err(|error| StatusError::internal(error.to_string()))?;
        Ok(encode(&CreatedToken {
            id: token.id().to_string(),
            token: token.as_str().to_owned(),
            expires: Some(expires),
            warning: existing.and_then(|existing| existing.warning()),
            ..Default::default()
        }))
    }

    fn spec(&self, request: JoinTokenRequest) -> Result<TokenSpec, StatusError> {
        let bad = |message: &str| Err(StatusError::bad_request(message));
        let uses = request.uses.unwrap_or(1);
        let purpose = match (request.role, request.site, request.new_sites) {
            (FleetRole::Hub, None, None) => TokenPurpose::Hub,
            (FleetRole::Hub, ..) => return bad("a token for a hub names no site"),
            (FleetRole::Edge, Some(site), None) => TokenPurpose::Edge {
                namespace: request.namespace.unwrap_or_else(|| "default".to_owned()),
                site: SitePattern::Named(site),
                labels: request.labels.unwrap_or_default(),
            },
            (FleetRole::Edge, None, Some(pattern)) => TokenPurpose::Edge {
                namespace: request.namespace.unwrap_or_else(|| "default".to_owned()),
                site: SitePattern::New(pattern),
                labels: request.labels.unwrap_or_default(),
            },
            (FleetRole::Edge, ..) => {
                return bad("a token for an edge names either a site or a pattern of new sites");
            }
            _ => return bad("role is edge or hub"),
        };
        let region = request.region.unwrap_or_else(|| self.region());
        let addresses = self.own_addresses();
        let lifetime = request.ttl_seconds.unwrap_or(LIFETIME.as_secs());
        Ok(TokenSpec { purpose, region, addresses, uses, expires: now_seconds().saturating_add(lifetime) })
    }

    /// Returns the tokens that were minted here, newest first.
    pub(crate) async fn tokens(&self) -> Result<Value, StatusError> {
        let hub = self.identity().display_name();
        let credentials = self.credentials();
        let records = self.owner.read_async(move |node| {
            let mut records = all(&node.replica)?;
            for record in &mut records {
                if let TokenPurpose::Edge { site: SitePattern::Named(site), .. } = &record.spec().purpose
                    && is_exposed(&node.replica, &credentials, record, site)
                {
                    record.revoke();
                }
            }
            Ok((records, access_tokens::rows(&node.replica, &hub)?))
        });
        let records: Result<_, StoreError> =
            records.await.map_err(|error| StatusError::unavailable(error.to_string()))?;
        let (records, mut rows) = records.map_err(|error| StatusError::internal(error.to_string()))?;
        let now = now_seconds();
        rows.extend(records.iter().map(|record| {
            let state = match () {
                () if record.is_revoked() => TokenState::Revoked,
                () if record.spec().expires <= now => TokenState::Expired,
                () if record.uses_left() == 0 => TokenState::Used,
                () => TokenState::Usable,
            };
            TokenSummary {
                id: record.id().to_string(),
                state,
                minted: record.minted(),
                uses_left: Some(record.uses_left()),
                spec: decode(&encode(record.spec())),
                ..Default::default()
            }
        }));
        rows.sort_by_key(|token| std::cmp::Reverse(token.minted));
        Ok(encode(&TokenList { tokens: rows, ..Default::default() }))
    }

    /// Revokes a token, given either the id of one that this hub issued, or the full text of an access token from any
    /// hub.
    pub(crate) async fn revoke_token(&self, named: &str, by: String) -> Result<Value, StatusError> {
        let (id, expires) = match self.access_named(named)? {
            Some((id, expires)) => (id, Some(expires)),
            None => {
                let id =
                    named.parse::<TokenId>().map_err(|error| StatusError::bad_request(error.to_string()))?;
                (id, None)
            }
        };
        tracing::info!(by, %id, "a token is revoked");
        let hub = self.identity().display_name();
        let revoked = self.owner.write_async(move |node| {
            let Some(mut record) = load(&node.replica, id)? else {
                return access_tokens::withdraw(&mut node.replica, &hub, (id, expires), &by);
            };
            record.revoke();
            Ok(store(&mut node.replica, &record)?)
        });
        match revoked.await.map_err(|error| StatusError::unavailable(error.to_string()))? {
            Ok(()) => Ok(encode(&RevokedToken {
                id: id.to_string(),
                state: TokenState::Revoked,
                ..Default::default()
            })),
            Err(error @ (WithdrawError::Store(_) | WithdrawError::Write(_))) => {
                Err(StatusError::internal(error.to_string()))
            }
            Err(error) => Err(StatusError::bad_request(error.to_string())),
        }
    }
}

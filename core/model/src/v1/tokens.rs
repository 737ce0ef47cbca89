//! `/v1/tokens`: join tokens, with which nodes enrol, and access tokens, with which service accounts call the API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::request::{ApiRequest, Method, RequestPath};

/// `POST /v1/tokens`: issues a token at a hub.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(untagged)]
pub enum CreateTokenRequest {
    /// A token with which nodes join the fleet.
    Join(JoinTokenRequest),
    /// A token for a service account.
    Access(AccessTokenRequest),
}

impl CreateTokenRequest {
    /// Reads a request body, which asks for an access token if it has the field `user`.
    ///
    /// Fails on an unknown field, because ignoring a restriction would grant more than the client asked for.
    pub fn parse(body: &Value) -> Result<Self, serde_json::Error> {
        match body.get("user") {
            Some(_) => AccessTokenRequest::deserialize(body).map(Self::Access),
            None => JoinTokenRequest::deserialize(body).map(Self::Join),
        }
    }
}

impl ApiRequest for CreateTokenRequest {
    type Response = CreatedToken;

    const METHOD: Method = Method::Post;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/tokens")
    }

    fn body(&self) -> Option<Value> {
        Some(crate::encode(self))
    }
}

/// The parameters of a join token.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// The role of the nodes that may join.
    pub role: super::status::FleetRole,
    /// The site of an edge, new or existing; excludes `new_sites`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The name pattern of sites that do not exist yet, in which `*` matches one or more characters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_sites: Option<String>,
    /// The namespace of the site; `None` for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The region of the new node; `None` for that of the hub.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The labels that the site gets at the first join.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub labels: Option<BTreeMap<String, String>>,
    /// The number of nodes that may join; `None` for one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uses: Option<u32>,
    /// The lifetime of the token, in seconds; `None` for an hour.
    pub ttl_seconds: Option<u64>,
}

/// The parameters of an access token.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AccessTokenRequest {
    /// The name of the service account.
    pub user: String,
    /// The roles that the token grants, each as `ROLE` or `ROLE@NAMESPACE`.
    pub roles: Vec<String>,
    /// The lifetime of the token, in seconds; `None` for 30 days.
    pub ttl_seconds: Option<u64>,
    /// The nodes that accept the token, `hubs` or `edges`; `None` for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
}

/// A new token. No other response contains its secret.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CreatedToken {
    /// The id by which the token is listed and revoked, in hex.
    pub id: String,
    /// The token, including its secret.
    pub token: String,
    /// The end of its validity, in Unix seconds.
    pub expires: Option<u64>,
    /// A warning about an unexpected effect of joining with the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// `GET /v1/tokens`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TokenListRequest {
    /// The namespace to which the listed tokens are limited; `None` for all tokens.
    pub namespace: Option<String>,
}

impl ApiRequest for TokenListRequest {
    type Response = TokenList;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/tokens").with_some("namespace", self.namespace.as_deref())
    }
}

/// The tokens that one hub issued.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TokenList {
    /// The tokens, newest first.
    pub tokens: Vec<TokenSummary>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A token without its secret. It has either `spec` and `uses_left`, or `access`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TokenSummary {
    /// The id of the token, in hex.
    pub id: String,
    /// Whether the token can still be used.
    pub state: TokenState,
    /// The time of issue, in Unix seconds.
    pub minted: u64,
    /// The number of further nodes that may join with a join token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uses_left: Option<u32>,
    /// The permissions of a join token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spec: Option<JoinTokenGrant>,
    /// The permissions of an access token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessTokenGrant>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// Whether a token can still be used.
    pub enum TokenState {
        /// The token is valid.
        Usable,
        /// As many nodes have joined as the token allows.
        Used,
        /// The lifetime of the token has passed.
        Expired,
        /// The token was revoked.
        Revoked,
    }
}

/// The permissions of a join token.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JoinTokenGrant {
    /// The nodes that may join.
    pub purpose: JoinTokenPurpose,
    /// The region of the new nodes.
    pub region: String,
    /// The addresses of the issuing hub, as `host:port`.
    pub addresses: Vec<String>,
    /// The number of nodes that may join, including those that have.
    pub uses: u32,
    /// The end of the token's validity, in Unix seconds.
    pub expires: u64,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl JoinTokenGrant {
    /// Returns the sites whose nodes may join, or `None` if the token is not for edges.
    pub fn edge(&self) -> Option<&EdgeJoinGrant> {
        match &self.purpose {
            JoinTokenPurpose::Edge(edge) => Some(edge),
            JoinTokenPurpose::Hub | JoinTokenPurpose::Other(_) => None,
        }
    }
}

/// The nodes that may join with a token.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum JoinTokenPurpose {
    /// Hubs.
    #[default]
    Hub,
    /// The nodes of sites.
    Edge(EdgeJoinGrant),
    /// A purpose that this release does not know.
    #[serde(untagged)]
    Other(Value),
}

/// The sites whose nodes may join with a token.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EdgeJoinGrant {
    /// The namespace of the sites.
    pub namespace: String,
    /// The name or the name pattern of the sites.
    pub site: JoinableSites,
    /// The labels that a site gets at its first join.
    pub labels: BTreeMap<String, String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The name of one site, or a name pattern for new sites.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JoinableSites {
    /// The name of a site, new or existing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named: Option<String>,
    /// The name pattern of sites that do not exist yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The permissions of an access token.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AccessTokenGrant {
    /// The name of the service account.
    pub user: String,
    /// The roles that the token grants, each as `ROLE` or `ROLE@NAMESPACE`.
    pub roles: Vec<String>,
    /// The time of issue, in Unix seconds.
    pub minted: u64,
    /// The end of the token's validity, in Unix seconds.
    pub expires: u64,
    /// The caller who requested the token.
    pub by: String,
    /// The nodes that accept the token, `hubs` or `edges`; `None` for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// `DELETE /v1/tokens/{id}`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RevokeTokenRequest {
    /// The id of a token that this hub issued, or a whole access token of any hub.
    pub id_or_token: String,
}

impl ApiRequest for RevokeTokenRequest {
    type Response = RevokedToken;

    const METHOD: Method = Method::Delete;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/tokens").segment(&self.id_or_token)
    }
}

/// The confirmation that a token is revoked.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RevokedToken {
    /// The id of the token, in hex.
    pub id: String,
    /// The new state, which is `Revoked`.
    pub state: TokenState,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_purpose_survives_a_round_trip() {
        let edge = json!({"edge": {"namespace": "acme", "site": {"new": "store-*"}, "labels": {}}});
        for (purpose, is_edge) in [(json!("hub"), false), (edge, true), (json!({"relay": {}}), false)] {
            let json = json!({"purpose": purpose, "region": "eu", "addresses": [], "uses": 1, "expires": 9});
            let grant: JoinTokenGrant = crate::decode(&json);
            assert_eq!((grant.edge().is_some(), crate::encode(&grant)), (is_edge, json));
        }
    }
}

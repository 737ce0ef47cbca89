//! `/v1/whoami` and `/v1/access`: the identity of the caller, and the credentials of users and service accounts.

use serde::{Deserialize, Serialize};

use crate::UnknownFields;
use crate::request::{ApiRequest, Method, RequestPath};

/// `GET /v1/whoami`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct WhoamiRequest;

impl ApiRequest for WhoamiRequest {
    type Response = CallerIdentity;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/whoami")
    }
}

/// The caller of the API, as a node has authenticated it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CallerIdentity {
    /// The name that history records for the caller's writes, such as `user/mia`.
    pub name: String,
    /// The caller's roles, each as `ROLE` or `ROLE@NAMESPACE`.
    pub roles: Vec<String>,
    /// Whether the caller may write at this node.
    pub may_write: bool,
    /// The reason why the caller may not write.
    pub why: Option<String>,
    /// The name of the node.
    pub node: String,
    /// The id of the fleet, in hex.
    pub fleet: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// `GET /v1/access`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct CredentialListRequest {
    /// The namespace in which all roles of a listed credential must be; `None` for all credentials.
    pub namespace: Option<String>,
}

impl ApiRequest for CredentialListRequest {
    type Response = CredentialList;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/access").with_some("namespace", self.namespace.as_deref())
    }
}

/// The unexpired credentials that a hub issued, and those of other hubs that were used at it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CredentialList {
    /// The name of the node.
    pub node: String,
    /// The credentials, by id.
    pub credentials: Vec<CredentialSummary>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A certificate or access token, without its secret.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CredentialSummary {
    /// The id of the credential, in hex.
    pub id: String,
    /// `Certificate` or `Token`.
    pub kind: String,
    /// The name of the user or service account.
    pub user: String,
    /// The roles that the credential grants, each as `ROLE` or `ROLE@NAMESPACE`.
    pub roles: Vec<String>,
    /// The time of issue, in Unix seconds; `None` for a token that does not state it.
    pub issued: Option<u64>,
    /// The end of its validity, in Unix seconds.
    pub expires: u64,
    /// The name of the issuing hub.
    pub hub: String,
    /// The key of that hub at the time of issue, in hex.
    pub issuer: String,
    /// The time of the last use at this node, in Unix milliseconds.
    pub used: Option<u64>,
    /// Whether nodes accept the credential.
    pub state: CredentialState,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// Whether nodes accept a credential.
    pub enum CredentialState {
        /// The credential is valid.
        Usable,
        /// The credential, its user or its issuer was revoked.
        Revoked,
    }
}

/// `DELETE /v1/access/{name}`: revokes the credentials of a user or service account.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RevokeAccessRequest {
    /// The name of the user or service account.
    pub name: String,
    /// The namespace to which the revoked credentials give access; `None` for all credentials.
    pub namespace: Option<String>,
}

impl ApiRequest for RevokeAccessRequest {
    type Response = RevokedAccess;

    const METHOD: Method = Method::Delete;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/access").segment(&self.name).with_some("namespace", self.namespace.as_deref())
    }
}

/// The confirmation that the credentials of a user or service account are revoked.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RevokedAccess {
    /// The name of the user or service account.
    pub name: String,
    /// The namespace of the request; `None` from an older hub, which ignores it and revokes fleet-wide.
    pub namespace: Option<String>,
    /// The new state, which is `Revoked`.
    pub state: CredentialState,
    /// The number of revoked credentials that this hub knows of.
    pub credentials: u64,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

//! `/v1/tokens`: join tokens and access tokens, and the permissions needed to manage them.
//!
//! A namespace administrator may create only tokens limited to that namespace: join tokens for its sites, and access
//! tokens whose roles are all in it.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use driftless_control::error::{ResourceName, StatusError};
use driftless_identity::ADMIN_NAME;
use driftless_identity::caller::{Right, namespace_of_role};
use driftless_model::v1::access::{CredentialList, CredentialSummary};
use driftless_model::v1::status::FleetRole;
use driftless_model::v1::tokens::{CreateTokenRequest, JoinTokenGrant, TokenList, TokenSummary};
use driftless_model::{decode, encode};
use serde_json::Value;

use super::JsonResult;
use super::operations::{check_authority, operate};
use crate::http::gate::PresentedCredential;
use crate::http::request;
use crate::{Api, Caller, CredentialOperation, NodeOperation};

/// `GET /v1/tokens[?namespace=NAMESPACE]`: the tokens that were minted here, without their secrets.
pub(crate) async fn list(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> JsonResult {
    let namespace = request::namespace(&uri)?;
    check(&api, &caller, namespace.as_deref())?;
    let response = operate(&api, NodeOperation::Tokens).await?;
    let Some(namespace) = namespace else { return Ok(response) };
    let mut list: TokenList = decode(&response.0);
    let extent = TokenExtent::In([namespace].into());
    list.tokens.retain(|token| listed_extent(token) == extent);
    Ok(Json(encode(&list)))
}

/// `POST /v1/tokens`.
pub(crate) async fn create(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Extension(vouched): Extension<PresentedCredential>,
    headers: HeaderMap,
    body: Body,
) -> Result<(StatusCode, Json<Value>), StatusError> {
    let request = request::json(&headers, body).await?;
    // Authorisation reads the body exactly as the node will when it issues the token.
    let parsed = match CreateTokenRequest::parse(&request) {
        Ok(parsed) => parsed,
        Err(error) => {
            // A request that does not parse names no namespace, so it counts as fleet-wide.
            check(&api, &caller, None)?;
            return Err(StatusError::bad_request(error.to_string()));
        }
    };
    match requested_extent(&parsed) {
        TokenExtent::In(namespaces) => {
            namespaces.iter().try_for_each(|namespace| check(&api, &caller, Some(namespace)))?;
            if let CreateTokenRequest::Access(access) = &parsed {
                check_name(&api, &caller, &access.user, &namespaces).await?;
            }
        }
        extent => {
            check(&api, &caller, None)?;
            // The token enrols a hub or grants fleet-wide administration, and this hub would be its issuer.
            if extent == TokenExtent::Authority {
                check_authority(&api, &vouched, &caller)?;
            }
        }
    }
    Ok((StatusCode::CREATED, operate(&api, NodeOperation::TokenCreate { request, by: caller.name }).await?))
}

/// `DELETE /v1/tokens/{id}`.
pub(crate) async fn revoke(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> JsonResult {
    if caller.may_administer(api.local()).is_err() {
        let list: TokenList = decode(&operate(&api, NodeOperation::Tokens).await?.0);
        match list.tokens.iter().find(|token| token.id == id).map(listed_extent) {
            Some(TokenExtent::In(namespaces)) => {
                namespaces.iter().try_for_each(|namespace| check(&api, &caller, Some(namespace)))?;
            }
            _ => check(&api, &caller, None)?,
        }
    }
    operate(&api, NodeOperation::TokenRevoke { id, by: caller.name }).await
}

fn check(api: &Api, caller: &Caller, namespace: Option<&str>) -> Result<(), StatusError> {
    let named = ResourceName { plural: "tokens", kind: "Token", name: "" };
    caller
        .may_at_home(api.local(), Right::Administer, namespace)
        .map_err(|why| StatusError::forbidden(named, &why))
}

/// Rejects a user name that already has both access to one of the token's namespaces and roles that the caller does not
/// administer, because history would attribute the token's writes to that user. A user of the same name only in other
/// namespaces is no conflict, so one namespace cannot block names for another.
async fn check_name(
    api: &Api,
    caller: &Caller,
    user: &str,
    namespaces: &BTreeSet<String>,
) -> Result<(), StatusError> {
    if caller.may_administer(api.local()).is_ok() {
        return Ok(());
    }
    let known: CredentialList = decode(&api.backend().people(CredentialOperation::List).await?);
    let overlaps = |role: &String| namespace_of_role(role).is_none_or(|at| namespaces.contains(at));
    let is_beyond = |role: &String| caller.may(Right::Administer, namespace_of_role(role)).is_err();
    let conflicts = |other: &CredentialSummary| {
        other.user == user && other.roles.iter().any(overlaps) && other.roles.iter().any(is_beyond)
    };
    if user != ADMIN_NAME && !known.credentials.iter().any(conflicts) {
        return Ok(());
    }
    let why = format!(
        "{user:?} has credentials beyond the namespaces that {} administers: choose another name",
        caller.name
    );
    Err(StatusError::forbidden(ResourceName { plural: "tokens", kind: "Token", name: "" }, &why))
}

/// Extent of the rights that a token grants.
#[derive(Debug, PartialEq, Eq)]
enum TokenExtent {
    /// The token is limited to these namespaces, at least one.
    In(BTreeSet<String>),
    /// The token gives rights in the whole fleet.
    Fleet,
    /// The token gives rights that need the fleet's authority.
    Authority,
}

/// Returns the extent of a requested token. An unknown role counts as fleet-wide, and is rejected later.
fn requested_extent(request: &CreateTokenRequest) -> TokenExtent {
    match request {
        CreateTokenRequest::Access(access) => extent_of_roles(&access.roles),
        CreateTokenRequest::Join(join) => match join.role {
            FleetRole::Edge => {
                TokenExtent::In([join.namespace.as_deref().unwrap_or("default").to_owned()].into())
            }
            FleetRole::Hub => TokenExtent::Authority,
            _ => TokenExtent::Fleet,
        },
    }
}

/// Returns the extent of a token as listed by `GET /v1/tokens`.
fn listed_extent(token: &TokenSummary) -> TokenExtent {
    match (token.spec.as_ref().and_then(JoinTokenGrant::edge), &token.access) {
        (Some(edge), _) => TokenExtent::In([edge.namespace.clone()].into()),
        (None, Some(access)) => extent_of_roles(&access.roles),
        (None, None) => TokenExtent::Fleet,
    }
}

fn extent_of_roles(roles: &[String]) -> TokenExtent {
    let namespaces: Option<BTreeSet<String>> =
        roles.iter().map(|role| role.split_once('@').map(|(_, namespace)| namespace.to_owned())).collect();
    match namespaces {
        Some(namespaces) if !namespaces.is_empty() => TokenExtent::In(namespaces),
        _ if roles.iter().any(|role| role == "admin") => TokenExtent::Authority,
        _ => TokenExtent::Fleet,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn token_extent_follows_requested_roles() {
        let within = |names: &[&str]| TokenExtent::In(names.iter().map(|name| (*name).to_owned()).collect());
        for (request, reaches) in [
            (json!({"role": "edge", "site": "store-1"}), within(&["default"])),
            (json!({"role": "edge", "namespace": "acme", "newSites": "store-*"}), within(&["acme"])),
            (json!({"role": "hub"}), TokenExtent::Authority),
            (json!({"user": "ci", "roles": ["viewer@acme", "operator@b"]}), within(&["acme", "b"])),
            (json!({"user": "ci", "roles": ["viewer@acme", "operator"]}), TokenExtent::Fleet),
            (json!({"user": "ci", "roles": ["viewer@acme", "admin"]}), TokenExtent::Authority),
            (json!({"user": "ci", "roles": []}), TokenExtent::Fleet),
            (json!({"role": "relay"}), TokenExtent::Fleet),
            // Serde also reads a struct from an array of its fields.
            (json!(["hub", null, null, null, null, {}, 1, 60]), TokenExtent::Authority),
        ] {
            let extent = CreateTokenRequest::parse(&request).ok().map(|parsed| requested_extent(&parsed));
            assert_eq!(extent, Some(reaches), "{request}");
        }
        for invalid in
            [json!({}), json!({"user": "ci", "role": "edge", "namespace": "acme", "roles": ["admin"]})]
        {
            assert!(CreateTokenRequest::parse(&invalid).is_err(), "{invalid}");
        }
    }
}

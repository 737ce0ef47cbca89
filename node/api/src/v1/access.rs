//! `/v1/access`: lists the users and service accounts that have credentials of the fleet, and revokes their access.

use axum::Json;
use axum::extract::{Extension, Path, State};
use axum::http::Uri;
use driftless_control::error::{ResourceName, StatusError};
use driftless_identity::caller::{Right, namespace_of_role};
use driftless_model::v1::access::CredentialList;
use driftless_model::{decode, encode};

use super::JsonResult;
use crate::http::request;
use crate::{Api, Caller};

/// Operation on the credentials of users and service accounts. The API forwards its JSON result unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CredentialOperation {
    /// List every valid credential that this hub has issued or seen.
    List,
    /// Revoke every credential of a user or service account.
    Revoke {
        /// Name of the user or service account. `NAME@NAMESPACE` selects only the credentials with access to that
        /// namespace.
        name: String,
        /// Name of the caller.
        by: String,
    },
}

/// `GET /v1/access[?namespace=NAMESPACE]`: with a namespace, only holders whose roles are all in it.
pub(crate) async fn list(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> JsonResult {
    let namespace = request::namespace(&uri)?;
    let named = ResourceName { plural: "credentials", kind: "Credential", name: "" };
    caller
        .may_at_home(api.local(), Right::Administer, namespace.as_deref())
        .map_err(|why| StatusError::forbidden(named, &why))?;
    let response = api.backend().people(CredentialOperation::List).await?;
    let Some(namespace) = namespace else { return Ok(Json(response)) };
    let mut list: CredentialList = decode(&response);
    let is_in = |role: &String| namespace_of_role(role) == Some(&namespace);
    list.credentials.retain(|credential| credential.roles.iter().all(is_in));
    Ok(Json(encode(&list)))
}

/// `DELETE /v1/access/{name}[?namespace=NAMESPACE]`: with a namespace, users of that name in other namespaces keep
/// their access.
pub(crate) async fn revoke(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    uri: Uri,
) -> JsonResult {
    let name = match request::namespace(&uri)? {
        Some(namespace) => format!("{name}@{namespace}"),
        None => name,
    };
    let operation = CredentialOperation::Revoke { name, by: caller.name };
    api.backend().people(operation).await.map(Json)
}

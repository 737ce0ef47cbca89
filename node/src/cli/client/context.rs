//! Selection of the node, credentials and namespace for a command, with helpers for common requests.

use driftless_client::ListResourcesError;
use driftless_core::name::Kind;
use driftless_model::request::{ApiRequest, Decoded, RequestPath};
use serde_json::Value;

use super::resource_names::CliResourceType;
use super::{ClientRequest, NodeClient, kubeconfig};
use crate::cli::arguments::Global;
use crate::cli::failure::CliError;
use crate::cli::output::note::note;

/// A client of the chosen node, with a default namespace.
pub(in crate::cli) struct CliSession {
    /// The client.
    pub(in crate::cli) client: NodeClient,
    /// Default namespace for resources that do not specify one.
    pub(in crate::cli) namespace: String,
}

impl CliSession {
    /// Opens the session that the options and the environment select. It does not connect yet.
    pub(in crate::cli) fn open(global: &Global) -> Result<Self, CliError> {
        let (config, route) = kubeconfig::credentials(global)?;
        let namespace = global.namespace.clone().unwrap_or_else(|| config.namespace.clone());
        let client = NodeClient::through(&config, route)?;
        Ok(Self {
            client: client.with_warning_handler(|warning| note(&format!("Warning: {warning}"))),
            namespace,
        })
    }

    /// Opens a session with another node, with unchanged credentials.
    pub(in crate::cli) fn open_at(global: &Global, server: &str) -> Result<Self, CliError> {
        let global = Global { server: Some(server.to_owned()), ..global.clone() };
        Self::open(&global)
    }

    /// Sends a typed request, and decodes its response.
    pub(in crate::cli) async fn call<R: ApiRequest>(
        &self,
        request: &R,
    ) -> Result<Decoded<R::Response>, CliError> {
        Ok(self.client.call(request).await?)
    }

    pub(in crate::cli) async fn get(&self, path: &RequestPath) -> Result<Value, CliError> {
        Ok(self.client.json(ClientRequest::get(path.as_str())).await?)
    }

    /// GETs a path fleet-wide. If that is forbidden, retries it for the session's namespace only.
    pub(in crate::cli) async fn get_fleet_or_namespace(&self, path: RequestPath) -> Result<Value, CliError> {
        match self.get(&path).await {
            Err(failure) if failure.is_forbidden() => {
                self.get(&path.with("namespace", &self.namespace)).await
            }
            answer => answer,
        }
    }

    pub(in crate::cli) async fn post(&self, path: &RequestPath, body: &Value) -> Result<Value, CliError> {
        Ok(self.client.json(ClientRequest::send(hyper::Method::POST, path.as_str(), body)).await?)
    }

    pub(in crate::cli) async fn put(&self, path: &RequestPath, body: &Value) -> Result<Value, CliError> {
        Ok(self.client.json(ClientRequest::send(hyper::Method::PUT, path.as_str(), body)).await?)
    }

    pub(in crate::cli) async fn delete(&self, path: &RequestPath) -> Result<Value, CliError> {
        Ok(self.client.json(ClientRequest::delete(path.as_str())).await?)
    }

    pub(in crate::cli) async fn merge_patch(
        &self,
        path: &RequestPath,
        patch: &Value,
    ) -> Result<Value, CliError> {
        let media_type = "application/merge-patch+json";
        Ok(self
            .client
            .json(ClientRequest::send_as(hyper::Method::PATCH, path.as_str(), media_type, patch))
            .await?)
    }

    pub(in crate::cli) async fn json_patch(
        &self,
        path: &RequestPath,
        patch: &Value,
    ) -> Result<Value, CliError> {
        let media_type = "application/json-patch+json";
        Ok(self
            .client
            .json(ClientRequest::send_as(hyper::Method::PATCH, path.as_str(), media_type, patch))
            .await?)
    }

    /// Reads a whole collection, as a list or a table; see [`NodeClient::list`].
    pub(in crate::cli) async fn list(&self, path: &RequestPath, as_table: bool) -> Result<Value, CliError> {
        self.list_with(path, as_table, Some).await
    }

    /// Reads as [`CliSession::list`] does, and keeps of each item or row only what `keep` returns.
    pub(in crate::cli) async fn list_with(
        &self,
        path: &RequestPath,
        as_table: bool,
        keep: impl FnMut(Value) -> Option<Value>,
    ) -> Result<Value, CliError> {
        self.client.list_with(path, as_table, keep).await.map_err(|error| match error {
            ListResourcesError::Request(error) => error.into(),
            malformed => CliError::unexpected_response("list", malformed.to_string()),
        })
    }

    /// Returns all resources of a kind, in one namespace or in all.
    pub(in crate::cli) async fn items(
        &self,
        kind: Kind,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, CliError> {
        let mut items = vec![];
        let take = |item| {
            items.push(item);
            None
        };
        self.list_with(&CliResourceType::of_kind(kind).path(namespace, None), false, take).await?;
        Ok(items)
    }

    /// Reads a resource; `None` if it does not exist.
    pub(in crate::cli) async fn find(&self, path: &RequestPath) -> Result<Option<Value>, CliError> {
        match self.get(path).await {
            Ok(found) => Ok(Some(found)),
            Err(failure) if failure.is_not_found() => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

//! Selection of the node, credentials and namespace for a command, with helpers for common requests.

use driftless_model::request::{ApiRequest, Decoded, RequestPath};
use serde_json::Value;

use super::{ClientRequest, NodeClient, kubeconfig};
use crate::cli::arguments::Global;
use crate::cli::failure::CliError;

/// The page size of lists, in resources.
const PAGE: &str = "1000";
/// Maximum number of pages of one list. A hub is designed for 150,000 documents, and a page has at least 500.
const PAGES_MAX: usize = 2_000;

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
        let files = kubeconfig::in_use(global)?;
        let (config, route) =
            kubeconfig::credentials(files, global.context.as_deref(), global.server.as_deref())?;
        let namespace = global.namespace.clone().unwrap_or_else(|| config.namespace.clone());
        Ok(Self { client: NodeClient::through(&config, route)?, namespace })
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

    /// Reads a whole collection, as a list or a table.
    ///
    /// The request is paginated, so the node never buffers the response for a whole fleet. The result has the first
    /// page's resource version, and a watch from that version reports every later change.
    pub(in crate::cli) async fn list(&self, path: &RequestPath, as_table: bool) -> Result<Value, CliError> {
        self.list_with(path, as_table, Some).await
    }

    /// Reads as [`CliSession::list`] does, and keeps of each item or row only what `keep` returns.
    pub(in crate::cli) async fn list_with(
        &self,
        path: &RequestPath,
        as_table: bool,
        mut keep: impl FnMut(Value) -> Option<Value>,
    ) -> Result<Value, CliError> {
        let parts = if as_table { "rows" } else { "items" };
        let (mut first, mut kept, mut from) = (None, vec![], None);
        for _ in 0..PAGES_MAX {
            let path = path.clone().with("limit", PAGE).with_some("continue", from.as_deref());
            let mut page = self.client.json(ClientRequest::get(path.as_str()).as_table(as_table)).await?;
            from = next_page(&mut page);
            let Some(Value::Array(more)) = page.get_mut(parts).map(Value::take) else {
                return Err(CliError::unexpected_response("list", format!("a page of it has no {parts}")));
            };
            kept.extend(more.into_iter().filter_map(&mut keep));
            let whole = first.get_or_insert(page);
            if from.is_none() {
                whole[parts] = Value::Array(kept);
                return Ok(whole.take());
            }
        }
        Err(CliError::unexpected_response("list", format!("it exceeds the limit of {PAGES_MAX} pages")))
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

/// Removes and returns a page's `continue` token, and also removes its `remainingItemCount`.
fn next_page(page: &mut Value) -> Option<String> {
    let metadata = page.get_mut("metadata")?.as_object_mut()?;
    metadata.remove("remainingItemCount");
    let token = metadata.remove("continue")?.as_str().map(str::to_owned)?;
    Some(token).filter(|token| !token.is_empty())
}

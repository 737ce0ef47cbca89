//! An administrator's client for a node's HTTP API.

use std::path::Path;

use driftless::client::{ClientRequest, NodeClient};
use driftless::identity::{ADMIN_KUBECONFIG, read_kubeconfig};
use driftless_model::v1::status::FleetRole;
use driftless_model::v1::tokens::{CreateTokenRequest, JoinTokenRequest};
use serde_json::{Value, json};

/// API path prefix of the `default` namespace, which all measurements use.
pub(crate) const RESOURCES: &str = "/apis/driftless.dev/v1/namespaces/default";

/// An API client with admin rights. Resource paths are relative to [`RESOURCES`].
pub(crate) struct AdminClient {
    pub(crate) client: NodeClient,
}

impl AdminClient {
    /// Creates a client from the admin kubeconfig in a node's data directory.
    pub(crate) fn at(hub_dir: &Path) -> anyhow::Result<Self> {
        Ok(Self { client: NodeClient::new(&read_kubeconfig(&hub_dir.join(ADMIN_KUBECONFIG), None)?)? })
    }

    /// Creates a token as described by `request`, and returns it.
    pub(crate) async fn token(&self, request: CreateTokenRequest) -> anyhow::Result<String> {
        Ok(self.client.call(&request).await?.body.token)
    }

    /// Creates a join token for an edge of `site`.
    pub(crate) async fn edge_token(&self, site: &str) -> anyhow::Result<String> {
        let request =
            JoinTokenRequest { role: FleetRole::Edge, site: Some(site.to_owned()), ..Default::default() };
        self.token(CreateTokenRequest::Join(request)).await
    }

    /// Creates a join token for a hub.
    pub(crate) async fn hub_token(&self) -> anyhow::Result<String> {
        self.token(CreateTokenRequest::Join(JoinTokenRequest { role: FleetRole::Hub, ..Default::default() }))
            .await
    }

    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        Ok(self.client.json(ClientRequest::get(&format!("{RESOURCES}/{path}"))).await?)
    }

    pub(crate) async fn create(&self, plural: &str, name: &str, spec: Value) -> anyhow::Result<Value> {
        self.post(plural, json!({"metadata": {"name": name}, "spec": spec})).await
    }

    pub(crate) async fn post(&self, plural: &str, resource: Value) -> anyhow::Result<Value> {
        // Avoid `json`, which would log a warning for each of the many workload profiles that select no site.
        let created = self
            .client
            .text(ClientRequest::send("POST".parse()?, &format!("{RESOURCES}/{plural}"), &resource))
            .await?;
        Ok(serde_json::from_str(&created)?)
    }

    /// Sends a merge patch, and reads the response without parsing it.
    pub(crate) async fn patch(&self, path: &str, patch: &Value) -> anyhow::Result<()> {
        let path = format!("{RESOURCES}/{path}");
        let ask = ClientRequest::send_as("PATCH".parse()?, &path, "application/merge-patch+json", patch);
        Ok(self.client.text(ask).await.map(drop)?)
    }
}

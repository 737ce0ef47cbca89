//! Requests of an operator to a hub's API.

use std::path::Path;

use anyhow::Context as _;
use driftless::cli::client::{Ask, Client};
use driftless::identity::{ADMIN_KUBECONFIG, read_kubeconfig};
use serde_json::{Value, json};

/// Path of the resources in the namespace of all measurements.
pub(crate) const RESOURCES: &str = "/apis/driftless.dev/v1/namespaces/default";

/// A client with all rights. Paths are relative to [`RESOURCES`].
pub(crate) struct Operator {
    pub(crate) client: Client,
}

impl Operator {
    /// Makes a client of the hub with this data directory.
    pub(crate) fn at(hub_dir: &Path) -> anyhow::Result<Self> {
        Ok(Self { client: Client::new(&read_kubeconfig(&hub_dir.join(ADMIN_KUBECONFIG), None)?)? })
    }

    /// Returns a join token.
    pub(crate) async fn token(&self, request: Value) -> anyhow::Result<String> {
        let minted = self.client.json(Ask::send("POST".parse()?, "/v1/tokens", &request)).await?;
        Ok(minted["token"].as_str().context("a token")?.to_owned())
    }

    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        Ok(self.client.json(Ask::get(&format!("{RESOURCES}/{path}"))).await?)
    }

    pub(crate) async fn create(&self, plural: &str, name: &str, spec: Value) -> anyhow::Result<Value> {
        self.post(plural, json!({"metadata": {"name": name}, "spec": spec})).await
    }

    pub(crate) async fn post(&self, plural: &str, resource: Value) -> anyhow::Result<Value> {
        // Most profiles of a workload select no site, and `json` would print a warning for each.
        let created =
            self.client.text(Ask::send("POST".parse()?, &format!("{RESOURCES}/{plural}"), &resource)).await?;
        Ok(serde_json::from_str(&created)?)
    }

    /// Sends a merge patch, and receives the answer without parsing it.
    pub(crate) async fn patch(&self, path: &str, patch: &Value) -> anyhow::Result<()> {
        let path = format!("{RESOURCES}/{path}");
        let ask = Ask::send_as("PATCH".parse()?, &path, "application/merge-patch+json", patch);
        Ok(self.client.text(ask).await.map(drop)?)
    }
}

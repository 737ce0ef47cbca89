//! `GET /v1/render` in its JSON format. The route's other formats are text for other programs, and have no type.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// `GET /v1/render?format=json`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RenderedConfigurationRequest {
    /// The name of the site.
    pub site: String,
    /// The namespace of the site; the node's own if unset.
    pub namespace: Option<String>,
    /// Whether to return the active configuration instead of the desired one.
    pub active: bool,
}

impl ApiRequest for RenderedConfigurationRequest {
    type Response = RenderedConfiguration;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/render")
            .with("site", &self.site)
            .with_some("namespace", self.namespace.as_deref())
            .with("format", "json")
            .with_some("active", self.active.then_some("true"))
    }
}

/// The configuration of a site, as in an edge's `config.json`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RenderedConfiguration {
    /// The name of the site.
    pub site: String,
    /// The namespace of the site.
    pub namespace: String,
    /// The hash that identifies the configuration, in hex.
    pub config_hash: String,
    /// The merged values.
    pub values: Value,
    /// The selected release of each app, by app name.
    pub apps: Value,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

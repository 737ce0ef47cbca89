//! `POST /v1/session`, which signs a browser in to the web UI.

use serde::{Deserialize, Serialize};

use crate::UnknownFields;
use crate::request::{ApiRequest, Method, RequestPath};

/// A request for a session with the roles of the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct UiSessionRequest;

impl ApiRequest for UiSessionRequest {
    type Response = UiSessionResponse;

    const METHOD: Method = Method::Post;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/session")
    }
}

/// A new session of the web UI.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UiSessionResponse {
    /// The bearer token of the session.
    pub token: String,
    /// The time at which the session ends, in RFC 3339.
    pub expires: String,
    /// The name of the user.
    pub name: String,
    /// Whether the user may write in any namespace at this node.
    pub may_write: bool,
    /// The name of the node.
    pub node: String,
    /// The node's site; `None` at a hub.
    pub site: Option<String>,
    /// The namespaces that the user may read.
    pub namespaces: Vec<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

//! `GET /v1/audit` lists changes across documents, and `GET /v1/audit/refused` what a node refused from its peers.

use serde::{Deserialize, Serialize};

use super::history::HistoryRecord;
use super::provenance::decode_flattened;
use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// A request for one page of changes. A filter that is `None` or empty matches all changes.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditRequest {
    /// The namespace of the documents. Fleet-wide documents match too.
    pub namespace: Option<String>,
    /// Their kind, singular or plural.
    pub kind: Option<String>,
    /// Their name.
    pub name: Option<String>,
    /// A site that the changes affect.
    pub site: Option<String>,
    /// A selector for the labels of an affected site, such as `class=store,country!=de`.
    pub label_selector: String,
    /// A case-insensitive substring of the name of the user or service account.
    pub user: Option<String>,
    /// A case-insensitive substring of the reason.
    pub reason: Option<String>,
    /// One of `effective`, `void` and `denied`.
    pub effect: Option<String>,
    /// The earliest point: a time, a duration before now, or an event.
    pub since: Option<String>,
    /// The latest point, in the same forms.
    pub until: Option<String>,
    /// `true` to include the reports that sites write about themselves.
    pub all: Option<String>,
    /// The maximum number of changes in the response.
    pub limit: Option<usize>,
    /// The token of the previous page.
    #[serde(rename = "continue")]
    pub continue_token: Option<String>,
}

impl ApiRequest for AuditRequest {
    type Response = AuditResponse;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/audit")
            .with_some("namespace", self.namespace.as_deref())
            .with_some("kind", self.kind.as_deref())
            .with_some("name", self.name.as_deref())
            .with_some("since", self.since.as_deref())
            .with_some("until", self.until.as_deref())
            .with_some("user", self.user.as_deref())
            .with_some("reason", self.reason.as_deref())
            .with_some("site", self.site.as_deref())
            .with_some("labelSelector", Some(&self.label_selector))
            .with_some("effect", self.effect.as_deref())
            .with_some("all", self.all.as_deref())
            .with_some("limit", self.limit.map(|limit| limit.to_string()).as_deref())
            .with_some("continue", self.continue_token.as_deref())
    }
}

/// One page of changes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditResponse {
    /// The changes, newest first by their authors' clocks.
    pub items: Vec<AuditRecord>,
    /// The token that requests older changes; `None` on the last page.
    #[serde(rename = "continue")]
    pub continue_token: Option<String>,
    /// The name of the responding node.
    pub node: String,
    /// The time up to which the node is known to be current, in RFC 3339.
    pub as_of: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A change, with its document and the sites that it affects.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditRecord {
    /// The kind of the document, such as `Profile`.
    pub kind: String,
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: String,
    /// The name of the document.
    pub name: String,
    /// The sites to which the document applies now; `None` if they are not known.
    pub sites: Option<AuditedSites>,
    /// The paths that the change writes in vain, because a profile enforces them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub denied: Vec<AuditedDenial>,
    /// The change, as in the document's history.
    #[serde(flatten, deserialize_with = "decode_flattened")]
    pub change: HistoryRecord,
}

/// The sites that a change affects.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditedSites {
    /// The number of sites.
    pub count: usize,
    /// The first few of their names, in alphabetical order.
    pub names: Vec<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A path that an override writes and a profile enforces.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditedDenial {
    /// The path in the site's values, such as `pos.replicas`.
    pub path: String,
    /// The name of the enforcing profile.
    pub profile: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A request for the events and sessions that a node has refused from its peers since it started.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct AuditRefusalsRequest;

impl ApiRequest for AuditRefusalsRequest {
    type Response = AuditRefusalsResponse;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/audit/refused")
    }
}

/// The most recent refusals of a node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditRefusalsResponse {
    /// The refusals, newest first.
    pub items: Vec<AuditRefusal>,
    /// The number of older refusals that the node has evicted.
    pub unlisted: u64,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A refused event or session, with its repetitions. A session has no author, scope or document.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditRefusal {
    /// The time of the last refusal, in RFC 3339.
    pub last: String,
    /// The time of the first refusal, in RFC 3339.
    pub first: String,
    /// The number of refusals.
    pub times: u64,
    /// The peer that sent the event or opened the session.
    pub peer: String,
    /// The name of the node that the event names as its author.
    pub author: Option<String>,
    /// The public key of that node.
    pub author_key: Option<String>,
    /// Whether the event's signature is that author's.
    pub author_proven: Option<bool>,
    /// The scope of the event.
    pub scope: Option<String>,
    /// The kind of the event's document.
    pub kind: Option<String>,
    /// The namespace of that document; empty for fleet-wide kinds.
    pub namespace: Option<String>,
    /// The name of that document.
    pub name: Option<String>,
    /// The cause as one word in camel case, for programs.
    pub reason: String,
    /// The cause as a sentence, for users.
    pub message: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

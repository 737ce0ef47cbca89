//! `GET /v1/sites` and `GET /v1/sites/{namespace}/{name}`: the site list and the site details of the web UI.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::ConditionStatus;
use crate::request::{ApiRequest, RequestPath};

/// `GET /v1/sites`: one page of the sites that match a filter.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SitePageRequest {
    /// The namespace; `None` for that of the node.
    pub namespace: Option<String>,
    /// A substring of the site's name.
    pub search: String,
    /// A selector for the site's labels and its region.
    pub label_selector: String,
    /// The name of a profile that must apply to the site.
    pub profile: Option<String>,
    /// A problem that the site must have, one of [`SITE_PROBLEMS`].
    pub problem: Option<String>,
    /// The number of matching sites to skip.
    pub offset: usize,
    /// The maximum number of sites, which the node may lower.
    pub limit: Option<usize>,
}

impl ApiRequest for SitePageRequest {
    type Response = SitePage;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/sites")
            .with_some("namespace", self.namespace.as_deref())
            .with_some("search", Some(&self.search))
            .with_some("labelSelector", Some(&self.label_selector))
            .with_some("profile", self.profile.as_deref())
            .with_some("problem", self.problem.as_deref())
            .with("offset", &self.offset.to_string())
            .with_some("limit", self.limit.map(|limit| limit.to_string()).as_deref())
    }
}

/// One page of sites, with counts for all pages.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SitePage {
    /// The number of sites that match the filter, ignoring its `problem`.
    pub total: usize,
    /// The number of those sites with each of the [`SITE_PROBLEMS`].
    pub counts: BTreeMap<String, usize>,
    /// The number of sites that match the whole filter.
    pub matching: usize,
    /// The sites of this page, by name.
    pub items: Vec<SitePageItem>,
    /// The number of the namespace's resources that have conflicts and that the caller may read.
    pub conflicts: usize,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A site and its problems.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SitePageItem {
    /// The name of the site.
    pub name: String,
    /// Its region; empty if it names none.
    pub region: String,
    /// Its labels; `None` if it has none.
    pub labels: Option<BTreeMap<String, String>>,
    /// Those of the [`SITE_PROBLEMS`] that it has.
    pub problems: Vec<String>,
    /// The explanation of its worst problem, or else the message of its condition `Applied`.
    pub why: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// `GET /v1/sites/{namespace}/{name}`: a site with its links, overrides, drift and one page of its machines.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SiteDetailsRequest {
    /// The namespace of the site.
    pub namespace: String,
    /// The name of the site.
    pub name: String,
    /// The page of machines.
    pub query: SiteDetailsQuery,
}

/// The query string of a [`SiteDetailsRequest`].
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SiteDetailsQuery {
    /// The number of machines to skip.
    pub offset: usize,
}

impl ApiRequest for SiteDetailsRequest {
    type Response = SiteDetails;

    fn path(&self) -> RequestPath {
        let path = RequestPath::new("/v1/sites").segment(&self.namespace).segment(&self.name);
        path.with("offset", &self.query.offset.to_string())
    }
}

/// A site and the resources that belong to it. Stored parts stay JSON, so that they are passed on unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SiteDetails {
    /// The name of the site.
    pub name: String,
    /// Its labels; `None` if it has none.
    pub labels: Option<BTreeMap<String, String>>,
    /// Its [`SiteSpec`](crate::resources::site::SiteSpec).
    pub spec: Value,
    /// Its [`ServedSiteStatus`](crate::resources::site::ServedSiteStatus).
    pub status: Value,
    /// The serving node's links to it, as `/v1/peers` shows them.
    pub links: Vec<Value>,
    /// The overrides that apply to it.
    pub overrides: Vec<SiteOverrideSummary>,
    /// The first [`DriftReportItem`](crate::resources::drift_report::DriftReportItem)s of its nodes.
    pub drift: Vec<Value>,
    /// One page of its machines, by name.
    pub machines: Vec<SiteMachineSummary>,
    /// The number of its machines.
    pub machines_total: usize,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// An override that applies to a site.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SiteOverrideSummary {
    /// The name of the override.
    pub name: String,
    /// Its author's explanation.
    pub reason: Option<String>,
    /// Its end, in RFC 3339; `None` if it is permanent.
    pub expires_at: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A machine of a site. A fact that it does not report is null.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SiteMachineSummary {
    /// The name of the machine.
    pub name: String,
    /// The status of its condition `Ready`, if it reports one.
    pub ready: Option<ConditionStatus>,
    /// Its number of CPUs.
    pub cpu: Value,
    /// The size of its memory.
    pub memory: Value,
    /// Its operating system.
    pub os: Value,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The names of the problems that a site can have.
pub const SITE_PROBLEMS: [&str; 5] = ["unreachable", "behind", "notApplied", "failed", "drift"];

//! The specs of the Profiles and Overrides that a Hiera import emits.
//!
//! Resource names contain a hash of the selector's JSON, so a change of its serialisation renames imported resources.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value};

/// The spec of the Profile of a shared layer.
#[derive(Serialize)]
pub(super) struct HieraProfileSpec<'a> {
    pub(super) priority: usize,
    pub(super) selector: &'a HieraSelector<'a>,
    pub(super) values: Map<String, Value>,
}

/// The spec of an Override. Without a selector, it applies to the site that its name begins with.
#[derive(Clone, Default, Serialize)]
pub(super) struct HieraOverrideSpec<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) priority: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) selector: Option<&'a HieraSelector<'a>>,
    pub(super) reason: &'a str,
    pub(super) permanent: bool,
    pub(super) values: Map<String, Value>,
}

/// A selector of sites.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct HieraSelector<'a> {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) match_all: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) match_labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) match_expressions: Vec<HieraSelectorTerm<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) claims: Option<Vec<HieraSelectorTerm<'a>>>,
}

/// A requirement on one label or claim.
#[derive(Serialize)]
#[serde(tag = "operator")]
pub(super) enum HieraSelectorTerm<'a> {
    In { key: &'a str, values: [&'a str; 1] },
    NotIn { key: &'a str, values: Vec<&'a str> },
    DoesNotExist { key: String },
}

//! The selector with which a profile or an override chooses its sites.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::UnknownFields;

/// A Kubernetes label selector, extended by terms on claims. A site must match all terms.
///
/// Unlike in Kubernetes, an empty selector is invalid; [`Self::all_sites`] matches every site.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SiteSelector {
    /// Whether every site of the namespace matches. It excludes all other terms.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub match_all: bool,
    /// The labels that a site must have, with exactly these values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub match_labels: BTreeMap<String, String>,
    /// The set-based requirements on a site's labels.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub match_expressions: Vec<SiteSelectorTerm>,
    /// The set-based requirements on the claims that a site reports about itself.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<SiteSelectorTerm>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl SiteSelector {
    /// Returns the selector that matches every site of the namespace.
    pub fn all_sites() -> Self {
        Self { match_all: true, ..Self::default() }
    }
}

/// One requirement on a label or a claim.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SiteSelectorTerm {
    /// The key of the label or claim.
    pub key: String,
    /// The relation between the key and `values`.
    pub operator: SiteSelectorOperator,
    /// The operands of `In` and `NotIn`; empty for the other operators.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The set operators of Kubernetes label selectors.
    pub enum SiteSelectorOperator {
        /// The key has one of the values.
        In,
        /// The key is absent or has another value.
        NotIn,
        /// The key is present.
        Exists,
        /// The key is absent.
        DoesNotExist,
    }
}

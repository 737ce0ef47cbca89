//! Counts of documents as `status` and the metrics report them.

use std::collections::BTreeMap;

use driftless_core::name::{Document, Kind};
use driftless_model::resources::internal_profile::is_internal_profile;

use crate::node_replica::NodeReplica;

/// Counts the live documents of a kind in one namespace, or in all, without the profiles that
/// [`is_internal_profile`] identifies. A profile that cannot be read is counted.
pub fn listed_count(replica: &NodeReplica, kind: Kind, namespace: Option<&str>) -> usize {
    let is_internal = |document: &Document| {
        kind == Kind::Profile
            && is_internal_profile(document.name(), || Some(replica.get(document).ok()??.resource))
    };
    replica.names(kind, namespace, &BTreeMap::new()).iter().filter(|document| !is_internal(document)).count()
}

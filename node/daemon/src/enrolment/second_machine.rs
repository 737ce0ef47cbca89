//! Handling of a join token for a site that already exists, whether a further machine is intended or the name is a
//! mistake.
//!
//! The hub warns when it creates the token and again when the machine joins, and the machine logs the same warning.

use std::collections::BTreeMap;

use driftless_core::authority::Enrolment;
use driftless_core::ids::Author;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, WriteError};
use driftless_core::store::StoreError;
use driftless_fleet::clock::now_ms;
use driftless_fleet::node_replica::NodeReplica;
use driftless_model::meta::ObjectMeta;
use serde_json::json;

/// Maximum number of machines, and of labels, that a warning lists.
const NAMED_MAX: usize = 8;

/// An existing site that a join token targets: its other machines, and the labels that the token would change.
#[derive(Debug)]
pub(crate) struct ExistingSite {
    site: Document,
    /// The site's other machines.
    nodes: Vec<String>,
    /// Labels that the token would change, as key to (token's value, current value).
    labels: BTreeMap<String, (String, Option<String>)>,
}

impl ExistingSite {
    /// Reads the site from the replica, or returns `None` if it does not exist. `own` is the joining machine's name, if
    /// known.
    pub(crate) fn at(
        replica: &NodeReplica,
        (namespace, name, own): (&str, &str, Option<&str>),
        labels: &BTreeMap<String, String>,
    ) -> Result<Option<Self>, StoreError> {
        let Ok(site) = Document::new(Kind::Site, namespace, name) else { return Ok(None) };
        let Some(view) = replica.get(&site)? else { return Ok(None) };
        let site_labels = ObjectMeta::of(&view.resource).labels;
        let present = |key: &String| site_labels.get(key).cloned();
        let labels = labels.iter().map(|(key, value)| (key.clone(), (value.clone(), present(key))));
        let labels = labels.filter(|(_, (value, present))| Some(value) != present.as_ref()).collect();
        let authority = replica.authority();
        let other = |(key, enrolment): (&Author, &Enrolment)| match enrolment {
            Enrolment::Site { namespace: at, site, node }
                if site == name && at == namespace && Some(&**node) != own && !authority.is_revoked(key) =>
            {
                Some(node.clone())
            }
            _ => None,
        };
        let mut nodes: Vec<String> = authority.enrolled().filter_map(other).collect();
        nodes.sort_unstable();
        Ok(Some(Self { site, nodes, labels }))
    }

    /// Returns a warning if the site already has other machines or the token would change its labels.
    pub(crate) fn warning(&self) -> Option<String> {
        let label = |(key, (value, present)): (&String, &(String, Option<String>))| match present {
            Some(present) => format!("{key}={value} (in place of {present})"),
            None => format!("{key}={value}"),
        };
        let labels: Vec<String> = self.labels.iter().take(NAMED_MAX).map(label).collect();
        let mut warning = format!("site {} exists already", self.site.name());
        if !self.nodes.is_empty() {
            let nodes = self.nodes[..self.nodes.len().min(NAMED_MAX)].join(", ");
            warning +=
                &format!("; the token's machine joins it beside {nodes}, and runs the same configuration");
        }
        if !labels.is_empty() {
            warning += &format!("; the token sets its labels {}", labels.join(", "));
        }
        (!self.nodes.is_empty() || !labels.is_empty()).then_some(warning)
    }

    /// Writes the token's labels to the site.
    pub(crate) fn label(&self, replica: &mut NodeReplica, by: &str) -> Result<(), WriteError> {
        if self.labels.is_empty() {
            return Ok(());
        }
        let labels: BTreeMap<_, _> = self.labels.iter().map(|(key, (value, _))| (key, value)).collect();
        let change = ChangeRequest::MergePatch(json!({"metadata": {"labels": labels}}));
        let write =
            DocumentWrite::new(self.site.clone(), change, by, now_ms()).because("labels of a join token");
        replica.write(write).map(drop)
    }
}

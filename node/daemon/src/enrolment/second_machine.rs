//! A token for a site that exists: a further machine joins it, on purpose or by a mistake in a name.
//!
//! The hub warns when it makes the token, and again when the machine joins. The machine logs the same words.

use std::collections::BTreeMap;

use driftless_core::authority::Enrolment;
use driftless_core::ids::Author;
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, Write, WriteError};
use driftless_core::store::StoreError;
use driftless_fleet::clock::now_ms;
use driftless_fleet::held::Held;
use serde_json::json;

/// Number of machines and labels that a warning names.
const NAMED_MAX: usize = 8;

/// What a machine with a token meets at a site.
#[derive(Debug)]
pub(crate) struct Existing {
    site: Document,
    /// The site's other machines.
    nodes: Vec<String>,
    /// The token's labels that the site lacks, with its present values.
    labels: BTreeMap<String, (String, Option<String>)>,
}

impl Existing {
    /// Looks at a site. `own` is the machine's name, if it is known.
    pub(crate) fn at(
        replica: &Held,
        (namespace, name, own): (&str, &str, Option<&str>),
        labels: &BTreeMap<String, String>,
    ) -> Result<Option<Self>, StoreError> {
        let Ok(site) = Document::new(Kind::Site, namespace, name) else { return Ok(None) };
        let Some(view) = replica.get(&site)? else { return Ok(None) };
        let present = |key: &String| view.resource["metadata"]["labels"][key].as_str().map(str::to_owned);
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

    /// Returns a warning, unless the site only waits for its first machine.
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

    /// Gives the site the token's labels.
    pub(crate) fn label(&self, replica: &mut Held, by: &str) -> Result<(), WriteError> {
        if self.labels.is_empty() {
            return Ok(());
        }
        let labels: BTreeMap<_, _> = self.labels.iter().map(|(key, (value, _))| (key, value)).collect();
        let change = ChangeRequest::MergePatch(json!({"metadata": {"labels": labels}}));
        let write = Write::new(self.site.clone(), change, by, now_ms()).because("labels of a join token");
        replica.write(write).map(drop)
    }
}

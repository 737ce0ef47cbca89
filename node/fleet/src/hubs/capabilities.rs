//! Each node's software version and capabilities, as announced in or inferred from its replicated status.
//!
//! A feature that older nodes cannot handle calls [`lacking`], and lists the result in its error or warning.

use std::fmt;

use driftless_core::authority::Enrolment;
use driftless_core::capability::{Capabilities, Capability};
use driftless_core::document::view;
use driftless_core::name::{Document, FLEET_NAMESPACE, Kind};
use driftless_core::replica::{LabelSelector, Replica};
use driftless_core::store::StoreError;
use driftless_model::meta::RawResource;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::site_reports::{HEALTHY, RESOLVER, reports};

/// Maximum number of nodes listed in a message.
const NAMED_MAX: usize = 5;
/// The fields of a `HubStatus` that [`NodeVersion::of_hub`] reads, sorted.
const HUB_VERSION_FIELDS: [&str; 4] =
    ["/spec/capabilities", "/spec/entries", "/spec/rollouts", "/spec/version"];

/// The version and capabilities that nodes announce since 0.3.0, in the `spec` of their `HubStatus` or in their site
/// report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The release, such as `0.3.0`.
    pub version: String,
    /// Names of capabilities, including those that the reader does not know.
    pub capabilities: Vec<String>,
}

impl Announcement {
    /// Returns the announcement of this release.
    pub fn current() -> Self {
        let capabilities = Capabilities::CURRENT.iter().map(|capability| capability.to_string()).collect();
        Self { version: env!("CARGO_PKG_VERSION").to_owned(), capabilities }
    }
}

/// A node's name, software version and capabilities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeVersion {
    /// The hub's name, or the site's name followed by `/NODE` if the site has several nodes.
    pub name: String,
    /// The release, or `unknown` for a hub whose status has not arrived.
    pub version: String,
    /// What the node implements.
    pub capabilities: Capabilities,
}

impl NodeVersion {
    /// Reads the `spec` of a `HubStatus`, which is null if there is none.
    pub fn of_hub(name: &str, spec: &Value) -> Self {
        // Releases 0.1.0 and 0.2.0 both report their version as 0.1.0, but only 0.2.0 sets these flags.
        let flags = [Capability::Entries, Capability::Rollouts];
        let has_flag = |flag: &Capability| spec[flag.name()] == true;
        let inferred = match flags.iter().any(has_flag) {
            true => {
                ("0.2.0", flags.iter().fold(Capabilities::V0_2, |set, flag| set.with(*flag, has_flag(flag))))
            }
            false if spec.is_null() => ("unknown", Capabilities::NONE),
            false => ("0.1.0", Capabilities::NONE),
        };
        Self::announced_or(name.to_owned(), spec, inferred)
    }

    /// Reads the nodes of a site from the `status` of its `SiteStatus`. A node that has never reported is left out.
    pub fn of_site<'a>(site: &'a str, status: &'a Value) -> impl Iterator<Item = Self> + 'a {
        let has_several = reports(status).nth(1).is_some();
        reports(status).map(move |report| {
            let name = if has_several { format!("{site}/{}", report.node) } else { site.to_owned() };
            let inferred = match report.condition(HEALTHY) {
                Some(_) => ("0.2.0", Capabilities::V0_2),
                None => ("0.1.0", Capabilities::NONE),
            };
            Self::announced_or(name, &report.field("desired")[RESOLVER], inferred)
        })
    }

    fn announced_or(
        name: String,
        announcement: &Value,
        (version, capabilities): (&str, Capabilities),
    ) -> Self {
        match Announcement::deserialize(announcement) {
            Ok(Announcement { version, capabilities }) => {
                let known = capabilities.iter().filter_map(|name| Capability::from_name(name));
                Self { name, version, capabilities: known.collect() }
            }
            Err(_) => Self { name, version: version.to_owned(), capabilities },
        }
    }
}

/// Returns the versions of all other hubs that are not revoked. The local node is excluded, because its status may
/// predate its upgrade.
pub fn other_hubs(replica: &Replica) -> Result<Vec<NodeVersion>, StoreError> {
    if is_only_hub(replica) {
        return Ok(vec![]);
    }
    let others = super::enrolled(replica)?.into_iter().filter(|(_, key)| *key != Some(replica.author()));
    others
        .map(|(name, _)| {
            let status =
                Document::new(Kind::HubStatus, FLEET_NAMESPACE, &name).expect("a hub's name is valid");
            let state = replica.state(&status)?.filter(|state| state.is_live());
            // The rest of a status grows with the hub's sites.
            let announced = state.map_or(Value::Null, |state| match state.values("/spec/version") {
                [] => view::part(&state, &["/spec"]),
                _ => view::part(&state, &HUB_VERSION_FIELDS),
            });
            Ok(NodeVersion::of_hub(&name, RawResource::new(&announced).spec()))
        })
        .collect()
}

/// Returns whether the fleet's only `Hub` document is this node's. Reads nothing from the store.
fn is_only_hub(replica: &Replica) -> bool {
    let hubs = replica.names(Kind::Hub, None, &LabelSelector::new());
    let [hub] = hubs.as_slice() else { return false };
    replica
        .authority()
        .enrolments(&replica.author())
        .any(|own| matches!(own, Enrolment::Hub { name } if name == hub.name()))
}

/// Returns those of the nodes that lack a capability, or `None` if all have it.
pub fn lacking(nodes: impl IntoIterator<Item = NodeVersion>, capability: Capability) -> Option<LackingNodes> {
    let nodes: Vec<_> = nodes.into_iter().filter(|node| !node.capabilities.contains(capability)).collect();
    (!nodes.is_empty()).then_some(LackingNodes { capability, nodes })
}

/// Nodes that lack a capability. It displays as `old-1 (0.1.0), old-2 (0.1.0) lack the capability rollouts`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LackingNodes {
    /// The capability.
    pub capability: Capability,
    /// At least one node.
    pub nodes: Vec<NodeVersion>,
}

impl fmt::Display for LackingNodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.nodes.iter().take(NAMED_MAX).map(|node| format!("{} ({})", node.name, node.version));
        f.write_str(&named.collect::<Vec<_>>().join(", "))?;
        if self.nodes.len() > NAMED_MAX {
            write!(f, " and {} more", self.nodes.len() - NAMED_MAX)?;
        }
        let verb = if self.nodes.len() == 1 { "lacks" } else { "lack" };
        write!(f, " {verb} the capability {}", self.capability)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn old_hub_versions_are_inferred_and_announcements_are_used() {
        let hubs = [
            ("silent", Value::Null),
            ("first", json!({"version": "0.1.0"})),
            ("second", json!({"version": "0.1.0", "entries": true, "rollouts": true})),
            ("later", json!({"version": "0.9.0", "capabilities": ["content-quotas", "teleportation"]})),
        ];
        let message = |capability| {
            let hubs = hubs.iter().map(|(name, spec)| NodeVersion::of_hub(name, spec));
            lacking(hubs, capability).map(|lacking| lacking.to_string()).unwrap_or_default()
        };
        assert_eq!(
            message(Capability::ContentQuotas),
            "silent (unknown), first (0.1.0), second (0.2.0) lack the capability content-quotas"
        );
        assert_eq!(
            message(Capability::Blobs),
            "silent (unknown), first (0.1.0), later (0.9.0) lack the capability blobs"
        );
    }

    #[test]
    fn each_node_of_a_site_has_its_own_version() {
        let status = json!({
            "node": "a", "conditions": [{"type": "Applied"}],
            "nodes": {
                "b": {"conditions": [{"type": HEALTHY}]},
                "c": {"desired": {RESOLVER: Announcement::current()}},
            },
        });
        let nodes = || NodeVersion::of_site("shop", &status);
        let versions: Vec<String> = nodes().map(|node| node.version).collect();
        assert_eq!(versions, ["0.1.0", "0.2.0", env!("CARGO_PKG_VERSION")]);
        let older = lacking(nodes(), Capability::ClusterObjects).map(|lacking| lacking.to_string());
        assert_eq!(older.as_deref(), Some("shop/a (0.1.0) lacks the capability cluster-objects"));
        assert_eq!(lacking(nodes().skip(2), Capability::CompleteStates), None);
    }
}

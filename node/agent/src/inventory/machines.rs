//! Parses the output of an inventory command to Machines.
//!
//! It accepts a Kubernetes Node, a NodeList, or a List of Nodes. `kubectl get nodes -o json` (or `-o yaml`)
//! prints them. In JSON, it also accepts a Machine, an array of Machines, or an object with `items`. The name
//! of a Machine is `<site>.<name>` or just `<name>`. Fields that change with every heartbeat are left out.

use std::collections::BTreeMap;

use driftless_control::GROUP_VERSION;
use driftless_core::name::{Document, Kind};
use driftless_format::import::{self, ImportError, ImportFormat, ImportOptions};
use driftless_identity::principal::SiteIdentity;
use driftless_model::meta::MetadataField;
use driftless_model::meta::MetadataMut;
use driftless_model::meta::ObjectMeta;
use driftless_model::meta::RawMetadata;
use driftless_model::meta::RawResource;
use driftless_model::meta::ResourceField;
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// Maximum number of machines of one site.
pub(crate) const MACHINES_MAX: usize = 5_000;

/// Reason why the output is not a valid inventory. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum MachinesError {
    /// The command printed nothing.
    #[error("the command printed nothing; print an empty list, [], if there are no machines")]
    Nothing,
    /// The JSON is invalid.
    #[error("the command printed invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    /// The Nodes are invalid.
    #[error(transparent)]
    Nodes(#[from] ImportError),
    /// The output has another format.
    #[error("the command printed {0:?}, neither Machines nor Kubernetes Nodes; kubectl needs -o json")]
    Other(String),
    /// The output has too many machines.
    #[error("the command printed {0} machines; a site may have {MACHINES_MAX}")]
    TooMany(usize),
}

/// The Machines parsed from an inventory command's output, and a summary of the invalid entries.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ParsedInventory {
    /// Machines by name, as resources.
    pub(crate) machines: BTreeMap<String, Value>,
    /// Number of entries that are not valid machines.
    pub(crate) refused: usize,
    /// Error message for the first invalid entry.
    pub(crate) problem: Option<String>,
}

/// Parses the output of a command.
pub(crate) fn read(place: &SiteIdentity, bytes: &[u8]) -> Result<ParsedInventory, MachinesError> {
    let first = bytes.iter().find(|byte| !byte.is_ascii_whitespace()).ok_or(MachinesError::Nothing)?;
    let printed = match first {
        b'[' => read_machines(place, serde_json::from_slice(bytes)?),
        b'{' => match peek(bytes)? {
            InventoryShape::Nodes => read_nodes(place, bytes)?,
            InventoryShape::Machine => read_machines(place, vec![serde_json::from_slice(bytes)?]),
            InventoryShape::Machines => {
                let list: MachineItems = serde_json::from_slice(bytes)?;
                read_machines(place, list.items)
            }
        },
        _ if is_yaml_of_nodes(bytes) => read_nodes(place, bytes)?,
        _ => return Err(MachinesError::Other(String::from_utf8_lossy(&bytes[..bytes.len().min(80)]).into())),
    };
    match printed.machines.len() {
        count if count > MACHINES_MAX => Err(MachinesError::TooMany(count)),
        _ => Ok(printed),
    }
}

enum InventoryShape {
    Nodes,
    Machine,
    Machines,
}

#[derive(Deserialize)]
struct MachineItems {
    items: Vec<Value>,
}

fn is_yaml_of_nodes(bytes: &[u8]) -> bool {
    let head = &bytes[..bytes.len().min(import::HEAD_BYTES)];
    matches!(import::detect("-", head), Ok(ImportFormat::KubernetesNodes))
}

/// The fields that identify a document's format; others are not kept.
#[derive(Deserialize)]
struct Peek {
    kind: Option<String>,
    items: Option<Vec<PeekItem>>,
}

#[derive(Deserialize)]
struct PeekItem {
    kind: Option<String>,
}

fn peek(bytes: &[u8]) -> Result<InventoryShape, MachinesError> {
    let Peek { kind, items } = serde_json::from_slice(bytes)?;
    let item = items.as_ref().and_then(|items| items.first()).and_then(|item| item.kind.as_deref());
    match (kind.as_deref(), &items, item) {
        (Some("Node"), None, _) | (Some("NodeList"), Some(_), _) => Ok(InventoryShape::Nodes),
        (Some("List"), Some(_), Some("Node")) => Ok(InventoryShape::Nodes),
        (Some("Machine"), None, _) => Ok(InventoryShape::Machine),
        (Some("List" | "MachineList") | None, Some(_), None | Some("Machine")) => {
            Ok(InventoryShape::Machines)
        }
        (kind, ..) => {
            Err(MachinesError::Other(item.or(kind).unwrap_or("a document without a kind").to_owned()))
        }
    }
}

fn read_nodes(place: &SiteIdentity, bytes: &[u8]) -> Result<ParsedInventory, MachinesError> {
    let options = ImportOptions {
        namespace: place.namespace.clone(),
        site: Some(place.site.clone()),
        ..ImportOptions::default()
    };
    let mut printed = ParsedInventory::default();
    let report = import::import(
        "the command's output",
        bytes,
        ImportFormat::KubernetesNodes,
        &options,
        &mut |machine| {
            printed.machines.insert(ObjectMeta::of(&machine).name, machine);
        },
    )?;
    printed.refused = report.refused;
    printed.problem = report.problems.first().map(ToString::to_string);
    Ok(printed)
}

fn read_machines(place: &SiteIdentity, values: Vec<Value>) -> ParsedInventory {
    let mut printed = ParsedInventory::default();
    for (index, value) in values.into_iter().enumerate() {
        let taken = machine(place, value).and_then(|(name, machine)| {
            match printed.machines.insert(name.clone(), machine) {
                None => Ok(()),
                Some(_) => Err(format!("the machine {name} is listed twice")),
            }
        });
        if let Err(why) = taken {
            printed.refused += 1;
            printed.problem.get_or_insert_with(|| format!("machine {index}: {why}"));
        }
    }
    printed
}

/// Validates one Machine and returns its full name and resource, keeping only labels, annotations, `spec` and `status`
/// (without heartbeats).
pub fn machine(place: &SiteIdentity, mut value: Value) -> Result<(String, Value), String> {
    if let Some(kind) =
        RawResource::new(&value).get(ResourceField::Kind).filter(|kind| *kind != Kind::Machine.name())
    {
        return Err(format!("its kind is {kind}, not Machine"));
    }
    let metadata = RawMetadata::of(&value);
    let given = metadata.name().ok_or("it has no metadata.name")?;
    if let Some(namespace) = metadata.get(MetadataField::Namespace).filter(|found| **found != place.namespace)
    {
        return Err(format!("it is in the namespace {namespace}, the site in {}", place.namespace));
    }
    let prefix = format!("{}.", place.site);
    let name = if given.starts_with(&prefix) {
        given.to_owned()
    } else {
        format!("{prefix}{}", given.to_lowercase())
    };
    Document::new(Kind::Machine, &place.namespace, &name).map_err(|error| error.to_string())?;
    let mut resource = json!({
        "apiVersion": GROUP_VERSION, "kind": "Machine",
        "metadata": {"name": name, "namespace": place.namespace},
    });
    for field in [MetadataField::Labels, MetadataField::Annotations] {
        MetadataMut::of(&mut resource).set_or_remove(field, MetadataMut::of(&mut value).remove(field));
    }
    for field in ["spec", "status"] {
        if let Some(part) = value.get_mut(field) {
            drop_heartbeats(part);
            resource[field] = part.take();
        }
    }
    Ok((name, resource))
}

fn drop_heartbeats(part: &mut Value) {
    let conditions = part.get_mut("conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
        Map::remove(condition, "lastHeartbeatTime");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn place() -> SiteIdentity {
        SiteIdentity { namespace: "acme".into(), site: "store-17".into(), node: "n1".into() }
    }

    fn names(text: &str) -> Vec<String> {
        read(&place(), text.as_bytes()).unwrap().machines.into_keys().collect()
    }

    #[test]
    fn machines_parse_from_an_object_an_array_or_a_list() {
        let one = r#"{"kind":"Machine","metadata":{"name":"till-1"},"spec":{"os":"linux"}}"#;
        assert_eq!(names(one), ["store-17.till-1"]);
        assert_eq!(names(&format!("[{one}]")), ["store-17.till-1"]);
        assert_eq!(names(&format!(r#"{{"kind":"MachineList","items":[{one}]}}"#)), ["store-17.till-1"]);
        assert_eq!(names(r#"{"items":[{"metadata":{"name":"store-17.till-2"}}]}"#), ["store-17.till-2"]);
        assert!(names("[]").is_empty());
        assert!(names(r#"{"kind":"List","items":[]}"#).is_empty());
    }

    #[test]
    fn nodes_of_a_cluster_become_machines_without_their_heartbeats() {
        let list = |heartbeat: &str| {
            json!({"kind": "List", "items": [{"kind": "Node", "metadata": {"name": "Worker-1"},
                "status": {"capacity": {"cpu": "4"}, "conditions": [
                    {"type": "Ready", "status": "True", "lastHeartbeatTime": heartbeat}]}}]})
            .to_string()
        };
        assert_eq!(names(&list("a")), ["store-17.worker-1"]);
        let read = |text: String| read(&place(), text.as_bytes()).unwrap();
        assert_eq!(read(list("2026-11-22T14:00:00Z")), read(list("2026-11-22T14:00:10Z")));
    }

    #[test]
    fn real_nodes_are_read_as_they_are_printed() {
        let Some(data) = driftless_core::testing::shared_data() else { return };
        let file = data.join("inventory/alibaba-openb_node_list_gpu_node.k8s-nodes.yaml.zst");
        let mut yaml = Vec::new();
        let path = file.to_str().unwrap();
        std::io::Read::read_to_end(&mut import::open(path).unwrap(), &mut yaml).unwrap();
        let printed = read(&place(), &yaml).unwrap();
        assert_eq!((printed.machines.len(), printed.refused), (1_213, 0));
    }

    #[test]
    fn invalid_entries_are_counted_and_skipped() {
        let text = r#"[{"metadata":{"name":"ok"}}, {"metadata":{"name":"a b"}}, {"metadata":{"name":"OK"}},
            {"kind":"Pod","metadata":{"name":"x"}}, {"metadata":{"name":"y","namespace":"other"}}, 3]"#;
        let printed = read(&place(), text.as_bytes()).unwrap();
        assert_eq!(printed.machines.len(), 1);
        assert_eq!(printed.refused, 5);
        assert!(printed.problem.unwrap().starts_with("machine 1:"));
    }

    #[test]
    fn a_bad_inventory_is_refused_as_a_whole() {
        for text in [
            "",
            "  \n",
            "no resources found",
            "3",
            r#"{"kind":"PodList","items":[{"kind":"Pod"}]}"#,
            "{}",
            "[1",
        ] {
            assert!(read(&place(), text.as_bytes()).is_err(), "{text}");
        }
    }
}

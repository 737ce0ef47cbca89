//! Converts one Kubernetes Node to the spec and status of a Machine.

use std::collections::BTreeMap;

use driftless_model::decode;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::import::{ScalarText, text};

/// The fields of a Kubernetes Node that a Machine needs.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct KubeNode {
    pub(super) kind: ScalarText,
    pub(super) metadata: KubeNodeMetadata,
    status: KubeNodeStatus,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct KubeNodeMetadata {
    pub(super) name: ScalarText,
    labels: Value,
}

/// The status of a Node. The maps and the list stay JSON, because one of the wrong type counts as absent, not as empty.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct KubeNodeStatus {
    capacity: Value,
    allocatable: Value,
    conditions: Value,
    node_info: KubeNodeSystem,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct KubeNodeSystem {
    operating_system: ScalarText,
    architecture: ScalarText,
    kubelet_version: ScalarText,
    kernel_version: ScalarText,
    container_runtime_version: ScalarText,
}

/// The fields of a Node's condition that change with its state, and not with every heartbeat.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct KubeNodeCondition {
    r#type: ScalarText,
    status: ScalarText,
    reason: ScalarText,
    last_transition_time: ScalarText,
}

/// The spec of an imported Machine. It has only the fields that the input provides.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ImportedMachineSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) capacity: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) allocatable: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) labels: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) os: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) arch: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kubelet_version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kernel_version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) container_runtime: Option<String>,
    /// The number of GPUs of all vendors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) gpu: Option<u64>,
    /// The product name of the GPUs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) model: Option<String>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ImportedMachineStatus {
    ready: bool,
    conditions: Vec<ImportedMachineCondition>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct ImportedMachineCondition {
    #[serde(skip_serializing_if = "Option::is_none")]
    r#type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_transition_time: Option<String>,
}

impl KubeNode {
    pub(super) fn machine_spec(&self) -> ImportedMachineSpec {
        let (capacity, labels) = (strings(&self.status.capacity), strings(&self.metadata.labels));
        let system = &self.status.node_info;
        let well_known_label = |name: &str| {
            let keys = [format!("kubernetes.io/{name}"), format!("beta.kubernetes.io/{name}")];
            keys.iter().find_map(|key| labels.as_ref()?.get(key).filter(|value| !value.is_empty()).cloned())
        };
        let is_model = |key: &str| key.ends_with("/gpu.product") || key.ends_with("/gpu-card-model");
        ImportedMachineSpec {
            os: system.operating_system.non_empty().or_else(|| well_known_label("os")),
            arch: system.architecture.non_empty().or_else(|| well_known_label("arch")),
            kubelet_version: system.kubelet_version.non_empty(),
            kernel_version: system.kernel_version.non_empty(),
            container_runtime: system.container_runtime_version.non_empty(),
            gpu: capacity.as_ref().and_then(gpus),
            model: labels.iter().flatten().find(|(key, _)| is_model(key)).map(|(_, model)| model.clone()),
            allocatable: strings(&self.status.allocatable),
            capacity,
            labels,
        }
    }

    /// Returns the Machine's status, or `None` if the Node has no list of conditions.
    pub(super) fn machine_status(&self) -> Option<ImportedMachineStatus> {
        let mut machine = ImportedMachineStatus::default();
        for condition in self.status.conditions.as_array()? {
            let KubeNodeCondition { r#type, status, reason, last_transition_time } = decode(condition);
            let is_true = status.0.as_ref().is_some_and(|status| status.eq_ignore_ascii_case("true"));
            machine.ready |= is_true && r#type.0.as_deref() == Some("Ready");
            machine.conditions.push(ImportedMachineCondition {
                r#type: r#type.0,
                status: status.0,
                reason: reason.0,
                last_transition_time: last_transition_time.0,
            });
        }
        Some(machine)
    }
}

/// Converts the values of a map of quantities or labels to strings, including unquoted numbers.
fn strings(map: &Value) -> Option<BTreeMap<String, String>> {
    Some(map.as_object()?.iter().filter_map(|(key, value)| Some((key.clone(), text(value)?))).collect())
}

fn gpus(capacity: &BTreeMap<String, String>) -> Option<u64> {
    let counted = capacity.iter().filter(|(key, _)| key.ends_with("/gpu") || key.ends_with("/gpu-count"));
    counted.filter_map(|(_, count)| count.parse().ok()).reduce(u64::saturating_add)
}

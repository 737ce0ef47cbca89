//! The kind `Machine`: a computer of a site.
//!
//! The schema accepts any JSON as an inventory fact, such as `4` or `"4"` for the number of CPUs, so each fact is a
//! [`Value`], which is null if it was not reported.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::{Condition, ConditionStatus};

/// The inventory facts of a machine.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MachineSpec {
    /// The installed resources.
    pub capacity: MachineCapacity,
    /// The operating system, such as `linux`.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub os: Value,
    /// The CPU architecture, such as `arm64`.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub arch: Value,
    /// The release of the kernel.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub kernel_version: Value,
    /// The release of the kubelet, if the machine is a Kubernetes node.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub kubelet_version: Value,
    /// The product name of the hardware.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub model: Value,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The installed resources of a machine, as Kubernetes quantities.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MachineCapacity {
    /// The number of CPUs.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub cpu: Value,
    /// The size of the memory, such as `8Gi`.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub memory: Value,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The observed state of a machine.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MachineStatus {
    /// The conditions that the machine reports, such as `Ready`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl MachineStatus {
    /// Returns the status of the condition `Ready`, if the machine reports it.
    pub fn ready(&self) -> Option<&ConditionStatus> {
        let ready = Condition::find(&self.conditions, "Ready")?;
        Some(&ready.status).filter(|status| !status.as_str().is_empty())
    }
}

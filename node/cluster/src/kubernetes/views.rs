//! Partial, read-only views of the fields that Kubernetes defines for all objects, and for CRDs.
//!
//! The views borrow their strings, because each pass reads them for every object. That is also why the model's
//! `ObjectMeta` is not used: it would copy the annotations, which take up to 32 KiB. A view is never written back.

use driftless_model::decode;
use serde::Deserialize;
use serde_json::Value;

/// The type and the metadata of a Kubernetes object.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct KubeObjectHeader<'a> {
    pub(crate) api_version: &'a str,
    pub(crate) kind: &'a str,
    #[serde(borrow)]
    pub(crate) metadata: KubeMetadata<'a>,
}

/// The scalar fields of an object's metadata. The optional ones are set by the API server.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct KubeMetadata<'a> {
    pub(crate) name: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) uid: Option<&'a str>,
    pub(crate) resource_version: Option<&'a str>,
    pub(crate) generation: Option<i64>,
    pub(crate) deletion_timestamp: Option<&'a str>,
}

/// One entry of `metadata.managedFields`: the fields that one manager owns.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct KubeManagedFields<'a> {
    pub(crate) manager: &'a str,
    /// `Apply` or `Update`.
    pub(crate) operation: &'a str,
    /// The subresource through which the manager wrote, such as `scale`; empty for the object itself.
    pub(crate) subresource: &'a str,
    /// The time of the manager's last change, in RFC 3339.
    pub(crate) time: &'a str,
    /// The owned fields, as a tree in the `FieldsV1` format.
    pub(crate) fields_v1: Value,
}

/// The kind that a CustomResourceDefinition defines.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct CrdSpec<'a> {
    pub(crate) group: &'a str,
    #[serde(borrow)]
    pub(crate) names: KubeKindName<'a>,
    /// `Namespaced` or `Cluster`.
    pub(crate) scope: &'a str,
}

/// A structure that names a kind, such as a CRD's `names`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct KubeKindName<'a> {
    pub(crate) kind: &'a str,
}

/// A structure of which only the `spec` is read: an object, or the template of a pod or Job.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct KubeSpecHolder<Spec: Default> {
    pub(crate) spec: Spec,
}

impl<'a> KubeObjectHeader<'a> {
    pub(crate) fn of(object: &'a Value) -> Self {
        decode(object)
    }

    /// Returns the API group, which is empty for the core group.
    pub(crate) fn group(&self) -> &'a str {
        self.api_version.rsplit_once('/').unwrap_or_default().0
    }

    /// Returns the API version without the group.
    pub(crate) fn version(&self) -> &'a str {
        self.api_version.rsplit('/').next().unwrap_or_default()
    }
}

impl<'a> KubeMetadata<'a> {
    pub(crate) fn of(object: &'a Value) -> Self {
        KubeObjectHeader::of(object).metadata
    }
}

impl<'a> KubeManagedFields<'a> {
    /// Reads the entries of an object. Objects from the watch cache have none.
    pub(crate) fn all_of(object: &'a Value) -> Vec<Self> {
        decode(&object["metadata"]["managedFields"])
    }
}

impl<'a> CrdSpec<'a> {
    pub(crate) fn of(definition: &'a Value) -> Self {
        decode::<KubeSpecHolder<Self>>(definition).spec
    }
}

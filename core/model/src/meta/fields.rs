//! The JSON keys that resources of all kinds share.

use std::fmt;

/// The annotation in which `kubectl apply` and `driftless apply` keep the last applied manifest.
pub const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// A top-level field of a resource. It displays as its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResourceField {
    /// The API group and version.
    ApiVersion,
    /// The name of the kind.
    Kind,
    /// The map of [`MetadataField`]s.
    Metadata,
    /// The desired state.
    Spec,
    /// The observed state.
    Status,
}

impl ResourceField {
    /// Returns the field's key in JSON.
    pub const fn key(self) -> &'static str {
        match self {
            Self::ApiVersion => "apiVersion",
            Self::Kind => "kind",
            Self::Metadata => "metadata",
            Self::Spec => "spec",
            Self::Status => "status",
        }
    }
}

impl fmt::Display for ResourceField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.key())
    }
}

/// A field of a resource's `metadata`. It displays as its dotted path, such as `metadata.name`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetadataField {
    /// The name, unique within kind and namespace.
    Name,
    /// The prefix from which the server generates a name.
    GenerateName,
    /// The namespace, which fleet-wide kinds lack.
    Namespace,
    /// The labels that selectors match.
    Labels,
    /// Notes for users and controllers.
    Annotations,
    /// The controllers that must release the resource before its deletion completes.
    Finalizers,
    /// The resources that own this one.
    OwnerReferences,
    /// The identity of this incarnation of the name.
    Uid,
    /// The opaque version for preconditions and watches.
    ResourceVersion,
    /// The number of changes of the spec.
    Generation,
    /// The time of creation.
    CreationTimestamp,
    /// The time at which a deletion was requested that finalizers still block.
    DeletionTimestamp,
    /// The grace period of a requested deletion, which is always zero.
    DeletionGracePeriodSeconds,
    /// The field ownership of server-side apply.
    ManagedFields,
    /// The resource's path, with a hash of its content as the fragment.
    SelfLink,
}

impl MetadataField {
    /// The fields that the server maintains, and does not store when a client sends them.
    pub const SERVER_MANAGED: &[Self] = &[
        Self::Uid,
        Self::ResourceVersion,
        Self::Generation,
        Self::CreationTimestamp,
        Self::DeletionTimestamp,
        Self::DeletionGracePeriodSeconds,
        Self::ManagedFields,
        Self::SelfLink,
    ];

    /// Returns the field's key in JSON.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Name => "name",
            Self::GenerateName => "generateName",
            Self::Namespace => "namespace",
            Self::Labels => "labels",
            Self::Annotations => "annotations",
            Self::Finalizers => "finalizers",
            Self::OwnerReferences => "ownerReferences",
            Self::Uid => "uid",
            Self::ResourceVersion => "resourceVersion",
            Self::Generation => "generation",
            Self::CreationTimestamp => "creationTimestamp",
            Self::DeletionTimestamp => "deletionTimestamp",
            Self::DeletionGracePeriodSeconds => "deletionGracePeriodSeconds",
            Self::ManagedFields => "managedFields",
            Self::SelfLink => "selfLink",
        }
    }
}

impl fmt::Display for MetadataField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", ResourceField::Metadata, self.key())
    }
}

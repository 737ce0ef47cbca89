//! Borrowed views of a resource that stays JSON. They neither copy nor allocate.

use serde_json::{Map, Value};

use super::{MetadataField, ResourceField};

/// A resource of any kind as undecoded JSON, which may be invalid.
#[derive(Debug, Clone, Copy)]
pub struct RawResource<'a>(&'a Value);

impl<'a> RawResource<'a> {
    /// Borrows a resource, or a merge patch of one.
    pub fn new(resource: &'a Value) -> Self {
        Self(resource)
    }

    /// Returns the API group and version; `None` unless it is a string.
    pub fn api_version(self) -> Option<&'a str> {
        self.value(ResourceField::ApiVersion).as_str()
    }

    /// Returns the name of the kind; `None` unless it is a string.
    pub fn kind(self) -> Option<&'a str> {
        self.value(ResourceField::Kind).as_str()
    }

    /// Returns the metadata.
    pub fn metadata(self) -> RawMetadata<'a> {
        RawMetadata(self.value(ResourceField::Metadata))
    }

    /// Returns the spec; null if there is none.
    pub fn spec(self) -> &'a Value {
        self.value(ResourceField::Spec)
    }

    /// Returns the status; null if there is none.
    pub fn status(self) -> &'a Value {
        self.value(ResourceField::Status)
    }

    /// Returns a field if it is present, even as null.
    pub fn get(self, field: ResourceField) -> Option<&'a Value> {
        self.0.get(field.key())
    }

    fn value(self, field: ResourceField) -> &'a Value {
        self.get(field).unwrap_or(&Value::Null)
    }
}

/// The metadata of a resource as undecoded JSON. A typed accessor returns `None` for a field that is missing or of
/// another JSON type.
#[derive(Debug, Clone, Copy)]
pub struct RawMetadata<'a>(&'a Value);

impl<'a> RawMetadata<'a> {
    /// Borrows the metadata of a resource.
    pub fn of(resource: &'a Value) -> Self {
        RawResource::new(resource).metadata()
    }

    /// Borrows metadata that was taken out of its resource.
    pub fn new(metadata: &'a Value) -> Self {
        Self(metadata)
    }

    /// Returns the whole metadata; null if the resource has none.
    pub fn json(self) -> &'a Value {
        self.0
    }

    /// Returns the name.
    pub fn name(self) -> Option<&'a str> {
        self.value(MetadataField::Name).as_str()
    }

    /// Returns the prefix from which the server generates a name.
    pub fn generate_name(self) -> Option<&'a str> {
        self.value(MetadataField::GenerateName).as_str()
    }

    /// Returns the namespace.
    pub fn namespace(self) -> Option<&'a str> {
        self.value(MetadataField::Namespace).as_str()
    }

    /// Returns the identity of this incarnation of the name.
    pub fn uid(self) -> Option<&'a str> {
        self.value(MetadataField::Uid).as_str()
    }

    /// Returns the opaque version.
    pub fn resource_version(self) -> Option<&'a str> {
        self.value(MetadataField::ResourceVersion).as_str()
    }

    /// Returns the resource's path, with a hash of its content as the fragment.
    pub fn self_link(self) -> Option<&'a str> {
        self.value(MetadataField::SelfLink).as_str()
    }

    /// Returns the time of a deletion that finalizers block, in RFC 3339.
    pub fn deletion_timestamp(self) -> Option<&'a str> {
        self.value(MetadataField::DeletionTimestamp).as_str()
    }

    /// Returns the number of changes of the spec.
    pub fn generation(self) -> Option<u64> {
        self.value(MetadataField::Generation).as_u64()
    }

    /// Returns the labels.
    pub fn labels(self) -> Option<&'a Map<String, Value>> {
        self.value(MetadataField::Labels).as_object()
    }

    /// Returns the annotations.
    pub fn annotations(self) -> Option<&'a Map<String, Value>> {
        self.value(MetadataField::Annotations).as_object()
    }

    /// Returns the value of one annotation.
    pub fn annotation(self, key: &str) -> Option<&'a str> {
        self.annotations()?.get(key)?.as_str()
    }

    /// Returns the finalizers.
    pub fn finalizers(self) -> Option<&'a [Value]> {
        self.value(MetadataField::Finalizers).as_array().map(Vec::as_slice)
    }

    /// Returns a field if it is present, even as null. In a merge patch, null removes the field.
    pub fn get(self, field: MetadataField) -> Option<&'a Value> {
        self.0.get(field.key())
    }

    /// Returns a field, whatever its JSON type; null if it is missing.
    pub fn value(self, field: MetadataField) -> &'a Value {
        self.get(field).unwrap_or(&Value::Null)
    }
}

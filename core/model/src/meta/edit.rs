//! In-place editors of a resource that stays JSON. They leave every field that they are not asked to change as it is.

use serde_json::{Map, Value};

use super::{MetadataField, ResourceField};

/// An editor of the top-level fields of a resource.
#[derive(Debug)]
pub struct ResourceMut<'a>(&'a mut Value);

impl<'a> ResourceMut<'a> {
    /// Borrows a resource, or a merge patch of one.
    pub fn new(resource: &'a mut Value) -> Self {
        Self(resource)
    }

    /// Sets a field. A resource that is not a JSON object first becomes an empty one.
    pub fn set(&mut self, field: ResourceField, value: impl Into<Value>) -> &mut Self {
        as_object(self.0).insert(field.key().to_owned(), value.into());
        self
    }

    /// Returns the spec, which first becomes null if there is none.
    pub fn spec(self) -> &'a mut Value {
        as_object(self.0).entry(ResourceField::Spec.key()).or_insert(Value::Null)
    }

    /// Returns the status, which first becomes null if there is none.
    pub fn status(self) -> &'a mut Value {
        as_object(self.0).entry(ResourceField::Status.key()).or_insert(Value::Null)
    }

    /// Removes a field, and returns its value.
    pub fn remove(&mut self, field: ResourceField) -> Option<Value> {
        self.0.as_object_mut()?.remove(field.key())
    }
}

/// An editor of the metadata of a resource.
///
/// ```
/// use driftless_model::meta::{MetadataField, MetadataMut};
/// use serde_json::json;
///
/// let mut resource = json!({"metadata": {"uid": "1", "addedLater": null}});
/// let mut metadata = MetadataMut::of(&mut resource);
/// metadata.set(MetadataField::Name, "store-17");
/// metadata.remove_all(MetadataField::SERVER_MANAGED);
/// assert_eq!(resource, json!({"metadata": {"name": "store-17", "addedLater": null}}));
/// ```
#[derive(Debug)]
pub struct MetadataMut<'a>(&'a mut Map<String, Value>);

impl<'a> MetadataMut<'a> {
    /// Borrows the metadata of a resource. A resource or metadata that is not a JSON object first becomes an empty one.
    pub fn of(resource: &'a mut Value) -> Self {
        Self::new(as_object(resource).entry(ResourceField::Metadata.key()).or_insert(Value::Null))
    }

    /// Borrows the metadata of a resource only if it is a JSON object already.
    pub fn existing(resource: &'a mut Value) -> Option<Self> {
        resource.get_mut(ResourceField::Metadata.key())?.as_object_mut().map(Self)
    }

    /// Borrows metadata that was taken out of its resource. Unless it is a JSON object, it first becomes an empty one.
    pub fn new(metadata: &'a mut Value) -> Self {
        Self(as_object(metadata))
    }

    /// Returns a field if it is present, even as null.
    pub fn get(&self, field: MetadataField) -> Option<&Value> {
        self.0.get(field.key())
    }

    /// Returns whether the metadata has no fields.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sets a field.
    pub fn set(&mut self, field: MetadataField, value: impl Into<Value>) -> &mut Self {
        self.0.insert(field.key().to_owned(), value.into());
        self
    }

    /// Sets a field, or removes it if `value` is `None`.
    pub fn set_or_remove(&mut self, field: MetadataField, value: Option<impl Into<Value>>) {
        match value {
            Some(value) => self.0.insert(field.key().to_owned(), value.into()),
            None => self.remove(field),
        };
    }

    /// Removes a field, and returns its value.
    pub fn remove(&mut self, field: MetadataField) -> Option<Value> {
        self.0.remove(field.key())
    }

    /// Removes several fields.
    pub fn remove_all(&mut self, fields: &[MetadataField]) {
        for field in fields {
            self.remove(*field);
        }
    }

    /// Removes every field that is null, including those of later releases.
    pub fn remove_nulls(&mut self) {
        self.0.retain(|_, value| !value.is_null());
    }

    /// Removes a field if it is an empty map, list or string.
    pub fn remove_if_empty(&mut self, field: MetadataField) {
        let is_empty = match self.get(field) {
            Some(Value::Object(map)) => map.is_empty(),
            Some(Value::Array(items)) => items.is_empty(),
            Some(Value::String(text)) => text.is_empty(),
            Some(Value::Null | Value::Bool(_) | Value::Number(_)) | None => false,
        };
        if is_empty {
            self.remove(field);
        }
    }

    /// Returns the annotations. Unless they are a JSON object, they first become an empty one.
    pub fn annotations(&mut self) -> &mut Map<String, Value> {
        as_object(self.0.entry(MetadataField::Annotations.key()).or_insert(Value::Null))
    }

    /// Removes an annotation, and returns its value. The map of annotations stays even if it is then empty.
    pub fn remove_annotation(&mut self, key: &str) -> Option<Value> {
        self.0.get_mut(MetadataField::Annotations.key())?.as_object_mut()?.remove(key)
    }
}

/// Borrows the fields of a value, which first becomes an empty JSON object unless it is one.
pub(crate) fn as_object(value: &mut Value) -> &mut Map<String, Value> {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    value.as_object_mut().expect("the value was just made an object")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn removing_never_adds_a_field() {
        for original in [json!(null), json!([1]), json!({}), json!({"metadata": 1}), json!({"metadata": {}})]
        {
            let mut resource = original.clone();
            ResourceMut::new(&mut resource).remove(ResourceField::Status);
            if let Some(mut metadata) = MetadataMut::existing(&mut resource) {
                metadata.remove_annotation("note");
                metadata.remove_if_empty(MetadataField::Annotations);
            }
            assert_eq!(resource, original);
        }
    }

    #[test]
    fn setting_replaces_enclosing_values_of_the_wrong_type() {
        for mut resource in [json!(null), json!({"metadata": []}), json!({"metadata": {"annotations": 1}})] {
            MetadataMut::of(&mut resource).annotations().insert("note".to_owned(), json!("n"));
            assert_eq!(resource, json!({"metadata": {"annotations": {"note": "n"}}}));
        }
    }
}

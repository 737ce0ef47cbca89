//! Removal of fields that a kind does not have.

use serde_json::Value;

use super::errors::FieldPath;
use super::shape::{FieldShape, SELECTOR_FIELDS};

/// Removes the unknown fields of `value`, except those that are equal in `before`, and appends their paths to `taken`.
/// `at` is the dotted path of `value`.
pub(super) fn take(
    value: &mut Value,
    before: &Value,
    shape: &FieldShape,
    at: FieldPath<'_>,
    taken: &mut Vec<String>,
) {
    match (value, shape) {
        (Value::Object(map), FieldShape::Fields(fields)) => {
            map.retain(|key, value| {
                let is_kept = fields.iter().any(|field| field.name == key) || before.get(key) == Some(value);
                if !is_kept {
                    taken.push(FieldPath::Key(&at, key).into());
                }
                is_kept
            });
            for field in *fields {
                if let Some(value) = map.get_mut(field.name) {
                    take(value, &before[field.name], &field.shape, FieldPath::Key(&at, field.name), taken);
                }
            }
        }
        (Value::Object(map), FieldShape::Map(item)) => {
            for (key, value) in map {
                take(value, &before[key], item, FieldPath::Key(&at, key), taken);
            }
        }
        (Value::Array(items), FieldShape::List(item)) => {
            for (place, value) in items.iter_mut().enumerate() {
                take(value, &before[place], item, FieldPath::Index(&at, place), taken);
            }
        }
        (value @ Value::Object(_), FieldShape::Selector) => {
            take(value, before, &FieldShape::Fields(SELECTOR_FIELDS), at, taken);
        }
        _ => {}
    }
}

//! Version-skew tolerance: exempts unknown fields and non-standard timestamps from validation if a write leaves them
//! unchanged.
//!
//! Another version may have written them, and this version must still accept changes to the fields that it knows.

use serde_json::{Map, Value};

use super::shape::{FieldShape, SELECTOR_FIELDS};

/// Returns `value` without the unknown fields that are equal in `before`, and with unchanged timestamps normalised to
/// RFC 3339. List elements are compared by index.
pub(super) fn without_unchanged(value: &Value, before: &Value, shape: &FieldShape) -> Value {
    match (value, shape) {
        (Value::Object(map), FieldShape::Fields(fields)) => {
            let mut out = Map::new();
            for (key, inner) in map {
                match (fields.iter().find(|field| field.name == key), before.get(key)) {
                    (None, Some(same)) if same == inner => {}
                    (Some(field), Some(before)) => {
                        out.insert(key.clone(), without_unchanged(inner, before, &field.shape));
                    }
                    (_, None) | (None, Some(_)) => {
                        out.insert(key.clone(), inner.clone());
                    }
                }
            }
            Value::Object(out)
        }
        (Value::Object(map), FieldShape::Map(item)) => {
            let kept = |(key, inner): (&String, &Value)| {
                let before = before.get(key).unwrap_or(&Value::Null);
                (key.clone(), without_unchanged(inner, before, item))
            };
            Value::Object(map.iter().map(kept).collect())
        }
        (Value::Array(items), FieldShape::List(item)) => {
            let kept = |(index, inner): (usize, &Value)| {
                without_unchanged(inner, before.get(index).unwrap_or(&Value::Null), item)
            };
            Value::Array(items.iter().enumerate().map(kept).collect())
        }
        (Value::Object(_), FieldShape::Selector) => {
            without_unchanged(value, before, &FieldShape::Fields(SELECTOR_FIELDS))
        }
        (Value::String(text), FieldShape::Checked(check)) if value == before && check(text).is_err() => {
            text.parse::<jiff::Timestamp>().map_or(value.clone(), |time| Value::from(time.to_string()))
        }
        _ => value.clone(),
    }
}

//! Version-skew tolerance: exempts unknown fields and non-standard timestamps from validation if a write leaves them
//! unchanged.
//!
//! Another version may have written them, and this version must still accept changes to the fields that it knows.

use serde_json::{Map, Value};

use super::shape::{SELECTOR_FIELDS, Shape};

/// Returns `value` without the unknown fields that are equal in `before`, and with unchanged timestamps normalised to
/// RFC 3339. List elements are compared by index.
pub(super) fn without_kept(value: &Value, before: &Value, shape: &Shape) -> Value {
    match (value, shape) {
        (Value::Object(map), Shape::Fields(fields)) => {
            let mut out = Map::new();
            for (key, inner) in map {
                match (fields.iter().find(|field| field.name == key), before.get(key)) {
                    (None, Some(same)) if same == inner => {}
                    (Some(field), Some(before)) => {
                        out.insert(key.clone(), without_kept(inner, before, &field.shape));
                    }
                    (_, None) | (None, Some(_)) => {
                        out.insert(key.clone(), inner.clone());
                    }
                }
            }
            Value::Object(out)
        }
        (Value::Object(map), Shape::Map(item)) => {
            let kept = |(key, inner): (&String, &Value)| {
                let before = before.get(key).unwrap_or(&Value::Null);
                (key.clone(), without_kept(inner, before, item))
            };
            Value::Object(map.iter().map(kept).collect())
        }
        (Value::Array(items), Shape::List(item)) => {
            let kept = |(place, inner): (usize, &Value)| {
                without_kept(inner, before.get(place).unwrap_or(&Value::Null), item)
            };
            Value::Array(items.iter().enumerate().map(kept).collect())
        }
        (Value::Object(_), Shape::Selector) => without_kept(value, before, &Shape::Fields(SELECTOR_FIELDS)),
        (Value::String(text), Shape::Checked(check)) if value == before && check(text).is_err() => {
            text.parse::<jiff::Timestamp>().map_or(value.clone(), |time| Value::from(time.to_string()))
        }
        _ => value.clone(),
    }
}

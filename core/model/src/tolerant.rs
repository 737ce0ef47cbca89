//! A serde deserializer that reads a value of the wrong JSON type as the default of the expected type.
//!
//! Nodes of other releases, and sites that write their own status, may put any JSON into any field. One such field must
//! not hide the rest of a resource.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Deserialize, Deserializer, IntoDeserializer, Visitor};
use serde_json::{Error, Value};

/// Reads JSON as a type of the model. Each field that is missing, null or of another JSON type gets its default.
///
/// An optional field is `None` only if it is missing or null. Costs time linear in the size of the value.
pub fn decode<'de, T: Deserialize<'de> + Default>(value: &'de Value) -> T {
    // Only types that validate their content can fail, and the model has none.
    T::deserialize(Tolerant(value)).unwrap_or_default()
}

/// Reads an optional field for which null is a value, so that only a missing field is `None`.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

#[derive(Clone, Copy)]
struct Tolerant<'de>(&'de Value);

macro_rules! integers {
    ($($method:ident: $type:ty => $visit:ident,)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let number = self.0.as_number().and_then(serde_json::Number::as_i128);
            visitor.$visit(number.and_then(|number| <$type>::try_from(number).ok()).unwrap_or_default())
        }
    )+};
}

impl<'de> Deserializer<'de> for Tolerant<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_any(visitor)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.0.as_bool().unwrap_or_default())
    }

    integers! {
        deserialize_i8: i8 => visit_i8,
        deserialize_i16: i16 => visit_i16,
        deserialize_i32: i32 => visit_i32,
        deserialize_i64: i64 => visit_i64,
        deserialize_u8: u8 => visit_u8,
        deserialize_u16: u16 => visit_u16,
        deserialize_u32: u32 => visit_u32,
        deserialize_u64: u64 => visit_u64,
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f64(self.0.as_f64().unwrap_or_default())
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.0.as_str().unwrap_or_default())
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let elements = self.0.as_array().map_or(&[][..], Vec::as_slice);
        visitor.visit_seq(SeqDeserializer::new(elements.iter().map(Tolerant)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let fields = self.0.as_object().into_iter().flatten();
        visitor.visit_map(MapDeserializer::new(fields.map(field)))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    // A view skips most of a resource, so skipping must not walk the value.
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        f32 char bytes byte_buf unit unit_struct tuple tuple_struct enum identifier
    }
}

// A closure would be a type of its own for each visitor, and so compile the map's reader once for each struct.
fn field<'de>((key, value): (&'de String, &'de Value)) -> (&'de str, Tolerant<'de>) {
    (key, Tolerant(value))
}

impl<'de> IntoDeserializer<'de, Error> for Tolerant<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::meta::{Condition, ConditionStatus, ObjectMeta};
    use crate::{decode, encode};

    #[test]
    fn a_field_of_the_wrong_type_does_not_hide_the_others() {
        for wrong in [json!(null), json!(-1.5), json!([[]]), json!(true)] {
            let json = json!({"name": "a", "namespace": wrong, "labels": wrong, "generation": wrong});
            let metadata: ObjectMeta = decode(&json);
            assert_eq!((metadata.name.as_str(), metadata.namespace.as_str()), ("a", ""), "{wrong}");
            assert!(metadata.labels.is_empty() && metadata.generation.unwrap_or(0) == 0, "{wrong}");
        }
    }

    #[test]
    fn fields_and_enum_values_of_a_later_release_survive_a_round_trip() {
        let json =
            json!({"type": "T", "status": "Maybe", "reason": "R", "message": "", "later": {"a": [1, null]}});
        let condition: Condition = decode(&json);
        assert_eq!(condition.status, ConditionStatus::Other("Maybe".to_owned()));
        assert_eq!(encode(&condition), json);
    }
}

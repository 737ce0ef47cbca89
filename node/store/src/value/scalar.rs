//! The form of a scalar in bincode, which cannot describe a `serde_json::Value`.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

#[derive(Serialize, Deserialize)]
enum Scalar<'a> {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    String(Cow<'a, str>),
}

pub(super) fn serialize<S: Serializer>(value: &Value, serializer: S) -> Result<S::Ok, S::Error> {
    let scalar = match value {
        Value::Null => Some(Scalar::Null),
        Value::Bool(value) => Some(Scalar::Bool(*value)),
        Value::String(text) => Some(Scalar::String(text.into())),
        _ => (value.as_u64().map(Scalar::Unsigned))
            .or(value.as_i64().map(Scalar::Signed))
            .or(value.as_f64().map(Scalar::Float)),
    };
    scalar.ok_or_else(|| serde::ser::Error::custom("not a scalar"))?.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
    Ok(match Scalar::deserialize(deserializer)? {
        Scalar::Null => Value::Null,
        Scalar::Bool(value) => value.into(),
        Scalar::Unsigned(number) => number.into(),
        Scalar::Signed(number) => number.into(),
        Scalar::Float(number) => number.into(),
        Scalar::String(text) => text.into_owned().into(),
    })
}

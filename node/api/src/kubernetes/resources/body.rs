//! Parses the bodies of writes, in JSON or YAML, and detects duplicate keys.

use std::cell::RefCell;
use std::fmt;

use driftless_control::error::StatusError;
use driftless_format::yaml;
use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

/// Media type of YAML bodies.
pub(super) const YAML: &str = "application/yaml";

/// A parsed body.
#[derive(Debug, Default)]
pub(super) struct ParsedBody {
    /// The content; null for an empty body.
    pub(super) value: Value,
    /// Dotted paths of duplicate keys. The last value of each wins.
    pub(super) duplicates: Vec<String>,
}

/// Parses a body in JSON.
pub(super) fn json(bytes: &[u8]) -> Result<ParsedBody, StatusError> {
    let _step = tracing::trace_span!("parse").entered();
    if bytes.is_empty() {
        return Ok(ParsedBody::default());
    }
    let refused = |error| StatusError::bad_request(format!("body is not valid JSON: {error}"));
    let duplicates = RefCell::default();
    let mut reader = serde_json::Deserializer::from_slice(bytes);
    let value = PathTrackingVisitor { parent: None, duplicates: &duplicates }
        .deserialize(&mut reader)
        .map_err(refused)?;
    reader.end().map_err(refused)?;
    Ok(ParsedBody { value, duplicates: duplicates.into_inner() })
}

/// Parses a YAML or JSON body. Duplicate keys and ambiguous scalars are errors.
pub(super) fn yaml(bytes: &[u8]) -> Result<ParsedBody, StatusError> {
    let documents =
        yaml::parse("body", bytes).map_err(|error| StatusError::bad_request(error.to_string()))?;
    let mut documents = documents.into_iter();
    let value = documents.next().map(|document| document.value).unwrap_or_default();
    match documents.next() {
        None => Ok(ParsedBody { value, duplicates: vec![] }),
        Some(_) => Err(StatusError::bad_request("the body has several YAML documents; send one")),
    }
}

/// Serde visitor for one JSON value, which tracks its path in order to report duplicate keys.
#[derive(Clone, Copy)]
struct PathTrackingVisitor<'a> {
    /// Visitor of the enclosing map, and this value's key in it; `None` at the root.
    parent: Option<(&'a PathTrackingVisitor<'a>, &'a str)>,
    duplicates: &'a RefCell<Vec<String>>,
}

impl PathTrackingVisitor<'_> {
    fn path(&self) -> String {
        match self.parent {
            None => String::new(),
            Some((above, key)) => match above.path() {
                path if path.is_empty() => key.to_owned(),
                path => format!("{path}.{key}"),
            },
        }
    }
}

impl<'de> DeserializeSeed<'de> for PathTrackingVisitor<'_> {
    type Value = Value;

    fn deserialize<D: serde::Deserializer<'de>>(self, reader: D) -> Result<Value, D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for PathTrackingVisitor<'_> {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Value, E> {
        Number::from_f64(value)
            .map(Value::Number)
            .ok_or_else(|| E::custom("a number that JSON cannot represent"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(self)? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            let below = PathTrackingVisitor { parent: Some((&self, &key)), duplicates: self.duplicates };
            let value = entries.next_value_seed(below)?;
            if map.contains_key(&key) {
                self.duplicates.borrow_mut().push(below.path());
            }
            map.insert(key, value);
        }
        Ok(Value::Object(map))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn duplicate_keys_are_reported_and_last_wins() {
        let text = br#"{"a": 1, "b": {"c": [{"d": 1, "d": 2}], "x": "\u00e9"}, "a": 3}"#;
        let parsed = json(text).unwrap();
        assert_eq!(parsed.value, json!({"a": 3, "b": {"c": [{"d": 2}], "x": "é"}}));
        assert_eq!(parsed.duplicates, ["b.c.d", "a"]);
        assert!(json(b"{} {}").is_err() && json(b"{").is_err());
        assert_eq!(json(b"").unwrap().value, Value::Null);
    }

    #[test]
    fn yaml_body_must_be_one_document() {
        assert_eq!(yaml(b"a: 1\nb: [x]").unwrap().value, json!({"a": 1, "b": ["x"]}));
        assert!(yaml(b"a: 1\n---\nb: 1").is_err() && yaml(b"a: 1\na: 2").is_err());
    }
}

//! A serde deserializer over a stored value, whose errors name the field.

use std::fmt;

use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Error as _, Visitor};
use serde_json::Value;

use super::context::{self, Context, Location, MERGED, ReadOrigin};
use super::{Children, ObjectKind, ValueNode};
use crate::merged::position;

/// Maximum number of missing required containers in one value that are read as empty.
const ABSENT_MAX: usize = 32;

/// A value of the program, and the stored fields that its structs do not declare, each with the struct's name.
pub(crate) struct Decoded<T> {
    pub(crate) value: T,
    pub(crate) ignored: Vec<(&'static str, String)>,
}

/// Deserializes an entry's value. `None` is a value without registers.
///
/// Release 0.2.0 gave a container no register of its own, so concurrent removals could leave no trace of it. A
/// missing set, list, map or counter therefore reads as empty.
pub(crate) fn decode<T: DeserializeOwned>(
    node: Option<&ValueNode>,
    location: Location,
    tag: [u8; position::TAG],
) -> Result<Decoded<T>, serde_json::Error> {
    let mut absent = vec![];
    loop {
        let context = Context { tag, absent: absent.clone(), ..Context::default() };
        let (outcome, context) =
            context::scoped(Some(context), || T::deserialize(Decoder { node, location }));
        match outcome {
            Ok(value) => {
                return Ok(Decoded { value, ignored: context.map(|it| it.ignored).unwrap_or_default() });
            }
            Err(DecodeError { missing: Some(field), object: Some(object), .. })
                if absent.len() < ABSENT_MAX && !absent.contains(&(object, field)) =>
            {
                absent.push((object, field));
            }
            Err(error) => return Err(serde_json::Error::custom(error)),
        }
    }
}

/// Deserializes an element of a merged type, within a running [`decode`].
pub(crate) fn element<T: DeserializeOwned, E: de::Error>(
    node: &ValueNode,
    location: Location,
) -> Result<T, E> {
    T::deserialize(Decoder { node: Some(node), location }).map_err(E::custom)
}

/// Deserializes the key of a map.
pub(crate) fn key<T: DeserializeOwned, E: de::Error>(key: &str) -> Result<T, E> {
    T::deserialize(KeyDecoder(key)).map_err(E::custom)
}

#[derive(Debug)]
struct DecodeError {
    message: String,
    /// The keys that lead to the faulty value, innermost first.
    path: Vec<String>,
    /// A required field that is missing, and the object that lacks it.
    missing: Option<&'static str>,
    object: Option<Location>,
}

impl DecodeError {
    fn within(mut self, key: impl ToString) -> Self {
        self.path.push(key.to_string());
        self
    }
}

impl de::Error for DecodeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self { message: message.to_string(), path: vec![], missing: None, object: None }
    }

    fn missing_field(field: &'static str) -> Self {
        Self { missing: Some(field), ..Self::custom(format_args!("missing field `{field}`")) }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            let path: Vec<&str> = self.path.iter().rev().map(String::as_str).collect();
            write!(f, "field `{}`: ", path.join("."))?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for DecodeError {}

#[derive(Clone, Copy)]
struct Decoder<'a> {
    node: Option<&'a ValueNode>,
    location: Location,
}

impl Decoder<'_> {
    fn visit_object<'de, V: Visitor<'de>>(
        self,
        children: &Children,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let absent = context::with(|context| {
            context
                .absent
                .iter()
                .filter(|(object, _)| *object == self.location)
                .map(|it| it.1)
                .collect::<Vec<_>>()
        });
        let absent = absent.into_iter().flatten().filter(|field| !children.contains_key(*field));
        let entries = children.iter().map(|(key, child)| (key.as_str(), Some(child)));
        let entries = entries.chain(absent.map(|field| (field, None)));
        visitor.visit_map(MapDecoder { entries, next: None, location: self.location }).map_err(|mut error| {
            error.object = error.object.or(Some(self.location));
            error
        })
    }

    fn visit_items<'n, 'de, V: Visitor<'de>>(
        self,
        items: impl ExactSizeIterator<Item = (Location, &'n ValueNode)>,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let (length, mut items) = (items.len(), SeqDecoder(items.enumerate()));
        let value = visitor.visit_seq(&mut items)?;
        if items.0.len() > 0 {
            Err(DecodeError::invalid_length(length, &"fewer elements"))
        } else {
            Ok(value)
        }
    }
}

macro_rules! required {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            match self.node {
                Some(_) => self.deserialize_any(visitor),
                None => Err(DecodeError::custom("missing field")),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for Decoder<'_> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let Some(node) = self.node else { return self.visit_object(&Children::new(), visitor) };
        if matches!(node, ValueNode::Object(kind, _) if !kind.is_plain()) {
            let buffered = (node.plain(), ReadOrigin::new(self.location, node.clone()));
            context::with(|context| context.buffered.push(buffered));
        }
        match node {
            ValueNode::Scalar(Value::String(text)) => visitor.visit_str(text),
            ValueNode::Scalar(scalar) => scalar.clone().deserialize_any(visitor).map_err(DecodeError::custom),
            ValueNode::Some(inner) => Self { node: Some(inner), ..self }.deserialize_any(visitor),
            ValueNode::Sequence(items) => {
                let at = |(index, item)| (self.location.child(usize::to_le_bytes(index)), item);
                self.visit_items(items.iter().enumerate().map(at), visitor)
            }
            ValueNode::Object(ObjectKind::Whole | ObjectKind::Variant | ObjectKind::Split, children) => {
                self.visit_object(children, visitor)
            }
            ValueNode::Object(ObjectKind::List, children) => {
                self.visit_items(children.iter().map(|(key, item)| (self.location.child(key), item)), visitor)
            }
            ValueNode::Object(ObjectKind::Counter | ObjectKind::Set | ObjectKind::Text, _) => {
                Decoder { node: Some(&node.plain().into()), location: Location::NOWHERE }
                    .deserialize_any(visitor)
            }
        }
    }

    required! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f32
        deserialize_f64 deserialize_char deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
        deserialize_seq deserialize_unit deserialize_identifier
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.node {
            None | Some(ValueNode::Scalar(Value::Null)) => visitor.visit_none(),
            Some(ValueNode::Some(inner)) => visitor.visit_some(Self { node: Some(inner), ..self }),
            Some(_) => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        if name != MERGED {
            return visitor.visit_newtype_struct(self);
        }
        let node =
            self.node.cloned().unwrap_or_else(|| ValueNode::object(ObjectKind::Split, Children::new()));
        context::with(|context| context.offered = Some(ReadOrigin::new(self.location, node)));
        visitor.visit_unit()
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let stored = self.node.and_then(ValueNode::children).into_iter().flat_map(Children::keys);
        for field in stored.filter(|field| !fields.contains(&field.as_str())) {
            context::with(|context| context.ignored.push((name, field.clone())));
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let variants = self.node.and_then(ValueNode::children).filter(|children| children.len() == 1);
        match (self.node, variants.and_then(Children::first_key_value)) {
            (Some(ValueNode::Scalar(Value::String(variant))), _) => {
                visitor.visit_enum(StrDeserializer::new(variant))
            }
            (_, Some((variant, content))) => {
                let content = Decoder { node: Some(content), location: self.location.child(variant) };
                visitor.visit_enum(VariantDecoder { name, variant, content }).map_err(|it| it.within(variant))
            }
            (None, _) => Err(DecodeError::custom("missing field")),
            _ => Err(DecodeError::custom(format_args!("expected one variant of enum {name}"))),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! { unit_struct tuple tuple_struct map }
}

struct MapDecoder<'a, I> {
    entries: I,
    next: Option<(&'a str, Option<&'a ValueNode>)>,
    location: Location,
}

impl<'a, 'de, I: Iterator<Item = (&'a str, Option<&'a ValueNode>)>> de::MapAccess<'de> for MapDecoder<'a, I> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, DecodeError> {
        self.next = self.entries.next();
        self.next.map(|(key, _)| seed.deserialize(KeyDecoder(key))).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, DecodeError> {
        let (key, node) =
            self.next.take().ok_or_else(|| DecodeError::custom("a value comes after its key"))?;
        seed.deserialize(Decoder { node, location: self.location.child(key) })
            .map_err(|error| error.within(key))
    }
}

struct SeqDecoder<I>(I);

impl<'a, 'de, I> de::SeqAccess<'de> for SeqDecoder<I>
where
    I: ExactSizeIterator<Item = (usize, (Location, &'a ValueNode))>,
{
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        let Some((index, (location, node))) = self.0.next() else { return Ok(None) };
        seed.deserialize(Decoder { node: Some(node), location })
            .map(Some)
            .map_err(|error| error.within(index))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

struct VariantDecoder<'a> {
    name: &'static str,
    variant: &'a str,
    content: Decoder<'a>,
}

impl<'de> de::EnumAccess<'de> for VariantDecoder<'_> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), DecodeError> {
        Ok((seed.deserialize(KeyDecoder(self.variant))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for VariantDecoder<'_> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<(), DecodeError> {
        de::Deserialize::deserialize(self.content)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, DecodeError> {
        seed.deserialize(self.content)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, DecodeError> {
        self.content.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.content.deserialize_struct(self.name, fields, visitor)
    }
}

/// The key of an object, which stands for a number or a boolean if the type asks for one.
struct KeyDecoder<'a>(&'a str);

macro_rules! parsed {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            match serde_json::from_str::<Value>(self.0) {
                Ok(parsed) => parsed.$method(visitor).map_err(DecodeError::custom),
                Err(_) => visitor.visit_str(self.0),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for KeyDecoder<'_> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_str(self.0)
    }

    parsed! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f32
        deserialize_f64
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_enum(StrDeserializer::new(self.0))
    }

    serde::forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

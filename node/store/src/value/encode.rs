//! A serde serializer that keeps what JSON loses and merging needs: which objects are structs, maps or enums.

use std::any::type_name;
use std::collections::BTreeMap;

use serde::Serialize;
use serde::ser::{self, Error as _};
use serde_json::value::Serializer as Plain;
use serde_json::{Error, Value};

use super::context::{self, Context, MERGED, MergedType};

/// The name of the newtype struct by which a value asks to be one register.
pub(crate) const WHOLE: &str = "$whole";
/// The structs of the standard library whose fields are one quantity.
const ATOMIC_STRUCTS: [&str; 4] = ["Duration", "SystemTime", "Range", "RangeInclusive"];

/// A value as the program serialized it.
#[derive(Debug, Clone)]
pub(crate) enum Encoded {
    Scalar(Value),
    /// A field that `skip_serializing_if` left out.
    Skipped,
    Some(Box<Encoded>),
    Sequence(Vec<Encoded>),
    Object(Shape, Fields),
    /// A merged type, with its elements.
    Merged(MergedType, Fields),
}

pub(crate) type Fields = BTreeMap<String, Encoded>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A struct with its name, which is empty if it has flattened fields.
    Struct(&'static str),
    Map,
    /// An enum or another value whose parts only make sense together.
    Atomic,
}

/// Serializes a value of the program.
pub(crate) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Encoded, Error> {
    context::scoped(Some(Context::default()), || value.serialize(Encoder)).0
}

impl Encoded {
    /// Returns whether a merged type would have registers of its own if this value were split.
    pub(super) fn has_merged(&self) -> bool {
        match self {
            Self::Merged(..) => true,
            Self::Some(inner) => inner.has_merged(),
            Self::Object(Shape::Struct(_) | Shape::Map, fields) => fields.values().any(Self::has_merged),
            Self::Scalar(_) | Self::Skipped | Self::Sequence(_) | Self::Object(Shape::Atomic, _) => false,
        }
    }

    pub(super) fn fields(&self) -> Option<&Fields> {
        match self {
            Self::Object(_, fields) | Self::Merged(_, fields) => Some(fields),
            _ => None,
        }
    }
}

impl PartialEq for Encoded {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Scalar(a), Self::Scalar(b)) => a == b,
            (Self::Skipped, Self::Skipped) => true,
            (Self::Some(a), Self::Some(b)) => a == b,
            (Self::Sequence(a), Self::Sequence(b)) => a == b,
            (Self::Merged(MergedType::Counter(a), _), Self::Merged(MergedType::Counter(b), _)) => {
                a.is_identical(b)
            }
            (Self::Merged(MergedType::Text(a), _), Self::Merged(MergedType::Text(b), _)) => a == b,
            (Self::Merged(kind, a), Self::Merged(other, b)) => {
                std::mem::discriminant(kind) == std::mem::discriminant(other) && a == b
            }
            (Self::Object(_, a), Self::Object(_, b)) => a == b,
            _ => false,
        }
    }
}

struct Encoder;

fn variant_of(name: &str, content: Encoded) -> Encoded {
    Encoded::Object(Shape::Atomic, Fields::from([(name.to_owned(), content)]))
}

macro_rules! scalars {
    ($($method:ident: $type:ty),*) => {
        $(fn $method(self, value: $type) -> Result<Encoded, Error> {
            ser::Serializer::$method(Plain, value).map(Encoded::Scalar)
        })*
    };
}

impl ser::Serializer for Encoder {
    type Ok = Encoded;
    type Error = Error;
    type SerializeSeq = Items;
    type SerializeTuple = Items;
    type SerializeTupleStruct = Items;
    type SerializeTupleVariant = Items;
    type SerializeMap = Entries;
    type SerializeStruct = Entries;
    type SerializeStructVariant = Entries;

    scalars! {
        serialize_bool: bool, serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64,
        serialize_i128: i128, serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64,
        serialize_u128: u128, serialize_char: char, serialize_str: &str
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<Encoded, Error> {
        self.collect_seq(bytes)
    }

    fn serialize_f32(self, value: f32) -> Result<Encoded, Error> {
        self.serialize_f64(f64::from(value))
    }

    fn serialize_f64(self, value: f64) -> Result<Encoded, Error> {
        if value.is_finite() {
            Plain.serialize_f64(value).map(Encoded::Scalar)
        } else {
            Err(Error::custom(format!("JSON has no number {value}")))
        }
    }

    fn serialize_none(self) -> Result<Encoded, Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Encoded, Error> {
        Ok(Encoded::Some(Box::new(value.serialize(self)?)))
    }

    fn serialize_unit(self) -> Result<Encoded, Error> {
        Ok(Encoded::Scalar(Value::Null))
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<Encoded, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<Encoded, Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<Encoded, Error> {
        match name {
            MERGED => merged(value.serialize(self)?).ok_or_else(|| Error::custom("a merged type was copied")),
            WHOLE => Ok(match context::suspended(|| value.serialize(self))? {
                Encoded::Object(_, fields) => Encoded::Object(Shape::Atomic, fields),
                other => other,
            }),
            _ => value.serialize(self),
        }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Encoded, Error> {
        Ok(variant_of(variant, value.serialize(self)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Items, Error> {
        Ok(Items { items: vec![], variant: None })
    }

    fn serialize_tuple(self, _: usize) -> Result<Items, Error> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Items, Error> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Items, Error> {
        Ok(Items { items: vec![], variant: Some(variant) })
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Entries, Error> {
        Ok(Entries { fields: Fields::new(), key: None, variant: None, shape: Shape::Map })
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Entries, Error> {
        let shape = if ATOMIC_STRUCTS.contains(&name) { Shape::Atomic } else { Shape::Struct(name) };
        Ok(Entries { fields: Fields::new(), key: None, variant: None, shape })
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Entries, Error> {
        Ok(Entries { fields: Fields::new(), key: None, variant: Some(variant), shape: Shape::Struct(name) })
    }
}

/// Combines what [`context::send`] serialized with the merged type that it left in the context.
fn merged(sent: Encoded) -> Option<Encoded> {
    let Encoded::Sequence(mut sent) = sent else { return None };
    let (elements, Encoded::Some(index)) = (sent.pop()?, sent.pop()?) else { return None };
    let Encoded::Scalar(index) = *index else { return None };
    let index = usize::try_from(index.as_u64()?).ok()?;
    let merged = context::with(|context| context.serialized.get_mut(index)?.take())??;
    Some(match elements {
        Encoded::Object(_, fields) => Encoded::Merged(merged, fields),
        _ => Encoded::Merged(merged, Fields::new()),
    })
}

/// A sequence in progress.
struct Items {
    items: Vec<Encoded>,
    variant: Option<&'static str>,
}

macro_rules! sequences {
    ($($of:ident::$add:ident),*) => {
        $(impl ser::$of for Items {
            type Ok = Encoded;
            type Error = Error;

            fn $add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.items.push(value.serialize(Encoder)?);
                Ok(())
            }

            fn end(self) -> Result<Encoded, Error> {
                let items = Encoded::Sequence(self.items);
                Ok(match self.variant {
                    Some(variant) => variant_of(variant, items),
                    None => items,
                })
            }
        })*
    };
}

sequences!(
    SerializeSeq::serialize_element,
    SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field,
    SerializeTupleVariant::serialize_field
);

/// A map or struct in progress.
struct Entries {
    fields: Fields,
    key: Option<String>,
    variant: Option<&'static str>,
    shape: Shape,
}

impl Entries {
    fn add<T: Serialize + ?Sized>(&mut self, key: String, value: &T) -> Result<(), Error> {
        let value = value.serialize(Encoder).map_err(|error| Error::custom(format!("{key}: {error}")))?;
        self.fields.insert(key, value);
        Ok(())
    }

    fn close(self) -> Encoded {
        let object = Encoded::Object(self.shape, self.fields);
        match self.variant {
            Some(variant) => variant_of(variant, object),
            None => object,
        }
    }
}

/// Returns whether serde's derived code passes the tag of an internally or adjacently tagged enum as this type.
///
/// Such an enum serializes as a struct, and a derived struct has no field of the unsized type `str`.
fn is_tag<T: ?Sized>() -> bool {
    type_name::<T>() == "str" || type_name::<T>().ends_with("::AdjacentlyTaggedEnumVariant")
}

impl ser::SerializeMap for Entries {
    type Ok = Encoded;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        // A struct with flattened fields serializes as a map, but passes the names of its fields as `str`.
        if self.shape == Shape::Map && type_name::<T>() == "str" {
            self.shape = Shape::Struct("");
        }
        self.key = Some(match key.serialize(Plain)? {
            Value::String(text) => text,
            Value::Number(number) => number.to_string(),
            Value::Bool(is_true) => is_true.to_string(),
            _ => return Err(Error::custom("the key of a map must be a string, a number or a boolean")),
        });
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let key = self.key.take().ok_or_else(|| Error::custom("a value of a map comes after its key"))?;
        if is_tag::<T>() {
            self.shape = Shape::Atomic;
        }
        self.add(key, value)
    }

    fn end(self) -> Result<Encoded, Error> {
        Ok(self.close())
    }
}

macro_rules! structs {
    ($($of:ident),*) => {
        $(impl ser::$of for Entries {
            type Ok = Encoded;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, key: &'static str, value: &T) -> Result<(), Error> {
                if is_tag::<T>() {
                    self.shape = Shape::Atomic;
                }
                self.add(key.to_owned(), value)
            }

            fn skip_field(&mut self, key: &'static str) -> Result<(), Error> {
                self.fields.insert(key.to_owned(), Encoded::Skipped);
                Ok(())
            }

            fn end(self) -> Result<Encoded, Error> {
                Ok(self.close())
            }
        })*
    };
}

structs!(SerializeStruct, SerializeStructVariant);

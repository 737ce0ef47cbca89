//! Canonical JSON: a single byte string for each JSON value, as RFC 8785 (JCS) defines it.
//!
//! Hashes of configurations and revisions of specs cover these bytes. Two replicas with equal values thus
//! print equal hashes. Keys sort by their UTF-16 code units, and numbers have the form of ECMAScript. This
//! module never parses JSON.

use serde_json::{Map, Number, Value};
use thiserror::Error;

/// The largest integer magnitude that every JSON reader represents exactly, 2^53.
pub const INTEGER_MAX: u64 = 1 << 53;

/// Maximum nesting depth that can be encoded canonically. The schema allows far less.
pub const NESTING_MAX: usize = 256;

/// Why a JSON value cannot be encoded canonically.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CanonicalError {
    /// The value contains an integer that an IEEE 754 double cannot represent unambiguously.
    #[error("integer {0} is outside +-2^53; write it as a string")]
    IntegerOutOfRange(String),
    /// The value is nested deeper than [`NESTING_MAX`].
    #[error("nested deeper than {NESTING_MAX} levels")]
    TooDeep,
}

/// Encodes a value as RFC 8785 JSON.
///
/// Refuses integers of a magnitude above 2^53 instead of rounding them. Costs linear time in the size of the
/// value, plus a sort of each object's keys.
pub fn canonical_json(value: &Value) -> Result<Vec<u8>, CanonicalError> {
    let mut out = Vec::with_capacity(256);
    write_value(&mut out, value, 0)?;
    Ok(out)
}

/// Checks that a value has a canonical form, without encoding it.
pub(crate) fn check(value: &Value) -> Result<(), CanonicalError> {
    check_within(value, 0)
}

fn check_within(value: &Value, depth: usize) -> Result<(), CanonicalError> {
    match value {
        _ if depth > NESTING_MAX => Err(CanonicalError::TooDeep),
        Value::Null | Value::Bool(_) | Value::String(_) => Ok(()),
        Value::Number(number) => check_number(number),
        Value::Array(items) => items.iter().try_for_each(|item| check_within(item, depth + 1)),
        Value::Object(object) => object.values().try_for_each(|item| check_within(item, depth + 1)),
    }
}

/// Returns the BLAKE3 hash of the canonical form.
pub fn hash(value: &Value) -> Result<[u8; 32], CanonicalError> {
    Ok(*blake3::hash(&canonical_json(value)?).as_bytes())
}

/// Returns whether two values have equal canonical forms, as 1 and 1.0 do.
///
/// Integers are compared exactly, because two different integers can convert to one double.
pub fn same_value(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => a.as_f64() == b.as_f64(),
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same_value(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(key, a)| b.get(key).is_some_and(|b| same_value(a, b)))
        }
        _ => a == b,
    }
}

/// Encodes an object as [`canonical_json`] does, but omits the key `without`.
pub(crate) fn canonical_object_without(
    object: &Map<String, Value>,
    without: &[&str],
) -> Result<Vec<u8>, CanonicalError> {
    let mut out = Vec::with_capacity(1_024);
    write_object(&mut out, object.iter().filter(|(key, _)| !without.contains(&key.as_str())), 0)?;
    Ok(out)
}

fn write_value(out: &mut Vec<u8>, value: &Value, depth: usize) -> Result<(), CanonicalError> {
    if depth > NESTING_MAX {
        return Err(CanonicalError::TooDeep);
    }
    match value {
        Value::Null => out.extend_from_slice(b"null"),
        Value::Bool(true) => out.extend_from_slice(b"true"),
        Value::Bool(false) => out.extend_from_slice(b"false"),
        Value::Number(number) => write_number(out, number)?,
        Value::String(text) => write_string(out, text),
        Value::Array(items) => {
            out.push(b'[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                write_value(out, item, depth + 1)?;
            }
            out.push(b']');
        }
        Value::Object(object) => write_object(out, object.iter(), depth)?,
    }
    Ok(())
}

fn write_object<'a>(
    out: &mut Vec<u8>,
    entries: impl Iterator<Item = (&'a String, &'a Value)> + Clone,
    depth: usize,
) -> Result<(), CanonicalError> {
    // For ASCII keys, the order of bytes in which a map iterates is already that of UTF-16.
    let keys = entries.clone().map(|(key, _)| key);
    if keys.is_sorted_by(|key, next| key.is_ascii() && key < next) {
        return write_sorted(out, entries, depth);
    }
    let mut entries: Vec<(&String, &Value)> = entries.collect();
    entries.sort_by(|(a, _), (b, _)| a.encode_utf16().cmp(b.encode_utf16()));
    write_sorted(out, entries.into_iter(), depth)
}

fn write_sorted<'a>(
    out: &mut Vec<u8>,
    entries: impl Iterator<Item = (&'a String, &'a Value)>,
    depth: usize,
) -> Result<(), CanonicalError> {
    out.push(b'{');
    for (index, (key, value)) in entries.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_string(out, key);
        out.push(b':');
        write_value(out, value, depth + 1)?;
    }
    out.push(b'}');
    Ok(())
}

fn check_number(number: &Number) -> Result<(), CanonicalError> {
    let has_form = match (magnitude(number), number.as_f64()) {
        (Some(magnitude), _) => magnitude <= INTEGER_MAX,
        (None, float) => float.is_some_and(f64::is_finite),
    };
    has_form.then_some(()).ok_or_else(|| CanonicalError::IntegerOutOfRange(number.to_string()))
}

fn write_number(out: &mut Vec<u8>, number: &Number) -> Result<(), CanonicalError> {
    check_number(number)?;
    match (magnitude(number), number.as_f64()) {
        (None, Some(float)) => {
            out.extend_from_slice(ryu_js::Buffer::new().format_finite(float).as_bytes());
        }
        _ => serde_json::to_writer(out, number).expect("an integer is JSON, and memory takes it"),
    }
    Ok(())
}

/// Returns the magnitude of an integer, and `None` for other numbers.
fn magnitude(number: &Number) -> Option<u64> {
    number.as_u64().or_else(|| number.as_i64().map(i64::unsigned_abs))
}

fn write_string(out: &mut Vec<u8>, text: &str) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    out.push(b'"');
    let plain =
        text.bytes().position(|byte| byte < b' ' || byte == b'"' || byte == b'\\').unwrap_or(text.len());
    let (plain, rest) = text.as_bytes().split_at(plain);
    out.extend_from_slice(plain);
    for &byte in rest {
        match byte {
            b'"' => out.extend_from_slice(b"\\\""),
            b'\\' => out.extend_from_slice(b"\\\\"),
            0x08 => out.extend_from_slice(b"\\b"),
            0x09 => out.extend_from_slice(b"\\t"),
            0x0a => out.extend_from_slice(b"\\n"),
            0x0c => out.extend_from_slice(b"\\f"),
            0x0d => out.extend_from_slice(b"\\r"),
            0x00..=0x1f => {
                out.extend_from_slice(b"\\u00");
                out.push(HEX[usize::from(byte >> 4)]);
                out.push(HEX[usize::from(byte & 15)]);
            }
            _ => out.push(byte),
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use serde_json::json;

    #[test]
    fn the_example_of_rfc_8785_section_3_2_3_comes_out_byte_for_byte() {
        let input = r#"{
            "numbers": [333333333.33333329, 1E30, 4.50, 2e-3, 0.000000000000000000000000001],
            "string": "\u20ac$\u000F\u000aA'\u0042\u0022\u005c\\\"\/",
            "literals": [null, true, false]
        }"#;
        let expected = "{\"literals\":[null,true,false],\
            \"numbers\":[333333333.3333333,1e+30,4.5,0.002,1e-27],\
            \"string\":\"\u{20ac}$\\u000f\\nA'B\\\"\\\\\\\\\\\"/\"}";
        assert_eq!(text(input), expected);
    }

    #[test]
    fn keys_are_ordered_by_utf16_code_units_as_in_rfc_8785_section_3_2_3() {
        let input = r#"{"\u20ac":"Euro Sign","\r":"Carriage Return","\ufb33":"Hebrew Letter Dalet With Dagesh",
            "1":"One","\ud83d\ude00":"Emoji: Grinning Face","\u0080":"Control","\u00f6":"Latin Small Letter O With Diaeresis"}"#;
        let out = text(input);
        let order = ["Carriage Return", "One", "Control", "Latin Small", "Euro Sign", "Emoji", "Hebrew"];
        let places: Vec<usize> = order.iter().map(|word| out.find(word).unwrap()).collect();
        assert!(places.is_sorted(), "{out}");
    }

    #[test]
    fn numbers_follow_the_samples_of_rfc_8785_appendix_b() {
        let samples: [(u64, &str); 24] = [
            (0x0000_0000_0000_0000, "0"),
            (0x8000_0000_0000_0000, "0"),
            (0x0000_0000_0000_0001, "5e-324"),
            (0x8000_0000_0000_0001, "-5e-324"),
            (0x7fef_ffff_ffff_ffff, "1.7976931348623157e+308"),
            (0xffef_ffff_ffff_ffff, "-1.7976931348623157e+308"),
            (0x4340_0000_0000_0000, "9007199254740992"),
            (0xc340_0000_0000_0000, "-9007199254740992"),
            (0x4430_0000_0000_0000, "295147905179352830000"),
            (0x44b5_2d02_c7e1_4af5, "9.999999999999997e+22"),
            (0x44b5_2d02_c7e1_4af6, "1e+23"),
            (0x44b5_2d02_c7e1_4af7, "1.0000000000000001e+23"),
            (0x444b_1ae4_d6e2_ef4e, "999999999999999700000"),
            (0x444b_1ae4_d6e2_ef4f, "999999999999999900000"),
            (0x444b_1ae4_d6e2_ef50, "1e+21"),
            (0x3eb0_c6f7_a0b5_ed8c, "9.999999999999997e-7"),
            (0x3eb0_c6f7_a0b5_ed8d, "0.000001"),
            (0x41b3_de43_5555_5553, "333333333.3333332"),
            (0x41b3_de43_5555_5554, "333333333.33333325"),
            (0x41b3_de43_5555_5555, "333333333.3333333"),
            (0x41b3_de43_5555_5556, "333333333.3333334"),
            (0x41b3_de43_5555_5557, "333333333.33333343"),
            (0xbecb_f647_612f_3696, "-0.0000033333333333333333"),
            (0x4314_3ff3_c1cb_0959, "1424953923781206.2"),
        ];
        for (bits, expected) in samples {
            let value = json!(f64::from_bits(bits));
            assert_eq!(canonical_json(&value).unwrap(), expected.as_bytes(), "{bits:016x}");
        }
    }

    #[test]
    fn equal_integers_and_doubles_encode_identically() {
        assert_eq!(text("[1.0, 1, -0, 0.0, 1e2]"), "[1,1,0,0,100]");
    }

    #[test]
    fn integers_beyond_2_pow_53_are_rejected() {
        assert_eq!(text("[9007199254740992,-9007199254740992]"), "[9007199254740992,-9007199254740992]");
        for bad in ["9007199254740993", "-9007199254740993", "18446744073709551615", "-9223372036854775808"] {
            let value: Value = serde_json::from_str(bad).unwrap();
            assert_eq!(canonical_json(&value), Err(CanonicalError::IntegerOutOfRange(bad.into())));
        }
    }

    #[test]
    fn printing_and_reading_back_never_changes_a_double() {
        for bits in
            [0x41b3_de43_5555_5555_u64, 0x44b5_2d02_c7e1_4af6, 0x3fb9_9999_9999_999a, 0x0000_0000_0000_0001]
        {
            let value = json!(f64::from_bits(bits));
            let read: Value = serde_json::from_slice(&canonical_json(&value).unwrap()).unwrap();
            assert_eq!(read.as_f64().unwrap().to_bits(), bits, "{value}");
        }
    }

    #[test]
    fn nesting_beyond_the_limit_is_refused_and_does_not_overflow() {
        let mut value = Value::Null;
        for _ in 0..=NESTING_MAX {
            value = json!([value]);
        }
        assert_eq!(canonical_json(&value), Err(CanonicalError::TooDeep));
    }

    #[test]
    fn the_hash_is_blake3_of_the_canonical_bytes() {
        let a: Value = serde_json::from_str(r#"{"b":1,"a":[1.50]}"#).unwrap();
        let expected = blake3::hash(br#"{"a":[1.5],"b":1}"#);
        assert_eq!(hash(&a).unwrap(), *expected.as_bytes());
    }

    fn text(json: &str) -> String {
        String::from_utf8(canonical_json(&serde_json::from_str(json).unwrap()).unwrap()).unwrap()
    }
}

//! Interprets unquoted YAML scalars, and detects those on which parsers disagree.

use serde_json::{Number, Value};

use super::YamlStrictness;

/// The result of interpreting an unquoted YAML scalar.
#[derive(Debug, PartialEq)]
pub(super) enum ResolvedScalar {
    /// All readers agree on this value.
    Value(Value),
    /// Parsers disagree. The fields are error message fragments: how they differ, and a suggested alternative.
    Ambiguous(&'static str, &'static str),
    /// The number cannot be represented, for this reason.
    Unkept(&'static str),
}

/// Reads an unquoted scalar by the core schema of YAML 1.2.
pub(super) fn resolve(text: &str, mode: YamlStrictness) -> ResolvedScalar {
    match resolve_core(text, mode) {
        ResolvedScalar::Value(Value::Number(number)) if number.is_f64() => {
            ambiguous_float(text, &number).unwrap_or(ResolvedScalar::Value(Value::Number(number)))
        }
        ResolvedScalar::Unkept(_) if is_like_hash(text) => HASH,
        plain => plain,
    }
}

/// Interprets an unquoted scalar in machine-generated output, where anything that looks like a number is one.
pub(super) fn resolve_as_printed(text: &str) -> ResolvedScalar {
    resolve_core(text, YamlStrictness::Strict)
}

/// Returns an ambiguity if a float might really be a version or a short hash, or would lose digits.
fn ambiguous_float(text: &str, number: &Number) -> Option<ResolvedScalar> {
    let mantissa = |text: &str| text.split(['e', 'E']).next().unwrap_or_default().to_owned();
    let digits = |text: &str| mantissa(text).replace(['+', '-', '.'], "").trim_matches('0').to_owned();
    let written = mantissa(text);
    let has_last_zero =
        written.split_once('.').is_some_and(|(_, fraction)| fraction.len() > 1 && fraction.ends_with('0'));
    // An `f64` preserves 15 significant digits, and programs print up to 17.
    let is_rounded =
        digits(text).len() > 17 || (digits(text).is_empty() != digits(&number.to_string()).is_empty());
    if is_like_hash(text) {
        Some(HASH)
    } else if has_last_zero {
        Some(ResolvedScalar::Ambiguous(
            "as a number, which drops its last zero",
            ", or the number without that zero",
        ))
    } else {
        is_rounded.then_some(ResolvedScalar::Ambiguous("as a number, which drops its last digits", ""))
    }
}

/// Returns whether a text is digits around one `e`, as some short hashes are.
fn is_like_hash(text: &str) -> bool {
    text.split_once(['e', 'E']).is_some_and(|(before, after)| {
        is_all(before, u8::is_ascii_digit) && is_all(after, u8::is_ascii_digit)
    })
}

fn resolve_core(text: &str, mode: YamlStrictness) -> ResolvedScalar {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return ResolvedScalar::Value(Value::Null),
        "true" | "True" | "TRUE" => return ResolvedScalar::Value(Value::Bool(true)),
        "false" | "False" | "FALSE" => return ResolvedScalar::Value(Value::Bool(false)),
        _ => {}
    }
    if mode == YamlStrictness::Lenient {
        return ResolvedScalar::Value(match text.parse::<i64>() {
            Ok(number) if number.to_string() == text => Value::from(number),
            _ => Value::from(text),
        });
    }
    if let Some((readings, other)) = ambiguous(text) {
        return ResolvedScalar::Ambiguous(readings, other);
    }
    number(text).unwrap_or_else(|| ResolvedScalar::Value(Value::from(text)))
}

/// Reads an unquoted scalar as kubectl does, which turns YAML 1.1 into JSON.
pub(super) fn resolve_as_kubectl(text: &str) -> ResolvedScalar {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => {
            return ResolvedScalar::Value(Value::Bool(true));
        }
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => {
            return ResolvedScalar::Value(Value::Bool(false));
        }
        _ if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) => {
            return resolve(text, YamlStrictness::Lenient);
        }
        _ => {}
    }
    let bare = text.replace('_', "").to_ascii_lowercase();
    let digits = bare.strip_prefix(['+', '-']).unwrap_or(&bare);
    let prefixed =
        [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8), ("", 10)].into_iter().find_map(|(prefix, radix)| {
            let digits = digits.strip_prefix(prefix).filter(|digits| !digits.starts_with(['+', '-']))?;
            let magnitude = i128::from_str_radix(digits, radix).ok()?;
            Number::from_i128(if bare.starts_with('-') { -magnitude } else { magnitude })
        });
    // JSON writes a whole number without a fraction, so `1.0` fits a field of integers.
    let float = || match bare.parse::<f64>().ok().filter(|_| is_float(digits))? {
        whole if whole.fract() == 0.0 && whole.abs() < 1e18 => Some(Number::from(whole as i64)),
        other => Number::from_f64(other),
    };
    ResolvedScalar::Value(prefixed.or_else(float).map_or_else(|| Value::from(text), Value::Number))
}

/// Returns whether any YAML 1.1 or 1.2 parser might read an unquoted `text` as something other than a string.
pub(super) fn misreadable(text: &str) -> bool {
    let numeric_start = text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c));
    numeric_start || !matches!(resolve(text, YamlStrictness::Strict), ResolvedScalar::Value(Value::String(_)))
}

fn ambiguous(text: &str) -> Option<(&'static str, &'static str)> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "on" | "y" => {
            return Some(("as true by YAML 1.1 and as text by YAML 1.2", ", true for the boolean"));
        }
        "no" | "off" | "n" => {
            return Some(("as false by YAML 1.1 and as text by YAML 1.2", ", false for the boolean"));
        }
        _ => {}
    }
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let octal = digits.strip_prefix('0').is_some_and(|rest| {
        let rest = rest.strip_prefix(['o', 'O']).unwrap_or(rest);
        !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_')
    });
    if octal {
        return Some(("as octal by some and as decimal or text by other readers", OR_DECIMAL));
    }
    let binary = digits
        .strip_prefix("0b")
        .is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|b| b"01_".contains(&b)));
    let grouped = digits.contains('_')
        && digits.starts_with(|c: char| c.is_ascii_digit())
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit() || b"_.xX+-".contains(&byte));
    (binary || grouped).then_some(("as a number by YAML 1.1 and as text by YAML 1.2", OR_DECIMAL))
}

fn number(text: &str) -> Option<ResolvedScalar> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if let Some(hex) = digits.strip_prefix("0x").filter(|hex| is_all(hex, u8::is_ascii_hexdigit)) {
        // A sign before 0x is text in YAML 1.2 and a number in 1.1. Authors hardly ever mean the text.
        if digits.len() != text.len() {
            return Some(ResolvedScalar::Ambiguous(
                "as a number by YAML 1.1 and as text by YAML 1.2",
                OR_DECIMAL,
            ));
        }
        return Some(match u64::from_str_radix(hex, 16) {
            Ok(number) => ResolvedScalar::Value(Value::from(number)),
            Err(_) => ResolvedScalar::Unkept(OUTSIDE),
        });
    }
    if is_all(digits, u8::is_ascii_digit) {
        return Some(match (text.parse::<i64>(), text.parse::<u64>()) {
            (Ok(number), _) => ResolvedScalar::Value(Value::from(number)),
            (_, Ok(number)) => ResolvedScalar::Value(Value::from(number)),
            _ => ResolvedScalar::Unkept(OUTSIDE),
        });
    }
    if matches!(digits.to_ascii_lowercase().as_str(), ".inf" | ".nan") {
        return Some(ResolvedScalar::Unkept("cannot be represented in JSON"));
    }
    if !is_float(digits) {
        return None;
    }
    Some(match text.parse::<f64>().ok().and_then(Number::from_f64) {
        Some(number) => ResolvedScalar::Value(Value::Number(number)),
        None => ResolvedScalar::Unkept("is too large for a floating-point number"),
    })
}

/// Returns whether the text matches `\.[0-9]+ | [0-9]+(\.[0-9]*)?`, then an optional exponent. The sign is
/// already removed.
fn is_float(digits: &str) -> bool {
    let (mantissa, exponent) = match digits.find(['e', 'E']) {
        Some(at) => (&digits[..at], Some(&digits[at + 1..])),
        None => (digits, None),
    };
    let exponent_ok =
        exponent.is_none_or(|text| is_all(text.strip_prefix(['+', '-']).unwrap_or(text), u8::is_ascii_digit));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let only_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    exponent_ok && only_digits(whole) && only_digits(fraction) && (!whole.is_empty() || !fraction.is_empty())
}

fn is_all(text: &str, test: fn(&u8) -> bool) -> bool {
    !text.is_empty() && text.bytes().all(|byte| test(&byte))
}

const HASH: ResolvedScalar = ResolvedScalar::Ambiguous(
    "as a number by YAML 1.2 and as text by YAML 1.1",
    ", or a number with a signed exponent, as in 1.5e+3",
);
const OUTSIDE: &str = "is outside of 64 bits";
const OR_DECIMAL: &str = ", or a decimal number without leading zeros or underscores";

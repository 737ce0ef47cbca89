//! Unquoted scalars as Ruby's Psych 4 reads them, and so Puppet.
//!
//! Psych follows YAML 1.1, with these differences: letter case never matters in words, commas may group digits, and
//! `12:30` means hours and minutes.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::{Number, Value};

/// Prefix of the placeholder string for a scalar that JSON cannot represent. A description of the scalar follows it.
pub(crate) const UNREPRESENTABLE: &str = "\0unkept ";

/// Interprets an unquoted scalar as Psych does.
pub(super) fn resolve(text: &str) -> Value {
    let is_any = |words: &[&str]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    let unkept = |what: &str| Value::from(format!("{UNREPRESENTABLE}{what}"));
    match text {
        _ if is_any(&["", "~", "null"]) => Value::Null,
        _ if is_any(&["yes", "true", "on"]) => Value::Bool(true),
        _ if is_any(&["no", "false", "off"]) => Value::Bool(false),
        _ if is_any(&[".inf", "+.inf", "-.inf", ".nan"]) => unkept("a number that JSON cannot represent"),
        _ if text.len() > 1 && text.starts_with(':') => {
            unkept("an unquoted string that starts with a colon, which Puppet refuses")
        }
        _ if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) => Value::from(text),
        _ if DATE.is_match(text) => unkept("an unquoted date, which Puppet refuses"),
        _ => match number(text) {
            Some(Some(number)) => Value::Number(number),
            Some(None) => unkept("a number beyond 64 bits"),
            None => Value::from(text),
        },
    }
}

/// Interprets an unquoted mapping key and converts it to a JSON key. Puppet converts a symbol to its name.
pub(super) fn key(text: &str) -> String {
    match resolve(text) {
        Value::String(_) => text.strip_prefix(':').filter(|name| !name.is_empty()).unwrap_or(text).to_owned(),
        Value::Null | Value::Bool(_) => {
            format!("{UNREPRESENTABLE}the unquoted key {text}, which Puppet refuses")
        }
        other => other.to_string(),
    }
}

/// Parses a Psych number. Returns `None` if `text` is not a number, and `Some(None)` if it is too large.
fn number(text: &str) -> Option<Option<Number>> {
    let bare = text.replace([',', '_'], "");
    if CLOCK.is_match(text) {
        let parts = bare.split(':').zip([3_600.0, 60.0, 1.0]);
        let seconds: f64 = parts.map(|(part, unit)| part.parse().unwrap_or(0.0) * unit).sum();
        return Some(if text.contains('.') {
            Number::from_f64(seconds)
        } else {
            Some(Number::from(seconds as i64))
        });
    }
    if FLOAT.is_match(text) {
        return bare.parse().ok().map(Number::from_f64);
    }
    if !INTEGER.is_match(text) {
        return None;
    }
    let digits = bare.trim_start_matches(['+', '-']);
    let prefixed = [("0x", 16), ("0b", 2)]
        .into_iter()
        .find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, radix)));
    let (digits, radix) = prefixed.unwrap_or((digits, if digits.starts_with('0') { 8 } else { 10 }));
    let magnitude = i128::from_str_radix(digits, radix).ok();
    Some(
        magnitude.and_then(|magnitude| {
            Number::from_i128(if bare.starts_with('-') { -magnitude } else { magnitude })
        }),
    )
}

fn whole(pattern: &str) -> Regex {
    Regex::new(&format!("^(?:{pattern})$")).expect("the patterns below are valid")
}

static DATE: LazyLock<Regex> = LazyLock::new(|| {
    whole("[0-9]{4}-(1[0-2]|0?[0-9])-([12][0-9]|3[01]|0?[0-9])([Tt ]+[0-9]{1,2}(:[0-9]{2}){2}[-+0-9:.Z ]*)?")
});
static CLOCK: LazyLock<Regex> = LazyLock::new(|| whole(r"[-+]?[0-9][0-9_]*(:[0-5]?[0-9]){1,2}(\.[0-9_]*)?"));
static FLOAT: LazyLock<Regex> = LazyLock::new(|| whole(r"[-+]?([0-9][0-9_,]*)?\.[0-9]*([eE][-+][0-9]+)?"));
static INTEGER: LazyLock<Regex> =
    LazyLock::new(|| whole("[-+]?(0b[01_,]+|0x[0-9a-fA-F_,]+|0[0-7_,]*|[1-9]([_,]?[0-9])*)"));

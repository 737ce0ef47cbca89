//! Declarative shapes of resources, and the check of a value against a shape.
//!
//! Shapes are static tables. Validation, `explain` and the OpenAPI documents all use them. The check does not
//! stop at the first error and reports at most `ERRORS_MAX`. It descends only as far as the tables do. The
//! module `values` checks free-form trees.

use serde_json::{Map, Value};

use super::errors::{Errors, FieldPath};
use super::names::{check_label_key, check_label_value, type_with_article, with_article};
use super::selector::Selector;
use super::values::check_tree;
use crate::resolve::path::ValuePath;

#[doc(hidden)]
pub use crate::compat::schema_shape::*;

/// The valid values of a field.
#[derive(Debug, Clone, Copy)]
pub enum FieldShape {
    /// A string.
    Text,
    /// A string from a fixed list (an enum).
    Word(&'static [&'static str]),
    /// A string that a function accepts.
    Checked(fn(&str) -> Result<(), String>),
    /// A boolean.
    Boolean,
    /// An integer within bounds, both included.
    Integer(i64, i64),
    /// Any number.
    Number,
    /// Any scalar: a string, a number or a boolean.
    Scalar,
    /// Any value that a function accepts.
    Value(fn(&Value) -> Result<(), String>),
    /// A list of one shape.
    List(&'static FieldShape),
    /// A map with free keys.
    Map(&'static FieldShape),
    /// A map of label keys to label values.
    Labels,
    /// A map with only the listed fields.
    Fields(&'static [Field]),
    /// A selector.
    Selector,
    /// A list of paths in dotted form.
    Paths,
    /// A map from dotted paths to non-empty strings.
    PathMap,
    /// A configuration tree. It allows the markers `$delete`, `$null` and `$replace`, but no nulls.
    Tree,
    /// Any value. The check tolerates whatever another writer stored.
    Open,
}

/// One field of a resource.
#[derive(Debug, Clone, Copy)]
pub struct Field {
    /// Name of the field.
    pub name: &'static str,
    /// Valid values of the field.
    pub shape: FieldShape,
    /// Whether the field is required.
    pub required: bool,
    /// A sentence that describes the field.
    pub doc: &'static str,
}

/// Returns an optional field.
pub(super) const fn field(name: &'static str, shape: FieldShape, doc: &'static str) -> Field {
    Field { name, shape, required: false, doc }
}

/// Returns a required field.
pub(super) const fn required(name: &'static str, shape: FieldShape, doc: &'static str) -> Field {
    Field { name, shape, required: true, doc }
}

/// Checks a value against a shape. `at` is the dotted path of the value.
pub(super) fn check(value: &Value, shape: &FieldShape, at: FieldPath<'_>, errors: &mut Errors) {
    match shape {
        FieldShape::Text => expect_text(value, at, errors, |_| Ok(())),
        FieldShape::Word(words) => expect_text(value, at, errors, |text| check_word(text, words)),
        FieldShape::Checked(rule) => expect_text(value, at, errors, rule),
        FieldShape::Boolean => expect(value.is_boolean(), "boolean", value, at, errors),
        FieldShape::Integer(min, max) => check_integer(value, *min, *max, at, errors),
        FieldShape::Number => expect(value.is_number(), "number", value, at, errors),
        FieldShape::Scalar => {
            let scalar = matches!(value, Value::Bool(_) | Value::Number(_) | Value::String(_));
            expect(scalar, "string, number or boolean", value, at, errors);
        }
        FieldShape::Value(rule) => {
            if let Err(reason) = rule(value) {
                errors.push(at, reason);
            }
        }
        FieldShape::List(item) => match value {
            Value::Array(items) => {
                for (index, element) in items.iter().enumerate() {
                    check(element, item, FieldPath::Index(&at, index), errors);
                }
            }
            _ => expect(false, "list", value, at, errors),
        },
        FieldShape::Map(item) => each_entry(value, at, errors, |key, element, errors| {
            check(element, item, FieldPath::Key(&at, key), errors);
        }),
        FieldShape::Labels => each_entry(value, at, errors, |key, element, errors| {
            check_label(key, element, FieldPath::Key(&at, key), errors);
        }),
        FieldShape::Fields(fields) => match value {
            Value::Object(map) => check_fields(map, fields, at, errors),
            _ => expect(false, "map", value, at, errors),
        },
        FieldShape::Selector => check_selector(value, at, errors),
        FieldShape::Paths => match value {
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    expect_text(item, FieldPath::Index(&at, index), errors, check_path);
                }
            }
            _ => expect(false, "list", value, at, errors),
        },
        FieldShape::PathMap => each_entry(value, at, errors, |key, element, errors| {
            let at = FieldPath::Key(&at, key);
            if let Err(reason) = check_path(key) {
                errors.push(at, reason);
            }
            expect_text(element, at, errors, |text| {
                if text.is_empty() { Err("must not be empty".into()) } else { Ok(()) }
            });
        }),
        FieldShape::Tree => check_tree(value, at, errors),
        FieldShape::Open => {}
    }
}

/// Returns the hint "; did you mean …?" if a known name is similar, and an empty string otherwise.
pub(super) fn did_you_mean<'a>(found: &str, known: impl Iterator<Item = &'a str>) -> String {
    let limit = (found.chars().count() / 3).clamp(1, 3);
    known
        .map(|name| (edit_distance(&found.to_lowercase(), &name.to_lowercase()), name))
        .filter(|(distance, _)| *distance <= limit)
        .min()
        .map_or(String::new(), |(_, name)| format!("; did you mean {name}?"))
}

fn check_fields(map: &Map<String, Value>, fields: &[Field], at: FieldPath<'_>, errors: &mut Errors) {
    for (key, value) in map {
        match fields.iter().find(|field| field.name == key) {
            Some(field) => check(value, &field.shape, FieldPath::Key(&at, key), errors),
            None => {
                let hint = did_you_mean(key, fields.iter().map(|field| field.name));
                errors.push(FieldPath::Key(&at, key), format!("unknown field{hint}"));
            }
        }
    }
    for field in fields.iter().filter(|field| field.required && !map.contains_key(field.name)) {
        errors.push(FieldPath::Key(&at, field.name), "is required");
    }
}

fn check_label(key: &str, value: &Value, at: FieldPath<'_>, errors: &mut Errors) {
    if let Err(reason) = check_label_key(key) {
        errors.push(at, reason);
    }
    match value {
        Value::String(text) => {
            if let Err(reason) = check_label_value(text) {
                errors.push(at, reason);
            }
        }
        Value::Bool(_) | Value::Number(_) => errors.push(
            at,
            format!(
                "expected a string, found {}; label values are strings: {}",
                type_with_article(value),
                quoting(value, ",")
            ),
        ),
        _ => expect(false, "string", value, at, errors),
    }
}

const SELECTOR_TERM: &[Field] = &[
    field("key", FieldShape::Checked(check_label_key), ""),
    field("operator", FieldShape::Word(&super::selector::Operator::NAMES), ""),
    field("values", FieldShape::List(&FieldShape::Text), ""),
];

/// The fields of a selector.
pub(super) const SELECTOR_FIELDS: &[Field] = &[
    field("matchAll", FieldShape::Boolean, ""),
    field("matchLabels", FieldShape::Labels, ""),
    field("matchExpressions", FieldShape::List(&FieldShape::Fields(SELECTOR_TERM)), ""),
    field("claims", FieldShape::List(&FieldShape::Fields(SELECTOR_TERM)), ""),
];

fn check_selector(value: &Value, at: FieldPath<'_>, errors: &mut Errors) {
    let before = errors.0.len();
    check(value, &FieldShape::Fields(SELECTOR_FIELDS), at, errors);
    if errors.0.len() == before
        && let Err(error) = Selector::read(value, "")
    {
        errors.push(String::from(at) + &error.field, error.message);
    }
}

fn check_integer(value: &Value, min: i64, max: i64, at: FieldPath<'_>, errors: &mut Errors) {
    match value.as_i64() {
        Some(n) if (min..=max).contains(&n) => {}
        Some(n) => errors.push(at, format!("{n} is outside {min} to {max}")),
        None => expect(false, "integer", value, at, errors),
    }
}

fn check_word(text: &str, words: &[&str]) -> Result<(), String> {
    if words.contains(&text) {
        return Ok(());
    }
    let hint = did_you_mean(text, words.iter().copied());
    Err(format!("{text:?} is not one of {}{hint}", words.join(", ")))
}

pub(super) fn check_path(text: &str) -> Result<(), String> {
    ValuePath::parse(text).map(|_| ()).map_err(|error| format!("{text:?} is not a path: {error}"))
}

fn expect(holds: bool, expected: &str, found: &Value, at: FieldPath<'_>, errors: &mut Errors) {
    if !holds {
        errors.push(at, format!("expected {}, found {}", with_article(expected), type_with_article(found)));
    }
}

fn expect_text(
    value: &Value,
    at: FieldPath<'_>,
    errors: &mut Errors,
    rule: impl FnOnce(&str) -> Result<(), String>,
) {
    match value {
        Value::String(text) => {
            if let Err(reason) = rule(text) {
                errors.push(at, reason);
            }
        }
        Value::Bool(_) | Value::Number(_) => {
            let found = type_with_article(value);
            errors.push(at, format!("expected a string, found {found}; {}", quoting(value, ":")));
        }
        _ => expect(false, "string", value, at, errors),
    }
}

/// Returns a hint to quote a value. It never shows a number, because `1.10` arrives as 1.1 and `0x1f` as 31.
fn quoting(value: &Value, separator: &str) -> String {
    match value {
        Value::Bool(value) => format!("quote it{separator} \"{value}\""),
        _ => "quote it, with all its digits".to_owned(),
    }
}

fn each_entry(
    value: &Value,
    at: FieldPath<'_>,
    errors: &mut Errors,
    mut visit: impl FnMut(&str, &Value, &mut Errors),
) {
    match value {
        Value::Object(map) => map.iter().for_each(|(key, element)| visit(key, element, errors)),
        _ => expect(false, "map", value, at, errors),
    }
}

/// Returns the Levenshtein distance of two words. It compares only their beginnings, because names are short.
pub fn edit_distance(a: &str, b: &str) -> usize {
    const COMPARED_MAX: usize = 48;
    let a: Vec<char> = a.chars().take(COMPARED_MAX).collect();
    let b: Vec<char> = b.chars().take(COMPARED_MAX).collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, ca) in a.iter().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, cb) in b.iter().enumerate() {
            let substituted = diagonal + usize::from(ca != cb);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(row[j] + 1).min(row[j + 1] + 1);
        }
    }
    row[b.len()]
}

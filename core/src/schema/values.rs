//! Checks free-form configuration trees: nulls, markers, numbers and limits.
//!
//! Clients may send trees of any depth. The check of the depth therefore stops at the limit, and comes first.

use serde_json::{Map, Value};

use super::errors::{Errors, FieldPath};
use super::names::type_with_article;
use crate::json::canonical::INTEGER_MAX;

/// Maximum size of a live document, in bytes of compact JSON.
pub const DOCUMENT_BYTES_MAX: usize = 256 * 1024;

/// Maximum size of a single value (a scalar or a list), in bytes of compact JSON.
pub const VALUE_BYTES_MAX: usize = 32 * 1024;

/// Maximum nesting depth below the root of a resource.
pub const DEPTH_MAX: usize = 32;

/// The marker that removes a key or an element of a keyed list.
pub const DELETE: &str = "$delete";
/// The marker for a literal null.
pub const NULL: &str = "$null";
/// The marker that replaces all values of lower layers.
pub const REPLACE: &str = "$replace";

/// The position of a value in its parent. It determines which markers are valid.
#[derive(Clone, Copy, PartialEq)]
enum ValueContext {
    /// The root, or the value of a key.
    Value,
    /// An element of a list.
    Element,
}

/// Returns whether a value is nested deeper than `limit`. Recurses at most `limit` levels.
pub(super) fn depth_exceeds(value: &Value, limit: usize) -> bool {
    let exceeds = |item| limit == 0 || depth_exceeds(item, limit - 1);
    match value {
        Value::Array(items) => items.iter().any(exceeds),
        Value::Object(map) => map.values().any(exceeds),
        _ => false,
    }
}

/// Returns the size of the compact JSON in bytes. The caller must have checked the nesting.
pub(super) fn json_bytes(value: &Value) -> usize {
    struct ByteCounter(usize);
    impl std::io::Write for ByteCounter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut count = ByteCounter(0);
    match serde_json::to_writer(&mut count, value) {
        Ok(()) => count.0,
        Err(_) => usize::MAX,
    }
}

/// Checks a configuration tree. The caller must have checked the nesting.
pub(super) fn check_tree(tree: &Value, at: FieldPath<'_>, errors: &mut Errors) {
    let Value::Object(root) = tree else {
        errors.push(at, format!("expected a map, found {}", type_with_article(tree)));
        return;
    };
    for marker in [DELETE, NULL, REPLACE].into_iter().filter(|marker| root.contains_key(*marker)) {
        errors.push(
            FieldPath::Key(&at, marker),
            "markers must be nested under a key, not at the root of the tree",
        );
    }
    check_entries(root, at, errors);
}

/// Checks the values of a map.
fn check_entries(map: &Map<String, Value>, at: FieldPath<'_>, errors: &mut Errors) {
    for (key, value) in map {
        check_value(value, ValueContext::Value, FieldPath::Key(&at, key), errors);
    }
}

fn check_value(value: &Value, context: ValueContext, at: FieldPath<'_>, errors: &mut Errors) {
    match value {
        Value::Null => errors.push(
            at,
            "null is refused, because patches give it another meaning: \
             write {$delete: true} to remove the key, {$null: true} for a literal null",
        ),
        Value::Number(number) => {
            let magnitude = number.as_u64().or_else(|| number.as_i64().map(i64::unsigned_abs));
            if magnitude.is_some_and(|magnitude| magnitude > INTEGER_MAX) {
                errors.push(at, format!("integer {number} is outside +-2^53; write it as a string"));
            }
        }
        Value::String(text) if text.len() > VALUE_BYTES_MAX => {
            errors.push(at, format!("{} bytes; the limit of a value is {VALUE_BYTES_MAX}", text.len()));
        }
        Value::String(text) if has_private_key(text) => errors.push(
            at,
            "looks like a private key, and every node of the namespace would hold it for good: write a \
             reference such as {secretRef: {name: NAME, key: KEY}}, and keep the key in a secret store",
        ),
        Value::Array(items) => {
            let bytes = json_bytes(value);
            if bytes > VALUE_BYTES_MAX {
                errors.push(at, format!("{bytes} bytes; the limit of a value is {VALUE_BYTES_MAX}"));
            }
            for (index, item) in items.iter().enumerate() {
                check_value(item, ValueContext::Element, FieldPath::Index(&at, index), errors);
            }
        }
        Value::Object(map) => {
            if let Err(reason) = check_markers(value, context) {
                errors.push(at, reason);
            }
            check_entries(map, at, errors);
        }
        Value::Bool(_) | Value::String(_) => {}
    }
}

/// Returns whether a string contains a PEM private key of any type. Certificates and public keys are allowed.
fn has_private_key(text: &str) -> bool {
    if text.len() < "-----BEGIN PRIVATE KEY-----".len() {
        return false;
    }
    let mut headers = text.split("-----BEGIN ").skip(1).filter_map(|rest| rest.split_once("-----"));
    headers.any(|(label, _)| label.ends_with("PRIVATE KEY") || label.ends_with("PRIVATE KEY BLOCK"))
}

/// Checks that each marker is alone in its map and has the value `true`.
fn check_markers(value: &Value, context: ValueContext) -> Result<(), String> {
    let Value::Object(map) = value else { return Ok(()) };
    let markers = [DELETE, NULL, REPLACE].into_iter().filter(|marker| map.contains_key(*marker));
    for marker in markers {
        let is_element_delete = context == ValueContext::Element && marker == DELETE && map.len() > 1;
        if map.len() > 1 && !is_element_delete {
            return Err(format!("{marker} must be the only key in its map"));
        }
        if context == ValueContext::Element && marker == DELETE && map.len() == 1 {
            return Err("an element is deleted by its key: {<key>: …, $delete: true}".into());
        }
        if context == ValueContext::Element && marker == REPLACE {
            return Err("$replace must be nested under a key, not used as a list element".into());
        }
        if marker != REPLACE && map.get(marker) != Some(&Value::Bool(true)) {
            return Err(format!("{marker} accepts only the value true"));
        }
    }
    Ok(())
}

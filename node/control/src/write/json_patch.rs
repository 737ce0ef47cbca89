//! JSON Patch (RFC 6902) with resource limits. Merge patches are applied by the replica itself.
//!
//! The functions are pure. The code that writes the result decides which parts of a resource a client may change.
//!
//! The `json-patch` crate is not used because it has no limits: it clones copied values of any size and nests moved
//! values to any depth. It also does not say why a path is invalid, which clients need.

use driftless_core::json::canonical::same_value;
use driftless_core::json::pointer::unescape;
use serde_json::Value;

/// Maximum number of operations in one JSON Patch.
pub(crate) const OPERATIONS_MAX: usize = 4_096;
/// Maximum number of JSON nodes that one JSON Patch may copy and move. Otherwise "copy" could double a
/// document with each operation.
const COPIED_NODES_MAX: usize = 100_000;
/// Maximum nesting that a JSON Patch may build. Otherwise "move" could nest values so deeply that walking
/// them exhausts the stack.
const NESTING_MAX: usize = 128;

/// Reason why a patch was not applied. The resource is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PatchError {
    /// The document is not a valid JSON Patch.
    #[error("not a JSON patch: {0}")]
    Malformed(String),
    /// An operation cannot be applied to the resource.
    #[error("operation {index} ({operation} {path}): {why}")]
    Operation {
        /// Index of the operation, from 0.
        index: usize,
        /// Name of the operation.
        operation: String,
        /// Path of the operation.
        path: String,
        /// Description of the problem.
        why: &'static str,
    },
    /// A `test` operation failed.
    #[error("operation {index}: the value at {path} is not the one tested for")]
    Test {
        /// Index of the operation, from 0.
        index: usize,
        /// Path of the operation.
        path: String,
    },
}

/// Applies a JSON Patch. If any operation fails, the result is an error.
pub(crate) fn apply(resource: &Value, patch: &Value) -> Result<Value, PatchError> {
    let operations =
        patch.as_array().ok_or_else(|| PatchError::Malformed("expected a list of operations".into()))?;
    if operations.len() > OPERATIONS_MAX {
        return Err(PatchError::Malformed(format!("more than {OPERATIONS_MAX} operations")));
    }
    let mut result = resource.clone();
    let mut copied = 0;
    for (index, operation) in operations.iter().enumerate() {
        let text = |field: &str| operation.get(field).and_then(Value::as_str);
        let (Some(name), Some(path)) = (text("op"), text("path")) else {
            return Err(PatchError::Malformed(format!("operation {index} has no op or no path")));
        };
        step(&mut result, operation, name, path, &mut copied).map_err(|fault| match fault {
            PatchStepError::Test => PatchError::Test { index, path: path.to_owned() },
            PatchStepError::Why(why) => PatchError::Operation {
                index,
                operation: name.chars().take(20).collect(),
                path: path.chars().take(200).collect(),
                why,
            },
        })?;
    }
    Ok(result)
}

enum PatchStepError {
    Why(&'static str),
    Test,
}

fn step(
    result: &mut Value,
    operation: &Value,
    name: &str,
    path: &str,
    copied: &mut usize,
) -> Result<(), PatchStepError> {
    let value = || operation.get("value").cloned().ok_or(PatchStepError::Why("has no value"));
    let from = || operation.get("from").and_then(Value::as_str).ok_or(PatchStepError::Why("has no from"));
    match name {
        "add" => add(result, path, value()?, &mut 0),
        "remove" => remove(result, path).map(drop),
        "replace" => {
            let target =
                result.pointer_mut(path).ok_or(PatchStepError::Why("the value to replace does not exist"))?;
            *target = value()?;
            Ok(())
        }
        "test" if is_equal(result.pointer(path), operation.get("value")) => Ok(()),
        "test" => Err(PatchStepError::Test),
        "move" => {
            let from = from()?;
            if path.strip_prefix(from).is_some_and(|rest| rest.starts_with('/')) {
                return Err(PatchStepError::Why("a value cannot move into itself"));
            }
            let moved = remove(result, from)?;
            add(result, path, moved, copied)
        }
        "copy" => {
            let source =
                result.pointer(from()?).ok_or(PatchStepError::Why("the value to copy does not exist"))?;
            // The size is checked before the value is cloned.
            *copied += measure(source).nodes;
            spend(*copied)?;
            let source = source.clone();
            add(result, path, source, &mut 0)
        }
        _ => Err(PatchStepError::Why("no such operation")),
    }
}

/// Returns whether a value is the one tested for. An absent value and null are equal, as in Kubernetes.
fn is_equal(found: Option<&Value>, wanted: Option<&Value>) -> bool {
    same_value(found.unwrap_or(&Value::Null), wanted.unwrap_or(&Value::Null))
}

struct JsonSize {
    nodes: usize,
    depth: usize,
}

fn measure(value: &Value) -> JsonSize {
    let mut total = JsonSize { nodes: 1, depth: 0 };
    let mut take = |child: &Value| {
        let child = measure(child);
        total.nodes += child.nodes;
        total.depth = total.depth.max(child.depth + 1);
    };
    match value {
        Value::Object(fields) => fields.values().for_each(&mut take),
        Value::Array(items) => items.iter().for_each(&mut take),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    total
}

fn spend(copied: usize) -> Result<(), PatchStepError> {
    if copied > COPIED_NODES_MAX {
        return Err(PatchStepError::Why("copies or moves more than 100000 values"));
    }
    Ok(())
}

fn add(root: &mut Value, path: &str, value: Value, copied: &mut usize) -> Result<(), PatchStepError> {
    let measured = measure(&value);
    *copied += measured.nodes;
    spend(*copied)?;
    if path.matches('/').count() + measured.depth > NESTING_MAX {
        return Err(PatchStepError::Why("nests more than 128 levels"));
    }
    if path.is_empty() {
        *root = value;
        return Ok(());
    }
    let (parent, last) = parent_of(root, path)?;
    match parent {
        Value::Object(fields) => {
            fields.insert(last, value);
            Ok(())
        }
        Value::Array(items) if last == "-" => {
            items.push(value);
            Ok(())
        }
        Value::Array(items) => {
            let index = index(&last)
                .filter(|index| *index <= items.len())
                .ok_or(PatchStepError::Why("no such index"))?;
            items.insert(index, value);
            Ok(())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            Err(PatchStepError::Why("its parent is neither a map nor a list"))
        }
    }
}

fn remove(root: &mut Value, path: &str) -> Result<Value, PatchStepError> {
    const NOTHING: PatchStepError = PatchStepError::Why("the value to remove does not exist");
    if path.is_empty() {
        return Err(PatchStepError::Why("the resource itself cannot be removed"));
    }
    let (parent, last) = parent_of(root, path)?;
    match parent {
        Value::Object(fields) => fields.remove(&last).ok_or(NOTHING),
        Value::Array(items) => match index(&last).filter(|index| *index < items.len()) {
            Some(index) => Ok(items.remove(index)),
            None => Err(NOTHING),
        },
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Err(NOTHING),
    }
}

fn parent_of<'a>(root: &'a mut Value, path: &str) -> Result<(&'a mut Value, String), PatchStepError> {
    let (parent, last) = path.rsplit_once('/').ok_or(PatchStepError::Why("a path begins with a slash"))?;
    let parent = root.pointer_mut(parent).ok_or(PatchStepError::Why("its parent does not exist"))?;
    Ok((parent, unescape(last).into_owned()))
}

/// Parses a list index without sign or leading zeros.
fn index(text: &str) -> Option<usize> {
    let plain = text == "0" || (!text.starts_with(['0', '+']) && !text.is_empty());
    plain.then(|| text.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn json_patch_matches_rfc_examples() {
        for (target, patch, expected) in [
            (
                json!({"foo":"bar"}),
                json!([{"op":"add","path":"/baz","value":"qux"}]),
                json!({"baz":"qux","foo":"bar"}),
            ),
            (
                json!({"foo":["bar","baz"]}),
                json!([{"op":"add","path":"/foo/1","value":"qux"}]),
                json!({"foo":["bar","qux","baz"]}),
            ),
            (json!({"baz":"qux","foo":"bar"}), json!([{"op":"remove","path":"/baz"}]), json!({"foo":"bar"})),
            (
                json!({"foo":["bar","qux","baz"]}),
                json!([{"op":"remove","path":"/foo/1"}]),
                json!({"foo":["bar","baz"]}),
            ),
            (
                json!({"a":{"b":1},"c":{}}),
                json!([{"op":"move","from":"/a/b","path":"/c/d"}]),
                json!({"a":{},"c":{"d":1}}),
            ),
            (
                json!({"foo":["all","grass","cows","eat"]}),
                json!([{"op":"move","from":"/foo/1","path":"/foo/3"}]),
                json!({"foo":["all","cows","eat","grass"]}),
            ),
            (json!({"/":9,"~1":10}), json!([{"op":"test","path":"/~01","value":10}]), json!({"/":9,"~1":10})),
            (
                json!({"foo":["bar"]}),
                json!([{"op":"add","path":"/foo/-","value":["abc","def"]}]),
                json!({"foo":["bar",["abc","def"]]}),
            ),
            (
                json!({"a":1}),
                json!([{"op":"copy","from":"/a","path":"/b"},{"op":"replace","path":"/a","value":2}]),
                json!({"a":2,"b":1}),
            ),
        ] {
            assert_eq!(apply(&target, &patch).unwrap(), expected);
        }
    }

    #[test]
    fn inapplicable_patch_fails_without_effect() {
        let target = json!({"foo":"bar","list":[1]});
        for patch in [
            json!([{"op":"add","path":"/baz/bat","value":"qux"}]),
            json!([{"op":"remove","path":"/nothing"}]),
            json!([{"op":"test","path":"/foo","value":"other"}]),
            json!([{"op":"replace","path":"/nothing","value":1}]),
            json!([{"op":"add","path":"/list/2","value":1}]),
            json!([{"op":"add","path":"/list/01","value":1}]),
            json!([{"op":"move","from":"/list","path":"/list/0"}]),
            json!([{"op":"frobnicate","path":"/foo"}]),
            json!([{"op":"add","path":"/x"}]),
            json!({"op":"add"}),
            json!([1]),
        ] {
            assert!(apply(&target, &patch).is_err(), "{patch}");
        }
    }

    #[test]
    fn copies_cannot_multiply_without_bound() {
        let doubling: Vec<Value> = (0..64).map(|_| json!({"op":"copy","from":"/a","path":"/a/-"})).collect();
        let error = apply(&json!({"a":[1]}), &Value::Array(doubling)).unwrap_err();
        assert!(error.to_string().contains("copies or moves more than"), "{error}");
    }

    #[test]
    fn moves_cannot_stack_values_without_bound() {
        let step = json!([
            {"op":"add","path":"/b","value":{"x":{"x":{"x":{}}}}},
            {"op":"move","from":"/a","path":"/b/x/x/x/x"},
            {"op":"move","from":"/b","path":"/a"},
        ]);
        let steps = std::iter::repeat_n(step.as_array().unwrap(), 1_000).flatten().cloned();
        let error = apply(&json!({"a":{}}), &Value::Array(steps.collect())).unwrap_err();
        assert!(error.to_string().contains("nests more than 128 levels"), "{error}");
    }
}

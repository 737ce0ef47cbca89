//! Evaluates JSONPath expressions by reference, without copying values until they are printed.

use std::cmp::Ordering;

use serde_json::Value;

use super::{ComparisonOperator, JsonPathFilter, JsonPathStep, TemplateNode, text_of};

/// Maximum number of values that one expression may match, which bounds chains such as `..*`.
const MATCHES_MAX: usize = 1_000_000;

/// Error evaluating a JSONPath expression. Nothing was printed.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum EvalError {
    /// An index is outside its list.
    #[error("jsonpath: index {index} is out of bounds, the list has {length} items")]
    OutOfBounds {
        /// The index as written.
        index: i64,
        /// The length of the list.
        length: usize,
    },
    /// A slice ends before it starts.
    #[error("jsonpath: the slice [{start}:{end}] ends before it starts")]
    Backwards {
        /// The first index, counted from the start of the list.
        start: usize,
        /// The exclusive end index, counted from the start of the list.
        end: usize,
    },
    /// An index or a filter is applied to a value that is not a list.
    #[error("jsonpath: an index or a filter needs a list, this is {found}")]
    NotAList {
        /// The type of the value.
        found: &'static str,
    },
    /// One side of a comparison matches several values.
    #[error("jsonpath: a filter compares single values, and this path reaches {count}")]
    Several {
        /// The number of values.
        count: usize,
    },
    /// The two sides of a comparison have incomparable types.
    #[error("jsonpath: a filter cannot compare {left} with {right}")]
    Incomparable {
        /// The type of the left value.
        left: &'static str,
        /// The type of the right value.
        right: &'static str,
    },
    /// The expression matches more than a million values.
    #[error("jsonpath: the expression reaches more than {MATCHES_MAX} values; narrow it down")]
    TooMuch,
}

pub(super) fn render(nodes: &[TemplateNode], here: &Value, out: &mut String) -> Result<(), EvalError> {
    for node in nodes {
        match node {
            TemplateNode::Text(text) => out.push_str(text),
            TemplateNode::Path(steps) => {
                let found: Vec<String> = find(steps, here)?.into_iter().map(text_of).collect();
                out.push_str(&found.join(" "));
            }
            TemplateNode::Range { over, body } => {
                for item in find(over, here)? {
                    render(body, item, out)?;
                }
            }
        }
    }
    Ok(())
}

pub(super) fn find<'a>(steps: &'a [JsonPathStep], here: &'a Value) -> Result<Vec<&'a Value>, EvalError> {
    steps.iter().try_fold(vec![here], |reached, step| walk(step, &reached))
}

/// Applies one step to all values matched by the preceding steps.
fn walk<'a>(step: &'a JsonPathStep, reached: &[&'a Value]) -> Result<Vec<&'a Value>, EvalError> {
    let mut next = Vec::new();
    match step {
        JsonPathStep::Literal(value) => next.push(value),
        JsonPathStep::Union(parts) => {
            for part in parts {
                next.extend(walk(part, reached)?);
                limit(&next)?;
            }
        }
        _ => {
            for value in reached {
                walk_from(step, value, &mut next)?;
                limit(&next)?;
            }
        }
    }
    Ok(next)
}

fn limit(reached: &[&Value]) -> Result<(), EvalError> {
    if reached.len() > MATCHES_MAX { Err(EvalError::TooMuch) } else { Ok(()) }
}

fn walk_from<'a>(
    step: &'a JsonPathStep,
    value: &'a Value,
    next: &mut Vec<&'a Value>,
) -> Result<(), EvalError> {
    match step {
        JsonPathStep::Literal(_) | JsonPathStep::Union(_) => {
            unreachable!("these steps take all values at once")
        }
        JsonPathStep::Key(key) => next.extend(value.get(key)),
        JsonPathStep::QuotedKey(key) => next.extend(quoted_key(value, key)),
        JsonPathStep::All => match value {
            Value::Array(items) => next.extend(items),
            Value::Object(map) => next.extend(map.values()),
            _ => {}
        },
        JsonPathStep::Descend => descend(value, next)?,
        // Null counts as a missing list.
        JsonPathStep::Index(_) | JsonPathStep::Slice { .. } if value.is_null() => {}
        JsonPathStep::Index(index) => {
            let items = list(value)?;
            let out_of_bounds = EvalError::OutOfBounds { index: *index, length: items.len() };
            next.push(position(*index, items.len()).and_then(|at| items.get(at)).ok_or(out_of_bounds)?);
        }
        JsonPathStep::Slice { start, end, step } => {
            let items = list(value)?;
            next.extend(slice(items, start.unwrap_or(0), *end)?.iter().step_by(*step));
        }
        JsonPathStep::Filter(filter) => {
            for item in list(value)? {
                if matches(filter, item)? {
                    next.push(item);
                }
            }
        }
    }
    Ok(())
}

/// Looks up the key as written, and otherwise treats its dots as a path.
fn quoted_key<'a>(value: &'a Value, key: &str) -> Option<&'a Value> {
    value.get(key).or_else(|| key.split('.').try_fold(value, |value, part| value.get(part)))
}

/// Recursive descent (`..`): collects a value and its descendants, except empty values, numbers, booleans and nulls.
fn descend<'a>(value: &'a Value, next: &mut Vec<&'a Value>) -> Result<(), EvalError> {
    let mut waiting = vec![value];
    while let Some(value) = waiting.pop() {
        let start = waiting.len();
        match value {
            Value::Array(items) => waiting.extend(items),
            Value::Object(map) => waiting.extend(map.values()),
            Value::String(text) if !text.is_empty() => next.push(value),
            _ => {}
        }
        if waiting.len() > start {
            next.push(value);
            waiting[start..].reverse();
        }
        limit(next)?;
    }
    Ok(())
}

fn slice(items: &[Value], start: i64, end: Option<i64>) -> Result<&[Value], EvalError> {
    let length = items.len();
    let out_of_bounds = |index| EvalError::OutOfBounds { index, length };
    let from = position(start, length).ok_or(out_of_bounds(start))?;
    let to = end.map_or(Some(length), |end| position(end, length));
    let to = to.ok_or(out_of_bounds(end.unwrap_or(0)))?;
    if from == to {
        return Ok(&[]);
    }
    if from >= length {
        return Err(out_of_bounds(start));
    }
    if to > length {
        return Err(out_of_bounds(end.unwrap_or(0)));
    }
    items.get(from..to).ok_or(EvalError::Backwards { start: from, end: to })
}

/// Converts an index into an offset; a negative index counts from the end. Returns `None` if that is before the start.
fn position(index: i64, length: usize) -> Option<usize> {
    let from_end = || length.checked_sub(usize::try_from(index.unsigned_abs()).ok()?);
    usize::try_from(index).ok().or_else(from_end)
}

fn list(value: &Value) -> Result<&Vec<Value>, EvalError> {
    value.as_array().ok_or(EvalError::NotAList { found: type_of(value) })
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Array(_) => "a list",
        Value::Null => "null",
        Value::Object(_) => "an object",
        Value::String(_) => "text",
        Value::Number(_) => "a number",
        Value::Bool(_) => "a boolean",
    }
}

/// Returns whether a filter selects an item. A comparison with a missing field is false, even with `!=`.
fn matches(filter: &JsonPathFilter, item: &Value) -> Result<bool, EvalError> {
    let left = find(&filter.left, item);
    let Some((comparison, right)) = &filter.compare else {
        return match left {
            Ok(found) => Ok(!found.is_empty()),
            Err(EvalError::TooMuch) => Err(EvalError::TooMuch),
            // kubectl also selects an item whose path fails, such as `@.dns[0]` of an empty list.
            Err(_) => Ok(true),
        };
    };
    let Some(left) = single(&left?)? else { return Ok(false) };
    let Some(right) = single(&find(right, item)?)? else { return Ok(false) };
    compare(*comparison, left, right)
}

fn single<'a>(found: &[&'a Value]) -> Result<Option<&'a Value>, EvalError> {
    match found {
        [] => Ok(None),
        [one] => Ok(Some(one)),
        several => Err(EvalError::Several { count: several.len() }),
    }
}

fn compare(comparison: ComparisonOperator, left: &Value, right: &Value) -> Result<bool, EvalError> {
    let incomparable = EvalError::Incomparable { left: type_of(left), right: type_of(right) };
    let order = match (left, right) {
        (Value::String(left), Value::String(right)) => left.cmp(right),
        (Value::Number(left), Value::Number(right)) => match (left.as_i64(), right.as_i64()) {
            (Some(left), Some(right)) => left.cmp(&right),
            _ => left.as_f64().partial_cmp(&right.as_f64()).ok_or(incomparable)?,
        },
        // Booleans support only equality.
        (Value::Bool(left), Value::Bool(right))
            if matches!(comparison, ComparisonOperator::Equal | ComparisonOperator::NotEqual) =>
        {
            left.cmp(right)
        }
        _ => return Err(incomparable),
    };
    Ok(match comparison {
        ComparisonOperator::Equal => order == Ordering::Equal,
        ComparisonOperator::NotEqual => order != Ordering::Equal,
        ComparisonOperator::Less => order == Ordering::Less,
        ComparisonOperator::LessOrEqual => order != Ordering::Greater,
        ComparisonOperator::Greater => order == Ordering::Greater,
        ComparisonOperator::GreaterOrEqual => order != Ordering::Less,
    })
}

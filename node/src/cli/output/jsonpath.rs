//! kubectl's dialect of JSONPath: templates for `-o jsonpath=`, and single paths for columns and sorting.
//!
//! A template is text with actions in braces: `{.items[*].metadata.name}`, `{range .items[*]}…{end}`, `{"\n"}`. A
//! missing key prints nothing, and an index out of bounds is an error. The values of one action are separated by
//! spaces. Objects and lists print as JSON. Both `$` and `@` refer to the current item, even within a range.
//!
//! `jsonpath/kubectl.json` records kubectl's output for several hundred templates. Known differences from kubectl:
//!
//! - `['a.b']` first looks for the key `a.b`, and then for `b` inside `a`. kubectl only does the latter.
//! - `{.}` is the current item, like `{@}`. kubectl prints nothing.
//! - `.items[*].dns[*]` skips an empty list. kubectl also omits every item after it.
//! - `..*`, `["key"]`, nested filters, and comparisons of integers with floats are supported only here.

mod escapes;
mod eval;
mod parse;

use serde_json::Value;

pub use eval::EvalError;
pub use parse::ParseError;

#[doc(hidden)]
pub use crate::compat::cli_output_jsonpath::*;

/// Maximum length of an expression, in bytes.
pub const EXPRESSION_BYTES_MAX: usize = 8 << 10;

/// A parsed JSONPath template, as given to `-o jsonpath=`.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPathTemplate {
    nodes: Vec<TemplateNode>,
}

impl JsonPathTemplate {
    /// Parses a template. Text outside braces is literal.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        Ok(Self { nodes: parse::template(text)? })
    }

    /// Evaluates the template against `value`. No trailing newline is added.
    pub fn render(&self, value: &Value) -> Result<String, EvalError> {
        let mut out = String::new();
        eval::render(&self.nodes, value, &mut out)?;
        Ok(out)
    }
}

/// A single parsed JSONPath expression, as used by `--sort-by` and `custom-columns`.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPathExpression {
    steps: Vec<JsonPathStep>,
}

impl JsonPathExpression {
    /// Parses a path written as `{.a.b}`, `.a.b` or `a.b`.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        Ok(Self { steps: parse::relaxed_path(text)? })
    }

    /// Returns all values that the path matches, in order. A missing key matches nothing.
    pub fn find<'a>(&'a self, value: &'a Value) -> Result<Vec<&'a Value>, EvalError> {
        eval::find(&self.steps, value)
    }
}

/// Formats a value as a template prints it: strings unquoted, objects and lists as JSON.
pub fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Number(number) => match number.as_f64().filter(|_| number.is_f64()) {
            Some(fraction) => format_float(fraction),
            None => number.to_string(),
        },
        other => other.to_string(),
    }
}

/// Formats a float as Go does: in exponent notation below 0.0001 and from one million up.
fn format_float(fraction: f64) -> String {
    let scientific = format!("{fraction:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else { return scientific };
    match exponent.parse::<i32>() {
        Ok(exponent @ (..-4 | 6..)) => format!("{digits}e{exponent:+03}"),
        _ => fraction.to_string(),
    }
}

#[derive(Clone, Debug, PartialEq)]
enum TemplateNode {
    Text(String),
    Path(Vec<JsonPathStep>),
    Range { over: Vec<JsonPathStep>, body: Vec<TemplateNode> },
}

#[derive(Clone, Debug, PartialEq)]
enum JsonPathStep {
    /// A string, number or boolean literal, which replaces the values matched so far.
    Literal(Value),
    /// `.key`.
    Key(String),
    /// `['key']`.
    QuotedKey(String),
    /// `.*` or `[*]`.
    All,
    /// `..`: the rest of the path applies at every depth.
    Descend,
    /// `[0]`, `[-1]`.
    Index(i64),
    /// `[start:end:step]`.
    Slice { start: Option<i64>, end: Option<i64>, step: usize },
    /// `[0,2]`, `['a','b']`: the matches of all these steps.
    Union(Vec<JsonPathStep>),
    /// `[?(…)]`.
    Filter(Box<JsonPathFilter>),
}

#[derive(Clone, Debug, PartialEq)]
struct JsonPathFilter {
    left: Vec<JsonPathStep>,
    /// Operator and right-hand side. Without them, the filter tests that the left side exists.
    compare: Option<(ComparisonOperator, Vec<JsonPathStep>)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum ComparisonOperator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[cfg(test)]
mod tests;

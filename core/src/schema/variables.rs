//! Declarations of variables in profiles.

use serde_json::Value;

use super::FieldError;
use super::names::type_with_article;
use crate::resolve::path::{ValuePath, print_keys};

/// One declaration of a variable, as a profile contains it.
#[derive(Debug, Clone)]
pub(crate) struct Declaration<'a> {
    pub(crate) name: &'a str,
    kind: VariableType,
    pub(crate) default: Option<&'a Value>,
    min: Option<f64>,
    max: Option<f64>,
    pub(crate) from: Option<Fact>,
    pub(crate) required: bool,
}

impl<'a> Declaration<'a> {
    /// Reads a declaration. `at` is its path, for error messages.
    pub(crate) fn read(value: &'a Value, at: &str) -> Result<Self, FieldError> {
        let wrong = |key: &str, message: String| FieldError::new(format!("{at}.{key}"), message);
        let text = |key: &str| value.get(key).and_then(Value::as_str);
        let name = text("name").ok_or_else(|| wrong("name", "is required".into()))?;
        let kind = match text("type") {
            Some("string") => VariableType::String,
            Some("integer") => VariableType::Integer,
            Some("number") => VariableType::Number,
            Some("boolean") => VariableType::Boolean,
            _ => return Err(wrong("type", "must be string, integer, number or boolean".into())),
        };
        let bound = |key: &str| value.get(key).and_then(Value::as_f64);
        let from = text("from").map(Fact::read).transpose().map_err(|reason| wrong("from", reason))?;
        let required = value.get("required") == Some(&Value::Bool(true));
        let default = value.get("default");
        let declared = Self { name, kind, default, min: bound("min"), max: bound("max"), from, required };
        if matches!(kind, VariableType::String | VariableType::Boolean)
            && (declared.min.is_some() || declared.max.is_some())
        {
            return Err(wrong("min", "min and max are for integers and numbers".into()));
        }
        if declared.min.zip(declared.max).is_some_and(|(min, max)| min > max) {
            return Err(wrong("min", "is above max".into()));
        }
        if let Some(default) = default {
            declared.check(default).map_err(|reason| wrong("default", reason))?;
        }
        Ok(declared)
    }

    /// Merges the declaration of a later profile. Its default and source win, and the bounds of both apply.
    pub(crate) fn merge(&mut self, later: Self) -> Result<(), String> {
        if later.kind != self.kind {
            return Err(format!("declared as {} and as {}", self.kind.name(), later.kind.name()));
        }
        self.default = later.default.or(self.default);
        self.from = later.from.or(self.from.take());
        self.required |= later.required;
        self.min = [self.min, later.min].into_iter().flatten().reduce(f64::max);
        self.max = [self.max, later.max].into_iter().flatten().reduce(f64::min);
        Ok(())
    }

    pub(crate) fn check(&self, value: &Value) -> Result<(), String> {
        let fits = match self.kind {
            VariableType::String => value.is_string(),
            VariableType::Integer => value.is_i64() || value.is_u64(),
            VariableType::Number => value.is_number(),
            VariableType::Boolean => value.is_boolean(),
        };
        if !fits {
            return Err(format!(
                "expected a value of type {}, found {}",
                self.kind.name(),
                type_with_article(value)
            ));
        }
        let number = value.as_f64();
        if let Some((min, n)) = self.min.zip(number).filter(|(min, n)| n < min) {
            return Err(format!("{n} is below the minimum {min}"));
        }
        if let Some((max, n)) = self.max.zip(number).filter(|(max, n)| n > max) {
            return Err(format!("{n} is above the maximum {max}"));
        }
        Ok(())
    }

    /// Parses the string value of a site attribute as the variable's type.
    pub(crate) fn convert(&self, text: &str) -> Result<Value, String> {
        let wrong = || format!("{text:?} is not a value of type {}", self.kind.name());
        match self.kind {
            VariableType::String => Ok(Value::from(text)),
            VariableType::Integer => text.parse::<i64>().map(Value::from).map_err(|_| wrong()),
            VariableType::Number => match text.parse::<i64>() {
                Ok(integer) => Ok(Value::from(integer)),
                Err(_) => {
                    text.parse::<f64>().ok().filter(|n| n.is_finite()).map(Value::from).ok_or_else(wrong)
                }
            },
            VariableType::Boolean => text.parse::<bool>().map(Value::from).map_err(|_| wrong()),
        }
    }
}

/// The type of a variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VariableType {
    String,
    Integer,
    Number,
    Boolean,
}

/// An attribute of the site that can provide a variable's value, as named in `from`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fact {
    Name,
    Namespace,
    Region,
    Label(String),
    Claim(String),
}

impl VariableType {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Boolean => "boolean",
        }
    }
}

impl Fact {
    pub(crate) fn read(text: &str) -> Result<Self, String> {
        let path = ValuePath::parse(text).map_err(|error| error.to_string())?;
        let keys: Vec<&str> = path.keys().iter().map(String::as_str).collect();
        match keys.as_slice() {
            ["site", "name"] => Ok(Self::Name),
            ["site", "namespace"] => Ok(Self::Namespace),
            ["site", "region"] => Ok(Self::Region),
            ["site", "labels", key] => Ok(Self::Label((*key).to_owned())),
            ["claims", key] => Ok(Self::Claim((*key).to_owned())),
            _ => Err(format!(
                "{text:?} is not one of site.name, site.namespace, site.region, site.labels.<key>, \
                 claims.<key>; a key with a dot is written as in site.labels[\"acme.com/size\"]"
            )),
        }
    }

    pub(crate) fn print(&self) -> String {
        let keys: &[&str] = match self {
            Self::Name => &["site", "name"],
            Self::Namespace => &["site", "namespace"],
            Self::Region => &["site", "region"],
            Self::Label(key) => &["site", "labels", key],
            Self::Claim(key) => &["claims", key],
        };
        print_keys(keys.iter().copied())
    }
}

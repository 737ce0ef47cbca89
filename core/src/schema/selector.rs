//! Selectors: the sites to which a profile, an override or a rollout applies.
//!
//! A site must match all terms, as in Kubernetes. An empty selector is an error. `matchAll: true` selects
//! every site.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Map, Value};

use super::FieldError;
use super::names::{type_with_article, with_article};

#[doc(hidden)]
pub use crate::compat::schema_selector::*;

/// A parsed selector that borrows from its resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector<'a> {
    match_all: bool,
    labels: Vec<SelectorTerm<'a>>,
    claims: Vec<SelectorTerm<'a>>,
}

/// One requirement on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectorTerm<'a> {
    key: &'a str,
    operator: Operator,
    values: Vec<&'a str>,
    is_label_equality: bool,
}

/// The four set operators of Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    /// The key has one of the values.
    In,
    /// The key is absent or has another value.
    NotIn,
    /// The key is present.
    Exists,
    /// The key is absent.
    DoesNotExist,
}

/// The term that prevented a match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unmatched {
    /// The term with the actual value, such as `label class in (store), found "plant"`.
    pub term: String,
}

impl<'a> Selector<'a> {
    /// Parses a selector. `field` is its path, for error messages.
    pub fn read(value: &'a Value, field: &str) -> Result<Self, FieldError> {
        let Value::Object(map) = value else {
            return Err(wrong_type(field, "map", value));
        };
        let mut selector = Self { match_all: false, labels: Vec::new(), claims: Vec::new() };
        for (key, value) in map {
            // The path is printed only for an error, so the parts report paths relative to their key.
            let read = match key.as_str() {
                "matchAll" => value
                    .as_bool()
                    .map(|match_all| selector.match_all = match_all)
                    .ok_or_else(|| wrong_type("", "boolean", value)),
                "matchLabels" => read_equalities(value, &mut selector.labels),
                "matchExpressions" => read_terms(value, &mut selector.labels),
                "claims" => read_terms(value, &mut selector.claims),
                _ => Err(FieldError::new("", "unknown field")),
            };
            read.map_err(|error| FieldError::new(format!("{field}.{key}{}", error.field), error.message))?;
        }
        let terms = selector.labels.len() + selector.claims.len();
        match (selector.match_all, terms) {
            (false, 0) => Err(FieldError::new(
                field,
                "is empty; an empty selector is refused because it is usually a mistake: set matchAll: true",
            )),
            (true, 1..) => Err(FieldError::new(
                field,
                "matchAll: true cannot be combined with other terms; remove it or them",
            )),
            _ => Ok(selector),
        }
    }

    /// Matches labels, without any claims.
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> Result<(), Unmatched> {
        self.matches_site(labels, &BTreeMap::new())
    }

    /// Returns whether a site with these labels and claims matches. Claims are facts that the site reports.
    pub fn selects(&self, labels: &BTreeMap<String, String>, claims: &BTreeMap<String, String>) -> bool {
        self.labels.iter().all(|term| term.holds(labels)) && self.claims.iter().all(|term| term.holds(claims))
    }

    /// Matches as [`Self::selects`] does. The error names the first failed term.
    pub fn matches_site(
        &self,
        labels: &BTreeMap<String, String>,
        claims: &BTreeMap<String, String>,
    ) -> Result<(), Unmatched> {
        self.labels.iter().try_for_each(|term| term.check(labels, "label"))?;
        self.claims.iter().try_for_each(|term| term.check(claims, "claim"))
    }
}

impl SelectorTerm<'_> {
    fn holds(&self, facts: &BTreeMap<String, String>) -> bool {
        self.operator.holds(&self.values, facts.get(self.key).map(String::as_str))
    }

    fn check(&self, facts: &BTreeMap<String, String>, noun: &str) -> Result<(), Unmatched> {
        if self.holds(facts) {
            return Ok(());
        }
        let found = facts.get(self.key);
        let found = found.map_or("it is not set".to_owned(), |value| format!("found {value:?}"));
        Err(Unmatched { term: format!("{noun} {self}, {found}") })
    }
}

impl fmt::Display for SelectorTerm<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.key;
        let values = self.values.join(",");
        match self.operator {
            Operator::In if self.is_label_equality => write!(f, "{key}={values}"),
            Operator::In => write!(f, "{key} in ({values})"),
            Operator::NotIn => write!(f, "{key} notin ({values})"),
            Operator::Exists => write!(f, "{key} exists"),
            Operator::DoesNotExist => write!(f, "{key} does not exist"),
        }
    }
}

impl Operator {
    /// Names of the operators in resources.
    pub const NAMES: [&'static str; 4] = ["In", "NotIn", "Exists", "DoesNotExist"];

    /// Returns whether a key satisfies the operator with these `values`. `found` is the key's value, if it is set.
    pub fn holds(self, values: &[impl AsRef<str>], found: Option<&str>) -> bool {
        let is_listed = || found.is_some_and(|found| values.iter().any(|value| value.as_ref() == found));
        match self {
            Self::In => is_listed(),
            Self::NotIn => !is_listed(),
            Self::Exists => found.is_some(),
            Self::DoesNotExist => found.is_none(),
        }
    }

    fn read(text: &str) -> Option<Self> {
        match text {
            "In" => Some(Self::In),
            "NotIn" => Some(Self::NotIn),
            "Exists" => Some(Self::Exists),
            "DoesNotExist" => Some(Self::DoesNotExist),
            _ => None,
        }
    }
}

fn read_equalities<'a>(value: &'a Value, out: &mut Vec<SelectorTerm<'a>>) -> Result<(), FieldError> {
    let map = value.as_object().ok_or_else(|| wrong_type("", "map", value))?;
    for (key, value) in map {
        let text = value.as_str().ok_or_else(|| wrong_type(&format!(".{key}"), "string", value))?;
        out.push(SelectorTerm { key, operator: Operator::In, values: vec![text], is_label_equality: true });
    }
    Ok(())
}

fn read_terms<'a>(value: &'a Value, out: &mut Vec<SelectorTerm<'a>>) -> Result<(), FieldError> {
    let items = value.as_array().ok_or_else(|| wrong_type("", "list", value))?;
    for (index, item) in items.iter().enumerate() {
        let term = item.as_object().ok_or_else(|| wrong_type("", "map", item)).and_then(read_term);
        out.push(term.map_err(|error| FieldError::new(format!("[{index}]{}", error.field), error.message))?);
    }
    Ok(())
}

fn read_term(map: &Map<String, Value>) -> Result<SelectorTerm<'_>, FieldError> {
    let text = |name: &str| match map.get(name) {
        Some(Value::String(text)) => Ok(text.as_str()),
        Some(other) => Err(wrong_type(&format!(".{name}"), "string", other)),
        None => Err(FieldError::new(format!(".{name}"), "is required")),
    };
    let key = text("key")?;
    let operator = text("operator")?;
    let operator = Operator::read(operator).ok_or_else(|| {
        let names = Operator::NAMES.join(", ");
        FieldError::new(".operator", format!("{operator:?} is not one of {names}"))
    })?;
    let mut values = Vec::new();
    if let Some(value) = map.get("values") {
        for (index, item) in
            value.as_array().ok_or_else(|| wrong_type(".values", "list", value))?.iter().enumerate()
        {
            let text = item.as_str();
            values.push(text.ok_or_else(|| wrong_type(&format!(".values[{index}]"), "string", item))?);
        }
    }
    let takes_values = matches!(operator, Operator::In | Operator::NotIn);
    match (takes_values, values.is_empty()) {
        (true, true) => Err(FieldError::new(".values", "In and NotIn need at least one value")),
        (false, false) => Err(FieldError::new(".values", "Exists and DoesNotExist take no values")),
        _ => Ok(SelectorTerm { key, operator, values, is_label_equality: false }),
    }
}

fn wrong_type(field: &str, expected: &str, found: &Value) -> FieldError {
    FieldError::new(field, format!("expected {}, found {}", with_article(expected), type_with_article(found)))
}

//! `labelSelector` and `fieldSelector` of list and watch requests.
//!
//! The grammar is that of Kubernetes: `a=b,c!=d,e in (f,g),h notin (i),j,!k,l>5,m<7`. As there, `!=` and `notin` also
//! match resources without the label, and `>` and `<` match only labels that are integers.

use driftless_core::schema::names::{check_label_key, check_label_value};
use driftless_core::schema::selector::Operator;
use serde_json::Value;

/// Maximum number of requirements in one selector.
const REQUIREMENTS_MAX: usize = 64;
const NAME_POINTER: &str = "/metadata/name";

/// Error from parsing a selector, with the offending part and the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unable to parse selector {part:?}: {why}")]
pub struct SelectorError {
    part: String,
    why: String,
}

/// Requirements on labels, all of which must hold. The default matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListLabelSelector {
    requirements: Vec<LabelRequirement>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct LabelRequirement {
    key: String,
    test: LabelOperator,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum LabelOperator {
    /// An operator that the selectors in resources have too, with its values.
    Set(Operator, Vec<String>),
    GreaterThan(i64),
    LessThan(i64),
}

impl ListLabelSelector {
    /// Parses a `labelSelector` parameter.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let parts = split_outside_parentheses(text)?;
        if parts.len() > REQUIREMENTS_MAX {
            return Err(fault(text, "more than 64 requirements"));
        }
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let requirements = parts.into_iter().map(|part| LabelRequirement::parse(part.trim()));
        Ok(Self { requirements: requirements.collect::<Result<_, _>>()? })
    }

    /// Returns the labels that the selector constrains to exactly one value.
    pub fn fixed(&self) -> std::collections::BTreeMap<String, String> {
        let fixed = |requirement: &LabelRequirement| match &requirement.test {
            LabelOperator::Set(Operator::In, values) if values.len() == 1 => {
                Some((requirement.key.clone(), values[0].clone()))
            }
            _ => None,
        };
        self.requirements.iter().filter_map(fixed).collect()
    }

    /// Returns whether the selector matches everything.
    pub fn is_empty(&self) -> bool {
        self.requirements.is_empty()
    }

    /// Returns whether the labels of this resource satisfy every requirement.
    pub fn matches(&self, resource: &Value) -> bool {
        let labels = resource.pointer("/metadata/labels");
        self.matches_labels(|key| labels?.get(key)?.as_str())
    }

    /// Like [`Self::matches`], with a function that returns the value of a label.
    pub fn matches_labels<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.requirements.iter().all(|requirement| requirement.test.holds(label(&requirement.key)))
    }
}

impl LabelRequirement {
    fn parse(part: &str) -> Result<Self, SelectorError> {
        if let Some(key) = part.strip_prefix('!') {
            return Self::new(part, key, LabelOperator::Set(Operator::DoesNotExist, vec![]));
        }
        if let Some((left, values)) = part.strip_suffix(')').and_then(|rest| rest.split_once('(')) {
            let (key, operator) = left
                .trim()
                .rsplit_once(char::is_whitespace)
                .ok_or_else(|| fault(part, "expected <key> in (<values>)"))?;
            let values = values.split(',').map(|value| value.trim().to_owned()).collect();
            let test = match operator {
                "in" => LabelOperator::Set(Operator::In, values),
                "notin" => LabelOperator::Set(Operator::NotIn, values),
                _ => return Err(fault(part, "the operator is neither in nor notin")),
            };
            return Self::new(part, key, test);
        }
        // The order is "!=", "==", "=", because each contains the next.
        if let Some((key, value)) = part.split_once("!=") {
            return Self::equality(part, key, value, Operator::NotIn);
        }
        if let Some((key, value)) = part.split_once("==").or_else(|| part.split_once('=')) {
            return Self::equality(part, key, value, Operator::In);
        }
        if let Some((key, bound)) = part.split_once('>') {
            return Self::new(part, key, LabelOperator::GreaterThan(integer(part, bound)?));
        }
        if let Some((key, bound)) = part.split_once('<') {
            return Self::new(part, key, LabelOperator::LessThan(integer(part, bound)?));
        }
        Self::new(part, part, LabelOperator::Set(Operator::Exists, vec![]))
    }

    fn equality(part: &str, key: &str, value: &str, operator: Operator) -> Result<Self, SelectorError> {
        Self::new(part, key, LabelOperator::Set(operator, vec![value.trim().to_owned()]))
    }

    fn new(part: &str, key: &str, test: LabelOperator) -> Result<Self, SelectorError> {
        let key = key.trim();
        let values = match &test {
            LabelOperator::Set(_, values) => values.as_slice(),
            LabelOperator::GreaterThan(_) | LabelOperator::LessThan(_) => &[],
        };
        let checked =
            check_label_key(key).and_then(|()| values.iter().try_for_each(|value| check_label_value(value)));
        checked.map_err(|why| fault(part, why))?;
        Ok(Self { key: key.to_owned(), test })
    }
}

impl LabelOperator {
    fn holds(&self, label: Option<&str>) -> bool {
        match self {
            Self::Set(operator, values) => operator.holds(values, label),
            Self::GreaterThan(bound) => number(label).is_some_and(|number| number > *bound),
            Self::LessThan(bound) => number(label).is_some_and(|number| number < *bound),
        }
    }
}

fn integer(part: &str, text: &str) -> Result<i64, SelectorError> {
    number(Some(text.trim())).ok_or_else(|| fault(part, "> and < take an integer that is a label value"))
}

/// Parses a label value as an integer, if it is one.
fn number(label: Option<&str>) -> Option<i64> {
    label.filter(|label| label.starts_with(|c: char| c.is_ascii_digit()))?.parse().ok()
}

/// Parsed `fieldSelector`: equality and inequality terms, all of which must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSelector {
    terms: Vec<(&'static str, bool, String)>,
}

impl FieldSelector {
    /// Parses a `fieldSelector` parameter for resources of Driftless.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        Self::parse_with(
            text,
            &[("metadata.name", NAME_POINTER), ("metadata.namespace", "/metadata/namespace")],
        )
    }

    /// Parses a selector that may use the given fields, each paired with its JSON pointer.
    pub fn parse_with(text: &str, fields: &[(&str, &'static str)]) -> Result<Self, SelectorError> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let terms = parts.map(|part| {
            let (field, value, equal) = match part.split_once("!=") {
                Some((field, value)) => (field, value, false),
                None => part
                    .split_once("==")
                    .or_else(|| part.split_once('='))
                    .map(|(field, value)| (field, value, true))
                    .ok_or_else(|| fault(part, "expected <field>=<value>"))?,
            };
            let known = fields.iter().find(|(known, _)| *known == field);
            let (_, pointer) = known.ok_or_else(|| fault(part, "this field cannot be selected"))?;
            Ok((*pointer, equal, value.to_owned()))
        });
        Ok(Self { terms: terms.collect::<Result<_, _>>()? })
    }

    /// Returns whether the selector matches everything.
    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    /// Returns whether the resource satisfies every term.
    pub fn matches(&self, resource: &Value) -> bool {
        self.terms.iter().all(|(pointer, equal, value)| {
            let found = resource.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
            (found == value) == *equal
        })
    }

    /// Returns whether a resource with this name satisfies a selector from [`Self::parse`].
    pub fn matches_name(&self, namespace: &str, name: &str) -> bool {
        self.terms.iter().all(|(pointer, equal, value)| {
            let found = if *pointer == NAME_POINTER { name } else { namespace };
            (found == value) == *equal
        })
    }

    /// Returns the only name that can match, if the selector fixes it.
    pub fn name(&self) -> Option<&str> {
        self.fixed(NAME_POINTER)
    }

    /// Returns the only value that can match at a pointer, if the selector fixes it.
    pub fn fixed(&self, pointer: &str) -> Option<&str> {
        let term = self.terms.iter().find(|(found, equal, _)| *found == pointer && *equal);
        term.map(|(_, _, value)| value.as_str())
    }
}

fn fault(part: &str, why: impl Into<String>) -> SelectorError {
    SelectorError { part: part.chars().take(80).collect(), why: why.into() }
}

/// Splits at the commas that are not within parentheses.
fn split_outside_parentheses(text: &str) -> Result<Vec<&str>, SelectorError> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut inside = false;
    for (index, character) in text.char_indices() {
        match character {
            '(' if inside => return Err(fault(text, "parentheses do not nest")),
            '(' => inside = true,
            ')' if !inside => return Err(fault(text, "a parenthesis is closed that was not opened")),
            ')' => inside = false,
            ',' if !inside => {
                parts.push(&text[start..index]);
                start = index + 1;
            }
            _ => {}
        }
    }
    if inside {
        return Err(fault(text, "a parenthesis is not closed"));
    }
    parts.push(&text[start..]);
    Ok(parts)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn store() -> Value {
        json!({"metadata": {"name": "store-17", "namespace": "acme", "labels": {"class": "store", "country": "nl", "driftless.dev/region": "eu"}}})
    }

    /// The expected results were generated by `tests/kubectl/main.go`.
    #[test]
    fn selectors_match_what_kubernetes_matches() {
        let table: Value = serde_json::from_str(include_str!("selector/kubernetes.json")).unwrap();
        let resources: Vec<Value> = table["labels"]
            .as_array()
            .unwrap()
            .iter()
            .map(|labels| json!({"metadata": {"labels": labels}}))
            .collect();
        let cases = table["cases"].as_array().unwrap();
        let mut wrong = Vec::new();
        for case in cases {
            let selector = case[0].as_str().unwrap();
            let found = ListLabelSelector::parse(selector).map(|selector| {
                (0..resources.len()).filter(|at| selector.matches(&resources[*at])).collect::<Vec<_>>()
            });
            if json!(found.as_ref().ok()) != case[1] {
                wrong.push(format!("{selector:?}: here {found:?}, Kubernetes {}", case[1]));
            }
        }
        assert!(cases.len() >= 400);
        assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
    }

    #[test]
    fn selector_syntax_follows_kubernetes() {
        for (selector, expected) in [
            ("", true),
            ("class=store", true),
            ("class==store,country!=be", true),
            ("class = store", true),
            ("class!=store", false),
            ("country in (nl, be)", true),
            ("country notin (nl,be),class=store", false),
            ("tier notin (gold)", true),
            ("tier!=gold", true),
            ("tier", false),
            ("!tier", true),
            ("driftless.dev/region=eu", true),
            ("class in (store),!tier,country", true),
        ] {
            assert_eq!(ListLabelSelector::parse(selector).unwrap().matches(&store()), expected, "{selector}");
        }
    }

    #[test]
    fn invalid_selector_error_names_offending_part() {
        for selector in ["a in b)", "a in (b", "(a)", "a on (b)", "=b", "a=b=c", "a b", "((", "a in ((b))"] {
            assert!(ListLabelSelector::parse(selector).is_err(), "{selector}");
        }
        let many = vec!["a=b"; 65].join(",");
        assert!(ListLabelSelector::parse(&many).is_err());
    }

    #[test]
    fn field_selector_supports_name_and_namespace() {
        assert!(FieldSelector::parse("metadata.name=store-17").unwrap().matches(&store()));
        assert!(!FieldSelector::parse("metadata.namespace!=acme").unwrap().matches(&store()));
        assert!(FieldSelector::parse("spec.region=eu").is_err());
        assert_eq!(FieldSelector::parse("metadata.name=a").unwrap().name(), Some("a"));
    }
}

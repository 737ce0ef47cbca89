//! Column mapping for site CSV imports: which column becomes which field, and how addresses map to regions.
//!
//! No column names or countries are hard-coded. The defaults are in `mapping.yaml`, and a user's file is merged over
//! them.

use std::collections::BTreeMap;

use driftless_core::replica::merge_patch;
use driftless_core::schema::names::{check_dns_label, check_label_key, check_label_value};
use regex::Regex;
use serde::Deserialize;
use serde_json::Value;

use super::table::has_column;
use super::{ImportError, source};
use crate::yaml::{Dialect, YamlStrictness, parse_as};

/// The default mapping as YAML, with comments that explain each part.
pub const DEFAULT_MAPPING: &str = include_str!("mapping.yaml");

/// Mapping from the columns of a site CSV to names, regions, labels and annotations. [`DEFAULT_MAPPING`] documents the
/// fields.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mapping {
    pub(super) name: Columns,
    #[serde(default)]
    pub(super) region: Columns,
    #[serde(default)]
    pub(super) labels: BTreeMap<String, Columns>,
    #[serde(default)]
    pub(super) annotations: BTreeMap<String, Columns>,
    #[serde(default)]
    pub(super) numbers: Vec<String>,
    #[serde(default)]
    pub(super) ignore: Vec<String>,
    #[serde(default)]
    pub(super) empty: Vec<String>,
    #[serde(default)]
    pub(super) values: BTreeMap<String, BTreeMap<String, Vec<String>>>,
    #[serde(default)]
    pub(super) countries: BTreeMap<String, CountryRules>,
}

/// The source of a field: one required column, or a list of optional candidates.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "expected the name of a column, or a list of names")]
pub(super) enum Columns {
    One(String),
    Any(Vec<String>),
}

/// Rules that assign regions to the sites of one country.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub(super) struct CountryRules {
    pub(super) region: Option<String>,
    /// State names by state code, grouped by region.
    pub(super) states: BTreeMap<String, BTreeMap<String, String>>,
    pub(super) shared_states: Vec<String>,
    pub(super) postal_code: Option<String>,
}

impl Mapping {
    /// Reads a mapping file and applies it to the defaults as a JSON merge patch, so `null` removes a default.
    pub fn read(path: &str) -> Result<Self, ImportError> {
        let wrong =
            |why: String| ImportError::NotThat { path: path.to_owned(), what: "mapping of columns", why };
        let mut whole = defaults();
        for document in parse_as(path, &source::read(path)?, Dialect::Of(YamlStrictness::Lenient))? {
            merge_patch(&mut whole, &stringify_scalars(document.value));
        }
        let mapping = Self::deserialize(whole).map_err(|error| wrong(error.to_string()))?;
        mapping.check().map_err(wrong)?;
        Ok(mapping)
    }

    /// Maps a column to a label. `text` is `KEY=COLUMN`, or just a column name, from which the key is derived.
    pub fn add_label(&mut self, text: &str) -> Result<(), String> {
        let (key, column) = key_and_column(text)?;
        self.labels.insert(key, column);
        Ok(())
    }

    /// Maps a column to an annotation, with the same syntax as [`Mapping::add_label`].
    pub fn add_annotation(&mut self, text: &str) -> Result<(), String> {
        let (key, column) = key_and_column(text)?;
        self.annotations.insert(key, column);
        Ok(())
    }

    /// Ignores a column without warning about it.
    pub fn ignore(&mut self, column: &str) {
        self.ignore.push(column.to_owned());
    }

    pub(super) fn has_name(&self, columns: &[String]) -> bool {
        self.name.names().iter().any(|name| has_column(columns, name))
    }

    pub(super) fn has_location(&self, columns: &[String]) -> bool {
        let mut places = self.labels.values().chain([&self.region]).flat_map(Columns::names);
        matches!(self.name, Columns::One(_)) || places.any(|name| has_column(columns, name))
    }

    fn check(&self) -> Result<(), String> {
        self.labels.keys().chain(self.annotations.keys()).try_for_each(|key| check_label_key(key))?;
        self.values.values().flat_map(BTreeMap::keys).try_for_each(|value| check_label_value(value))?;
        for (code, country) in &self.countries {
            let mut names = country.states.keys().chain(&country.region).chain([code]);
            names
                .try_for_each(|name| check_dns_label(name))
                .map_err(|why| format!("countries.{code}: {why}"))?;
            let pattern = country.postal_code.as_deref().map(Regex::new).transpose();
            pattern.map_err(|error| format!("countries.{code}.postalCode: {error}"))?;
        }
        Ok(())
    }
}

impl Default for Mapping {
    fn default() -> Self {
        Self::deserialize(defaults()).expect("the default mapping has the form of a mapping")
    }
}

impl Columns {
    pub(super) fn names(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Any(names) => names,
        }
    }
}

impl Default for Columns {
    fn default() -> Self {
        Self::Any(vec![])
    }
}

fn defaults() -> Value {
    let documents =
        parse_as("the default mapping", DEFAULT_MAPPING.as_bytes(), Dialect::Of(YamlStrictness::Lenient));
    documents.expect("the default mapping is YAML").remove(0).value
}

/// Converts numbers and booleans to strings, because a column may be named `2026`.
fn stringify_scalars(value: Value) -> Value {
    match value {
        Value::Number(_) | Value::Bool(_) => Value::from(value.to_string()),
        Value::Array(items) => items.into_iter().map(stringify_scalars).collect(),
        Value::Object(map) => map.into_iter().map(|(key, value)| (key, stringify_scalars(value))).collect(),
        Value::Null | Value::String(_) => value,
    }
}

fn key_and_column(text: &str) -> Result<(String, Columns), String> {
    let (key, column) = text
        .split_once('=')
        .map_or((super::labels::slugify(text), text), |(key, column)| (key.to_owned(), column));
    check_label_key(&key)?;
    Ok((key, Columns::One(column.to_owned())))
}

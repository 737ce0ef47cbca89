//! Converts a CSV table of retail stores to Sites, according to a [`Mapping`].
//!
//! The rows are read twice. The first pass detects colliding names and label values, and infers the table's country.

mod locations;

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::Kind;
use serde_json::{Map, Value, json};

use super::labels::{LabelSlugs, slugify};
use super::mapping::{Columns, Mapping};
use super::table::{CsvRow, CsvTable, has_column, whole_number};
use super::{ImportContext, ImportError, join_truncated};
use locations::{Address, LocationResolver};

const ANNOTATION_PREFIX: &str = "import.driftless.dev/";
const SITE_TABLE: &str = "table of stores";
/// Keys of the labels and the annotation from which a site's region is derived.
const REGION: &str = "region";
const COUNTRY: &str = "country";
const STATE: &str = "state";
const ZIP: &str = "zip";

/// Emits a Site for each row, named `<prefix>-<number>` so that the name is stable across imports.
pub(super) fn import(import: &mut ImportContext<'_>, text: &str) -> Result<(), ImportError> {
    let (options, mapping) = (import.options, &import.extras.mapping);
    let is_header = |columns: &[String]| {
        options.id_column.as_ref().map_or(mapping.has_name(columns), |name| has_column(columns, name))
    };
    let table = CsvTable::find(text, is_header).or_else(|| CsvTable::guess(text));
    let table = table.ok_or_else(|| import.format_mismatch(SITE_TABLE, "it is empty"))?;
    let plan = ResolvedMapping::new(import, &table)?;
    table.report(import, import.name, &plan.uses(&table));
    let mut stores = SiteRowConverter::new(&plan, options.labels.get(COUNTRY));
    table.rows().for_each(|row| stores.learn(import, &plan.emptied(row)));
    stores.places.finish_first_pass();
    for (key, labels) in &stores.labels {
        labels
            .collisions()
            .for_each(|texts| import.note(format!("the label {key} keeps these apart: {texts}")));
    }
    for row in table.rows() {
        let row = plan.emptied(row);
        if let Err(why) = stores.emit(import, &row) {
            import.refuse(1, format!("{}:{}", import.name, row.line), why);
        }
    }
    if !stores.guessed.is_empty() {
        let guessed = stores.guessed.iter().map(|(country, rows)| format!("{country} for {rows}"));
        import.note(format!(
            "states and postal codes tell the country of rows without one: {}",
            join_truncated(guessed, 10)
        ));
    }
    Ok(())
}

/// A column mapping resolved to the column indices of one table.
struct ResolvedMapping<'m> {
    mapping: &'m Mapping,
    name: usize,
    /// Candidate column indices for each label, including the region.
    labels: BTreeMap<&'m str, Vec<usize>>,
    annotations: BTreeMap<&'m str, usize>,
    /// Whether a row's country takes precedence over `--region` as its region.
    country_is_region: bool,
    /// Canonical label values, keyed by label and lower-case alternative spelling.
    spellings: BTreeMap<(&'m str, String), &'m str>,
}

impl<'m> ResolvedMapping<'m> {
    fn new(import: &ImportContext<'m>, table: &CsvTable<'_>) -> Result<Self, ImportError> {
        let (options, mapping) = (import.options, &import.extras.mapping);
        let find = |option: &'static str, flag: Option<&String>, columns: &Columns| match (flag, columns) {
            (Some(name), _) | (None, Columns::One(name)) => {
                table.column(name).map(|at| vec![at]).ok_or_else(|| {
                    let option = if flag.is_some() { option } else { "the mapping" };
                    ImportError::Option {
                        option,
                        why: format!("names {name:?}, the table has {}", table.listed()),
                    }
                })
            }
            (None, Columns::Any(names)) => Ok(names
                .iter()
                .filter(|name| !has_column(&mapping.ignore, name))
                .filter_map(|name| table.column(name))
                .collect()),
        };
        let name = find("--id-column", options.id_column.as_ref(), &mapping.name)?
            .first()
            .copied()
            .ok_or_else(|| {
                let (columns, known) = (table.listed(), join_truncated(mapping.name.names(), 7));
                import.format_mismatch(
                    SITE_TABLE,
                    format!("none of its columns ({columns}) is {known}; --id-column names it"),
                )
            })?;
        let countries = mapping.labels.get(COUNTRY).map_or(&[][..], Columns::names);
        let country_is_region =
            countries.iter().position(|name| table.column(name).is_some()).is_none_or(|rank| rank == 0);
        let mut plan = Self {
            mapping,
            name,
            country_is_region,
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            spellings: BTreeMap::new(),
        };
        let region = mapping.labels.get(REGION).unwrap_or(&mapping.region);
        plan.labels.insert(REGION, find("--region-column", options.region_column.as_ref(), region)?);
        for (key, columns) in mapping.labels.iter().filter(|(key, _)| *key != REGION) {
            plan.labels.insert(key, find("", None, columns)?);
        }
        for (key, columns) in &mapping.annotations {
            plan.annotations.extend(find("", None, columns)?.first().map(|at| (key.as_str(), *at)));
        }
        for (key, values) in &mapping.values {
            for (value, spellings) in values {
                plan.spellings.extend(
                    spellings.iter().map(|text| ((key.as_str(), text.to_lowercase()), value.as_str())),
                );
            }
        }
        Ok(plan)
    }

    /// Describes what each column becomes.
    fn uses(&self, table: &CsvTable<'_>) -> Vec<Vec<String>> {
        let mut uses = vec![vec![]; table.columns.len()];
        uses[self.name].push("name".to_owned());
        for (key, columns) in &self.labels {
            let what = if *key == REGION { REGION.to_owned() } else { format!("label {key}") };
            for (rank, at) in columns.iter().enumerate() {
                uses[*at].push(if rank == 0 { what.clone() } else { format!("{what} where that is empty") });
            }
        }
        self.annotations
            .iter()
            .for_each(|(key, at)| uses[*at].push(format!("annotation {}", annotation_key(key))));
        for (uses, column) in uses.iter_mut().zip(&table.columns) {
            if uses.is_empty() && has_column(&self.mapping.ignore, column) {
                uses.push("ignored".to_owned());
            }
        }
        uses
    }

    fn emptied(&self, mut row: CsvRow) -> CsvRow {
        let is_empty =
            |cell: &&mut String| self.mapping.empty.iter().any(|word| cell.eq_ignore_ascii_case(word));
        row.cells.iter_mut().filter(is_empty).for_each(String::clear);
        row
    }

    /// Returns the non-empty cells of the columns mapped to a label.
    fn cells<'r>(&self, row: &'r CsvRow, key: &str) -> Vec<&'r str> {
        let cells = self.labels.get(key).into_iter().flatten().map(|at| row.cells[*at].as_str());
        cells.filter(|cell| !cell.is_empty()).collect()
    }

    /// Returns a row's value for a label in the mapping's canonical spelling, or an empty string.
    fn text<'r>(&'r self, row: &'r CsvRow, key: &'m str) -> &'r str {
        let text = self.cells(row, key).first().copied().unwrap_or_default();
        self.spellings.get(&(key, text.to_lowercase())).unwrap_or(&text)
    }

    fn address<'r>(&'r self, row: &'r CsvRow) -> Address<'r> {
        let postal_code = self.annotations.get(ZIP).map_or("", |at| &row.cells[*at]);
        Address { country: self.text(row, COUNTRY), states: self.cells(row, STATE), postal_code }
    }

    fn annotations(&self, row: &CsvRow) -> Map<String, Value> {
        let filled = self
            .annotations
            .iter()
            .map(|(key, at)| (*key, &row.cells[*at]))
            .filter(|(_, text)| !text.is_empty());
        let entry = |(key, text): (&str, &String)| {
            let number = text.replace(',', ".").replace('−', "-");
            let is_number =
                self.mapping.numbers.iter().any(|other| other == key) && number.parse::<f64>().is_ok();
            (annotation_key(key), Value::from(if is_number { number } else { text.clone() }))
        };
        filled.map(entry).collect()
    }
}

/// Converts rows to Sites, using table-wide information from the first pass.
struct SiteRowConverter<'p> {
    plan: &'p ResolvedMapping<'p>,
    /// For each site name, the line that owns it, and whether that row's number matched the name without
    /// transliteration.
    names: BTreeMap<String, (usize, bool)>,
    labels: BTreeMap<&'p str, LabelSlugs>,
    places: LocationResolver<'p>,
    /// The number of rows whose country was guessed, by country.
    guessed: BTreeMap<&'p str, usize>,
}

impl<'p> SiteRowConverter<'p> {
    fn new(plan: &'p ResolvedMapping<'p>, country: Option<&'p String>) -> Self {
        let places = LocationResolver::new(plan.mapping, country.map(String::as_str));
        Self { plan, names: BTreeMap::new(), labels: BTreeMap::new(), places, guessed: BTreeMap::new() }
    }

    fn learn(&mut self, import: &ImportContext<'_>, row: &CsvRow) {
        let number = &row.cells[self.plan.name];
        if let Ok(name) = site_name(import, number) {
            // Prefer the exact match, so that a site keeps its name if a later table adds a number with the same slug.
            let is_exact = name.ends_with(&number.to_lowercase());
            let first = self.names.entry(name).or_insert((row.line, is_exact));
            if is_exact && !first.1 {
                *first = (row.line, is_exact);
            }
        }
        for key in self.plan.labels.keys() {
            let text = self.plan.text(row, key);
            if !text.is_empty() {
                self.labels.entry(key).or_default().add(text);
            }
        }
        self.places.learn(&self.plan.address(row));
    }

    fn emit(&mut self, import: &mut ImportContext<'_>, row: &CsvRow) -> Result<(), String> {
        let number = &row.cells[self.plan.name];
        let name = site_name(import, number)?;
        if let Some((line, _)) = self.names.get(&name).filter(|(line, _)| *line != row.line) {
            return Err(format!(
                "the store {number:?} would get the name {name}, which line {line} already has"
            ));
        }
        let mut labels: BTreeMap<&str, String> = BTreeMap::new();
        for (key, all) in &self.labels {
            let text = self.plan.text(row, key);
            let is_spelled =
                self.plan.mapping.values.get(*key).is_some_and(|values| values.contains_key(text));
            labels.extend(
                (!text.is_empty())
                    .then(|| (*key, if is_spelled { text.to_owned() } else { all.value(text) })),
            );
        }
        // A cell of punctuation alone has no value.
        labels.retain(|_, value| !value.is_empty());
        let address = self.plan.address(row);
        let place = self.places.of(&address);
        labels.extend(place.country.map(|country| (COUNTRY, country.to_owned())));
        labels.extend(place.state.map(|state| (STATE, state)));
        // A transliteration from a non-Latin script makes a poor region name.
        let is_latin = address.country.chars().all(|c| c < '\u{250}' || !c.is_alphabetic());
        let (country, given) = (labels.get(COUNTRY).cloned(), import.options.region.clone());
        let usual = if is_latin && self.plan.country_is_region && !place.is_given {
            country.or(given)
        } else {
            given.or(country)
        };
        let region =
            labels.remove(REGION).or(place.region.map(str::to_owned)).or(usual).ok_or_else(|| {
                let state = address
                    .states
                    .first()
                    .map(|state| format!(" (several countries may have a state {state})"));
                format!(
                    "its region cannot be determined{}; use --region, --region-column or --label country=…",
                    state.unwrap_or_default()
                )
            })?;
        if let Some(country) = place.country.filter(|_| address.country.is_empty() && !place.is_given) {
            *self.guessed.entry(country).or_default() += 1;
        }
        labels.insert(REGION, region.clone());
        labels.extend(import.options.labels.iter().map(|(key, value)| (key.as_str(), value.clone())));
        let metadata =
            [("labels", json!(labels)), ("annotations", Value::Object(self.plan.annotations(row)))];
        let metadata = metadata.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        import.emit(Kind::Site, &name, metadata, vec![("spec", json!({REGION: region}))]);
        Ok(())
    }
}

fn annotation_key(key: &str) -> String {
    if key.contains('/') { key.to_owned() } else { format!("{ANNOTATION_PREFIX}{key}") }
}

/// Builds a site name from the prefix and the store number, in lower case. A number with special characters is
/// slugified.
fn site_name(import: &ImportContext<'_>, number: &str) -> Result<String, String> {
    let number = &*whole_number(number);
    let signs: BTreeSet<char> = number.chars().filter(|c| !c.is_ascii_digit()).collect();
    let is_formatted =
        signs.iter().all(|c| ".,' \u{202f}Ee+".contains(*c)) && signs.iter().any(|c| !"Ee".contains(*c));
    if is_formatted
        && number.starts_with(|c: char| c.is_ascii_digit())
        && number.ends_with(|c: char| c.is_ascii_digit())
    {
        return Err(format!(
            "the number {number:?} has separators or an exponent, as a spreadsheet adds them; save the column as text"
        ));
    }
    let is_plain = number.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let own = if is_plain { number.to_lowercase() } else { slugify(number) };
    let name = match import.options.prefix.as_str() {
        _ if own.is_empty() => return Err("the store has no number".to_owned()),
        "" => own,
        prefix => format!("{prefix}-{own}"),
    };
    import.check_name(Kind::Site, &name).map(|()| name)
}

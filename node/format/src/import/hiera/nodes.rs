//! The node table of a Hiera import: each Puppet node's name and facts.

use std::collections::BTreeMap;

use driftless_core::name::Kind;
use driftless_core::schema::names::{check_label_key, check_label_value};

use super::levels::Levels;
use super::template::variable;
use crate::import::labels::{slug_with_hash, slugify};
use crate::import::table::{CsvTable, normalise_name};
use crate::import::{ImportContext, ImportError, source};

/// Normalised names of the Puppet variables that contain a node's full name, its host name and its domain.
const WHOLE_NAME: [&str; 5] = ["fqdn", "networkingfqdn", "clientcert", "trustedcertname", "certname"];
const HOST: [&str; 3] = ["hostname", "networkinghostname", "trustedhostname"];
const DOMAIN: [&str; 3] = ["domain", "networkingdomain", "trusteddomain"];
/// Other common CSV headers for the node name column.
const HEADINGS: [&str; 5] = ["name", "node", "nodename", "host", "hostname"];

/// The parsed node table. Each row becomes a site.
pub(super) struct PuppetNodeTable {
    /// Index of each column, by normalised name.
    columns: BTreeMap<String, usize>,
    /// Label key for each column; `None` for the name column and for columns that cannot be labels.
    keys: Vec<Option<String>>,
    name: usize,
    pub(super) all: Vec<PuppetNode>,
}

pub(super) struct PuppetNode {
    pub(super) site: String,
    cells: Vec<String>,
}

/// Where the value of a variable comes from.
#[derive(PartialEq, Eq)]
pub(super) enum VariableSource<'n> {
    /// The name of the node.
    Name,
    /// A node table column, which becomes the label with this key.
    Label(&'n str),
    /// A claim that the site must report, because the node table has no such column.
    Claim,
}

impl PuppetNodeTable {
    pub(super) fn read(import: &mut ImportContext<'_>, levels: &Levels) -> Result<Self, ImportError> {
        let options = import.options;
        let path = options.hiera.nodes.as_deref().ok_or_else(|| ImportError::Option {
            option: "--nodes",
            why: "is needed: a CSV of the nodes, the name first, then what the paths of the hierarchy call by name".to_owned(),
        })?;
        let text = import.decode(path, source::read(path)?)?;
        crate::import::table::check_length(path, &text)?;
        let variables = levels.all.iter().flat_map(|level| level.template.variables());
        let variables: BTreeMap<String, &str> = variables.map(|name| (normalise_name(name), name)).collect();
        let table = table(path, &text, &variables)?;
        let name = name_column(options.id_column.as_deref(), &table, &variables)?;
        let mut nodes = Self { columns: BTreeMap::new(), keys: vec![], name, all: vec![] };
        for (at, column) in table.columns.iter().enumerate() {
            let normal = normalise_name(&variable(column));
            let spellings = [variables.get(&normal).copied().unwrap_or(column).to_owned(), slugify(column)];
            let is_first = !normal.is_empty() && *nodes.columns.entry(normal).or_insert(at) == at;
            nodes.keys.push(
                spellings.into_iter().find(|key| is_first && at != name && check_label_key(key).is_ok()),
            );
        }
        let mut uses: Vec<Vec<String>> =
            nodes.keys.iter().map(|key| key.iter().map(|key| format!("label {key}")).collect()).collect();
        uses[name].push("name".to_owned());
        table.report(import, path, &uses);
        let mut lines: BTreeMap<String, usize> = BTreeMap::new();
        for row in table.rows() {
            let (node, at) = (&row.cells[name], format!("{path}:{}", row.line));
            let site = name_of(node);
            match (import.check_name(Kind::Site, &site), *lines.entry(site.clone()).or_insert(row.line)) {
                _ if node.is_empty() => import.refuse(1, at, "the node has no name"),
                (Err(why), _) => import.refuse(1, at, why),
                (Ok(()), line) if line == row.line => nodes.all.push(PuppetNode { site, cells: row.cells }),
                (Ok(()), line) => import.refuse(
                    1,
                    at,
                    format!("the node {node:?} would get the name {site}, which line {line} already has"),
                ),
            }
        }
        for (at, key) in nodes.keys.iter().enumerate().filter_map(|(at, key)| Some((at, key.as_ref()?))) {
            if let Some(cell) =
                nodes.all.iter().map(|node| &node.cells[at]).find(|cell| check_label_value(cell).is_err())
            {
                import.note(format!(
                    "the label {key} cannot hold values such as {cell:?}, which becomes {}",
                    label_value(cell)
                ));
            }
        }
        Ok(nodes)
    }

    pub(super) fn source(&self, variable: &str) -> VariableSource<'_> {
        let normal = normalise_name(variable);
        match self.columns.get(&normal).map(|at| &self.keys[*at]) {
            Some(Some(key)) => VariableSource::Label(key),
            Some(None) => VariableSource::Name,
            None if WHOLE_NAME.iter().chain(&HOST).chain(&DOMAIN).any(|name| *name == normal) => {
                VariableSource::Name
            }
            None => VariableSource::Claim,
        }
    }

    /// Returns a node's value for a variable, if the node table provides it. An empty cell means that the variable is
    /// unset.
    pub(super) fn value<'n>(&self, node: &'n PuppetNode, variable: &str) -> Option<&'n str> {
        let (normal, name) = (normalise_name(variable), node.cells[self.name].as_str());
        match self.columns.get(&normal) {
            Some(at) => Some(&node.cells[*at]),
            None if WHOLE_NAME.contains(&normal.as_str()) => Some(name),
            None if HOST.contains(&normal.as_str()) => name.split('.').next(),
            None if DOMAIN.contains(&normal.as_str()) => name.split_once('.').map(|(_, domain)| domain),
            None => None,
        }
    }

    pub(super) fn labels(&self, node: &PuppetNode) -> BTreeMap<String, String> {
        let cells = self.keys.iter().zip(&node.cells).filter(|(_, cell)| !cell.is_empty());
        cells.filter_map(|(key, cell)| Some((key.clone()?, label_value(cell)))).collect()
    }
}

fn table<'t>(
    path: &str,
    text: &'t str,
    variables: &BTreeMap<String, &str>,
) -> Result<CsvTable<'t>, ImportError> {
    let wrong = |why: &str| ImportError::NotThat {
        path: path.to_owned(),
        what: "table of nodes",
        why: why.to_owned(),
    };
    let is_known = |column: &String| {
        let normal = normalise_name(&variable(column));
        variables.contains_key(&normal) || is_name(&normal)
    };
    if let Some(table) = CsvTable::find(text, |columns| columns.iter().any(is_known)) {
        return Ok(table);
    }
    let table = CsvTable::guess(text).ok_or_else(|| wrong("it is empty"))?;
    if table.columns[0].contains(|c: char| c == '.' || c.is_ascii_digit()) {
        return Err(wrong("its first row looks like a node; write a header above it, as in name,role"));
    }
    Ok(table)
}

fn is_name(normal: &str) -> bool {
    WHOLE_NAME.contains(&normal) || HEADINGS.contains(&normal)
}

/// Returns the index of the node name column: the one given by `--id-column`, or else the first.
///
/// Another column wins if its header identifies a full node name. A generic header such as "name" wins only if the
/// first column is a hierarchy variable or has empty or duplicate cells.
fn name_column(
    requested: Option<&str>,
    table: &CsvTable<'_>,
    variables: &BTreeMap<String, &str>,
) -> Result<usize, ImportError> {
    if let Some(name) = requested {
        let why = format!("names {name:?}, the table has {}", table.listed());
        return table.column(name).ok_or(ImportError::Option { option: "--id-column", why });
    }
    let headings: Vec<String> =
        table.columns.iter().map(|column| normalise_name(&variable(column))).collect();
    let first = headings.iter().position(|heading| !heading.is_empty()).unwrap_or(0);
    let mut seen = std::collections::BTreeSet::new();
    let has_names =
        table.rows().all(|mut row| !row.cells[first].is_empty() && seen.insert(row.cells.swap_remove(first)));
    let is_doubtful = variables.contains_key(&headings[first]) || !has_names;
    let named = headings
        .iter()
        .position(|heading| is_name(heading) && (is_doubtful || WHOLE_NAME.contains(&heading.as_str())));
    Ok(named.filter(|_| !is_name(&headings[first])).unwrap_or(first))
}

/// Converts a string to a resource name: lower-case ASCII, with a dash for every other character.
pub(super) fn name_of(text: &str) -> String {
    let text = deunicode::deunicode(text);
    let name = text.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' });
    name.collect::<String>().trim_matches('-').to_owned()
}

/// Converts a string to a label value. Invalid ones get a hash suffix, so that values that differ in Puppet stay
/// distinct.
pub(super) fn label_value(text: &str) -> String {
    if check_label_value(text).is_ok() { text.to_owned() } else { slug_with_hash(text) }
}

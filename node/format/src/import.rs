//! Import of files from other systems: Helm repositories, Hiera hierarchies, Kubernetes nodes, and
//! spreadsheets of stores and machines.
//!
//! Every converter is deterministic: an equal input gives equal resources. If an input grows, the old entries
//! keep their names. So a daily import changes only the changed resources.
//!
//! A bad entry is reported and counted, and the rest is imported. An input stands in memory as text, and its
//! resources are handed over one by one. `.zst` files are decompressed, up to a limit.

mod detect;
mod helm;
mod hiera;
mod labels;
mod machines;
mod mapping;
mod sites;
mod source;
mod table;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::schema::names::check_dns_label;
use serde_json::{Map, Value, json};

use crate::limit;
use crate::text::NotText;
use crate::yaml::{Place, YamlError};

pub use detect::detect;
pub use helm::version::{Version, VersionError, name_suffix, release_suffix};
pub use mapping::{DEFAULT_MAPPING, Mapping};
pub use source::open;

/// Maximum size of an input after decompression, in bytes.
pub const IMPORT_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of problems that are kept with their text; all are counted.
pub const PROBLEMS_MAX: usize = 1_000;
/// Number of bytes at the start of an input that [`detect`] reads.
pub const HEAD_BYTES: usize = 64 << 10;
/// Label of the sites for which Hiera needs the same overrides under the same claims. Its value is the first of them.
pub const LIKE_LABEL: &str = "import.driftless.dev/like";

/// Format of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `index.yaml` of a Helm repository: Apps and Releases.
    HelmIndex,
    /// `kubectl get nodes -o json|yaml`, or Node manifests: Machines.
    KubernetesNodes,
    /// `sn,cpu_milli,memory_mib,gpu,model`: Machines.
    MachineCsv,
    /// A table with a row for each store: Sites.
    SiteCsv,
    /// `hiera.yaml` and the data beside it: Profiles, Sites and Overrides.
    Hiera,
}

impl Format {
    /// Every format, with its name on the command line and its description.
    pub const ALL: [(Self, &'static str, &'static str); 5] = [
        (Self::HelmIndex, "helm-index", "index.yaml of a Helm repository"),
        (
            Self::KubernetesNodes,
            "nodes",
            "Kubernetes nodes, as kubectl get nodes -o json or yaml prints them",
        ),
        (Self::MachineCsv, "machines-csv", "CSV with the columns sn,cpu_milli,memory_mib,gpu,model"),
        (
            Self::SiteCsv,
            "sites-csv",
            "CSV of stores: a column such as store_id or id, and city, state, country or region",
        ),
        (Self::Hiera, "hiera", "hiera.yaml of version 5, with its data beside it and --nodes"),
    ];

    /// Finds a format by its name on the command line.
    pub fn parse(name: &str) -> Result<Self, ImportError> {
        let known = Self::ALL.into_iter().find(|(_, known, _)| *known == name);
        known.map(|(format, ..)| format).ok_or_else(|| ImportError::UnknownFormat {
            path: name.to_owned(),
            why: "no format has this name",
            formats: formats(),
        })
    }
}

/// Options of the converters.
#[derive(Clone, Debug)]
pub struct Options {
    /// Namespace of every resource.
    pub namespace: String,
    /// Site that machines belong to.
    pub site: Option<String>,
    /// Prefix of site names, without the dash that follows it.
    pub prefix: String,
    /// Labels that every site gets.
    pub labels: BTreeMap<String, String>,
    /// URL of a Helm repository. Relative addresses in its index start from it.
    pub repository: Option<String>,
    /// Region of stores whose row has none.
    pub region: Option<String>,
    /// Column with the region of a store.
    pub region_column: Option<String>,
    /// Column with the number of a store.
    pub id_column: Option<String>,
    /// Options for a Hiera hierarchy.
    pub hiera: HieraOptions,
}

/// Options for a Hiera hierarchy.
#[derive(Clone, Debug)]
pub struct HieraOptions {
    /// A CSV of the nodes: the name, then a column for each variable that becomes a label.
    pub nodes: Option<String>,
    /// Directory of data, beside the hierarchy. With the default, `data`, each level reads its own relative directory.
    pub data: String,
}

impl Default for HieraOptions {
    fn default() -> Self {
        Self { nodes: None, data: "data".to_owned() }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            namespace: "default".to_owned(),
            site: None,
            prefix: "store".to_owned(),
            labels: BTreeMap::new(),
            repository: None,
            region: None,
            region_column: None,
            id_column: None,
            hiera: HieraOptions::default(),
        }
    }
}

/// Further options of the converters.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Extras {
    /// What the columns of a table of stores become.
    pub mapping: Mapping,
    /// Finds the digests that a Helm index lacks.
    pub fetch: Option<Arc<Fetch>>,
}

/// Takes the name of a release and a URL of its chart. Returns the digest as `sha256:…`, or the reason for a failure.
pub type Fetch = dyn Fn(&str, &str) -> Result<String, String> + Send + Sync;

/// Result of an import, and how it read its input.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The counts and the problems.
    pub report: Report,
    /// What the import guessed or passed over. Users have to see it, and it is no failure.
    pub notes: Vec<String>,
    /// Each column of a table, and what it became.
    pub columns: Vec<(String, String)>,
    /// Whether a file of Hiera's data could not be read. What it would have become is missing then, and not gone.
    pub is_partial: bool,
}

/// Result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Format of the input.
    pub format: Format,
    /// Number of resources handed over, by kind.
    pub imported: BTreeMap<&'static str, usize>,
    /// Number of entries that equal an earlier one.
    pub repeated: usize,
    /// Number of entries that were not imported, or not exactly.
    pub refused: usize,
    /// The first [`PROBLEMS_MAX`] problems.
    pub problems: Vec<Problem>,
}

/// An entry that was not imported, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{at}: {why}")]
pub struct Problem {
    /// Place of the entry.
    pub at: String,
    /// Reason, and advice.
    pub why: String,
}

/// Reason why an import stopped. No resource was handed over.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The file cannot be read, or its compression is damaged.
    #[error("cannot read {path}: {source}")]
    Unreadable {
        /// The file as the user named it.
        path: String,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The input is too large.
    #[error("{path} has more than {IMPORT_BYTES_MAX} bytes (the limit of 256 MiB), unpacked; split it")]
    TooLarge {
        /// The file as the user named it.
        path: String,
    },
    /// The format of the file could not be detected.
    #[error("cannot tell what {path} is: {why}; --format names one of\n{formats}")]
    UnknownFormat {
        /// The file as the user named it.
        path: String,
        /// Signs of a known format that are missing.
        why: &'static str,
        /// The known formats, one per line.
        formats: String,
    },
    /// The YAML or JSON is invalid.
    #[error(transparent)]
    Yaml(#[from] YamlError),
    /// The file does not match its format.
    #[error("{path} is no {what}: {why}")]
    NotThat {
        /// The file as the user named it.
        path: String,
        /// Format that the file was read as.
        what: &'static str,
        /// Description of the missing part.
        why: String,
    },
    /// An option is missing or invalid.
    #[error("{option} {why}")]
    Option {
        /// Flag of the option.
        option: &'static str,
        /// Description of the problem, and a correct form.
        why: String,
    },
}

/// Imports a file, or standard input for `-`, and hands each resource to `take`.
pub fn run(
    path: &str,
    format: Option<Format>,
    options: &Options,
    take: &mut dyn FnMut(Value),
) -> Result<Report, ImportError> {
    let extras = Extras::default();
    Ok(Input::read(path, format, options, &extras)?.convert(options, &extras, take)?.report)
}

/// Imports from a reader of decompressed bytes. `name` appears in messages, and tells where Hiera's data is.
pub fn import(
    name: &str,
    reader: impl Read,
    format: Format,
    options: &Options,
    take: &mut dyn FnMut(Value),
) -> Result<Report, ImportError> {
    let bytes = limit::read(reader, IMPORT_BYTES_MAX).map_err(|source| unreadable(name, source))?;
    let (text, guess) = decode(name, bytes)?;
    Ok(Input { name: name.to_owned(), text, guess, format }
        .convert(options, &Extras::default(), take)?
        .report)
}

/// A decoded input whose format is known.
#[derive(Debug)]
pub struct Input {
    name: String,
    text: String,
    /// The note about a guessed encoding.
    guess: Option<String>,
    format: Format,
}

impl Input {
    /// Reads a file, or standard input for `-`. Without a format, the content tells it.
    pub fn read(
        path: &str,
        format: Option<Format>,
        options: &Options,
        extras: &Extras,
    ) -> Result<Self, ImportError> {
        let (text, guess) = decode(path, source::read(path)?)?;
        let format = format.map_or_else(|| detect::of_text(path, &text, options, &extras.mapping), Ok)?;
        Ok(Self { name: path.to_owned(), text, guess, format })
    }

    /// Returns the format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Hands each resource to `take`. After an error it has handed over none.
    pub fn convert(
        self,
        options: &Options,
        extras: &Extras,
        take: &mut dyn FnMut(Value),
    ) -> Result<Summary, ImportError> {
        let Self { name, text, guess, format } = self;
        let report =
            Report { format, imported: BTreeMap::new(), repeated: 0, refused: 0, problems: Vec::new() };
        let (notes, columns) = (Vec::from_iter(guess), vec![]);
        let mut import =
            Import { name: &name, options, extras, report, notes, columns, is_partial: false, take };
        import.check_options()?;
        if matches!(format, Format::MachineCsv | Format::SiteCsv) {
            table::check_length(&name, &text)?;
        }
        match format {
            Format::HelmIndex => helm::import(&mut import, text)?,
            Format::KubernetesNodes => machines::import_nodes(&mut import, text)?,
            Format::MachineCsv => machines::import_csv(&mut import, &text)?,
            Format::SiteCsv => sites::import(&mut import, &text)?,
            Format::Hiera => hiera::import(&mut import, &text)?,
        }
        let Import { report, notes, columns, is_partial, .. } = import;
        Ok(Summary { report, notes, columns, is_partial })
    }
}

/// An import in progress.
struct Import<'a> {
    name: &'a str,
    options: &'a Options,
    extras: &'a Extras,
    report: Report,
    notes: Vec<String>,
    columns: Vec<(String, String)>,
    is_partial: bool,
    take: &'a mut dyn FnMut(Value),
}

impl Import<'_> {
    fn check_options(&self) -> Result<(), ImportError> {
        let wrong = |option, why: String| ImportError::Option { option, why };
        Document::new(Kind::Profile, &self.options.namespace, "x")
            .map_err(|error| wrong("--namespace", error.to_string()))?;
        if let Some(region) = self.options.region.as_ref().filter(|_| self.report.format == Format::SiteCsv) {
            check_dns_label(region).map_err(|why| wrong("--region", why))?;
        }
        let needs_site = matches!(self.report.format, Format::KubernetesNodes | Format::MachineCsv);
        match &self.options.site {
            None if needs_site => {
                Err(wrong("--site", "is needed: it names the site whose machines these are".to_owned()))
            }
            Some(site) => {
                Document::new(Kind::Site, &self.options.namespace, site)
                    .map_err(|error| wrong("--site", error.to_string()))?;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Checks a name for a resource of this kind, and returns the kind's own error text.
    fn check_name(&self, kind: Kind, name: &str) -> Result<(), String> {
        Document::new(kind, &self.options.namespace, name).map(drop).map_err(|error| error.to_string())
    }

    fn emit(&mut self, kind: Kind, name: &str, metadata: Map<String, Value>, body: Vec<(&str, Value)>) {
        let mut metadata = metadata;
        metadata.insert("name".to_owned(), Value::from(name));
        metadata.insert("namespace".to_owned(), Value::from(self.options.namespace.as_str()));
        let mut resource =
            json!({"apiVersion": "driftless.dev/v1", "kind": kind.name(), "metadata": metadata});
        for (key, value) in body {
            resource[key] = value;
        }
        *self.report.imported.entry(kind.name()).or_default() += 1;
        (self.take)(resource);
    }

    /// Counts `entries` as not imported.
    fn refuse(&mut self, entries: usize, at: impl Into<String>, why: impl Into<String>) {
        self.report.refused += entries;
        if self.report.problems.len() < PROBLEMS_MAX {
            self.report.problems.push(Problem { at: at.into(), why: why.into() });
        }
    }

    fn note(&mut self, note: String) {
        if self.notes.len() < PROBLEMS_MAX {
            self.notes.push(note);
        }
    }

    /// Decodes another file that belongs to the input.
    fn decode(&mut self, name: &str, bytes: Vec<u8>) -> Result<String, ImportError> {
        let (text, guess) = decode(name, bytes)?;
        guess.into_iter().for_each(|guess| self.note(format!("{name}: {guess}")));
        Ok(text)
    }

    fn not_that(&self, what: &'static str, why: impl Into<String>) -> ImportError {
        ImportError::NotThat { path: self.name.to_owned(), what, why: why.into() }
    }
}

/// Returns the text of a file, and a note if its encoding is a guess.
fn decode(name: &str, bytes: Vec<u8>) -> Result<(String, Option<String>), ImportError> {
    let (text, guess) = crate::text::guess(&bytes).map_err(|NotText { line, column, why }| {
        YamlError::NotText { at: Place { file: name.into(), line, column }, why }
    })?;
    // A large file must not stand in memory twice.
    let mut text = match text {
        Cow::Owned(text) => text,
        Cow::Borrowed(_) => String::from_utf8(bytes).expect("a text is borrowed only from UTF-8"),
    };
    tidy(&mut text);
    Ok((text, guess))
}

/// Removes what surrounds a text: a byte order mark, a code fence of Markdown, and the last character of DOS.
fn tidy(text: &mut String) {
    text.truncate(text.trim_end_matches('\u{1a}').len());
    text.drain(..text.len() - text.trim_start_matches('\u{feff}').len());
    if !text.contains('\n') && text.contains('\r') {
        *text = text.replace('\r', "\n");
    }
    if text.starts_with("```")
        && let Some(inner) = text.trim_end().strip_suffix("```")
        && let Some(start) = inner.find('\n')
    {
        text.truncate(inner.len());
        text.drain(..start);
    }
}

/// Joins the first items with commas, and counts the others.
fn some_of<T: AsRef<str>>(items: impl IntoIterator<Item = T>, shown_max: usize) -> String {
    let mut items = items.into_iter();
    let shown: Vec<String> = items.by_ref().take(shown_max).map(|item| item.as_ref().to_owned()).collect();
    match items.count() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

fn unreadable(path: &str, source: io::Error) -> ImportError {
    match source.kind() {
        io::ErrorKind::FileTooLarge => ImportError::TooLarge { path: path.to_owned() },
        _ => ImportError::Unreadable { path: path.to_owned(), source },
    }
}

fn formats() -> String {
    Format::ALL.iter().map(|(_, name, what)| format!("  {name}: {what}")).collect::<Vec<_>>().join("\n")
}

/// Returns a scalar as text, because other systems quote only some numbers.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests;

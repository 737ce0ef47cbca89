//! Converts files from other systems to resources: Helm repository indexes, Hiera hierarchies, Kubernetes nodes, and
//! CSV tables of sites and machines.
//!
//! Every converter is deterministic, and existing entries keep their resource names when the input grows, so a repeated
//! import touches only the resources that changed.
//!
//! An invalid entry is reported and counted, and the rest is still imported. The input is read into memory as text, and
//! resources are emitted one at a time. `.zst` files are decompressed, up to a size limit.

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
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use crate::limit;
use crate::text::NotText;
use crate::yaml::{SourceLocation, YamlError};

pub use detect::detect;
pub use helm::version::{SemanticVersion, VersionError, name_suffix, release_suffix};
pub use mapping::{DEFAULT_MAPPING, Mapping};
pub use source::open;

#[doc(hidden)]
pub use crate::compat::import::*;

/// Maximum size of an input after decompression, in bytes.
pub const IMPORT_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of problems reported in detail. Further ones are only counted.
pub const PROBLEMS_MAX: usize = 1_000;
/// Number of bytes at the start of an input that [`detect`] reads.
pub const HEAD_BYTES: usize = 64 << 10;
/// Label that groups the sites for which a Hiera import needs identical claim-dependent overrides. Its value is the
/// name of the group's first site.
pub const LIKE_LABEL: &str = "import.driftless.dev/like";

/// File format of an import's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportFormat {
    /// `index.yaml` of a Helm repository: Apps and Releases.
    HelmIndex,
    /// `kubectl get nodes -o json|yaml`, or Node manifests: Machines.
    KubernetesNodes,
    /// `sn,cpu_milli,memory_mib,gpu,model`: Machines.
    MachineCsv,
    /// A CSV table with one row per retail store: Sites.
    SiteCsv,
    /// `hiera.yaml` and the data beside it: Profiles, Sites and Overrides.
    Hiera,
}

impl ImportFormat {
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
pub struct ImportOptions {
    /// Namespace of every resource.
    pub namespace: String,
    /// Site that machines belong to.
    pub site: Option<String>,
    /// Prefix of site names, without the dash that follows it.
    pub prefix: String,
    /// Labels that every site gets.
    pub labels: BTreeMap<String, String>,
    /// URL of the Helm repository, against which relative chart URLs in its index are resolved.
    pub repository: Option<String>,
    /// Default region for sites whose CSV row has none.
    pub region: Option<String>,
    /// Name of the CSV column that contains the site's region.
    pub region_column: Option<String>,
    /// Name of the CSV column that contains the site's id, such as a store number.
    pub id_column: Option<String>,
    /// Options for a Hiera hierarchy.
    pub hiera: HieraOptions,
}

/// Options for a Hiera hierarchy.
#[derive(Clone, Debug)]
pub struct HieraOptions {
    /// Path of a CSV file of Puppet nodes: the node name, then one column per variable that becomes a label.
    pub nodes: Option<String>,
    /// Data directory, relative to `hiera.yaml`. With the default, `data`, each level uses its own relative `datadir`.
    pub data: String,
}

impl Default for HieraOptions {
    fn default() -> Self {
        Self { nodes: None, data: "data".to_owned() }
    }
}

impl Default for ImportOptions {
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

/// Additional import options: the CSV column mapping and the chart downloader.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct ImportExtras {
    /// Mapping from the columns of a site CSV to fields of a `Site`.
    pub mapping: Mapping,
    /// Callback that computes the chart digests missing from a Helm index.
    pub fetch: Option<Arc<FetchChartDigest>>,
}

/// Callback that downloads a chart, given the release name and chart URL. Returns its digest as `sha256:…`, or an error
/// message.
pub type FetchChartDigest = dyn Fn(&str, &str) -> Result<String, String> + Send + Sync;

/// Full result of an import: its report, plus how the input was interpreted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImportSummary {
    /// The counts and the problems.
    pub report: ImportReport,
    /// Warnings about what the import guessed or skipped. They are not errors, but must be shown to the user.
    pub notes: Vec<String>,
    /// Each CSV column, with the field that it was mapped to.
    pub columns: Vec<(String, String)>,
    /// Whether a Hiera data file could not be read. If so, resources missing from the output must not be treated as
    /// deleted.
    pub is_partial: bool,
}

/// Counts of an import's resources and rejected entries, with the reasons for rejection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportReport {
    /// Format of the input.
    pub format: ImportFormat,
    /// Number of resources emitted, by kind.
    pub imported: BTreeMap<&'static str, usize>,
    /// Number of entries skipped as duplicates.
    pub repeated: usize,
    /// Number of entries that were rejected or could not be imported exactly.
    pub refused: usize,
    /// The first [`PROBLEMS_MAX`] problems.
    pub problems: Vec<ImportProblem>,
}

/// An entry that was not imported, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{at}: {why}")]
pub struct ImportProblem {
    /// Location of the entry in the input.
    pub at: String,
    /// Why the entry was rejected, and how to fix it.
    pub why: String,
}

/// Fatal error of an import. No resource has been emitted.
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
        /// Why detection failed.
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
        /// Description of the mismatch.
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

/// Imports a file, or standard input for `-`, and passes each resource to `take`.
pub fn run(
    path: &str,
    format: Option<ImportFormat>,
    options: &ImportOptions,
    take: &mut dyn FnMut(Value),
) -> Result<ImportReport, ImportError> {
    let extras = ImportExtras::default();
    Ok(ImportInput::read(path, format, options, &extras)?.convert(options, &extras, take)?.report)
}

/// Imports from a reader of uncompressed bytes. `name` is used in messages and to locate Hiera's data directory.
pub fn import(
    name: &str,
    reader: impl Read,
    format: ImportFormat,
    options: &ImportOptions,
    take: &mut dyn FnMut(Value),
) -> Result<ImportReport, ImportError> {
    let bytes = limit::read(reader, IMPORT_BYTES_MAX).map_err(|source| unreadable(name, source))?;
    let (text, guess) = decode(name, bytes)?;
    Ok(ImportInput { name: name.to_owned(), text, encoding_note: guess, format }
        .convert(options, &ImportExtras::default(), take)?
        .report)
}

/// An import's input, decoded to text and with its format determined.
#[derive(Debug)]
pub struct ImportInput {
    name: String,
    text: String,
    /// A warning for the user if the character encoding had to be guessed.
    encoding_note: Option<String>,
    format: ImportFormat,
}

impl ImportInput {
    /// Reads a file, or standard input for `-`. If `format` is `None`, it is detected from the content.
    pub fn read(
        path: &str,
        format: Option<ImportFormat>,
        options: &ImportOptions,
        extras: &ImportExtras,
    ) -> Result<Self, ImportError> {
        let (text, guess) = decode(path, source::read(path)?)?;
        let format =
            format.map_or_else(|| detect::detect_in_text(path, &text, options, &extras.mapping), Ok)?;
        Ok(Self { name: path.to_owned(), text, encoding_note: guess, format })
    }

    /// Returns the format.
    pub fn format(&self) -> ImportFormat {
        self.format
    }

    /// Converts the input and passes each resource to `take`. On error, no resource has been emitted.
    pub fn convert(
        self,
        options: &ImportOptions,
        extras: &ImportExtras,
        take: &mut dyn FnMut(Value),
    ) -> Result<ImportSummary, ImportError> {
        let Self { name, text, encoding_note: guess, format } = self;
        let report =
            ImportReport { format, imported: BTreeMap::new(), repeated: 0, refused: 0, problems: Vec::new() };
        let (notes, columns) = (Vec::from_iter(guess), vec![]);
        let mut import =
            ImportContext { name: &name, options, extras, report, notes, columns, is_partial: false, take };
        import.check_options()?;
        if matches!(format, ImportFormat::MachineCsv | ImportFormat::SiteCsv) {
            table::check_length(&name, &text)?;
        }
        match format {
            ImportFormat::HelmIndex => helm::import(&mut import, text)?,
            ImportFormat::KubernetesNodes => machines::import_nodes(&mut import, text)?,
            ImportFormat::MachineCsv => machines::import_csv(&mut import, &text)?,
            ImportFormat::SiteCsv => sites::import(&mut import, &text)?,
            ImportFormat::Hiera => hiera::import(&mut import, &text)?,
        }
        let ImportContext { report, notes, columns, is_partial, .. } = import;
        Ok(ImportSummary { report, notes, columns, is_partial })
    }
}

/// State of a running import: its options, its report so far, and the callback that receives resources.
struct ImportContext<'a> {
    name: &'a str,
    options: &'a ImportOptions,
    extras: &'a ImportExtras,
    report: ImportReport,
    notes: Vec<String>,
    columns: Vec<(String, String)>,
    is_partial: bool,
    take: &'a mut dyn FnMut(Value),
}

impl ImportContext<'_> {
    fn check_options(&self) -> Result<(), ImportError> {
        let wrong = |option, why: String| ImportError::Option { option, why };
        Document::new(Kind::Profile, &self.options.namespace, "x")
            .map_err(|error| wrong("--namespace", error.to_string()))?;
        if let Some(region) =
            self.options.region.as_ref().filter(|_| self.report.format == ImportFormat::SiteCsv)
        {
            check_dns_label(region).map_err(|why| wrong("--region", why))?;
        }
        let needs_site =
            matches!(self.report.format, ImportFormat::KubernetesNodes | ImportFormat::MachineCsv);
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

    /// Validates `name` for a resource of `kind`, returning the validation message on error.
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

    /// Counts `entries` entries as rejected, and records the location and reason.
    fn refuse(&mut self, entries: usize, at: impl Into<String>, why: impl Into<String>) {
        self.report.refused += entries;
        if self.report.problems.len() < PROBLEMS_MAX {
            self.report.problems.push(ImportProblem { at: at.into(), why: why.into() });
        }
    }

    fn note(&mut self, note: String) {
        if self.notes.len() < PROBLEMS_MAX {
            self.notes.push(note);
        }
    }

    /// Decodes an auxiliary input file to text, and adds a note if its encoding was guessed.
    fn decode(&mut self, name: &str, bytes: Vec<u8>) -> Result<String, ImportError> {
        let (text, guess) = decode(name, bytes)?;
        guess.into_iter().for_each(|guess| self.note(format!("{name}: {guess}")));
        Ok(text)
    }

    fn format_mismatch(&self, what: &'static str, why: impl Into<String>) -> ImportError {
        ImportError::NotThat { path: self.name.to_owned(), what, why: why.into() }
    }
}

/// Returns the text of a file, and a note if its encoding is a guess.
fn decode(name: &str, bytes: Vec<u8>) -> Result<(String, Option<String>), ImportError> {
    let (text, guess) = crate::text::guess(&bytes).map_err(|NotText { line, column, why }| {
        YamlError::NotText { at: SourceLocation { file: name.into(), line, column }, why }
    })?;
    // Reuse the buffer, so that a large file is not in memory twice.
    let mut text = match text {
        Cow::Owned(text) => text,
        Cow::Borrowed(_) => String::from_utf8(bytes).expect("only valid UTF-8 is decoded without copying"),
    };
    strip_wrapping(&mut text);
    Ok((text, guess))
}

/// Strips a byte order mark, an enclosing Markdown code fence and a DOS end-of-file marker, and converts CR-only line
/// endings.
fn strip_wrapping(text: &mut String) {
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

/// Joins up to `shown_max` items with commas, and appends "and N more" for the rest.
fn join_truncated<T: AsRef<str>>(items: impl IntoIterator<Item = T>, shown_max: usize) -> String {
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
    ImportFormat::ALL.iter().map(|(_, name, what)| format!("  {name}: {what}")).collect::<Vec<_>>().join("\n")
}

/// Returns any scalar as a string, because other systems quote numbers inconsistently.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// A field of an imported document, read by [`text`]. It is `None` unless the field is a string, number or boolean.
#[derive(Default)]
struct ScalarText(Option<String>);

impl ScalarText {
    fn non_empty(&self) -> Option<String> {
        self.0.clone().filter(|text| !text.is_empty())
    }
}

impl<'de> Deserialize<'de> for ScalarText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Value::deserialize(deserializer).map(|value| Self(text(&value)))
    }
}

#[cfg(test)]
mod tests;

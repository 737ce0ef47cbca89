//! Import of files from other systems: Helm repositories, Hiera hierarchies, Kubernetes nodes, and
//! spreadsheets of stores and machines.
//!
//! Every converter is deterministic: an equal input gives equal resources. If an input grows, the old entries
//! keep their names. So a daily import changes only the changed resources.
//!
//! A bad entry is reported and counted, and the rest is imported. Converters hand resources over one by one.
//! They read CSV files row by row, and YAML and JSON document by document. `.zst` files are decompressed
//! while reading, up to a limit.

mod helm;
mod hiera;
mod machines;
mod region;
mod sites;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};

use driftless_core::name::{Document, Kind};
use serde_json::{Map, Value, json};

use super::yaml::YamlError;

pub use helm::version::{Version, VersionError, name_suffix, release_suffix};

/// Maximum size of an input after decompression, in bytes.
pub const IMPORT_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of problems that are kept with their text; all are counted.
pub const PROBLEMS_MAX: usize = 1_000;
/// Number of bytes at the start of an input that [`detect`] reads.
pub const HEAD_BYTES: usize = 64 << 10;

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
            "CSV of stores: a column store_number, clientkey, store_id or id, and city, state or country",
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
    /// Directory of data, beside the hierarchy. Levels with another directory are left out.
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

/// Result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Format of the input.
    pub format: Format,
    /// Number of resources handed over, by kind.
    pub imported: BTreeMap<&'static str, usize>,
    /// Number of entries that equal an earlier one.
    pub repeated: usize,
    /// Number of entries that were not imported.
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

/// Reason why an import stopped. Resources that were handed over before stay; importing again is safe.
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
    #[error("{path} has more than {IMPORT_BYTES_MAX} bytes, unpacked; split it")]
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
    let mut reader = open(path)?;
    let mut head = Vec::new();
    (&mut reader)
        .take(HEAD_BYTES as u64)
        .read_to_end(&mut head)
        .map_err(|source| unreadable(path, source))?;
    let format = match format {
        Some(format) => format,
        None => detect(path, &head)?,
    };
    import(path, Cursor::new(head).chain(reader), format, options, take)
}

/// Imports from a reader of decompressed bytes. `name` appears only in messages.
pub fn import(
    name: &str,
    reader: impl Read,
    format: Format,
    options: &Options,
    take: &mut dyn FnMut(Value),
) -> Result<Report, ImportError> {
    let report = Report { format, imported: BTreeMap::new(), repeated: 0, refused: 0, problems: Vec::new() };
    let mut import = Import { name, options, report, take };
    import.check_options()?;
    let mut reader = Bounded { reader, left: IMPORT_BYTES_MAX };
    match format {
        Format::HelmIndex => helm::import(&mut import, &read_all(name, &mut reader)?)?,
        Format::KubernetesNodes => machines::import_nodes(&mut import, &read_all(name, &mut reader)?)?,
        Format::MachineCsv => machines::import_csv(&mut import, &mut reader)?,
        Format::SiteCsv => sites::import(&mut import, &mut reader)?,
        Format::Hiera => hiera::import(&mut import, &read_all(name, &mut reader)?)?,
    }
    Ok(import.report)
}

/// Detects the format of an input from its first decompressed bytes, or else from its name.
pub fn detect(path: &str, head: &[u8]) -> Result<Format, ImportError> {
    let text = String::from_utf8_lossy(head);
    let text = text.trim_start_matches('\u{feff}');
    let unknown = |why| ImportError::UnknownFormat { path: path.to_owned(), why, formats: formats() };
    let name = path.strip_suffix(".zst").unwrap_or(path);
    let first = text.lines().find(|line| !line.trim().is_empty()).ok_or_else(|| unknown("it is empty"))?;
    let columns: Vec<_> = first.split(',').map(|column| column.trim().trim_matches('"')).collect();
    if name.ends_with(".csv") || (columns.len() > 2 && !first.trim_start().starts_with(['{', '['])) {
        if machines::is_header(&columns) {
            return Ok(Format::MachineCsv);
        }
        if sites::is_header(&columns) {
            return Ok(Format::SiteCsv);
        }
        return Err(unknown("its first line has the columns of no known table"));
    }
    let squeezed: String = text.chars().filter(|c| !matches!(c, ' ' | '\t' | '\r' | '\'' | '"')).collect();
    let mut lines = squeezed
        .lines()
        .flat_map(|line| line.split([',', '{', '[']))
        .map(|part| part.trim_start_matches('-'));
    lines
        .find_map(|part| match part.trim_end_matches(['}', ']']) {
            "entries:" => Some(Format::HelmIndex),
            "hierarchy:" => Some(Format::Hiera),
            "kind:Node" | "kind:NodeList" => Some(Format::KubernetesNodes),
            _ => None,
        })
        .ok_or_else(|| {
            unknown(
                "it has neither the entries of a Helm index, nor a Hiera hierarchy, nor a Kubernetes Node",
            )
        })
}

/// Opens a file, or standard input for `-`, and decompresses zstd.
pub fn open(path: &str) -> Result<Box<dyn BufRead>, ImportError> {
    let raw: Box<dyn Read> = match path {
        "-" => Box::new(io::stdin()),
        path => Box::new(File::open(path).map_err(|source| unreadable(path, source))?),
    };
    let mut raw = BufReader::new(raw);
    let packed = raw.fill_buf().map_err(|source| unreadable(path, source))?.starts_with(&ZSTD_MAGIC);
    if !packed {
        return Ok(Box::new(raw));
    }
    let unpack = || {
        let mut decoder = zstd::Decoder::with_buffer(raw)?;
        decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
        Ok(BufReader::new(decoder))
    };
    Ok(Box::new(unpack().map_err(|source| unreadable(path, source))?))
}

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Maximum window of zstd, 128 MiB. Files compressed with `--long=27` need it.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// An import in progress.
struct Import<'a> {
    name: &'a str,
    options: &'a Options,
    report: Report,
    take: &'a mut dyn FnMut(Value),
}

impl Import<'_> {
    fn check_options(&self) -> Result<(), ImportError> {
        let wrong = |option, why: String| ImportError::Option { option, why };
        Document::new(Kind::Profile, &self.options.namespace, "x")
            .map_err(|error| wrong("--namespace", error.to_string()))?;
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

    fn not_that(&self, what: &'static str, why: impl Into<String>) -> ImportError {
        ImportError::NotThat { path: self.name.to_owned(), what, why: why.into() }
    }

    /// Reads the next valid row. Returns false at the end of the table.
    fn next_row(
        &mut self,
        rows: &mut csv::Reader<&mut dyn Read>,
        row: &mut csv::StringRecord,
    ) -> Result<bool, ImportError> {
        loop {
            match rows.read_record(row) {
                Ok(is_there) => return Ok(is_there),
                Err(error) => self.csv_failure(error)?,
            }
        }
    }

    /// Handles an error of reading rows. It concerns the whole file or one row.
    fn csv_failure(&mut self, error: csv::Error) -> Result<(), ImportError> {
        let line = error.position().map_or(0, csv::Position::line);
        let why = error.to_string();
        match error.into_kind() {
            csv::ErrorKind::Io(source) if is_bound(&source) => {
                Err(ImportError::TooLarge { path: self.name.to_owned() })
            }
            csv::ErrorKind::Io(source) => Err(unreadable(self.name, source)),
            _ => {
                self.refuse(1, format!("{}:{line}", self.name), why);
                Ok(())
            }
        }
    }
}

/// A reader that returns an error at the limit, instead of an early end.
struct Bounded<R> {
    reader: R,
    left: u64,
}

impl<R: Read> Read for Bounded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer)?;
        self.left =
            self.left.checked_sub(read as u64).ok_or_else(|| io::Error::from(io::ErrorKind::FileTooLarge))?;
        Ok(read)
    }
}

fn is_bound(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::FileTooLarge
}

fn read_all(name: &str, reader: &mut dyn Read) -> Result<Vec<u8>, ImportError> {
    let mut bytes = Vec::new();
    match reader.read_to_end(&mut bytes) {
        Ok(_) => Ok(bytes),
        Err(error) if is_bound(&error) => Err(ImportError::TooLarge { path: name.to_owned() }),
        Err(source) => Err(unreadable(name, source)),
    }
}

fn unreadable(path: &str, source: io::Error) -> ImportError {
    ImportError::Unreadable { path: path.to_owned(), source }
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

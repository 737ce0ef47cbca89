//! Manifests: reads YAML and JSON to values, and writes them back.
//!
//! The reader is stricter than YAML on purpose, because programs disagree about some scalars. `country: no`
//! is the text "no" in YAML 1.2 and `false` in kubectl. `mode: 0640` is 640 in one and 416 in the other. The
//! reader refuses such a scalar, and shows its place and a quoted form.
//!
//! Limits apply while reading, so that a few hundred bytes of aliases cannot become gigabytes.
//!
//! [`Mode::Lenient`] is for imported files of other systems. It keeps an ambiguous scalar as the text that
//! was written.

mod emit;
mod inputs;
mod json;
mod lines;
mod ruby;
mod scalar;
mod tree;

use std::borrow::Cow;

use serde_json::Value;

pub(crate) use emit::is_printable;
pub use emit::to_yaml;
pub use inputs::{INPUT_FILES_MAX, InputError, read_inputs};
pub use lines::{Line, lines};
pub(crate) use ruby::UNKEPT;

/// Maximum size of an input after decompression, in bytes.
pub const INPUT_BYTES_MAX: usize = 32 << 20;
/// Maximum depth of nested mappings and sequences.
pub const DEPTH_MAX: usize = 64;
/// Maximum number of nodes that one input may write out.
pub const NODES_MAX: usize = 4_000_000;
/// Maximum number of documents in one input, together with the entries of a long list that is read one by one.
pub const ENTRIES_MAX: usize = 500_000;
/// Maximum number of nodes that all aliases of one input may add.
pub const ALIAS_NODES_MAX: usize = 100_000;
/// Maximum number of bytes of text that all aliases of one input may add.
pub const ALIAS_BYTES_MAX: usize = INPUT_BYTES_MAX;

/// One document of an input, and its place.
#[derive(Clone, Debug, PartialEq)]
pub struct ParsedDocument {
    /// Content of the document.
    pub value: Value,
    /// The file as the user named it; `-` is standard input.
    pub file: String,
    /// Line of the document's first node, counted from 1.
    pub line: usize,
}

/// Origin of the file, which sets the strictness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A manifest for Driftless. Scalars that readers disagree about are refused.
    Strict,
    /// A file of another system. Scalars that are not plainly null, boolean or integer stay text.
    Lenient,
}

/// Reason why an input could not be read. Nothing was taken from it.
#[derive(Debug, thiserror::Error)]
pub enum YamlError {
    /// The text is neither YAML nor JSON. Nothing was taken from the file.
    #[error("{at}: not valid YAML: {detail}")]
    Syntax {
        /// File, line and column.
        at: Place,
        /// Message of the parser.
        detail: String,
    },
    /// The text is not JSON. Nothing was taken from the file.
    #[error("{at}: not valid JSON: {detail}")]
    Json {
        /// File, line and column.
        at: Place,
        /// Message of the parser.
        detail: String,
    },
    /// Readers disagree about the scalar. Nothing was taken from the file.
    #[error("{at}: {text} is read {readings}; write {quoted} for the text{or_else}")]
    Ambiguous {
        /// File, line and column.
        at: Place,
        /// Scalar as written.
        text: String,
        /// Difference between the readers.
        readings: &'static str,
        /// Quoted form of the scalar.
        quoted: String,
        /// Alternative to the quoted form.
        or_else: &'static str,
    },
    /// A mapping has a duplicate key. Nothing was taken from the file.
    #[error("{at}: the key {key:?} stands twice in one mapping; remove one of them")]
    DuplicateKey {
        /// File, line and column.
        at: Place,
        /// Name of the key.
        key: String,
    },
    /// A key is not a string. Nothing was taken from the file.
    #[error("{at}: a key must be a string, this one is {found}; {hint}")]
    KeyNotString {
        /// File, line and column.
        at: Place,
        /// Type of the key.
        found: &'static str,
        /// Correct form.
        hint: String,
    },
    /// The number cannot be represented. Nothing was taken from the file.
    #[error("{at}: the number {text} {why}; quote it to keep it as text")]
    Number {
        /// File, line and column.
        at: Place,
        /// Number as written.
        text: String,
        /// Reason why it cannot be represented.
        why: &'static str,
    },
    /// The tag is not in the core schema, or does not fit its node. Nothing was taken from the file.
    #[error("{at}: the tag {tag} {why}; remove it")]
    Tag {
        /// File, line and column.
        at: Place,
        /// Tag as written.
        tag: String,
        /// Reason for the refusal.
        why: &'static str,
    },
    /// The alias or merge key cannot be resolved. Nothing was taken from the file.
    #[error("{at}: {why}")]
    Alias {
        /// File, line and column.
        at: Place,
        /// Description of the problem, and a correct form.
        why: &'static str,
    },
    /// The input exceeds a limit. Nothing was taken from the file.
    #[error("{at}: more than {max} {what}; split the input")]
    TooMuch {
        /// File, line and column.
        at: Place,
        /// Unit that the limit counts.
        what: &'static str,
        /// Value of the limit.
        max: usize,
    },
    /// The bytes are not text. Nothing was taken from the file.
    #[error("{at}: {why}; save the file as UTF-8 text")]
    NotText {
        /// File, line and column.
        at: Place,
        /// Description of the problem.
        why: &'static str,
    },
}

/// A place in an input, printed as `file:line:column`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}:{column}")]
pub struct Place {
    /// The file as the user named it.
    pub file: Box<str>,
    /// Line, counted from 1.
    pub line: usize,
    /// Column, counted from 1 in characters.
    pub column: usize,
}

/// Reads every document of a manifest, strictly. Empty documents are left out.
pub fn parse(file: &str, bytes: &[u8]) -> Result<Vec<ParsedDocument>, YamlError> {
    let mut documents = Vec::new();
    each_document(file, bytes, Mode::Strict, &mut |document| documents.push(document))?;
    Ok(documents)
}

/// Reads an input and hands each document to `take` as soon as it is complete. One document is in memory at a
/// time.
///
/// Documents that were handed over before an error stay handed over.
pub fn each_document(
    file: &str,
    bytes: &[u8],
    mode: Mode,
    take: &mut dyn FnMut(ParsedDocument),
) -> Result<(), YamlError> {
    read(file, &text_of(file, bytes, mode)?, Dialect::Of(mode), &mut Whole(take))
}

/// Reads Kubernetes manifests as kubectl does, by YAML 1.1: `0644` is octal, and `yes` is true.
///
/// The last of two equal keys wins. Empty documents are left out.
pub fn parse_as_kubectl(file: &str, bytes: &[u8]) -> Result<Vec<ParsedDocument>, YamlError> {
    parse_as(file, bytes, Dialect::Kubectl)
}

/// Reads every document in a dialect.
pub(crate) fn parse_as(file: &str, bytes: &[u8], dialect: Dialect) -> Result<Vec<ParsedDocument>, YamlError> {
    let mut documents = Vec::new();
    read(
        file,
        &text_of(file, bytes, Mode::Strict)?,
        dialect,
        &mut Whole(&mut |document| documents.push(document)),
    )?;
    Ok(documents)
}

/// The rules for scalars and keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    Of(Mode),
    /// As [`Mode::Strict`], for the output of a program. There `1.50` and `1e3` are numbers.
    Printed,
    Kubectl,
    /// As Puppet reads its data.
    Ruby,
}

/// Takes documents, and may take their parts early. So a long list never stands in memory.
pub(crate) trait Sink {
    /// Returns the number of keys above a part; 0 for no parts.
    fn depth(&self) -> usize;

    /// Takes a complete part, or gives it back to stay in its document. An element of a list has the empty key.
    ///
    /// A part within an anchor or an alias stays in its document unasked.
    fn part(&mut self, keys: &[&str], value: Value) -> Option<Value>;

    /// Takes a complete document.
    fn document(&mut self, document: ParsedDocument);
}

/// Takes whole documents.
struct Whole<'a>(&'a mut dyn FnMut(ParsedDocument));

/// Drops all parts at a depth.
struct Discard(usize);

impl Sink for Whole<'_> {
    fn depth(&self) -> usize {
        0
    }

    fn part(&mut self, _: &[&str], value: Value) -> Option<Value> {
        Some(value)
    }

    fn document(&mut self, document: ParsedDocument) {
        self.0(document);
    }
}

impl Sink for Discard {
    fn depth(&self) -> usize {
        self.0
    }

    fn part(&mut self, _: &[&str], _: Value) -> Option<Value> {
        None
    }

    fn document(&mut self, _: ParsedDocument) {}
}

/// Reads a decoded input into a sink.
pub(crate) fn read(file: &str, text: &str, dialect: Dialect, sink: &mut dyn Sink) -> Result<(), YamlError> {
    if let Some(at) = text.find('\0') {
        return Err(YamlError::NotText {
            at: place_of(file, &text.as_bytes()[..at]),
            why: "a NUL character",
        });
    }
    if !is_json_file(file)
        && (dialect == Dialect::Ruby || !json::behind_comments(text).starts_with(['{', '[']))
    {
        return tree::each_document(file, text, dialect, sink);
    }
    // A flow mapping `{a: b}` is YAML but not JSON. The YAML reader may only try again if the sink got nothing yet.
    let read = match sink.depth() {
        depth if depth > 0 && !json::begins(text) => {
            json::each_document(file, text, dialect, &mut Discard(depth))
        }
        _ => json::each_document(file, text, dialect, sink),
    };
    match read {
        Ok(()) => Ok(()),
        Err(json::Failure { error, handed: 0, syntax: true }) if !is_json_file(file) => {
            tree::each_document(file, text, dialect, sink).map_err(|yaml| match yaml {
                YamlError::Syntax { .. } => *error,
                other => other,
            })
        }
        Err(json::Failure { error, .. }) => Err(*error),
    }
}

fn text_of<'a>(file: &str, bytes: &'a [u8], mode: Mode) -> Result<Cow<'a, str>, YamlError> {
    let at = |line, column| Place { file: file.into(), line, column };
    if mode == Mode::Strict && bytes.len() > INPUT_BYTES_MAX {
        return Err(YamlError::TooMuch { at: at(1, 1), what: "bytes", max: INPUT_BYTES_MAX });
    }
    crate::text::decode(bytes)
        .map_err(|error| YamlError::NotText { at: at(error.line, error.column), why: error.why })
}

/// Returns the place right behind `before`, which must be valid UTF-8.
fn place_of(file: &str, before: &[u8]) -> Place {
    place_behind(Place { file: file.into(), line: 1, column: 1 }, before)
}

/// Returns the place right behind `text`, which starts at `start` and must be valid UTF-8.
fn place_behind(start: Place, text: &[u8]) -> Place {
    let characters = |text: &[u8]| String::from_utf8_lossy(text).chars().count();
    let lines = text.iter().filter(|byte| **byte == b'\n').count();
    match text.iter().rposition(|byte| *byte == b'\n') {
        None => Place { column: start.column + characters(text), ..start },
        Some(at) => Place { line: start.line + lines, column: characters(&text[at + 1..]) + 1, ..start },
    }
}

fn is_json_file(file: &str) -> bool {
    let file = file.to_ascii_lowercase();
    file.ends_with(".json") || file.ends_with(".json.zst")
}

#[cfg(test)]
mod tests;

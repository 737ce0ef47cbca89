//! Detects an input's format from its content. File names, comments and title lines are ignored.

use super::table::{CsvTable, has_column};
use super::{ImportError, ImportFormat, ImportOptions, Mapping, formats, join_truncated, machines};

/// Maximum number of bytes examined to detect the format.
const SEARCHED_BYTES: usize = 1 << 20;

/// Detects the format of an input from its first decompressed bytes. `path` appears only in messages.
pub fn detect(path: &str, head: &[u8]) -> Result<ImportFormat, ImportError> {
    detect_in_text(path, &crate::text::head(head), &ImportOptions::default(), &Mapping::default())
}

pub(super) fn detect_in_text(
    path: &str,
    text: &str,
    options: &ImportOptions,
    mapping: &Mapping,
) -> Result<ImportFormat, ImportError> {
    let unknown = |path: String, why| ImportError::UnknownFormat { path, why, formats: formats() };
    let end = (0..=text.len().min(SEARCHED_BYTES)).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
    let text = &text[..end];
    let mut lines =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
    let first = lines.peek().copied().unwrap_or_default();
    if let Some(found) =
        lines.flat_map(|line| line.split([',', '{', '[', '}', ']'])).find_map(format_from_entry)
    {
        return found.map_err(|why| unknown(path.to_owned(), why));
    }
    if CsvTable::find(text, machines::is_header).is_some() {
        return Ok(ImportFormat::MachineCsv);
    }
    let has_site_options =
        options.region.is_some() || options.region_column.is_some() || options.id_column.is_some();
    let is_site_header = |columns: &[String]| {
        let has_name =
            options.id_column.as_ref().map_or(mapping.has_name(columns), |name| has_column(columns, name));
        has_name && (has_site_options || mapping.has_location(columns))
    };
    if CsvTable::find(text, is_site_header).is_some() {
        return Ok(ImportFormat::SiteCsv);
    }
    let is_structured =
        first.starts_with(['{', '[', '<', '-', '%', '/']) || first.ends_with(':') || first.contains(": ");
    Err(match CsvTable::guess(text).filter(|table| table.columns.len() > 1 && !is_structured) {
        Some(table) => unknown(
            format!("{path}, with the columns {},", join_truncated(&table.columns, 20)),
            "no columns identify both the number and the location of a site; use --id-column and --region",
        ),
        None if first.is_empty() => unknown(path.to_owned(), "it is empty"),
        None => unknown(
            path.to_owned(),
            "it has no known table, and none of `entries:`, `hierarchy:` and `kind: Node` in these letters",
        ),
    })
}

/// Returns the format that a `key: value` fragment indicates, if any, or an error if it belongs to a Driftless
/// manifest.
fn format_from_entry(entry: &str) -> Option<Result<ImportFormat, &'static str>> {
    let is_around = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '-');
    let (key, value) = entry.trim_start_matches(':').split_once(':')?;
    let value = value.split(" #").next().unwrap_or_default().trim_matches(is_around);
    let opens = value.is_empty() || value.starts_with('&') || value == "null";
    match (key.trim_matches(is_around), value) {
        ("entries", _) if opens => Some(Ok(ImportFormat::HelmIndex)),
        ("hierarchy", _) if opens => Some(Ok(ImportFormat::Hiera)),
        ("kind", "Node" | "NodeList") => Some(Ok(ImportFormat::KubernetesNodes)),
        ("apiVersion", "driftless.dev/v1") => Some(Err("it is a manifest; use `driftless apply -f`")),
        _ => None,
    }
}

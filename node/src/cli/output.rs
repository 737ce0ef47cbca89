//! Prints resources in the requested format, for `-o`, `--sort-by` and `--no-headers`.

use driftless_format::yaml::to_yaml;
use serde::Serialize as _;
use serde_json::{Value, json};

use super::output::jsonpath::{EvalError, JsonPathExpression, JsonPathTemplate, ParseError, text_of};
use super::output::table::{TableError, TableStyle, align, render_table};

pub use sort_by::SortBy;

#[doc(hidden)]
pub use crate::compat::cli_output::*;

/// Output format selected with `-o`.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum OutputFormat {
    /// A table.
    #[default]
    Table,
    /// A table with every column.
    Wide,
    /// JSON, indented by four spaces.
    Json,
    /// YAML.
    Yaml,
    /// `kind.group/name`, one per line.
    Name,
    /// A JSONPath template.
    JsonPath(JsonPathTemplate),
    /// Custom columns, each with a header and a JSONPath.
    CustomColumns(Vec<(String, JsonPathExpression)>),
}

/// Error parsing or rendering an output format. Nothing was printed.
#[derive(Debug, thiserror::Error)]
pub enum OutputError {
    /// The format is unknown. Nothing was printed.
    #[error(
        "unknown output {name:?}; it is one of wide, json, yaml, name, jsonpath=TEMPLATE, custom-columns=HEADER:PATH,…"
    )]
    Unknown {
        /// The name as written.
        name: String,
    },
    /// A column is not `HEADER:PATH`. Nothing was printed.
    #[error("custom-columns: {column:?} is not HEADER:PATH, as in NAME:.metadata.name")]
    Column {
        /// The column as written.
        column: String,
    },
    /// The JSONPath expression is invalid. Nothing was printed.
    #[error(transparent)]
    Parse(#[from] ParseError),
    /// The JSONPath expression cannot be evaluated. Nothing was printed.
    #[error(transparent)]
    Eval(#[from] EvalError),
    /// No object has the field to sort by. Nothing was printed.
    #[error("--sort-by: no object has {path}")]
    NothingToSortBy {
        /// The path as written.
        path: String,
    },
    /// A resource has no kind or no name. Nothing was printed.
    #[error("an object of the answer has no {what}")]
    Unnamed {
        /// The missing field.
        what: &'static str,
    },
    /// The response is not a valid `Table`. Nothing was printed.
    #[error(transparent)]
    Table(#[from] TableError),
}

impl OutputFormat {
    /// Parses the value of `-o`.
    pub fn parse(text: &str) -> Result<Self, OutputError> {
        let (name, argument) = match text.split_once('=') {
            Some((name, argument)) => (name, Some(argument)),
            None => (text, None),
        };
        match (name, argument) {
            ("", None) => Ok(Self::Table),
            ("wide", None) => Ok(Self::Wide),
            ("json", None) => Ok(Self::Json),
            ("yaml", None) => Ok(Self::Yaml),
            ("name", None) => Ok(Self::Name),
            ("jsonpath", Some(template)) => Ok(Self::JsonPath(JsonPathTemplate::parse(template)?)),
            ("custom-columns", Some(columns)) => {
                columns.split(',').map(column).collect::<Result<_, _>>().map(Self::CustomColumns)
            }
            _ => Err(OutputError::Unknown { name: text.to_owned() }),
        }
    }

    /// Returns whether the client should request a server-side `Table` instead of objects.
    pub fn wants_table(&self) -> bool {
        matches!(self, Self::Table | Self::Wide)
    }
}

/// Formats objects. With `single`, a lone object is printed by itself instead of in a `List`.
///
/// Use [`render_response`] for a full table, because the server defines its columns.
pub fn render_objects(
    objects: &[Value],
    single: bool,
    output: &OutputFormat,
    no_headers: bool,
) -> Result<String, OutputError> {
    match output {
        OutputFormat::Name => objects.iter().map(|object| Ok(resource_name(object)? + "\n")).collect(),
        OutputFormat::CustomColumns(columns) => custom_columns(objects, columns, no_headers),
        // Without a server-side table, the name is the only known column.
        OutputFormat::Table | OutputFormat::Wide => {
            let columns = [("NAME".to_owned(), JsonPathExpression::parse(".metadata.name")?)];
            custom_columns(objects, &columns, no_headers)
        }
        OutputFormat::Json | OutputFormat::Yaml | OutputFormat::JsonPath(_) => {
            let list;
            let value = match objects {
                [object] if single => object,
                _ => {
                    list = json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}, "items": objects});
                    &list
                }
            };
            match output {
                OutputFormat::Yaml => Ok(to_yaml(value)),
                OutputFormat::JsonPath(template) => Ok(template.render(value)?),
                _ => Ok(pretty_json(value)),
            }
        }
    }
}

/// Formats a response from the server: a `Table`, a list, or a single object.
pub fn render_response(
    response: Value,
    output: &OutputFormat,
    sort_by: Option<&SortBy>,
    style: TableStyle,
) -> Result<String, OutputError> {
    let mut response = response;
    if response["kind"] == "Table" {
        if let (Some(sort_by), Some(rows)) = (sort_by, response["rows"].as_array_mut()) {
            sort_by.sort(rows)?;
        }
        let style = TableStyle { wide: style.wide || *output == OutputFormat::Wide, ..style };
        return Ok(render_table(&response, style)?);
    }
    let is_list =
        response["kind"].as_str().is_some_and(|kind| kind.ends_with("List")) && response["items"].is_array();
    if !is_list {
        return render_objects(&[response], true, output, style.no_headers);
    }
    let item_kind = response["kind"].as_str().and_then(|kind| kind.strip_suffix("List")).map(str::to_owned);
    let api_version = response["apiVersion"].clone();
    let Value::Array(mut items) = response["items"].take() else { unreachable!("it was an array above") };
    for item in &mut items {
        // A typed list states kind and version once, for all its items.
        if let (Value::Object(fields), Some(kind)) =
            (item, item_kind.as_deref().filter(|kind| !kind.is_empty()))
        {
            fields.entry("kind").or_insert_with(|| Value::from(kind));
            fields.entry("apiVersion").or_insert_with(|| api_version.clone());
        }
    }
    if let Some(sort_by) = sort_by {
        sort_by.sort(&mut items)?;
    }
    render_objects(&items, false, output, style.no_headers)
}

/// Returns a resource's name as `-o name` prints it: `site.driftless.dev/store-17`. Core kinds have no group.
pub fn resource_name(object: &Value) -> Result<String, OutputError> {
    let text = |value: &Value, what| value.as_str().map(str::to_owned).ok_or(OutputError::Unnamed { what });
    let kind = text(&object["kind"], "kind")?.to_lowercase();
    let name = text(&object["metadata"]["name"], "name")?;
    Ok(match object["apiVersion"].as_str().and_then(|version| version.split_once('/')) {
        Some((group, _)) => format!("{kind}.{group}/{name}"),
        None => format!("{kind}/{name}"),
    })
}

/// Formats JSON as kubectl does: sorted keys, four-space indentation and a trailing newline.
pub fn pretty_json(value: &Value) -> String {
    let mut bytes = Vec::new();
    let format = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut writer = serde_json::Serializer::with_formatter(&mut bytes, format);
    value.serialize(&mut writer).expect("values are serialisable and memory does not fail");
    bytes.push(b'\n');
    String::from_utf8(bytes).expect("JSON is UTF-8")
}

fn column(text: &str) -> Result<(String, JsonPathExpression), OutputError> {
    match text.split_once(':') {
        Some((header, path)) if !header.trim().is_empty() && !path.trim().is_empty() => {
            Ok((header.trim().to_owned(), JsonPathExpression::parse(path)?))
        }
        _ => Err(OutputError::Column { column: text.to_owned() }),
    }
}

fn custom_columns(
    objects: &[Value],
    columns: &[(String, JsonPathExpression)],
    no_headers: bool,
) -> Result<String, OutputError> {
    let mut lines = Vec::with_capacity(objects.len() + 1);
    if !no_headers {
        lines.push(columns.iter().map(|(header, _)| header.clone()).collect());
    }
    for object in objects {
        let mut line = Vec::with_capacity(columns.len());
        for (_, path) in columns {
            let found = path.find(object)?;
            line.push(match found.as_slice() {
                [] | [Value::Null] => "<none>".to_owned(),
                found => {
                    found.iter().map(|value| text_of(value)).collect::<Vec<_>>().join(",").replace('\n', " ")
                }
            });
        }
        lines.push(line);
    }
    Ok(align(&lines))
}

pub mod jsonpath;
pub(super) mod note;
pub(super) mod print;
pub(super) mod short;
mod sort_by;
pub mod table;
#[cfg(test)]
mod tests;
pub(super) mod text_diff;

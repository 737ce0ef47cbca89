//! Formats the schemas of all kinds as one Markdown document, `docs/REFERENCE.md`.

use std::collections::BTreeMap;

use driftless_api::{SERVED, ServedKind};
use driftless_model::v1::discovery::OpenApiSchema;

use super::OpenApiSchemaIndex;

/// Maximum nesting depth of the fields listed in the tables.
const DEPTH_MAX: usize = 12;

const HEAD: &str = "\
# Reference of the kinds

This page lists the fields of every kind of `driftless.dev/v1`. The API validates by the same schemas.
`driftless explain --all -o markdown` writes the page, and a test compares the two. `driftless explain KIND.field` shows
one field, and `/openapi/v3` publishes the schemas for programs.

The API refuses a write with an unknown field. If such a field arrives from another node, a node keeps it and passes it
on. Clients never write a `status`: the answering node computes it, or the site reports it. `[]` stands for each element
of a list, `*` for any key.
";

/// Renders the reference document from the OpenAPI schemas.
pub(super) fn reference(schemas: &BTreeMap<String, OpenApiSchema>) -> String {
    let schemas = OpenApiSchemaIndex(schemas);
    let mut out = HEAD.to_owned();
    out.push_str("\n| kind | |\n| --- | --- |\n");
    for served in SERVED {
        let kind = served.kind.name();
        out.push_str(&format!("| [{kind}](#{}) | {} |\n", kind.to_lowercase(), cell(served.about)));
    }
    out.push_str("\n## Of every kind\n\n");
    if let Some(profile) = schemas.of_kind("Profile") {
        let mut rows = String::new();
        for name in ["apiVersion", "kind", "metadata"] {
            if let Some(field) = schemas.field(profile, name) {
                row(&mut rows, &schemas, name, field, true, 0);
            }
        }
        out.push_str(&table(&rows));
    }
    for served in SERVED {
        out.push_str(&section(&schemas, served));
    }
    out
}

fn section(schemas: &OpenApiSchemaIndex<'_>, served: &ServedKind) -> String {
    let kind = served.kind.name();
    let scope = if served.namespaced() { "in a namespace" } else { "of the whole fleet" };
    let written = if served.writable { "" } else { "; written by daemons and by enrolment, read only here" };
    let short: String = served.short.iter().map(|short| format!(", `{short}`")).collect();
    let mut out = format!(
        "\n## {kind}\n\n{}\n\n`{}`, `{}`{short}; {scope}{written}.\n\n",
        served.about, served.plural, served.singular
    );
    let mut rows = String::new();
    if let Some(schema) = schemas.of_kind(kind) {
        for name in ["spec", "status"] {
            if let Some(field) = schemas.field(schema, name) {
                let is_required = schema.required.iter().any(|required| required == name);
                row(&mut rows, schemas, name, field, is_required, 0);
            }
        }
    }
    if rows.is_empty() {
        out.push_str("Its fields are not described.\n")
    } else {
        out.push_str(&table(&rows))
    }
    out
}

fn table(rows: &str) -> String {
    format!("| field | type | | meaning |\n| --- | --- | --- | --- |\n{rows}")
}

fn row(
    out: &mut String,
    schemas: &OpenApiSchemaIndex<'_>,
    path: &str,
    field: &OpenApiSchema,
    required: bool,
    depth: usize,
) {
    let field = schemas.resolved(field);
    let about = field.description.as_deref().unwrap_or_default();
    let must = if required { "required" } else { "" };
    let kind = schemas.type_of(field);
    out.push_str(&format!(
        "| `{path}` | {} | {must} | {}{} |\n",
        cell(&kind),
        cell(about),
        cell(&bounds(field))
    ));
    if depth == DEPTH_MAX {
        return;
    }
    let (shape, path) = element_schema(schemas, field, path);
    for (name, field) in shape.properties.iter().flatten() {
        let must = shape.required.contains(name);
        row(out, schemas, &format!("{path}.{name}"), field, must, depth + 1);
    }
}

/// Descends through arrays and maps to the schema that declares properties, and returns it with its path.
fn element_schema<'a>(
    schemas: &OpenApiSchemaIndex<'a>,
    schema: &'a OpenApiSchema,
    path: &str,
) -> (&'a OpenApiSchema, String) {
    let schema = schemas.resolved(schema);
    match (&schema.items, &schema.additional_properties) {
        (Some(items), _) => element_schema(schemas, items, &format!("{path}[]")),
        (None, Some(values)) => element_schema(schemas, values, &format!("{path}.*")),
        (None, None) => (schema, path.to_owned()),
    }
}

/// Returns a sentence listing a field's `enum` values, or an empty string if it has none.
fn bounds(field: &OpenApiSchema) -> String {
    field.r#enum.as_ref().map(|words| format!(" One of {}.", words.join(", "))).unwrap_or_default()
}

/// Escapes text for a Markdown table cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "&lt;").replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use driftless_api::schemas;
    use driftless_model::decode;

    #[test]
    fn committed_reference_matches_schemas() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/REFERENCE.md");
        let committed = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            committed == reference(&decode(&schemas())),
            "docs/REFERENCE.md is not current: driftless explain --all -o markdown > docs/REFERENCE.md"
        );
    }

    #[test]
    fn every_field_of_every_kind_is_described() {
        let reference = reference(&decode(&schemas()));
        let empty: Vec<&str> =
            reference.lines().filter(|line| line.starts_with("| `") && line.ends_with("|  |")).collect();
        assert!(empty.is_empty(), "{empty:#?}");
        for served in SERVED {
            assert!(reference.contains(&format!("\n## {}\n", served.kind.name())));
        }
        for field in
            ["spec.variables[].name", "status.stale", "spec.selector.matchLabels", "spec.apps[].channel"]
        {
            assert!(reference.contains(&format!("| `{field}` |")), "{field}");
        }
    }
}

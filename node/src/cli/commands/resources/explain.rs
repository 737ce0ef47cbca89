//! `api-resources` lists the kinds that the node serves, and `explain` describes their fields.

mod markdown;

use std::collections::BTreeMap;

use clap::Args;
use driftless_api::schemas;
use driftless_model::decode;
use driftless_model::v1::discovery::{
    ApiResourceEntry, ApiResourceListRequest, OpenApiRequest, OpenApiSchema,
};

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::output::print;
use crate::cli::output::table::align;

/// Maximum field depth that `--recursive` shows.
const DEPTH_MAX: usize = 12;

/// List the kinds that the node serves
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless api-resources
  driftless api-resources -o name")]
pub struct ApiResources {
    /// Output format: name prints only the names, wide adds the verbs
    #[arg(long, short, value_parser = ["name", "wide"])]
    pub output: Option<String>,
    /// Omit the header line
    #[arg(long)]
    pub no_headers: bool,
}

/// Explain the fields of a kind
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless explain profile
  driftless explain profile.spec.selector
  driftless explain site --recursive
  driftless explain --all -o markdown")]
pub struct Explain {
    /// KIND or KIND.field.field
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    pub path: Option<String>,
    /// Print every field of every kind known to this version, without contacting a node
    #[arg(long, requires = "output")]
    pub all: bool,
    /// Output format for --all
    #[arg(long, short, value_parser = ["markdown"], requires = "all")]
    pub output: Option<String>,
    /// List all nested fields by name and type
    #[arg(long)]
    pub recursive: bool,
}

impl ApiResources {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let mut lines = Vec::new();
        for request in [ApiResourceListRequest::Core, ApiResourceListRequest::Driftless] {
            let mut list = session.call(&request).await?.body;
            list.resources.sort_by(|one, other| one.name.cmp(&other.name));
            lines.extend(list.resources.iter().map(|resource| self.line(resource, &list.group_version)));
        }
        if self.output.as_deref() == Some("name") {
            return print::out(&lines.iter().map(|line| format!("{}\n", line[0])).collect::<String>());
        }
        if !self.no_headers {
            let mut header = vec!["NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND"];
            if self.output.is_some() {
                header.push("VERBS");
            }
            lines.insert(0, header.into_iter().map(str::to_owned).collect());
        }
        print::out(&align(&lines))
    }

    fn line(&self, resource: &ApiResourceEntry, version: &str) -> Vec<String> {
        let name = match (self.output.as_deref(), version.split_once('/')) {
            (Some("name"), Some((group, _))) => format!("{}.{group}", resource.name),
            _ => resource.name.clone(),
        };
        let namespaced = resource.namespaced.to_string();
        let mut line =
            vec![name, resource.short_names.join(","), version.to_owned(), namespaced, resource.kind.clone()];
        if self.output.is_some() {
            line.push(resource.verbs.join(","));
        }
        line
    }
}

impl Explain {
    /// Prints the Markdown field reference for all kinds (`explain --all`).
    pub(in crate::cli) fn reference(&self) -> Result<(), CliError> {
        print::out(&markdown::reference(&decode(&schemas())))
    }

    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let path = self.path.as_deref().unwrap_or_default();
        let mut keys = path.split('.');
        let resource = CliResourceType::parse(keys.next().unwrap_or_default())?;
        let document = session.call(&OpenApiRequest).await?;
        let schemas = OpenApiSchemaIndex(&document.components.schemas);
        let mut schema = schemas
            .of_kind(resource.kind)
            .ok_or_else(|| CliError::Refused(format!("the node has no schema of {}", resource.kind)))?;
        let fields: Vec<&str> = keys.collect();
        for (at, key) in fields.iter().enumerate() {
            schema = schemas.field(schema, key).ok_or_else(|| {
                let known: Vec<&String> = schemas.fields(schema).map(|(name, _)| name).collect();
                let parent = [&[resource.singular], &fields[..at]].concat().join(".");
                let hint = if known.is_empty() {
                    "it accepts arbitrary fields".to_owned()
                } else {
                    format!(
                        "it has {}",
                        known.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(", ")
                    )
                };
                CliError::Refused(format!("field {key:?} of {parent} does not exist; {hint}"))
            })?;
        }
        let mut text = format!("GROUP:      driftless.dev\nKIND:       {}\nVERSION:    v1\n", resource.kind);
        if let Some(field) = fields.last() {
            text.push_str(&format!("\nFIELD: {field} <{}>\n", schemas.type_of(schema)));
        }
        let about = schema.description.as_deref().unwrap_or("<none>");
        text.push_str(&format!("\nDESCRIPTION:\n    {about}\n"));
        let mut below = String::new();
        self.list(&mut below, &schemas, schema, 1);
        if !below.is_empty() {
            text.push_str(&format!("\nFIELDS:\n{below}"));
        }
        print::out(&text)
    }

    fn list(
        &self,
        text: &mut String,
        schemas: &OpenApiSchemaIndex<'_>,
        schema: &OpenApiSchema,
        depth: usize,
    ) {
        let required = &schemas.shape(schema).required;
        let indent = "  ".repeat(depth);
        for (name, field) in schemas.fields(schema) {
            let field = schemas.resolved(field);
            let must = if required.contains(name) { " -required-" } else { "" };
            text.push_str(&format!("{indent}{name}\t<{}>{must}\n", schemas.type_of(field)));
            if self.recursive {
                if depth < DEPTH_MAX {
                    self.list(text, schemas, field, depth + 1);
                }
                continue;
            }
            if let Some(about) = &field.description {
                text.push_str(&format!("{indent}  {about}\n\n"));
            }
        }
    }
}

/// The `components.schemas` map of an OpenAPI v3 document.
struct OpenApiSchemaIndex<'a>(&'a BTreeMap<String, OpenApiSchema>);

impl<'a> OpenApiSchemaIndex<'a> {
    fn of_kind(&self, kind: &str) -> Option<&'a OpenApiSchema> {
        self.0.values().find(|schema| schema.kinds.first().is_some_and(|first| first.kind == kind))
    }

    /// Resolves a `$ref`, including one that is wrapped in `allOf` as Kubernetes does.
    fn resolved(&self, schema: &'a OpenApiSchema) -> &'a OpenApiSchema {
        let reference = schema.reference.as_deref().or_else(|| schema.all_of.first()?.reference.as_deref());
        let named = reference.and_then(|reference| reference.strip_prefix("#/components/schemas/"));
        named.and_then(|name| self.0.get(name)).unwrap_or(schema)
    }

    /// Returns the schema that declares the properties: the item schema for an array, otherwise the schema itself.
    fn shape(&self, schema: &'a OpenApiSchema) -> &'a OpenApiSchema {
        let schema = self.resolved(schema);
        schema.items.as_deref().map_or(schema, |items| self.shape(items))
    }

    fn fields(&self, schema: &'a OpenApiSchema) -> impl Iterator<Item = (&'a String, &'a OpenApiSchema)> {
        self.shape(schema).properties.iter().flatten()
    }

    fn field(&self, schema: &'a OpenApiSchema, name: &str) -> Option<&'a OpenApiSchema> {
        self.fields(schema).find(|(found, _)| *found == name).map(|(_, field)| self.resolved(field))
    }

    fn type_of(&self, schema: &'a OpenApiSchema) -> String {
        let schema = self.resolved(schema);
        if let Some(items) = &schema.items {
            return format!("[]{}", self.type_of(items));
        }
        match (schema.r#type.as_deref(), &schema.additional_properties) {
            (Some("object"), Some(values)) => format!("map[string]{}", self.type_of(values)),
            (Some("object"), None) => "Object".to_owned(),
            (name, _) => name.unwrap_or("any").to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn field_lookup_follows_references_and_arrays() {
        let document = json!({
            "Site": {"type": "object", "x-kubernetes-group-version-kind": [{"kind": "Site"}],
                     "properties": {"spec": {"$ref": "#/components/schemas/Spec"}}},
            "Spec": {"type": "object", "properties": {"ports": {"type": "array", "items": {
                "type": "object", "properties": {"number": {"type": "integer"}}}}}},
        });
        let document = decode(&document);
        let schemas = OpenApiSchemaIndex(&document);
        let site = schemas.of_kind("Site").unwrap();
        let ports = schemas.field(schemas.field(site, "spec").unwrap(), "ports").unwrap();
        assert_eq!(schemas.type_of(ports), "[]Object");
        assert_eq!(schemas.type_of(schemas.field(ports, "number").unwrap()), "integer");
        assert!(schemas.field(ports, "absent").is_none());
        assert!(schemas.of_kind("Pod").is_none());
    }
}

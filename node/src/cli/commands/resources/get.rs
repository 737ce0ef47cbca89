//! `get` prints resources as a table, as JSON or YAML, or as selected fields.

use clap::Args;
use driftless_core::name::Kind;
use driftless_model::decode;
use driftless_model::request::RequestPath;
use driftless_model::resources::table::{ResourceTable, ResourceTableRow};
use hyper::http::uri::PathAndQuery;
use serde_json::{Value, json};

use super::watch;
use crate::cli::client::ClientRequest;
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::{CliResourceType, ResourceArgument, parse_named};
use crate::cli::failure::CliError;
use crate::cli::output::table::{TableStyle, add_labels, format_table, parse_table};
use crate::cli::output::{
    OutputError, OutputFormat, SortBy, print, render_objects, render_response, take_list_items,
};

/// Show resources
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless get sites
  driftless get site/store-17 -o yaml
  driftless get sites,profiles -l class=store -A
  driftless get sites -o jsonpath='{.items[*].metadata.name}'
  driftless get machines -o custom-columns=NAME:.metadata.name,CPU:.spec.capacity.cpu
  driftless get sites -w
  driftless get profile/store-base -o yaml --at 2026-11-25T14:00:00Z
  driftless get --raw /v1/digest

--at reconstructs the past state from the events that this node stores, using their authors' timestamps. It omits \
computed data, such as a site's status.")]
pub struct Get {
    /// KIND, KIND,KIND, KIND NAME…, KIND/NAME…, or all
    #[arg(required_unless_present = "raw", conflicts_with = "raw")]
    pub names: Vec<String>,
    /// Request this API path, such as /v1/digest, and print the response unchanged
    #[arg(long, value_name = "PATH")]
    pub raw: Option<String>,
    /// Output options.
    #[command(flatten)]
    pub shown: GetOutputArgs,
    /// Only resources that match this label selector, such as class=store,country!=de
    #[arg(long, short = 'l', value_name = "LABELS")]
    pub selector: Option<String>,
    /// Only resources that match this field selector, such as metadata.name=store-17
    #[arg(long, value_name = "FIELDS")]
    pub field_selector: Option<String>,
    /// Include all namespaces
    #[arg(long, short = 'A')]
    pub all_namespaces: bool,
    /// Show past state: at a time, a duration ago, or as of an event
    #[arg(long, value_name = "TIME|AGO|EVENT")]
    pub at: Option<String>,
    /// Keep running and print changes
    #[arg(long, short, conflicts_with = "at")]
    pub watch: bool,
    /// Treat a missing resource as success
    #[arg(long)]
    pub ignore_not_found: bool,
}

/// Output options of `get`: format, sorting and columns.
#[derive(Debug, Clone, Default, Args)]
pub struct GetOutputArgs {
    /// Output format: wide, json, yaml, name, jsonpath=TEMPLATE or custom-columns=HEADER:PATH,…
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
    /// Sort by a field, such as .metadata.creationTimestamp
    #[arg(long, value_name = "PATH")]
    pub sort_by: Option<String>,
    /// Omit the header line
    #[arg(long)]
    pub no_headers: bool,
    /// Show labels as the last column
    #[arg(long)]
    pub show_labels: bool,
    /// Include metadata.managedFields in json and yaml output
    #[arg(long)]
    pub show_managed_fields: bool,
}

impl Get {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        if let Some(path) = &self.raw {
            return raw(session, path).await;
        }
        let output = usage(OutputFormat::parse(self.shown.output.as_deref().unwrap_or_default()))?;
        let sort_by = self.shown.sort_by.as_deref().map(SortBy::parse).transpose();
        let sort_by = usage(sort_by)?;
        let named = parse_named(&self.names)?;
        if self.watch {
            let [one] = named.as_slice() else {
                return Err(CliError::Usage("-w can watch only one kind or one resource".to_owned()));
            };
            let path = self.watched(session, one);
            return watch::follow(session, path, &output, self.style(&output), self.shown.show_labels).await;
        }
        let (responses, missing) = self.fetch(session, &named, &output).await?;
        if !responses.is_empty() || missing.is_empty() {
            self.print(responses, &output, sort_by.as_ref(), &named, &session.namespace)?;
        }
        missing
            .iter()
            .for_each(|failure| crate::cli::output::note::note(&failure.report().unwrap_or_default()));
        if missing.is_empty() { Ok(()) } else { Err(CliError::AlreadyReported(1)) }
    }

    /// Fetches the named resources. Returns the responses, and the NotFound errors for missing resources.
    async fn fetch(
        &self,
        session: &CliSession,
        named: &[ResourceArgument],
        output: &OutputFormat,
    ) -> Result<(Vec<(CliResourceType, Value)>, Vec<CliError>), CliError> {
        let mut responses = Vec::new();
        let mut missing = Vec::new();
        for one in named {
            let (resource, path) = match one {
                ResourceArgument::All(resource) => (*resource, self.collection(session, *resource)),
                ResourceArgument::One(resource, name) if self.all_namespaces => {
                    return Err(CliError::Usage(format!(
                        "{} {name:?} is one resource of one namespace; leave out -A",
                        resource.singular
                    )));
                }
                ResourceArgument::One(resource, name) => {
                    (*resource, resource.path(Some(&session.namespace), Some(name)))
                }
            };
            let path = path.with_some("at", self.at.as_deref());
            let path = path.with_some("includeObject", output.wants_table().then(|| self.row_object()));
            let response = match one {
                // A table of profiles omits the internal ones, which `-o name` lists, as it does in kubectl.
                ResourceArgument::All(_)
                    if *output == OutputFormat::Name
                        && resource.kind != Kind::Profile.name()
                        && resource.namespaced
                        && self.shown.sort_by.is_none() =>
                {
                    names(session, resource, path).await
                }
                ResourceArgument::All(_) => {
                    session
                        .list_with(&path, output.wants_table(), |item| Some(self.reduced(item, output)))
                        .await
                }
                ResourceArgument::One(..) => {
                    let ask = ClientRequest::get(path.as_str()).as_table(output.wants_table());
                    session.client.json(ask).await.map_err(CliError::from)
                }
            };
            match response {
                Ok(response) if matches!(one, ResourceArgument::One(..)) => {
                    responses.push((resource, self.reduced(response, output)))
                }
                Ok(response) => responses.push((resource, response)),
                Err(failure) if failure.is_not_found() && self.ignore_not_found => {}
                Err(failure) if failure.is_not_found() => missing.push(failure),
                Err(failure) => return Err(failure),
            }
        }
        Ok((responses, missing))
    }

    fn print(
        &self,
        mut responses: Vec<(CliResourceType, Value)>,
        output: &OutputFormat,
        sort_by: Option<&SortBy>,
        named: &[ResourceArgument],
        namespace: &str,
    ) -> Result<(), CliError> {
        if !output.wants_table() {
            let single = named.len() == 1;
            if let Some((_, response)) = responses.pop_if(|_| single) {
                return print::out_as(
                    output,
                    &render_response(response, output, sort_by, self.style(output))?,
                );
            }
            let mut objects: Vec<Value> =
                responses.into_iter().flat_map(|(_, response)| objects(response)).collect();
            if let Some(sort_by) = sort_by {
                sort_by.sort(&mut objects)?;
            }
            return print::out_as(output, &render_objects(&objects, false, output, self.shown.no_headers)?);
        }
        let tables = responses.into_iter().map(|(resource, response)| Ok((resource, parse_table(response)?)));
        let groups = group_tables(tables.collect::<Result<_, OutputError>>()?);
        let several = groups.len() > 1;
        let mut shown = 0;
        for (resource, mut table) in groups {
            if table.rows.is_empty() {
                continue;
            }
            if several {
                name_rows(resource, &mut table);
            }
            if self.shown.show_labels {
                add_labels(&mut table);
            }
            if let Some(sort_by) = sort_by {
                sort_by.sort_by_object(&mut table.rows, |row| &row.object)?;
            }
            let gap = if shown > 0 { "\n" } else { "" };
            shown += 1;
            print::out(&format!("{gap}{}", format_table(&table, self.style(output))))?;
        }
        if shown == 0 {
            let is_list = named
                .iter()
                .any(|named| matches!(named, ResourceArgument::All(resource) if resource.namespaced));
            match is_list && !self.all_namespaces {
                true => {
                    crate::cli::output::note::note(&format!("No resources found in {namespace} namespace."))
                }
                false if !self.ignore_not_found => crate::cli::output::note::note("No resources found."),
                false => {}
            }
        }
        Ok(())
    }

    fn style(&self, output: &OutputFormat) -> TableStyle {
        TableStyle {
            wide: *output == OutputFormat::Wide,
            no_headers: self.shown.no_headers,
            with_namespace: self.all_namespaces,
        }
    }

    fn watched(&self, session: &CliSession, named: &ResourceArgument) -> RequestPath {
        match named {
            ResourceArgument::All(resource) => self.collection(session, *resource),
            ResourceArgument::One(resource, name) => {
                let path = resource.path(Some(&session.namespace), None);
                path.with("fieldSelector", &format!("metadata.name={name}"))
            }
        }
    }

    fn collection(&self, session: &CliSession, resource: CliResourceType) -> RequestPath {
        let namespace = (!self.all_namespaces).then_some(session.namespace.as_str());
        resource
            .path(namespace, None)
            .with_some("labelSelector", self.selector.as_deref())
            .with_some("fieldSelector", self.field_selector.as_deref())
    }

    /// Returns the `includeObject` value: how much of each object the table rows must carry. Sorting may need any
    /// field.
    fn row_object(&self) -> &'static str {
        match self.shown.sort_by {
            Some(_) => "Object",
            None if self.all_namespaces || self.shown.show_labels => "Metadata",
            None => "None",
        }
    }

    /// Strips `managedFields` from an object or row unless they are shown, so that long lists use little memory.
    fn reduced(&self, mut item: Value, output: &OutputFormat) -> Value {
        if !self.shown.show_managed_fields {
            let object = if output.wants_table() { item.get_mut("object") } else { Some(&mut item) };
            object.into_iter().for_each(hide_managed_fields);
        }
        item
    }
}

/// Removes `metadata.managedFields` from an object.
pub(in crate::cli::commands) fn hide_managed_fields(object: &mut Value) {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
}

/// Lists only the names of a kind. A table has them first, and costs the node less than whole objects.
async fn names(
    session: &CliSession,
    resource: CliResourceType,
    path: RequestPath,
) -> Result<Value, CliError> {
    let mut items = Vec::new();
    let keep_name = |row: Value| {
        let name = decode::<ResourceTableRow>(&row).cells.into_iter().next();
        items.push(json!({"metadata": {"name": name}}));
        None
    };
    session.list_with(&path.with("includeObject", "None"), true, keep_name).await?;
    let kind = format!("{}List", resource.kind);
    Ok(json!({"apiVersion": driftless_api::GROUP_VERSION, "kind": kind, "items": items}))
}

async fn raw(session: &CliSession, path: &str) -> Result<(), CliError> {
    if !path.starts_with('/') || path.parse::<PathAndQuery>().is_err() {
        return Err(CliError::Usage(format!("--raw: {path:?} is not an API path such as /v1/digest")));
    }
    print::exact(&session.client.text(ClientRequest::get(path)).await?)
}

/// Converts an invalid output option into a usage error.
fn usage<T>(parsed: Result<T, OutputError>) -> Result<T, CliError> {
    parsed.map_err(|error| CliError::Usage(error.to_string()))
}

fn objects(mut response: Value) -> Vec<Value> {
    take_list_items(&mut response).unwrap_or_else(|| vec![response])
}

/// Merges the tables of consecutive responses for the same kind.
fn group_tables(tables: Vec<(CliResourceType, ResourceTable)>) -> Vec<(CliResourceType, ResourceTable)> {
    let mut groups: Vec<(CliResourceType, ResourceTable)> = Vec::new();
    for (resource, table) in tables {
        match groups.last_mut() {
            Some((last, group)) if *last == resource => group.rows.extend(table.rows),
            _ => groups.push((resource, table)),
        }
    }
    groups
}

/// Prefixes each row's name with its kind, for output that mixes several kinds.
fn name_rows(resource: CliResourceType, table: &mut ResourceTable) {
    for row in &mut table.rows {
        if let Some(Value::String(name)) = row.cells.first_mut() {
            *name = resource.reported(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str) -> ResourceTable {
        decode(&json!({"kind": "Table", "rows": [{"cells": [name]}]}))
    }

    #[test]
    fn rows_of_same_kind_are_merged_into_one_table() {
        let site = CliResourceType::of_kind(Kind::Site);
        let profile = CliResourceType::of_kind(Kind::Profile);
        let responses = vec![(site, table("a")), (site, table("b")), (profile, table("c"))];
        let mut groups = group_tables(responses);
        assert_eq!(groups.len(), 2);
        assert_eq!(groups[0].1.rows.len(), 2);
        name_rows(site, &mut groups[0].1);
        assert_eq!(groups[0].1.rows[1].cells[0], "site/b");
    }

    #[test]
    fn list_items_get_kind_and_api_version() {
        let list = json!({"kind": "SiteList", "apiVersion": "driftless.dev/v1", "items": [{"metadata": {}}]});
        assert_eq!(objects(list)[0]["kind"], "Site");
        assert_eq!(objects(json!({"kind": "Site"})).len(), 1);
    }
}

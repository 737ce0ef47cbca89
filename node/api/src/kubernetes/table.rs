//! Server-side `Table` rendering, which `kubectl get` prints.
//!
//! Cells are computed from the resource as served, so a table never shows more than `-o json`. An unknown value is
//! shown as `Unknown`, because a blank could be mistaken for healthy.

mod sites;

use driftless_control::feed::ResourceType;
use driftless_core::name::Kind;
use driftless_fleet::hubs::capabilities::NodeVersion;
use driftless_format::time::{human_duration, parse_rfc3339};
use driftless_model::encode;
use driftless_model::resources::table::{
    META_API_VERSION, ResourceTable, ResourceTableRow, TableColumnDefinition,
};
use serde_json::{Value, json};

/// Table column: heading, JSON type, priority (0 is always shown, 1 only with `-o wide`), and the function that
/// computes a cell from a resource and the current time.
struct Column<Row = Value> {
    name: &'static str,
    value_type: &'static str,
    priority: u8,
    cell: fn(&Row, u64) -> Value,
}

/// The columns of a table, and the cells of each row.
struct TableCells {
    columns: Vec<TableColumnDefinition>,
    rows: Vec<Vec<Value>>,
}

impl TableCells {
    fn of<Row>(columns: &[Column<Row>], rows: &[Row], now_ms: u64) -> Self {
        let define = |column: &Column<Row>| {
            TableColumnDefinition::new(column.name, column.value_type, column.priority)
        };
        let cells = |row| columns.iter().map(|column| (column.cell)(row, now_ms)).collect();
        Self { columns: columns.iter().map(define).collect(), rows: rows.iter().map(cells).collect() }
    }
}

/// Object that each row carries, as the client asked with `includeObject`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowObject {
    /// Rows carry no object.
    None,
    /// Rows carry `PartialObjectMetadata`, the default.
    Metadata,
    /// Rows carry the whole resource.
    Whole,
}

impl RowObject {
    /// Parses `includeObject`.
    pub(crate) fn parse(text: Option<&str>) -> Self {
        match text {
            Some("None") => Self::None,
            Some("Object") => Self::Whole,
            _ => Self::Metadata,
        }
    }
}

/// Renders objects of one kind. `metadata` is that of the list, or empty for a watch event.
pub(crate) fn table(
    subject: ResourceType,
    resources: &[Value],
    metadata: Value,
    object: RowObject,
    now_ms: u64,
) -> Value {
    let TableCells { columns, rows } = match subject {
        ResourceType::Namespaces => {
            let columns = [NAME, text("Status", |namespace, _| at(namespace, "/status/phase"))];
            TableCells::of(&columns, resources, now_ms)
        }
        ResourceType::Documents(kind) => cells(kind, resources, now_ms),
    };
    let row = |(cells, resource): (Vec<Value>, &Value)| {
        let object = match object {
            RowObject::None => Value::Null,
            RowObject::Metadata => partial_metadata(resource),
            RowObject::Whole => resource.clone(),
        };
        ResourceTableRow { cells, object, ..Default::default() }
    };
    encode(&ResourceTable::new(metadata, columns, rows.into_iter().zip(resources).map(row).collect()))
}

fn partial_metadata(resource: &Value) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": META_API_VERSION,
        "metadata": resource["metadata"],
    })
}

const fn text<Row>(name: &'static str, cell: fn(&Row, u64) -> Value) -> Column<Row> {
    Column { name, value_type: "string", priority: 0, cell }
}

const fn number<Row>(name: &'static str, cell: fn(&Row, u64) -> Value) -> Column<Row> {
    Column { name, value_type: "integer", priority: 0, cell }
}

const fn wide<Row>(name: &'static str, cell: fn(&Row, u64) -> Value) -> Column<Row> {
    Column { name, value_type: "string", priority: 1, cell }
}

const NAME: Column = text("Name", |resource, _| at(resource, "/metadata/name"));
const AGE: Column = text("Age", |resource, now_ms| since(resource, "/metadata/creationTimestamp", now_ms));

fn cells(kind: Kind, resources: &[Value], now_ms: u64) -> TableCells {
    let columns = match kind {
        Kind::Site => return sites::site_cells(resources, now_ms),
        Kind::Machine => return sites::machine_cells(resources, now_ms),
        Kind::DriftReport => return sites::drift_report_cells(resources, now_ms),
        Kind::Profile => profiles(),
        Kind::Override => overrides(),
        Kind::Rollout => rollouts(),
        Kind::App => apps(),
        Kind::Release => releases(),
        Kind::Member => vec![
            NAME,
            text("Site", |resource, _| owner(resource)),
            text("Key", |resource, _| short(resource, "/spec/key")),
            AGE,
        ],
        Kind::Hub => vec![
            NAME,
            text("Region", |resource, _| at(resource, "/spec/region")),
            text("Key", |resource, _| short(resource, "/spec/key")),
            AGE,
        ],
        Kind::Revocation => vec![NAME, text("Key", |resource, _| short(resource, "/spec/key")), AGE],
        Kind::HubStatus => {
            vec![NAME, AGE, text("Version", |hub, _| json!(NodeVersion::of_hub("", &hub["spec"]).version))]
        }
        Kind::ContentQuota => vec![NAME, text("Limit", |quota, _| at(quota, "/spec/limit")), AGE],
        Kind::SiteStatus | Kind::Setting | Kind::Entry => vec![NAME, AGE],
    };
    TableCells::of(&columns, resources, now_ms)
}

fn profiles() -> Vec<Column> {
    vec![
        NAME,
        number("Priority", |profile, _| at(profile, "/spec/priority")),
        text("Revision", |profile, _| or_unknown(profile, "/status/revision")),
        text("Matched", |profile, _| or_unknown(profile, "/status/matched")),
        text("Applied", |profile, _| or_unknown(profile, "/status/applied")),
        AGE,
        wide("Ambiguous", |profile, _| or_unknown(profile, "/status/ambiguous")),
        wide("Denied", |profile, _| or_unknown(profile, "/status/denied")),
        wide("Failed", |profile, _| or_unknown(profile, "/status/failed")),
        wide("Stale", |profile, _| or_unknown(profile, "/status/stale")),
        wide("Lifecycle", |profile, _| match at(profile, "/spec/lifecycle") {
            Value::String(text) if !text.is_empty() => Value::String(text),
            _ => json!("Published"),
        }),
        wide("Pinned", |profile, _| at(profile, "/spec/revision")),
    ]
}

fn overrides() -> Vec<Column> {
    vec![
        NAME,
        text("Layer", |resource, _| {
            json!(match resource
                .pointer("/metadata/name")
                .and_then(Value::as_str)
                .and_then(|name| name.split_once('.'))
            {
                None => "Selector",
                Some((_, "local")) => "Local",
                Some(_) => "Site",
            })
        }),
        text("Paths", |resource, _| Value::String(paths(resource))),
        text("Owner", |resource, _| at(resource, "/spec/owner")),
        text("Expires", |resource, now_ms| Value::String(expires(resource, now_ms))),
        AGE,
        wide("Reason", |resource, _| at(resource, "/spec/reason")),
        wide("Priority", |resource, _| at(resource, "/spec/priority")),
    ]
}

fn rollouts() -> Vec<Column> {
    vec![
        NAME,
        text("Subject", |rollout, _| {
            let subject =
                |field: &str| rollout.pointer(&format!("/spec/subject/{field}")).and_then(Value::as_str);
            json!(format!("{}/{}", subject("kind").unwrap_or("?"), subject("name").unwrap_or("?")))
        }),
        text("To", |rollout, _| {
            match rollout.pointer("/status/to").or(rollout.pointer("/spec/subject/to")) {
                Some(to) => to.clone(),
                None => short(rollout, "/spec/subject/toRevision"),
            }
        }),
        text("State", |rollout, _| rollout["spec"].get("state").cloned().unwrap_or(json!("Run"))),
        number("Waves", |rollout, _| count(rollout, "/spec/waves")),
        text("Coordinator", |rollout, _| at(rollout, "/spec/coordinator")),
        text("Phase", |rollout, _| or_unknown(rollout, "/status/phase")),
        text("Wave", |rollout, _| at(rollout, "/status/wave")),
        AGE,
    ]
}

fn apps() -> Vec<Column> {
    vec![
        NAME,
        text("Channels", |app, _| {
            let channels = app.pointer("/spec/channels").and_then(Value::as_object);
            let pairs: Vec<String> = channels
                .into_iter()
                .flatten()
                .map(|(channel, version)| format!("{channel}={}", version.as_str().unwrap_or("?")))
                .collect();
            Value::String(listed(&pairs))
        }),
        AGE,
        wide("Source", |app, _| {
            let source = app.pointer("/spec/source").and_then(Value::as_object);
            json!(source.and_then(|source| source.values().find_map(Value::as_str)).unwrap_or_default())
        }),
    ]
}

fn releases() -> Vec<Column> {
    vec![
        NAME,
        text("App", |release, _| at(release, "/spec/app")),
        text("Version", |release, _| at(release, "/spec/version")),
        text("Digest", |release, _| {
            let digest = release.pointer("/spec/digest").and_then(Value::as_str).unwrap_or_default();
            json!(digest.chars().take("sha256:".len() + 12).collect::<String>())
        }),
        text("State", |release, _| {
            let set = |field: &str| {
                release
                    .pointer(&format!("/spec/{field}"))
                    .is_some_and(|value| !matches!(value, Value::Null | Value::Bool(false)))
            };
            json!(match (set("yanked"), set("deprecated")) {
                (true, _) => "Yanked",
                (false, true) => "Deprecated",
                (false, false) => "Available",
            })
        }),
        AGE,
    ]
}

/// Returns the value at a JSON pointer, or null for a blank cell.
fn at(resource: &Value, pointer: &str) -> Value {
    resource.pointer(pointer).cloned().unwrap_or(Value::Null)
}

fn or_unknown(resource: &Value, pointer: &str) -> Value {
    text_or_unknown(at(resource, pointer))
}

fn text_or_unknown(value: impl Into<Value>) -> Value {
    match value.into() {
        Value::Null => json!("Unknown"),
        Value::String(text) if text.is_empty() => json!("Unknown"),
        Value::String(text) => Value::String(text),
        other => Value::String(other.to_string()),
    }
}

fn short(resource: &Value, pointer: &str) -> Value {
    abbreviated(resource.pointer(pointer).and_then(Value::as_str))
}

fn abbreviated(hash: Option<&str>) -> Value {
    match hash {
        Some(text) => json!(text.chars().take(12).collect::<String>()),
        None => json!("Unknown"),
    }
}

fn count(resource: &Value, pointer: &str) -> Value {
    match resource.pointer(pointer) {
        Some(Value::Array(items)) => json!(items.len()),
        Some(Value::Object(fields)) => json!(fields.len()),
        _ => json!("Unknown"),
    }
}

fn owner(resource: &Value) -> Value {
    owning_site(resource.pointer("/metadata/name").and_then(Value::as_str))
}

fn owning_site(name: Option<&str>) -> Value {
    let name = name.unwrap_or_default();
    json!(name.split_once('.').map_or(name, |(owner, _)| owner))
}

fn since(resource: &Value, pointer: &str, now_ms: u64) -> Value {
    age(resource.pointer(pointer).and_then(Value::as_str), now_ms)
}

fn age(time: Option<&str>, now_ms: u64) -> Value {
    match time.and_then(parse_rfc3339) {
        // Another node's clock may be ahead, and ages are never negative.
        Some(time_ms) => json!(human_duration(now_ms.saturating_sub(time_ms))),
        None => json!("Unknown"),
    }
}

fn expires(resource: &Value, now_ms: u64) -> String {
    if resource.pointer("/spec/permanent") == Some(&Value::Bool(true)) {
        return "never".to_owned();
    }
    match resource.pointer("/spec/expiresAt").and_then(Value::as_str).and_then(parse_rfc3339) {
        Some(time_ms) if time_ms <= now_ms => format!("{} ago", human_duration(now_ms - time_ms)),
        Some(time_ms) => format!("in {}", human_duration(time_ms - now_ms)),
        None => "Unknown".to_owned(),
    }
}

/// Returns the paths that an override sets.
fn paths(resource: &Value) -> String {
    let mut found = Vec::new();
    for tree in ["/spec/values", "/spec/objects"].into_iter().filter_map(|tree| resource.pointer(tree)) {
        collect_paths(tree, "", &mut found);
    }
    for (pointer, prefix) in [("/spec/vars", "vars."), ("/spec/apps", "apps.")] {
        match resource.pointer(pointer) {
            Some(Value::Object(vars)) => found.extend(vars.keys().map(|name| format!("{prefix}{name}"))),
            Some(Value::Array(apps)) => {
                found.extend(
                    apps.iter().filter_map(|app| app["app"].as_str()).map(|name| format!("{prefix}{name}")),
                );
            }
            _ => {}
        }
    }
    listed(&found)
}

fn collect_paths(value: &Value, path: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(fields) if !fields.is_empty() && !fields.keys().all(|key| key.starts_with('$')) => {
            for (key, value) in fields {
                let key = if key.contains(['.', '[', '"']) { format!("[{key:?}]") } else { key.clone() };
                let dot = if path.is_empty() || key.starts_with('[') { "" } else { "." };
                collect_paths(value, &format!("{path}{dot}{key}"), found);
            }
        }
        _ if path.is_empty() => {}
        _ => found.push(path.to_owned()),
    }
}

/// Formats a list as its first two items and the number of remaining ones.
fn listed(items: &[String]) -> String {
    match items.len() {
        0..=2 => items.join(","),
        more => format!("{},{} +{}", items[0], items[1], more - 2),
    }
}

#[cfg(test)]
#[path = "table/tests.rs"]
mod tests;

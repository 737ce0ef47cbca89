//! `get -w` prints the current resources, and then each change.

use std::collections::BTreeMap;
use std::time::Duration;

use driftless_model::meta::{ObjectMeta, ResourceList};
use driftless_model::request::RequestPath;
use driftless_model::resources::table::{ResourceTable, ResourceTableRow, TableColumnDefinition};
use driftless_model::resources::view::ResourceHeader;
use driftless_model::resources::watch_event::{ResourceWatchEvent, ResourceWatchEventType, WatchErrorStatus};
use driftless_model::{decode, encode};
use serde_json::Value;

use crate::cli::client::ClientRequest;
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::table::{TableStyle, add_labels, format_table, parse_table};
use crate::cli::output::{OutputFormat, print, render_objects};

/// Delay before resuming a watch that the node closed.
const RESUME_AFTER: Duration = Duration::from_millis(500);

/// Table columns whose values change with the passage of time alone, and which therefore do not count as a change.
const TIME_COLUMNS: [&str; 3] = ["Age", "Last-Seen", "As-Of"];

/// Lists the selected resources, then prints their changes until the user stops the command.
pub(in crate::cli::commands) async fn follow(
    session: &CliSession,
    path: RequestPath,
    output: &OutputFormat,
    style: TableStyle,
    show_labels: bool,
) -> Result<(), CliError> {
    let list = session.list(&path, output.wants_table()).await?;
    let mut version = ObjectMeta::of(&list)
        .resource_version
        .ok_or_else(|| CliError::unexpected_response("list", "it has no resourceVersion"))?;
    let mut screen = WatchPrinter {
        output,
        style,
        show_labels,
        widest: Vec::new(),
        time_columns: Vec::new(),
        printed: BTreeMap::new(),
    };
    screen.list(list)?;
    loop {
        let following = path.clone().with("watch", "true").with("allowWatchBookmarks", "true");
        let following = following.with("resourceVersion", &version);
        let ask = ClientRequest::get(following.as_str()).as_table(output.wants_table());
        let mut lines = session.client.lines(ask).await?;
        while let Some(line) = lines.next().await? {
            let event: ResourceWatchEvent = decode(&line);
            if event.r#type == ResourceWatchEventType::Error {
                let status: WatchErrorStatus = decode(&event.object);
                if status.code == 410 {
                    // 410 Gone: the node restarted or no longer has changes that old. Without a version, it resends the
                    // current state.
                    version.clear();
                    break;
                }
                let message = status.message.as_deref().unwrap_or("no reason given");
                return Err(CliError::Refused(format!(
                    "the node ended the watch: {message}; start it again"
                )));
            }
            if let Some(newer) = ObjectMeta::of(&event.object).resource_version {
                version = newer;
            }
            if event.r#type != ResourceWatchEventType::Bookmark {
                screen.event(event)?;
            }
        }
        // The node closes a watch after an hour, and when it restarts.
        tokio::time::sleep(RESUME_AFTER).await;
    }
}

/// Printer for watch output. Remembers column widths and what it last printed for each resource.
struct WatchPrinter<'a> {
    output: &'a OutputFormat,
    style: TableStyle,
    show_labels: bool,
    /// The longest cell so far, for each column.
    widest: Vec<String>,
    /// Indices of the [`TIME_COLUMNS`] in the table.
    time_columns: Vec<usize>,
    /// Hash of the last output for each existing resource, used to suppress duplicates when a restarted node resends
    /// every resource.
    printed: BTreeMap<String, blake3::Hash>,
}

impl WatchPrinter<'_> {
    fn list(&mut self, list: Value) -> Result<(), CliError> {
        if self.output.wants_table() {
            let table = parse_table(list).map_err(|error| CliError::Output(error.into()))?;
            return self.first_rows(&self.labeled(table));
        }
        for object in decode::<ResourceList<Value>>(&list).items {
            self.record_output(&object, &object);
            self.object(object)?;
        }
        Ok(())
    }

    fn event(&mut self, event: ResourceWatchEvent) -> Result<(), CliError> {
        let is_deletion = event.r#type == ResourceWatchEventType::Deleted;
        if !self.output.wants_table() {
            let has_changed = self.record_output(&event.object, &event.object);
            if is_deletion {
                self.printed.remove(&printed_key(&event.object));
            }
            return if has_changed || is_deletion { self.object(event.object) } else { Ok(()) };
        }
        let table = self.labeled(decode(&event.object));
        let Some(row) = table.rows.first() else { return Ok(()) };
        let deleted = is_deletion.then(|| printed_key(&row.object));
        if self.record_row(row) || is_deletion {
            self.further_rows(table)?;
        }
        if let Some(key) = deleted {
            self.printed.remove(&key);
        }
        Ok(())
    }

    fn labeled(&self, mut table: ResourceTable) -> ResourceTable {
        if self.show_labels {
            add_labels(&mut table);
        }
        table
    }

    /// Records the output for a resource, and returns whether it differs from the previous output.
    fn record_output(&mut self, resource: &Value, output_state: &Value) -> bool {
        let output_state = blake3::hash(output_state.to_string().as_bytes());
        self.printed.insert(printed_key(resource), output_state) != Some(output_state)
    }

    /// Records a row, and returns whether it differs from the resource's previous one outside the [`TIME_COLUMNS`].
    fn record_row(&mut self, row: &ResourceTableRow) -> bool {
        let mut row = row.clone();
        for at in &self.time_columns {
            if let Some(cell) = row.cells.get_mut(*at) {
                *cell = Value::Null;
            }
        }
        self.record_output(&row.object, &encode(&row))
    }

    /// Prints rows with their header. Without rows, the header waits for the first one.
    fn first_rows(&mut self, table: &ResourceTable) -> Result<(), CliError> {
        self.update_columns(table);
        if table.rows.is_empty() {
            return Ok(());
        }
        for row in &table.rows {
            self.record_row(row);
        }
        let text = format_table(table, self.style);
        self.style.no_headers = true;
        print::out_as(self.output, &text)
    }

    /// Prints rows aligned with the earlier output.
    fn further_rows(&mut self, mut table: ResourceTable) -> Result<(), CliError> {
        if !self.style.no_headers {
            return self.first_rows(&table);
        }
        self.update_columns(&table);
        if table.column_definitions.is_empty() {
            // Kubernetes sends the columns only with the first event.
            table.column_definitions = vec![TableColumnDefinition::default(); self.widest.len()];
        }
        let cells = self.widest.iter().cloned().map(Value::String).collect();
        let ruler = ResourceTableRow { cells, ..table.rows.first().cloned().unwrap_or_default() };
        table.rows.insert(0, ruler);
        print::out(format_table(&table, self.style).split_once('\n').map_or("", |(_, rows)| rows))
    }

    fn object(&self, object: Value) -> Result<(), CliError> {
        let text = render_objects(&[object], true, self.output, self.style.no_headers)?;
        let separator = if *self.output == OutputFormat::Yaml { "---\n" } else { "" };
        print::out_as(self.output, &format!("{separator}{text}"))
    }

    fn update_columns(&mut self, table: &ResourceTable) {
        let names: Vec<String> = table.column_definitions.iter().map(|column| column.name.clone()).collect();
        if self.widest.is_empty() {
            let clocks = names.iter().enumerate().filter(|(_, name)| TIME_COLUMNS.contains(&name.as_str()));
            self.time_columns = clocks.map(|(at, _)| at).collect();
        }
        let rows = table.rows.iter().map(|row| row.cells.iter().map(cell_text).collect());
        for cells in std::iter::once(names).chain(rows) {
            for (at, cell) in cells.into_iter().enumerate() {
                match self.widest.get_mut(at) {
                    Some(widest) if widest.chars().count() >= cell.chars().count() => {}
                    Some(widest) => *widest = cell,
                    None => self.widest.push(cell),
                }
            }
        }
    }
}

/// Returns the key of a resource in [`WatchPrinter::printed`].
fn printed_key(resource: &Value) -> String {
    let metadata = decode::<ResourceHeader<'_>>(resource).metadata;
    format!("{}/{}", metadata.namespace, metadata.name)
}

fn cell_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unchanged_resource_is_not_printed_again() {
        let output = OutputFormat::Table;
        let mut screen = printer(&output);
        let table = |phase: &str, age: &str, version: &str| {
            let metadata = json!({"namespace": "acme", "name": "store-1", "resourceVersion": version});
            json!({
                "columnDefinitions": [{"name": "Name"}, {"name": "Phase"}, {"name": "Age"}],
                "rows": [{"cells": ["store-1", phase, age], "object": {"metadata": metadata}}],
            })
        };
        let mut has_changed = |table: Value| {
            let table: ResourceTable = decode(&table);
            screen.update_columns(&table);
            screen.record_row(&table.rows[0])
        };
        assert!(has_changed(table("Fresh", "5s", "1")));
        assert!(!has_changed(table("Fresh", "10s", "1")), "only older");
        assert!(has_changed(table("Stale", "15s", "1")));
        assert!(has_changed(table("Stale", "15s", "2")), "changed where no column shows it");
    }

    #[test]
    fn deleted_resource_is_forgotten() {
        let object = json!({"kind": "Site", "metadata": {"namespace": "acme", "name": "store-1"}});
        let table = json!({
            "columnDefinitions": [{"name": "Name"}],
            "rows": [{"cells": ["store-1"], "object": object}],
        });
        for (output, object) in [(OutputFormat::Name, object), (OutputFormat::Table, table)] {
            let mut screen = printer(&output);
            for (r#type, remembered) in [("ADDED", 1), ("DELETED", 0)] {
                assert!(screen.event(decode(&json!({"type": r#type, "object": object}))).is_ok());
                assert_eq!(screen.printed.len(), remembered, "{output:?}");
            }
        }
    }

    fn printer(output: &OutputFormat) -> WatchPrinter<'_> {
        WatchPrinter {
            output,
            style: TableStyle::default(),
            show_labels: false,
            widest: Vec::new(),
            time_columns: Vec::new(),
            printed: BTreeMap::new(),
        }
    }
}

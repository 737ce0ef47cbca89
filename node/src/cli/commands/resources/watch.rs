//! `get -w` prints the current resources, and then each change.

use std::collections::BTreeMap;
use std::time::Duration;

use driftless_model::request::RequestPath;
use serde_json::{Value, json};

use crate::cli::client::ClientRequest;
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::table::{TableStyle, add_labels, render_table};
use crate::cli::output::{OutputFormat, print, render_objects, render_response};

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
    let mut list = session.list(&path, output.wants_table()).await?;
    let label = |table: &mut Value| (show_labels && output.wants_table()).then(|| add_labels(table));
    label(&mut list);
    let mut version = version_of(&list)?;
    let mut screen = WatchPrinter {
        output,
        style,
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
        while let Some(mut event) = lines.next().await? {
            if event["type"] == "ERROR" && event["object"]["code"] == 410 {
                // 410 Gone: the node restarted or no longer has changes that old. Without a version, it resends the
                // current state.
                version.clear();
                break;
            }
            if event["type"] == "ERROR" {
                let message = event["object"]["message"].as_str().unwrap_or("no reason given");
                return Err(CliError::Refused(format!(
                    "the node ended the watch: {message}; start it again"
                )));
            }
            if let Ok(newer) = version_of(&event["object"]) {
                version = newer;
            }
            if event["type"] != "BOOKMARK" {
                label(&mut event["object"]);
                screen.event(event)?;
            }
        }
        // The node closes a watch after an hour, and when it restarts.
        tokio::time::sleep(RESUME_AFTER).await;
    }
}

fn version_of(answer: &Value) -> Result<String, CliError> {
    let version = answer["metadata"]["resourceVersion"].as_str();
    version
        .map(str::to_owned)
        .ok_or_else(|| CliError::unexpected_response("list", "it has no resourceVersion"))
}

/// Printer for watch output. Remembers column widths and what it last printed for each resource.
struct WatchPrinter<'a> {
    output: &'a OutputFormat,
    style: TableStyle,
    /// The longest cell so far, for each column.
    widest: Vec<String>,
    /// Indices of the [`TIME_COLUMNS`] in the table.
    time_columns: Vec<usize>,
    /// Hash of the last output for each resource, used to suppress duplicates when a restarted node resends every
    /// resource.
    printed: BTreeMap<String, blake3::Hash>,
}

impl WatchPrinter<'_> {
    fn list(&mut self, list: Value) -> Result<(), CliError> {
        if !self.output.wants_table() {
            for object in list["items"].as_array().into_iter().flatten() {
                self.record_output(&object["metadata"], object);
                self.object(object.clone())?;
            }
            return Ok(());
        }
        self.update_columns(&list);
        for row in list["rows"].as_array().into_iter().flatten() {
            self.record_output(&row["object"]["metadata"], &self.without_time_columns(row));
        }
        match list["rows"].as_array().is_none_or(Vec::is_empty) {
            // The header is printed with the first row instead.
            true => Ok(()),
            false => {
                let text = render_response(list, self.output, None, self.style)?;
                self.style.no_headers = true;
                print::out_as(self.output, &text)
            }
        }
    }

    fn event(&mut self, mut event: Value) -> Result<(), CliError> {
        let object = event["object"].take();
        let has_changed = if self.output.wants_table() {
            let row = &object["rows"][0];
            self.record_output(&row["object"]["metadata"], &self.without_time_columns(row))
        } else {
            self.record_output(&object["metadata"], &object)
        };
        match self.output.wants_table() {
            _ if !has_changed && event["type"] != "DELETED" => Ok(()),
            true => self.row(object),
            false => self.object(object),
        }
    }

    /// Records the output for a resource, and returns whether it differs from the previous output.
    fn record_output(&mut self, metadata: &Value, output_state: &Value) -> bool {
        let text = |key: &str| metadata[key].as_str().unwrap_or_default();
        let name = format!("{}/{}", text("namespace"), text("name"));
        let output_state = blake3::hash(output_state.to_string().as_bytes());
        self.printed.insert(name, output_state) != Some(output_state)
    }

    fn without_time_columns(&self, row: &Value) -> Value {
        let mut row = row.clone();
        self.time_columns.iter().for_each(|at| row["cells"][*at] = Value::Null);
        row
    }

    /// Prints rows aligned with the earlier output.
    fn row(&mut self, mut table: Value) -> Result<(), CliError> {
        if !self.style.no_headers {
            return self.list(table);
        }
        self.update_columns(&table);
        if !table["columnDefinitions"].is_array() || table["columnDefinitions"] == json!([]) {
            // Kubernetes sends the columns only with the first event.
            let column = |_: &String| json!({"name": "", "priority": 0});
            table["columnDefinitions"] = self.widest.iter().map(column).collect();
        }
        let ruler = json!({"cells": self.widest, "object": table["rows"][0]["object"]});
        if let Some(rows) = table["rows"].as_array_mut() {
            rows.insert(0, ruler);
        }
        let text = render_table(&table, self.style).map_err(|error| CliError::Output(error.into()))?;
        print::out(text.split_once('\n').map_or("", |(_, rows)| rows))
    }

    fn object(&self, object: Value) -> Result<(), CliError> {
        let text = render_objects(&[object], true, self.output, self.style.no_headers)?;
        let separator = if *self.output == OutputFormat::Yaml { "---\n" } else { "" };
        print::out_as(self.output, &format!("{separator}{text}"))
    }

    fn update_columns(&mut self, table: &Value) {
        let names = table["columnDefinitions"].as_array().into_iter().flatten().map(|column| &column["name"]);
        let names: Vec<String> = names.map(cell_text).collect();
        if self.widest.is_empty() {
            let clocks = names.iter().enumerate().filter(|(_, name)| TIME_COLUMNS.contains(&name.as_str()));
            self.time_columns = clocks.map(|(at, _)| at).collect();
        }
        let rows = table["rows"].as_array().into_iter().flatten();
        let rows = rows.map(|row| row["cells"].as_array().into_iter().flatten().map(cell_text).collect());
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

fn cell_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_resource_is_not_printed_again() {
        let output = &OutputFormat::Table;
        let style = TableStyle::default();
        let mut screen = WatchPrinter {
            output,
            style,
            widest: Vec::new(),
            time_columns: Vec::new(),
            printed: BTreeMap::new(),
        };
        let table = |phase: &str, age: &str, version: &str| {
            let metadata = json!({"namespace": "acme", "name": "store-1", "resourceVersion": version});
            json!({
                "columnDefinitions": [{"name": "Name"}, {"name": "Phase"}, {"name": "Age"}],
                "rows": [{"cells": ["store-1", phase, age], "object": {"metadata": metadata}}],
            })
        };
        let mut is_news = |table: Value| {
            screen.update_columns(&table);
            let row = &table["rows"][0];
            screen.record_output(&row["object"]["metadata"], &screen.without_time_columns(row))
        };
        assert!(is_news(table("Fresh", "5s", "1")));
        assert!(!is_news(table("Fresh", "10s", "1")), "only older");
        assert!(is_news(table("Stale", "15s", "1")));
        assert!(is_news(table("Stale", "15s", "2")), "changed where no column shows it");
    }
}

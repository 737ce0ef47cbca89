//! The history of an entry: its writes, its past values, and its export as an Automerge file.

pub(crate) mod conflict;
pub(crate) mod fields;

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use driftless_core::document::{DELETED_PATH, DocumentState};
use driftless_core::event::{Header, RegisterOperation};
use driftless_core::export::{AutomergeExport, replay};
use driftless_core::replica::{HistoryEntry, as_of, state_from, whole_writes};
use pollster::block_on;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::fields::{FieldChange, counter_key, field_changes};
use crate::origin::unix_ms;
use crate::store::CallMode;
use crate::value::ValueNode;
use crate::value::context::Location;
use crate::value::read::MergedValue;
use crate::{Error, Store};

impl Store {
    /// Returns every write of an entry in the order in which this store received them: who made it, when, why, and
    /// what it changed. A [trim](crate::Space::trim) appears as a revision with the whole value at that time.
    pub fn history(&self, key: &str) -> Result<Vec<Revision>, Error> {
        Ok(Revision::all(block_on(self.events_of(CallMode::Blocking, key))?))
    }

    /// Returns the value that an entry had at a time, or `None` if it did not exist. Putting it restores that value.
    pub fn get_at<T: DeserializeOwned>(&self, key: &str, time: SystemTime) -> Result<Option<T>, Error> {
        let document = self.names().document(key)?;
        let past = as_of(&block_on(self.events_of(CallMode::Blocking, key))?, unix_ms(time))?;
        let shown = past.filter(|past| past.state.is_live()).map(|past| MergedValue::of(&past.state));
        shown.map(|shown| self.codec().decode(&document, shown.root.as_ref(), Location::NOWHERE)).transpose()
    }

    /// Returns an entry with its history as an Automerge file, whose root has the entry under the key `value`.
    ///
    /// Each write is one change, with its writer, reason and time. Counters appear as numbers, sets and lists as
    /// lists, and texts as strings.
    pub fn export_automerge(&self, key: &str) -> Result<Vec<u8>, Error> {
        let history = block_on(self.events_of(CallMode::Blocking, key))?;
        if history.iter().all(|row| row.event.is_append()) {
            return Err(Error::NotFound(key.to_owned()));
        }
        let mut export = AutomergeExport::new();
        replay(&history, &mut |header, state| {
            let value = || json!({"value": MergedValue::of(state).root.as_ref().map(ValueNode::plain)});
            export.add(header, state.is_live().then(value).as_ref())
        })?;
        Ok(export.finish())
    }

    pub(crate) async fn events_of(&self, mode: CallMode, key: &str) -> Result<Vec<HistoryEntry>, Error> {
        let document = self.names().document(key)?;
        self.read_in(mode, move |home| Ok(home.replica().history(&document)?)).await
    }
}

/// One write of an entry.
///
/// It prints as one line: time, writer, reason and changes.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Revision {
    /// The store, user or program that made the write.
    pub by: String,
    /// The reason that the writer gave.
    pub reason: String,
    /// Time of the write, by the writer's clock.
    pub time: SystemTime,
    /// Each changed field with its new value, or `None` if the write removed it. The name of the field is empty for a
    /// value without fields. A counter has its value after this write and all that are listed before it, and a text has
    /// the string `(edited)`.
    pub changes: Vec<(String, Option<Value>)>,
    /// Whether the write deleted the entry.
    pub is_deletion: bool,
}

impl Revision {
    pub(crate) fn all(history: Vec<HistoryEntry>) -> Vec<Self> {
        let mut counters: BTreeMap<String, BTreeMap<String, i64>> = BTreeMap::new();
        let snapshot = history.iter().rfind(|row| row.event.is_snapshot()).map(|last| {
            let past = state_from(&history, &|row| row.position <= last.position);
            (last.event.header().time_ms, past.ok().flatten().map(|past| past.state).unwrap_or_default())
        });
        // The totals of a counter before the snapshot of a trim are gone.
        let mut knows_counters = snapshot.is_none();
        let is_shown = |write: &HistoryEntry| match &snapshot {
            Some((time_ms, _)) if write.event.is_snapshot() => write.event.header().time_ms == *time_ms,
            _ => !write.event.is_append(),
        };
        let writes = whole_writes(history).into_iter().filter(is_shown);
        let revision = |write: HistoryEntry| {
            if let Some((_, state)) = snapshot.as_ref().filter(|_| write.event.is_snapshot()) {
                (counters, knows_counters) = (counters_of(state), true);
                return Self::of_snapshot(write.event.header(), state);
            }
            let (header, operations) = (write.event.header(), Vec::from_iter(write.event.operations()));
            for operation in operations.iter().filter(|_| write.effect.is_effective()) {
                let Some((field, key)) = counter_key(operation.path()) else { continue };
                let number = if let RegisterOperation::Put { value, .. } = operation {
                    value.parse().unwrap_or(0)
                } else {
                    0
                };
                counters.entry(field).or_default().insert(key.to_owned(), number);
            }
            let is_deletion = operations.iter().any(|operation| operation.path() == DELETED_PATH);
            let value = |(field, change): (String, FieldChange)| {
                let sum =
                    |keys: &BTreeMap<_, i64>| keys.values().copied().fold(0, i64::saturating_add).into();
                let value = match change {
                    FieldChange::Set(value) => Some(value),
                    FieldChange::Removed => None,
                    FieldChange::Counted if !knows_counters => Some("(changed)".into()),
                    FieldChange::Counted => Some(counters.get(&field).map_or(Value::Null, sum)),
                    FieldChange::Edited => Some("(edited)".into()),
                };
                (field, value)
            };
            let changes = if is_deletion {
                vec![]
            } else {
                field_changes(&operations).into_iter().map(value).collect()
            };
            Self {
                by: header.by.clone(),
                reason: header.reason.clone(),
                time: time_at(header.time_ms),
                changes,
                is_deletion,
            }
        };
        writes.map(revision).collect()
    }

    fn of_snapshot(header: &Header, state: &DocumentState) -> Self {
        let value = MergedValue::of(state).root.filter(|_| state.is_live());
        Self {
            by: header.by.clone(),
            reason: "history trimmed".to_owned(),
            time: time_at(header.time_ms),
            changes: value.iter().map(|value| (String::new(), Some(value.plain()))).collect(),
            is_deletion: !state.is_live(),
        }
    }
}

/// Returns the totals of each counter of a state, by field and key.
fn counters_of(state: &DocumentState) -> BTreeMap<String, BTreeMap<String, i64>> {
    let mut counters: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for (path, values) in state.registers() {
        let Some((field, key)) = counter_key(path) else { continue };
        counters.entry(field).or_default().insert(key.to_owned(), values[0].value.parse().unwrap_or(0));
    }
    counters
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", timestamp(self.time), one_line(&self.by))?;
        if !self.reason.is_empty() {
            write!(f, ", {}", one_line(&self.reason))?;
        }
        if self.is_deletion {
            return f.write_str(": deleted");
        }
        let mut before = ": ";
        for (field, value) in &self.changes {
            write!(f, "{before}{}", one_line(if field.is_empty() { "value" } else { field }))?;
            match value {
                Some(value) => write!(f, " = {value}")?,
                None => f.write_str(" removed")?,
            }
            before = ", ";
        }
        Ok(())
    }
}

/// Escapes control characters, so that untrusted text from another writer stays on one line.
fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() { line.extend(character.escape_default()) } else { line.push(character) }
    }
    line
}

pub(crate) fn time_at(time_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(time_ms)).unwrap_or(SystemTime::UNIX_EPOCH)
}

fn timestamp(time: SystemTime) -> String {
    match jiff::Timestamp::try_from(time) {
        Ok(time) => time.strftime("%Y-%m-%d %H:%M:%SZ").to_string(),
        Err(_) => "at an unknown time".to_owned(),
    }
}

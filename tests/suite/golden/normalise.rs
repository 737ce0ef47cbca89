//! Replacement of the values that differ between runs.
//!
//! A placeholder has the JSON type of the value that it replaces. Null, absent and empty values stay as they are, and
//! so do hashes of content, such as `configHash`.

use std::collections::BTreeSet;

use serde_json::{Map, Number, Value, json};

const INTEGER: u64 = 99_999;
const FLOAT: f64 = 999.99;
const UNIX_SECONDS: u64 = 1_000_000_000;
const UNIX_MILLISECONDS: u64 = 1_000_000_000_000;

/// Fields with a Unix time. The placeholder keeps the unit.
const TIME_FIELDS: &[&str] = &[
    "asOf",
    "expires",
    "issued",
    "lastAcked",
    "lastContact",
    "lastHeard",
    "minted",
    "since",
    "timeMs",
    "until",
    "used",
];
/// Fields with a duration, a size, or a count that depends on the number of status reports that edges have written.
const NUMBER_FIELDS: &[&str] = &[
    "ageMs",
    "authorSeq",
    "diskBytes",
    "duplicates",
    "eventsThatStand",
    "limitBytes",
    "liveBytes",
    "position",
];
/// Fields of the same sort whose zero is significant, because it means that a peer is in sync.
const LAG_FIELDS: &[&str] = &["lagBytes", "lagEvents", "lagSeconds"];
/// Counts of the same sort in the output of `audit verify`.
const VERIFY_FIELDS: &[&str] = &["bytes", "events", "records", "signatures"];
/// Fields with an opaque string.
const OPAQUE_FIELDS: &[&str] =
    &["continue", "cursor", "platform", "position", "resourceVersion", "toSign", "token"];
/// Fields of an edge's own machine that describe the test machine.
const HOST_FIELDS: &[&str] = &["cpu", "memory", "os"];
/// Fields with a hash of content.
const CONTENT_HASH_FIELDS: &[&str] = &["configHash", "revision"];
/// Times and durations of the scenario's manifests.
const CONSTANTS: &[&str] = &["2099-01-01T00:00:00Z", "36h"];
/// Text before a number that varies.
const NUMBER_PREFIXES: &[&str] = &["127.0.0.1:", "since=", "resourceVersion: \"", "<hex16>-"];
/// Text after a number that varies.
const NUMBER_SUFFIXES: &[&str] = &[" bytes on disk", " events (", " signatures"];

#[derive(Default)]
pub(super) struct Normaliser {
    /// The hashes of content in all JSON so far, by which they are recognised in messages and tables.
    content_hashes: BTreeSet<String>,
}

impl Normaliser {
    pub(super) fn json(&mut self, value: Value) -> Value {
        self.collect_content_hashes(&value);
        self.field("", "", value)
    }

    pub(super) fn collect_content_hashes(&mut self, value: &Value) {
        match value {
            Value::Array(items) => items.iter().for_each(|item| self.collect_content_hashes(item)),
            Value::Object(fields) => {
                let hashes = CONTENT_HASH_FIELDS.iter().filter_map(|name| fields.get(*name)?.as_str());
                self.content_hashes.extend(hashes.map(str::to_owned));
                fields.values().for_each(|field| self.collect_content_hashes(field));
            }
            _ => {}
        }
    }

    fn field(&self, parent: &str, name: &str, value: Value) -> Value {
        match value {
            Value::Number(number) => normalise_number(parent, name, number),
            Value::String(text) if !text.is_empty() && OPAQUE_FIELDS.contains(&name) => {
                format!("<{name}>").into()
            }
            Value::String(text) => self.text(&text).into(),
            Value::Array(items) => items.into_iter().map(|item| self.field(parent, name, item)).collect(),
            Value::Object(fields) => self.object(parent, name, fields),
            other => other,
        }
    }

    /// Normalises keys and values. Keys that become equal get a number, in the order of their values.
    fn object(&self, parent: &str, name: &str, fields: Map<String, Value>) -> Value {
        let is_host = name == "machines"
            && fields.get("name").and_then(Value::as_str).is_some_and(|name| name.ends_with(".n1"));
        let fields = fields.into_iter().map(|(key, mut value)| {
            if is_host && value.is_string() && HOST_FIELDS.contains(&key.as_str()) {
                value = format!("<{key}>").into();
            }
            let value = self.field(name, &key, value);
            // The keys below `stands` of a revocation are numbers of events.
            (if parent == "stands" { "<number>".to_owned() } else { self.text(&key) }, value)
        });
        let mut fields: Vec<_> = fields.collect();
        fields.sort_by_cached_key(|(key, value)| (key.clone(), value.to_string()));
        let mut object = Map::new();
        for (key, value) in fields {
            let equal = object.keys().filter(|other| other.split('#').next() == Some(&key)).count();
            object.insert(if equal == 0 { key } else { format!("{key}#{}", equal + 1) }, value);
        }
        object.into()
    }

    /// Replaces ids, keys, times, durations, ports and the version of the program in a string.
    pub(super) fn text(&self, text: &str) -> String {
        let text = text.replace(env!("CARGO_PKG_VERSION"), "<version>");
        let (mut done, mut rest) = (String::new(), text.as_str());
        while let Some(start) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
            done += &rest[..start];
            rest = &rest[start..];
            let (length, placeholder) = self.next_token(&done, rest);
            let token = &rest[..length];
            done += placeholder.as_deref().filter(|_| !CONSTANTS.contains(&token)).unwrap_or(token);
            rest = &rest[length..];
        }
        done + rest
    }

    /// Returns the length of the token with which `rest` starts, and its placeholder if it varies.
    fn next_token(&self, before: &str, rest: &str) -> (usize, Option<String>) {
        for (pattern, placeholder) in
            [("####-##-##T##:##:##Z", "<time>"), ("########-####-####-####-############", "<uid>")]
        {
            let matches = |(expected, byte): (u8, u8)| {
                if expected == b'#' { byte.is_ascii_hexdigit() } else { byte == expected }
            };
            if rest.len() >= pattern.len() && pattern.bytes().zip(rest.bytes()).all(matches) {
                return (pattern.len(), Some(placeholder.to_owned()));
            }
        }
        let length = rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len());
        let (word, after) = rest.split_at(length);
        let is_varying_number = word.bytes().all(|byte| byte.is_ascii_digit())
            && (NUMBER_PREFIXES.iter().any(|prefix| before.ends_with(prefix))
                || NUMBER_SUFFIXES.iter().any(|suffix| after.starts_with(suffix)));
        let placeholder = if is_varying_number {
            Some("<number>".to_owned())
        } else if length >= 12 && word.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            let is_constant = before.ends_with("sha256:")
                || word.bytes().all(|byte| byte == b'f')
                || self.content_hashes.iter().any(|hash| hash.starts_with(word));
            (!is_constant).then(|| format!("<hex{length}>"))
        } else {
            is_duration(word).then(|| "<duration>".to_owned())
        };
        (length, placeholder)
    }

    /// Normalises the output of a command.
    pub(super) fn output(&self, output: &str) -> String {
        let mut text = self.text(output);
        // YAML quotes an id only if it starts with a digit.
        for placeholder in ["<hex12>", "<hex64>", "<uid>"] {
            text = text.replace(&format!(": \"{placeholder}\"\n"), &format!(": {placeholder}\n"));
        }
        let has_varying_widths = text.contains("<duration>");
        let lines = text.lines().map(|line| {
            let line = normalise_sizes(line.trim_end());
            if has_varying_widths { collapse_padding(&line) } else { line }
        });
        let mut lines: Vec<_> = lines.collect();
        // The entries of a map whose keys are ids have a random order.
        let has_id_key = |line: &String| line.trim_start().starts_with("<hex12>:");
        lines.chunk_by_mut(|a, b| has_id_key(a) && has_id_key(b)).for_each(<[String]>::sort);
        lines.into_iter().map(|line| line + "\n").collect()
    }
}

fn normalise_number(parent: &str, name: &str, number: Number) -> Value {
    let is_zero = number.as_f64() == Some(0.0);
    // Revoked credentials and version vectors are maps from ids to numbers.
    let is_time = TIME_FIELDS.contains(&name) || ["people", "withdrawnTokens"].contains(&parent);
    let is_version_vector = parent.starts_with("sites/");
    let varies = NUMBER_FIELDS.contains(&name)
        || is_version_vector
        || (parent, name) == ("decommissioned", "events")
        || !is_zero && (LAG_FIELDS.contains(&name) || parent == "object" && VERIFY_FIELDS.contains(&name));
    match number.as_u64() {
        Some(UNIX_MILLISECONDS..) if is_time => json!(UNIX_MILLISECONDS),
        Some(UNIX_SECONDS..) if is_time => json!(UNIX_SECONDS),
        _ if !varies => number.into(),
        _ if number.is_f64() => json!(FLOAT),
        _ => json!(INTEGER),
    }
}

/// Returns whether a word is a duration such as `5s` or `2m30s`.
fn is_duration(word: &str) -> bool {
    let mut units = word.split(|c: char| c.is_ascii_digit()).filter(|unit| !unit.is_empty());
    word.starts_with(|c: char| c.is_ascii_digit())
        && word.ends_with(|c: char| c.is_ascii_lowercase())
        && units.all(|unit| ["ms", "s", "m", "h", "d", "y"].contains(&unit))
}

/// Replaces the content limit in the output of `status`, which depends on the size of the disk.
fn normalise_sizes(line: &str) -> String {
    let parts = line.split_once(" of ").and_then(|(before, rest)| Some((before, rest.split_once(',')?.1)));
    match parts {
        Some((before, after)) if line.starts_with("Content:") => format!("{before} of <size>,{after}"),
        _ => line.to_owned(),
    }
}

/// Reduces the padding between columns to three spaces, and keeps the indentation.
fn collapse_padding(line: &str) -> String {
    let (indentation, content) = line.split_at(line.len() - line.trim_start().len());
    let cells: Vec<_> = content.split("   ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
    format!("{indentation}{}", cells.join("   "))
}

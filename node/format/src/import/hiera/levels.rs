//! Parses a version 5 `hiera.yaml` into levels, and reports those that the import does not support.

use std::path::{Component, Path, PathBuf};

use serde_json::{Value, json};

use super::template::HieraPathTemplate;
use crate::import::{HieraOptions, ImportContext, ImportError};
use crate::yaml::{Dialect, parse_as};

pub(super) const HIERARCHY: &str = "Hiera configuration";
/// Maximum number of paths in a hierarchy. Each needs a distinct profile priority.
pub(super) const LEVELS_MAX: usize = 1_000;
const BACKEND_KEYS: [&str; 4] = ["data_hash", "lookup_key", "data_dig", "hiera3_backend"];
const OTHER_KEYS: [&str; 10] =
    ["name", "datadir", "options", "path", "paths", "glob", "globs", "mapped_paths", "uri", "uris"];

/// One path or glob of a Hiera hierarchy.
pub(super) struct Level {
    /// Index of the `hierarchy` entry that contains this path. Puppet merges the files within an entry first, then the
    /// entries.
    pub(super) entry: usize,
    /// Number of paths in the same entry; `None` for globs, where the number of matching files is used instead.
    pub(super) paths: Option<usize>,
    pub(super) directory: PathBuf,
    /// Template for the level's file names, relative to `directory`.
    pub(super) template: HieraPathTemplate,
    pub(super) is_json: bool,
}

/// All levels of a Hiera hierarchy, highest priority first.
pub(super) struct Levels {
    pub(super) all: Vec<Level>,
    /// Number of `hierarchy` entries, including unsupported ones.
    pub(super) entries: usize,
}

pub(super) fn read(import: &mut ImportContext<'_>, text: &str) -> Result<Levels, ImportError> {
    let hiera = parse_as(import.name, text.as_bytes(), Dialect::Ruby)?
        .into_iter()
        .next()
        .map(|document| document.value);
    let hiera = hiera
        .filter(Value::is_object)
        .ok_or_else(|| import.format_mismatch(HIERARCHY, "it is not a mapping"))?;
    let usual = json!([{"name": "Common", "path": "common.yaml"}]);
    let entries = hiera.get("hierarchy").unwrap_or(&usual).as_array();
    let Some(entries) = entries.filter(|entries| entries.iter().all(Value::is_object)) else {
        return Err(import.format_mismatch(
            HIERARCHY,
            "its hierarchy is not a list of levels with names and paths, as in version 5",
        ));
    };
    let (mut all, mut unread) = (vec![], vec![]);
    for (at, entry) in entries.iter().enumerate() {
        match levels_of_entry(import, at, entry, &hiera["defaults"]) {
            Ok(levels) => all.extend(levels),
            Err(why) => unread.push((format!("level {}", entry.get("name").unwrap_or(&json!(at + 1))), why)),
        }
    }
    if all.is_empty() {
        let why = unread.iter().map(|(level, why)| format!("; {level}: {why}")).collect::<String>();
        return Err(import.format_mismatch(HIERARCHY, format!("no level of its hierarchy can be read{why}")));
    }
    if all.len() > LEVELS_MAX {
        return Err(import.format_mismatch(HIERARCHY, "it has more than 1,000 levels"));
    }
    for (level, why) in unread {
        import.refuse(1, level, format!("{why}, so its keys are left out, and lower levels decide them"));
    }
    Ok(Levels { all, entries: entries.len() })
}

fn levels_of_entry(
    import: &ImportContext<'_>,
    at: usize,
    entry: &Value,
    defaults: &Value,
) -> Result<Vec<Level>, String> {
    let mut keys = [entry, defaults].into_iter().filter_map(Value::as_object).flat_map(|map| map.keys());
    if let Some(key) = keys.find(|key| !BACKEND_KEYS.iter().chain(&OTHER_KEYS).any(|known| known == key)) {
        return Err(format!("Hiera knows no key {key:?}"));
    }
    let backend = |of: &Value| BACKEND_KEYS.iter().find_map(|key| of[key].as_str().map(str::to_owned));
    let is_json = match backend(entry).or_else(|| backend(defaults)).as_deref() {
        None | Some("yaml_data" | "eyaml_lookup_key") => false,
        Some("json_data") => true,
        Some(other) => return Err(format!("only Puppet can run its backend {other}")),
    };
    let datadir = entry["datadir"].as_str().or(defaults["datadir"].as_str()).unwrap_or("data");
    let (directory, within) = directory(import, datadir)?;
    let texts = |one: &str, several: &str| -> Vec<&str> {
        entry[several]
            .as_array()
            .into_iter()
            .flatten()
            .chain([&entry[one]])
            .filter_map(Value::as_str)
            .collect()
    };
    let (paths, globs) = (texts("path", "paths"), texts("glob", "globs"));
    let mut templates = vec![];
    for path in &paths {
        templates.push(HieraPathTemplate::path(&below(&within, path)?)?);
    }
    for glob in &globs {
        templates.extend(HieraPathTemplate::globs(&below(&within, glob)?)?);
    }
    if let [list, each, path] = texts("", "mapped_paths")[..] {
        templates.push(HieraPathTemplate::path(&below(&within, path)?)?.mapped(each, list));
    }
    if templates.is_empty() {
        return Err("it has no path, glob or mapped_paths".to_owned());
    }
    let paths = globs.is_empty().then_some(templates.len());
    Ok(templates
        .into_iter()
        .map(|template| Level { entry: at, paths, directory: directory.clone(), template, is_json })
        .collect())
}

/// Returns a level's data directory and, if `datadir` contains variables, the part of it to prefix to the level's
/// paths.
///
/// An absolute `datadir` is never read implicitly, because it may contain secrets that would then be replicated to
/// every node.
fn directory(import: &ImportContext<'_>, datadir: &str) -> Result<(PathBuf, String), String> {
    let beside = Path::new(import.name).parent().unwrap_or(Path::new(""));
    let data = &import.options.hiera.data;
    let (fixed, within) = match datadir.find("%{") {
        None => (datadir, ""),
        Some(at) => datadir.split_at(datadir[..at].rfind('/').map_or(0, |slash| slash + 1)),
    };
    let own = beside
        .join(Path::new(fixed).components().filter(|part| *part != Component::CurDir).collect::<PathBuf>());
    let is_data = Path::new(datadir).file_name() == Path::new(data).file_name();
    if Path::new(datadir).is_relative()
        && *data == HieraOptions::default().data
        && !(is_data && fixed.is_empty())
        && (!is_data || own.is_dir())
    {
        Ok((own, if within.is_empty() { String::new() } else { format!("{within}/") }))
    } else if is_data {
        Ok((beside.join(data), String::new()))
    } else {
        Err(format!("its directory {datadir} is not the one that --data names"))
    }
}

fn below(within: &str, path: &str) -> Result<String, String> {
    if path.starts_with('/') || path.split('/').any(|part| part == "..") {
        return Err(format!("its path {path} leaves its directory"));
    }
    Ok(format!("{within}{}", path.trim_start_matches("./")))
}

//! Loads the data files of a Hiera hierarchy and determines which apply to each Puppet node.
//!
//! A layer is a data file at one hierarchy level, together with the variable values under which that level selects it.
//! These values come from the node table. For a file that no listed node reads they are inferred from its name, so that
//! it applies to sites added later.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use driftless_core::schema::names::check_label_key;
use serde_json::{Map, Value};

use super::levels::{Level, Levels};
use super::merge::LookupOption;
use super::nodes::{PuppetNodeTable, VariableSource};
use super::template::Bindings;
use crate::import::table::normalise_name;
use crate::import::{IMPORT_BYTES_MAX, ImportContext, ImportError, join_truncated, unreadable};
use crate::yaml::{self, Dialect, ParsedDocument, Sink, UNREPRESENTABLE};

/// Maximum number of entries under one Hiera data directory.
const FILES_MAX: usize = 200_000;
const DIRECTORY_DEPTH_MAX: usize = 32;
const OPTIONS_KEY: &str = "lookup_options";

/// All layers of a hierarchy.
pub(super) struct Layers {
    pub(super) levels: Levels,
    pub(super) files: Vec<HieraDataFile>,
    pub(super) all: Vec<HieraLayer>,
    /// For each level, the path variables whose values come from the node table.
    table_variables: Vec<Vec<String>>,
    /// For each level, the indices of its layers, keyed by the values of its `table_variables`.
    by_values: Vec<BTreeMap<Bindings, Vec<usize>>>,
}

/// A parsed Hiera data file.
pub(super) struct HieraDataFile {
    /// Path of the file relative to its data directory.
    pub(super) name: String,
    pub(super) keys: Map<String, Value>,
    /// The file's `lookup_options` entries, in file order.
    pub(super) rules: Vec<LookupOption>,
    /// Whether the file failed to parse. Puppet lookups fail for the nodes that read it, so the import skips those
    /// nodes.
    pub(super) is_broken: bool,
}

pub(super) struct HieraLayer {
    pub(super) file: usize,
    pub(super) level: usize,
    /// Position of the file among those that one glob matches.
    pub(super) rank: usize,
    /// Values of the path variables that come from the node table.
    pub(super) table_bindings: Bindings,
    /// Values of the path variables that the node table lacks, and that sites must report as claims.
    pub(super) claims: Bindings,
    /// Whether the layer is node-specific, that is, selected by a node's name.
    pub(super) is_of_node: bool,
}

/// A data file that matches a level's path, with the variable values that produce the match.
struct PathMatch {
    level: usize,
    name: String,
    table_bindings: Bindings,
    claims: Bindings,
}

impl Layers {
    pub(super) fn read(
        import: &mut ImportContext<'_>,
        levels: Levels,
        nodes: &PuppetNodeTable,
    ) -> Result<Self, ImportError> {
        let told = |level: &Level| {
            level
                .template
                .variables()
                .filter(|name| nodes.source(name) != VariableSource::Claim)
                .map(str::to_owned)
                .collect()
        };
        let told: Vec<Vec<String>> = levels.all.iter().map(told).collect();
        let by_values = vec![BTreeMap::new(); told.len()];
        let mut layers = Self { levels, files: vec![], all: vec![], table_variables: told, by_values };
        let names = directories(import, &layers.levels)?;
        let mut matches = layers.match_listed_nodes(import, &names, nodes);
        matches.extend(layers.match_remaining_files(import, &names, nodes, &matches));
        // Sort by path components, as Ruby sorts glob results.
        matches.sort_by(|a, b| a.level.cmp(&b.level).then_with(|| a.name.split('/').cmp(b.name.split('/'))));
        let mut read: BTreeMap<PathBuf, usize> = BTreeMap::new();
        let mut ranks: BTreeMap<(usize, Bindings, Bindings), usize> = BTreeMap::new();
        let mut bytes = 0;
        for PathMatch { level, name, table_bindings: told, claims } in matches {
            let Level { directory, is_json, .. } = &layers.levels.all[level];
            let path = directory.join(&name);
            if !read.contains_key(&path) {
                let file = HieraDataFile::read(import, &path, name, *is_json, &mut bytes)?;
                read.insert(path.clone(), layers.files.len());
                layers.files.push(file);
            }
            let file = read[&path];
            let rank =
                ranks.entry((level, told.clone(), claims.clone())).and_modify(|rank| *rank += 1).or_default();
            layers.by_values[level].entry(told.clone()).or_default().push(layers.all.len());
            layers.all.push(HieraLayer {
                file,
                level,
                rank: *rank,
                table_bindings: told,
                claims,
                is_of_node: layers.is_of_node(level, nodes),
            });
        }
        layers.note_misspellings(import, nodes);
        Ok(layers)
    }

    /// Warns about node table values that differ from a file name only in spelling, such as `North` and `north.yaml`.
    /// Puppet does not match them either.
    fn note_misspellings(&self, import: &mut ImportContext<'_>, nodes: &PuppetNodeTable) {
        let mut of_files: BTreeMap<&String, BTreeMap<String, BTreeSet<&str>>> = BTreeMap::new();
        for (variable, value) in self.all.iter().flat_map(|layer| &layer.table_bindings) {
            of_files.entry(variable).or_default().entry(normalise_name(value)).or_default().insert(value);
        }
        for (variable, of_files) in of_files {
            for value in
                nodes.all.iter().filter_map(|node| nodes.value(node, variable)).collect::<BTreeSet<_>>()
            {
                if let Some(known) =
                    of_files.get(&normalise_name(value)).filter(|known| !known.contains(value))
                {
                    import.note(format!(
                        "nodes with the {variable} {value:?} do not read the files of {}",
                        join_truncated(known, 3)
                    ));
                }
            }
        }
    }

    /// Returns the indices of the layers that can apply to a node, highest priority first. Some apply only with
    /// matching claims.
    pub(super) fn of<'v>(&self, value: &dyn Fn(&str) -> Option<&'v str>) -> Vec<usize> {
        let of_level = |level: usize| self.by_values[level].get(&self.values(level, value)?);
        (0..self.table_variables.len()).filter_map(of_level).flatten().copied().collect()
    }

    fn values<'v>(&self, level: usize, value: &dyn Fn(&str) -> Option<&'v str>) -> Option<Bindings> {
        self.table_variables[level].iter().map(|name| Some((name.clone(), value(name)?.to_owned()))).collect()
    }

    fn is_of_node(&self, level: usize, nodes: &PuppetNodeTable) -> bool {
        self.table_variables[level].iter().any(|name| nodes.source(name) == VariableSource::Name)
    }

    /// Returns a variable of the level that has no node table column and cannot be a claim, because it is a list or its
    /// name is not a valid label key.
    fn unresolvable_variable(&self, level: usize, nodes: &PuppetNodeTable) -> Option<&str> {
        let template = &self.levels.all[level].template;
        let unfit = template.variables().filter(|name| check_label_key(name).is_err());
        unfit.chain(template.list.as_deref()).find(|name| nodes.source(name) == VariableSource::Claim)
    }

    /// Returns the data files that match each level for the nodes in the node table.
    fn match_listed_nodes(
        &self,
        import: &mut ImportContext<'_>,
        names: &DataFileNames,
        nodes: &PuppetNodeTable,
    ) -> Vec<PathMatch> {
        let mut matches = vec![];
        for (level, Level { directory, template, .. }) in self.levels.all.iter().enumerate() {
            if let Some(variable) = self.unresolvable_variable(level, nodes) {
                let why = "no site can report it, and the table of nodes has no such column; so its files are left out";
                import.refuse(1, format!("variable {variable}"), why);
                continue;
            }
            let mut all: BTreeSet<Bindings> = nodes
                .all
                .iter()
                .filter_map(|node| self.values(level, &|name| nodes.value(node, name)))
                .collect();
            all.extend(self.table_variables[level].is_empty().then(Bindings::new));
            for told in all.into_iter().filter(|told| {
                template
                    .list
                    .as_ref()
                    .is_none_or(|list| told.get(list).is_some_and(|value| !value.is_empty()))
            }) {
                let template = template.with(&told);
                let start = template.start();
                for name in
                    names[directory].range(start.to_owned()..).take_while(|name| name.starts_with(start))
                {
                    matches.extend(template.bindings(name).into_iter().map(|claims| PathMatch {
                        level,
                        name: name.clone(),
                        table_bindings: told.clone(),
                        claims,
                    }));
                }
            }
        }
        // A fixed file such as `common.yaml`, or a node's own file, must not also match a level as if its name were the
        // value of a fact.
        let is_certain = |found: &&PathMatch| {
            found.claims.is_empty()
                && (found.table_bindings.is_empty() || self.is_of_node(found.level, nodes))
        };
        let certain: BTreeSet<PathBuf> =
            matches.iter().filter(is_certain).map(|found| self.path(found)).collect();
        matches.retain(|found| found.claims.is_empty() || !certain.contains(&self.path(found)));
        matches
    }

    /// Matches the files that no listed node reads against the levels, and reports those that match none.
    fn match_remaining_files(
        &self,
        import: &mut ImportContext<'_>,
        names: &DataFileNames,
        nodes: &PuppetNodeTable,
        known: &[PathMatch],
    ) -> Vec<PathMatch> {
        let known: BTreeSet<PathBuf> = known.iter().map(|found| self.path(found)).collect();
        let (mut matches, mut unread) = (vec![], vec![]);
        for (directory, name) in
            names.iter().flat_map(|(directory, names)| names.iter().map(move |name| (directory, name)))
        {
            if known.contains(&directory.join(name)) {
                continue;
            }
            let levels =
                self.levels.all.iter().enumerate().filter(|(_, level)| level.directory == *directory);
            let found = levels.flat_map(|(level, Level { template, .. })| {
                template.bindings(name).into_iter().map(move |all| (level, all))
            });
            let (of_nodes, of_many): (Vec<_>, Vec<_>) =
                found.partition(|(level, _)| self.is_of_node(*level, nodes));
            match (of_many.is_empty(), of_nodes.first()) {
                (true, Some((_, all))) => import.refuse(
                    1,
                    name,
                    format!("the table has no node {:?}", join_truncated(all.values(), 3)),
                ),
                (true, None) => unread.push(name),
                (false, _) => {}
            }
            for (level, all) in of_many {
                let (claims, told) =
                    all.into_iter().partition(|(name, _)| nodes.source(name) == VariableSource::Claim);
                matches.extend(self.unresolvable_variable(level, nodes).is_none().then(|| PathMatch {
                    level,
                    name: name.clone(),
                    table_bindings: told,
                    claims,
                }));
            }
        }
        if !unread.is_empty() {
            import
                .note(format!("no level of the hierarchy reads these files: {}", join_truncated(unread, 20)));
        }
        matches
    }

    fn path(&self, found: &PathMatch) -> PathBuf {
        self.levels.all[found.level].directory.join(&found.name)
    }
}

impl HieraDataFile {
    /// Reads and parses a data file, recording any problems in `import`. Adds its size to `total`.
    fn read(
        import: &mut ImportContext<'_>,
        path: &Path,
        name: String,
        is_json: bool,
        total: &mut u64,
    ) -> Result<Self, ImportError> {
        let shown = path.display().to_string();
        let bytes =
            crate::limit::read_file(path, IMPORT_BYTES_MAX).map_err(|error| unreadable(&shown, error))?;
        *total += bytes.len() as u64;
        if *total > IMPORT_BYTES_MAX {
            return Err(ImportError::TooLarge { path: format!("the data of {}", import.name) });
        }
        if bytes.is_empty() {
            import.note(format!("{name} is an empty file"));
        }
        let mut data = DataFileSink::default();
        let as_named =
            if is_json && !name.ends_with(".json") { format!("{name} as .json") } else { name.clone() };
        let read = import
            .decode(&name, bytes)
            .and_then(|text| Ok(yaml::read(&as_named, &text, Dialect::Ruby, &mut data)?));
        let mut keys = match (read, data.first) {
            (Ok(()), Some(Value::Object(keys))) => keys,
            (Ok(()), None) => Map::new(),
            (Ok(()), Some(_)) => {
                import.refuse(
                    1,
                    &name,
                    "it is not a mapping of keys to values, so it counts as empty, as in Puppet",
                );
                Map::new()
            }
            (Err(error), _) => {
                import.refuse(1, &name, format!("the nodes that read it are left as they are: {error}"));
                import.is_partial = true;
                return Ok(Self { name, keys: Map::new(), rules: vec![], is_broken: true });
            }
        };
        keys.retain(|key, _| {
            key.strip_prefix(UNREPRESENTABLE)
                .inspect(|what| import.refuse(1, &name, format!("it has {what}")))
                .is_none()
        });
        let mut options = match keys.remove(OPTIONS_KEY) {
            Some(Value::Object(options)) => Vec::from_iter(options),
            None | Some(Value::Null) => vec![],
            Some(_) => {
                import.refuse(1, &name, "its lookup_options are not a mapping, which Puppet refuses");
                vec![]
            }
        };
        options.sort_by_key(|(key, _)| data.order.get(key).copied().unwrap_or(usize::MAX));
        let rule = |(key, options): (String, Value)| {
            LookupOption::read(&key, &options)
                .map_err(|why| import.refuse(1, format!("{name}: lookup_options {key}"), why))
                .ok()
        };
        let rules = options.into_iter().filter_map(rule).collect();
        Ok(Self { name, keys, rules, is_broken: false })
    }
}

/// Collects the first document of a data file and the order of its `lookup_options`, which matters because the first
/// matching pattern wins.
#[derive(Default)]
struct DataFileSink {
    first: Option<Value>,
    order: BTreeMap<String, usize>,
}

impl Sink for DataFileSink {
    fn depth(&self) -> usize {
        2
    }

    fn part(&mut self, keys: &[&str], value: Value) -> Option<Value> {
        if let [OPTIONS_KEY, key] = keys {
            let place = self.order.len();
            self.order.entry((*key).to_owned()).or_insert(place);
        }
        Some(value)
    }

    fn document(&mut self, document: ParsedDocument) {
        self.first.get_or_insert(document.value);
    }
}

/// Relative paths of all files in each data directory.
type DataFileNames = BTreeMap<PathBuf, BTreeSet<String>>;

fn directories(import: &mut ImportContext<'_>, levels: &Levels) -> Result<DataFileNames, ImportError> {
    let all: BTreeSet<&PathBuf> = levels.all.iter().map(|level| &level.directory).collect();
    let has_any = all.iter().any(|directory| directory.join(".").is_dir());
    let mut names = DataFileNames::new();
    for directory in all {
        let is_absent = has_any && !directory.join(".").exists();
        if is_absent {
            import.note(format!("there is no directory {}, so its levels are empty", directory.display()));
        }
        names.insert(
            directory.clone(),
            if is_absent { BTreeSet::new() } else { files(&directory.join("."))? },
        );
    }
    Ok(names)
}

/// Lists all files under a directory recursively, following symbolic links as Puppet does.
fn files(directory: &Path) -> Result<BTreeSet<String>, ImportError> {
    let (mut open, mut files, mut entries) = (vec![String::new()], BTreeSet::new(), 0);
    while let Some(start) = open.pop() {
        let at = directory.join(&start);
        let failed = |error| unreadable(&at.components().as_path().display().to_string(), error);
        let real = at.canonicalize().map_err(failed)?;
        for entry in std::fs::read_dir(&at).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let (path, name) = (entry.path(), format!("{start}{}", entry.file_name().to_string_lossy()));
            let leads_up = || path.canonicalize().is_ok_and(|target| real.starts_with(target));
            if path.is_file() {
                files.insert(name);
            } else if path.is_dir()
                && entry.file_name() != ".git"
                && start.matches('/').count() < DIRECTORY_DEPTH_MAX
                && !leads_up()
            {
                open.push(name + "/");
            }
            entries += 1;
            if entries > FILES_MAX {
                let (path, why) =
                    (directory.display().to_string(), format!("it has more than {FILES_MAX} files"));
                return Err(ImportError::NotThat { path, what: "directory of Hiera data", why });
            }
        }
    }
    Ok(files)
}

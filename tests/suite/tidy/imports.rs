//! The import graph between modules, extracted from the source text.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A module path, starting with its crate: `["driftless_core", "log", "rewrite"]`.
type Module = Vec<String>;

/// The import graph between the modules of all crates, excluding tests.
pub(super) struct Imports(BTreeMap<Module, BTreeSet<Module>>);

impl Imports {
    /// Builds the graph from `sources`. `crates` has each crate's name and source directory.
    pub(super) fn read(crates: &[(String, PathBuf)], sources: &[PathBuf]) -> Self {
        let mut files = BTreeMap::new();
        for file in sources {
            let found = crates.iter().find_map(|(name, src)| Some((name, file.strip_prefix(src).ok()?)));
            let Some((name, within)) = found else { continue };
            let within = within.with_extension("");
            let parts = within.iter().map(|part| part.to_str().unwrap().to_owned());
            let parts = parts.filter(|part| part != "lib" && part != "main");
            files.insert([name.clone()].into_iter().chain(parts).collect::<Module>(), file.clone());
        }
        // A `compat` module only aliases items, and the module that defines them re-exports the aliases.
        files
            .retain(|module, _| !module.iter().any(|part| ["tests", "testing", "compat"].contains(&&**part)));
        let imports = files.iter().map(|(module, file)| {
            let named = mentioned_paths(&super::read(file));
            let found =
                named.iter().filter_map(|path| containing_module(&files, &absolute(&files, module, path)?));
            // Imports between a module and its own ancestors or descendants do not count.
            let others = found.filter(|other| !module.starts_with(other) && !other.starts_with(module));
            (module.clone(), others.collect())
        });
        Self(imports.collect())
    }

    /// Returns the number of edges in the graph.
    pub(super) fn count(&self) -> usize {
        self.0.values().map(BTreeSet::len).sum()
    }

    /// Describes each import cycle: its modules, and the imports that form it.
    pub(super) fn cycles(&self) -> Vec<String> {
        let reached: BTreeMap<&Module, BTreeSet<&Module>> =
            self.0.keys().map(|module| (module, self.reached_from(module))).collect();
        let in_cycle = |from: &Module, to: &Module| reached.get(to).is_some_and(|there| there.contains(from));
        let imports = self.0.iter().flat_map(|(from, all)| all.iter().map(move |to| (from, to)));
        let found = imports.filter(|(from, to)| in_cycle(from, to));
        found.map(|(from, to)| format!("{} -> {}", from.join("::"), to.join("::"))).collect()
    }

    fn reached_from(&self, module: &Module) -> BTreeSet<&Module> {
        let mut reached = BTreeSet::new();
        let mut next: Vec<&Module> = self.0[module].iter().collect();
        while let Some(module) = next.pop() {
            if reached.insert(module) {
                next.extend(self.0.get(module).into_iter().flatten());
            }
        }
        reached
    }
}

/// Returns the module that contains the item at `path`.
fn containing_module(files: &BTreeMap<Module, PathBuf>, path: &[String]) -> Option<Module> {
    (1..=path.len()).rev().map(|length| path[..length].to_vec()).find(|module| files.contains_key(module))
}

/// Resolves a path used in `module` to an absolute one, or `None` if it is outside this workspace.
fn absolute(files: &BTreeMap<Module, PathBuf>, module: &Module, path: &[String]) -> Option<Module> {
    let supers = path.iter().take_while(|part| *part == "super").count();
    let (base, rest) = match path.first()?.as_str() {
        "crate" => (&module[..1], &path[1..]),
        "self" => (&module[..], &path[1..]),
        "super" => (&module[..module.len().checked_sub(supers)?], &path[supers..]),
        first if files.contains_key(&vec![first.to_owned()]) => (&[][..], path),
        _ => return None,
    };
    Some([base, rest].concat())
}

/// Returns every path that a file mentions outside its tests, with `{…}` groups expanded.
fn mentioned_paths(text: &str) -> Vec<Module> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let code: String = code.lines().map(|line| format!("{}\n", line.split("//").next().unwrap())).collect();
    let mut paths = vec![];
    let mut rest = code.as_str();
    while let Some(at) = rest.find(is_word) {
        rest = path(&rest[at..], &[], &mut paths);
    }
    paths.retain(|path| path.len() > 1);
    paths
}

/// Parses a path at the start of `text` into `paths`, and returns the remaining text.
fn path<'a>(text: &'a str, before: &[String], paths: &mut Vec<Module>) -> &'a str {
    let length = text.find(|c| !is_word(c)).unwrap_or(text.len());
    let so_far = [before, &[text[..length].to_owned()]].concat();
    let mut rest = &text[length..];
    let Some(group) = rest.strip_prefix("::{") else {
        return match rest.strip_prefix("::") {
            Some(further) if further.starts_with(is_word) => path(further, &so_far, paths),
            _ => {
                paths.push(so_far);
                rest
            }
        };
    };
    rest = group.trim_start();
    while !rest.starts_with('}') && !rest.is_empty() {
        rest = if rest.starts_with(is_word) { path(rest, &so_far, paths) } else { &rest[1..] };
        rest = rest.trim_start_matches([',', ' ', '\n']);
    }
    rest.strip_prefix('}').unwrap_or(rest)
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

#[test]
fn import_groups_are_expanded() {
    let text = "use crate::a::{b::C, d};\n// crate::x::Y\nfn f() { super::e::g(1.0) }";
    let paths: Vec<String> = mentioned_paths(text).iter().map(|path| path.join("::")).collect();
    assert_eq!(paths, ["crate::a::b::C", "crate::a::d", "super::e::g"]);
}

#[test]
fn cycle_is_found_and_parent_child_imports_are_not_one() {
    let dir = tempfile::tempdir().unwrap();
    let files = [
        ("lib.rs", "use a::X;"),
        ("a.rs", "use crate::b::Y;\nuse crate::a::c::Z;"),
        ("b.rs", "use crate::a::c::Z;"),
        ("a/c.rs", "use super::W;\nuse crate::b::Y;"),
    ];
    let write = |(name, text): (&str, &str)| {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    };
    let sources = files.map(write);
    let imports = Imports::read(&[("ours".to_owned(), Path::new(dir.path()).to_owned())], &sources);
    assert_eq!(imports.cycles(), ["ours::a::c -> ours::b", "ours::b -> ours::a::c"]);
}

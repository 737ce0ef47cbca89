//! Merges the layers of a site, and applies enforcement to overrides.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::enforced::EnforcedWrites;
use super::select::{Applied, Selected};
use super::tree::Tree;
use super::variables::mentioned;
use super::writes::{Below, PathSet, Relation, Step, Write, is_verbatim, print};
use super::{Ambiguity, Denied, Failure, Layer};
use crate::json::canonical::same_value;

/// The merged layers of a site, before variables are substituted.
pub(super) struct Merged<'a> {
    pub(super) tree: Tree<'a>,
    pub(super) denied: Vec<Denied>,
    /// Accepted values of variables from overrides, with the layer of each.
    pub(super) vars: BTreeMap<&'a str, (&'a Value, usize)>,
}

/// The enforced leaves by path, each with the highest profile that enforces it.
#[derive(Default)]
pub(super) struct Enforced<'a> {
    pub(super) leaves: PathSet,
    /// Variables that enforced leaves reference, each with the enforcing layer. Overrides may not set them.
    pub(super) variables: BTreeMap<&'a str, usize>,
}

/// Merges all layers and then applies the enforced writes.
pub(super) fn merge<'a>(selected: &Selected<'a>) -> Result<Merged<'a>, Failure> {
    let enforced = enforced(selected)?;
    let mut merged = Merged { tree: Tree::default(), denied: Vec::new(), vars: BTreeMap::new() };
    for (index, layer) in selected.layers.iter().enumerate() {
        merge_values(&mut merged, selected, &enforced, index)?;
        for (name, value) in layer.vars.into_iter().flatten() {
            match refuse_var(name, layer, selected, &enforced) {
                Some(reason) => merged.denied.push(denied(layer, format!("vars.{name}"), reason)),
                None => {
                    merged.vars.insert(name, (value, index));
                }
            }
        }
        if layer.layer == Layer::LocalOverride && !layer.apps.is_empty() {
            merged.denied.push(denied(layer, "apps".into(), Refusal::NotLocal));
        }
    }
    for (index, layer) in selected.layers.iter().enumerate() {
        apply_enforced(&mut merged.tree, selected, &enforced, layer, index)?;
    }
    Ok(merged)
}

/// Why an override's write is denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The named profile enforces a leaf at, below or above the path, or closes the kind of its object.
    Enforced(String),
    /// The site does not allow a local override at the path.
    NotLocal,
}

/// Returns why a write is denied, or `None` if it is accepted.
pub(super) fn refuse(
    path: &[Step<'_>],
    write: Write<'_>,
    layer: &Applied<'_>,
    selected: &Selected<'_>,
    enforced: &Enforced<'_>,
) -> Option<Refusal> {
    if layer.is_profile() {
        return None;
    }
    let by = |owner: usize| Refusal::Enforced(selected.layers[owner].name.to_owned());
    if let Some(owner) = selected.closing(path) {
        return Some(by(owner));
    }
    match (enforced.leaves.relate(path), write) {
        (Relation::Within(owner), _) => return Some(by(owner)),
        (Relation::Above(owner), Write::Set(_) | Write::Delete | Write::Replace(_)) => {
            return Some(by(owner));
        }
        (Relation::Above(_), Write::EmptyMap | Write::EmptyList) | (Relation::Apart, _) => {}
    }
    let is_allowed = match (layer.layer, &selected.local_paths) {
        (Layer::LocalOverride, None) => false,
        (Layer::LocalOverride, Some(paths)) => matches!(paths.relate(path), Relation::Within(_)),
        _ => true,
    };
    (!is_allowed).then_some(Refusal::NotLocal)
}

impl<'a> Enforced<'a> {
    fn insert(&mut self, path: &[Step<'a>], write: Write<'a>, owner: usize) {
        let names = || path.iter().map(Step::name);
        let holding = if let Write::Delete = write { path.len().saturating_sub(1) } else { path.len() };
        for (at, step) in path.iter().enumerate() {
            let Step::Element(element) = step else { continue };
            if at < holding {
                // The key is a leaf of its element, so overrides cannot remove the element.
                self.leaves.insert(names().take(at + 1).chain([element.key_field]), owner);
            }
            // The key of a removed element is enforced too, because it identifies the element.
            self.mention(element.key, owner);
        }
        match write {
            Write::EmptyMap | Write::EmptyList => {}
            Write::Delete => self.leaves.insert(names(), owner),
            Write::Set(value) | Write::Replace(value) => {
                self.leaves.insert(names(), owner);
                if !is_verbatim(path) {
                    self.mention(value, owner);
                }
            }
        }
    }

    /// Treats the variables used in objects of closed kinds as enforced, because an override could otherwise change
    /// those objects through them.
    fn close(&mut self, selected: &Selected<'a>) {
        if selected.layers.iter().all(|layer| layer.cluster.closed.is_empty()) {
            return;
        }
        for layer in selected.layers.iter().filter(|layer| layer.is_profile()) {
            // Ignore walk errors: the merge reports them.
            let _ = layer.walk(&selected.list_keys, |path, write| {
                let Some(owner) = selected.closing(path).filter(|_| !is_verbatim(path)) else {
                    return Ok(Below::Walk);
                };
                let keys = path
                    .iter()
                    .filter_map(|step| if let Step::Element(at) = step { Some(at.key) } else { None });
                let value = if let Write::Set(value) = write { Some(value) } else { None };
                keys.chain(value).for_each(|value| self.mention(value, owner));
                Ok(Below::Walk)
            });
        }
    }

    fn mention(&mut self, value: &'a Value, owner: usize) {
        mentioned(value, &mut |name| {
            let known = self.variables.entry(name).or_insert(owner);
            *known = owner.max(*known);
        });
    }
}

/// Collects the enforced leaves of all profiles, highest profile first.
pub(super) fn enforced<'a>(selected: &Selected<'a>) -> Result<Enforced<'a>, Failure> {
    match readable_enforced(selected) {
        (all, None) => Ok(all),
        (_, Some(failure)) => Err(failure),
    }
}

/// Collects the enforced leaves of all readable profiles. Also returns the failure of the highest unreadable
/// one.
pub(super) fn readable_enforced<'a>(selected: &Selected<'a>) -> (Enforced<'a>, Option<Failure>) {
    let mut all = Enforced::default();
    all.close(selected);
    let mut failed = None;
    for (index, layer) in selected.layers.iter().enumerate().rev() {
        let Some(paths) = &layer.enforced else { continue };
        let mut writes = EnforcedWrites::new(paths, index);
        let collected = layer.walk(&selected.list_keys, |path, write| {
            if writes.contain(path, write, &all.leaves) {
                all.insert(path, write, index);
                return Ok(Below::Skip);
            }
            Ok(if paths.relate(path) == Relation::Apart { Below::Skip } else { Below::Walk })
        });
        if let Err(failure) = collected {
            failed.get_or_insert(failure);
        }
    }
    (all, failed)
}

fn merge_values<'a>(
    merged: &mut Merged<'a>,
    selected: &Selected<'a>,
    enforced: &Enforced<'a>,
    index: usize,
) -> Result<(), Failure> {
    let layer = &selected.layers[index];
    layer.walk(&selected.list_keys, |path, write| {
        if let Some(refusal) = refuse(path, write, layer, selected, enforced) {
            merged.denied.push(denied(layer, print(path), refusal));
            return Ok(Below::Skip);
        }
        merged.tree.apply(path, write, index)?;
        Ok(Below::Walk)
    })
}

fn apply_enforced<'a>(
    tree: &mut Tree<'a>,
    selected: &Selected<'a>,
    enforced: &Enforced<'a>,
    layer: &Applied<'a>,
    index: usize,
) -> Result<(), Failure> {
    let Some(paths) = &layer.enforced else { return Ok(()) };
    let mut writes = EnforcedWrites::new(paths, index);
    layer.walk(&selected.list_keys, |path, write| {
        // Apply every write within an enforced replacement, even those that higher profiles overwrite later, so that
        // list elements keep their order.
        if writes.contain(path, write, &enforced.leaves) || writes.is_replaced(path) {
            tree.apply(path, write, index)?;
        }
        Ok(Below::Walk)
    })
}

pub(super) fn refuse_var(
    name: &str,
    layer: &Applied<'_>,
    selected: &Selected<'_>,
    enforced: &Enforced<'_>,
) -> Option<Refusal> {
    match enforced.variables.get(name) {
        Some(owner) => Some(Refusal::Enforced(selected.layers[*owner].name.to_owned())),
        None => (layer.layer == Layer::LocalOverride).then_some(Refusal::NotLocal),
    }
}

fn denied(layer: &Applied<'_>, path: String, refusal: Refusal) -> Denied {
    let profile = match refusal {
        Refusal::Enforced(profile) => Some(profile),
        Refusal::NotLocal => None,
    };
    Denied { object: layer.title(), path, profile }
}

/// Returns the paths to which objects of the same layer and priority write different values.
pub(super) fn ambiguities(selected: &Selected<'_>) -> Result<Vec<Ambiguity>, Failure> {
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let same = |a: &Applied<'_>, b: &Applied<'_>| (a.layer, a.priority) == (b.layer, b.priority);
    for group in selected.layers.chunk_by(same).filter(|group| group.len() > 1) {
        compare_values(group, selected, &mut found)?;
        compare_names(group, &mut found);
    }
    let ambiguity = |(path, objects)| Ambiguity { path, objects };
    Ok(found.into_iter().map(ambiguity).collect())
}

type Written<'a> = Vec<(Write<'a>, usize)>;

fn compare_values<'a>(
    group: &[Applied<'a>],
    selected: &Selected<'a>,
    found: &mut BTreeMap<String, Vec<String>>,
) -> Result<(), Failure> {
    let mut written: BTreeMap<Vec<String>, Written<'a>> = BTreeMap::new();
    for (index, layer) in group.iter().enumerate() {
        layer.walk(&selected.list_keys, |path, write| {
            let keys = path.iter().map(|step| step.name().to_owned()).collect();
            written.entry(keys).or_default().push((write, index));
            Ok(Below::Skip)
        })?;
    }
    for (keys, writes) in &written {
        let above = (1..keys.len()).filter_map(|length| written.get(&keys[..length])).flatten();
        let mut objects: BTreeSet<usize> = BTreeSet::new();
        for (write, owner) in writes {
            let differing = writes.iter().filter(|(other, _)| !same_write(*other, *write));
            let covering = above.clone().filter(|(other, of)| of != owner && decides_below(*other));
            for (_, other) in differing.chain(covering) {
                objects.extend([*owner, *other]);
            }
        }
        if !objects.is_empty() {
            let path = super::path::print_keys(keys.iter().map(String::as_str));
            found.entry(path).or_default().extend(objects.iter().map(|index| group[*index].title()));
        }
    }
    Ok(())
}

/// Compares app entries, defaults of variables, and values given to variables.
fn compare_names(group: &[Applied<'_>], found: &mut BTreeMap<String, Vec<String>>) {
    let mut written: BTreeMap<String, BTreeMap<usize, &Value>> = BTreeMap::new();
    for (index, layer) in group.iter().enumerate() {
        let named = |entry: &Value, key| entry.get(key).and_then(Value::as_str).map(str::to_owned);
        let apps =
            layer.apps.iter().filter_map(|entry| Some((format!("app {}", named(entry, "app")?), entry)));
        let defaults = layer.variables.iter().filter_map(|declared| {
            Some((format!("variable {}", named(declared, "name")?), declared.get("default")?))
        });
        let vars = layer.vars.into_iter().flatten();
        let vars = vars.map(|(name, value)| (format!("variable {name}"), value));
        for (name, value) in apps.chain(defaults).chain(vars) {
            written.entry(name).or_default().insert(index, value);
        }
    }
    for (name, values) in written {
        if values.values().zip(values.values().skip(1)).any(|(one, next)| !same_value(one, next)) {
            found.entry(name).or_default().extend(values.keys().map(|index| group[*index].title()));
        }
    }
}

/// Returns whether a write also determines everything below its path. An empty map or keyed list does not.
fn decides_below(write: Write<'_>) -> bool {
    match write {
        Write::EmptyMap | Write::EmptyList => false,
        Write::Set(_) | Write::Replace(_) | Write::Delete => true,
    }
}

fn same_write(a: Write<'_>, b: Write<'_>) -> bool {
    match (a, b) {
        (Write::Set(a), Write::Set(b)) | (Write::Replace(a), Write::Replace(b)) => same_value(a, b),
        (Write::Delete, Write::Delete)
        | (Write::EmptyMap, Write::EmptyMap)
        | (Write::EmptyList, Write::EmptyList) => true,
        _ => false,
    }
}

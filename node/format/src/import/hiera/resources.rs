//! Emits the resources of a Hiera import: a Profile for each shared layer and, for each node, a Site and the Overrides
//! needed to match Puppet's result.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::Kind;
use driftless_core::schema::values::{DELETE, REPLACE};
use driftless_model::encode;
use serde_json::{Map, Value, json};

use super::layers::{HieraDataFile, HieraLayer, Layers};
use super::levels::{HIERARCHY, LEVELS_MAX};
use super::lookup::{Claims, Lookup, LookupInterrupt};
use super::merge::Strategy;
use super::nodes::{PuppetNode, PuppetNodeTable, VariableSource, label_value, name_of};
use super::specs::{HieraOverrideSpec, HieraProfileSpec, HieraSelector, HieraSelectorTerm};
use super::values::{ValueShape, difference, escaped, is_large, literal, overlay, parts, storable};
use crate::import::{ImportContext, ImportError, LIKE_LABEL, join_truncated};
use crate::yaml::UNREPRESENTABLE;

/// Priority gap between adjacent levels, used if the hierarchy is short enough.
const PRIORITY_STEP: usize = 10;
/// Maximum number of claim combinations examined for one key of one node.
const CASES_MAX: usize = 1_000;
/// Maximum length of a shortened profile name, before its hash suffix and part number.
const STEM_BYTES_MAX: usize = 50;

pub(super) fn emit(
    import: &mut ImportContext<'_>,
    layers: &Layers,
    nodes: &PuppetNodeTable,
) -> Result<(), ImportError> {
    let profiles = Profiles::new(layers);
    profiles.emit(import, nodes)?;
    let mut sites =
        HieraSiteEmitter { profiles: &profiles, nodes, alike: BTreeMap::new(), inexact: BTreeMap::new() };
    nodes.all.iter().for_each(|node| sites.emit(import, node));
    for ((key, why), (first, count)) in sites.inexact {
        let others = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
        import.refuse(1, format!("key {key} at {first}{others}"), why);
    }
    Ok(())
}

/// The values of the Profiles generated from a hierarchy's layers.
struct Profiles<'l> {
    layers: &'l Layers,
    /// For each layer, its values encoded with merge markers. Empty for a node-specific layer.
    values: Vec<Map<String, Value>>,
    /// For each layer, the keys for which merging profiles may differ from Puppet, and which are therefore checked per
    /// node.
    special: Vec<Vec<&'l str>>,
}

impl<'l> Profiles<'l> {
    fn new(layers: &'l Layers) -> Self {
        let entries = || layers.files.iter().flat_map(|file| &file.keys);
        let large: BTreeSet<&String> =
            entries().filter(|(key, value)| is_large(key, value)).map(|(key, _)| key).collect();
        let rules: BTreeMap<_, _> = layers
            .files
            .iter()
            .flat_map(|file| &file.rules)
            .map(|rule| ((&rule.key, rule.strategy.is_ok()), rule))
            .collect();
        let (mut ruled, mut withheld) = (BTreeSet::new(), BTreeSet::new());
        for key in entries().map(|(key, _)| key).collect::<BTreeSet<_>>() {
            for rule in rules.values().filter(|rule| rule.covers(key)) {
                ruled.insert(key);
                withheld.extend(rule.strategy.is_err().then_some(key));
            }
        }
        let plain: Vec<_> = layers.all.iter().map(|layer| shared_values(layers, layer, &withheld)).collect();
        let mut shapes: BTreeMap<&str, ValueShape> = BTreeMap::new();
        for (key, (value, _)) in plain.iter().flatten() {
            value.iter().for_each(|value| shapes.entry(key).or_default().add(value));
        }
        let mut profiles = Self { layers, values: vec![], special: vec![] };
        for (layer, plain) in layers.all.iter().zip(&plain) {
            let encoded = plain.iter().map(|(key, (value, depth))| {
                // A large map must be merged key by key, because it is split across several profiles.
                let depth = if large.contains(key) { usize::MAX } else { *depth };
                (
                    (*key).clone(),
                    value
                        .as_ref()
                        .map_or(json!({DELETE: true}), |value| shapes[key.as_str()].encode(value, depth)),
                )
            });
            profiles.values.push(encoded.collect());
            let is_special = |(key, value): &(&String, &Value)| {
                let is_kept = plain.get(key).is_some_and(|(kept, _)| kept.as_ref() == Some(value));
                !is_kept || ruled.contains(key) || large.contains(key) || value.to_string().contains("%{")
            };
            profiles.special.push(
                layers.files[layer.file]
                    .keys
                    .iter()
                    .filter(is_special)
                    .map(|(key, _)| key.as_str())
                    .collect(),
            );
        }
        profiles
    }

    fn emit(&self, import: &mut ImportContext<'_>, nodes: &PuppetNodeTable) -> Result<(), ImportError> {
        let of_many = || {
            self.layers
                .all
                .iter()
                .zip(&self.values)
                .filter(|(layer, _)| !layer.is_of_node && !self.layers.files[layer.file].is_broken)
        };
        // Each file that a glob matches needs its own priority.
        let mut slots = vec![1; self.layers.levels.all.len()];
        of_many().for_each(|(layer, _)| slots[layer.level] = slots[layer.level].max(layer.rank + 1));
        let total: usize = slots.iter().sum();
        if total > LEVELS_MAX {
            return Err(import.format_mismatch(
                HIERARCHY,
                "its levels and the files of its globs need more than 1,000 priorities",
            ));
        }
        let step = if total * PRIORITY_STEP <= LEVELS_MAX { PRIORITY_STEP } else { 1 };
        let mut taken = BTreeSet::new();
        for (layer, values) in of_many() {
            let file = &self.layers.files[layer.file].name;
            let priority = (slots[layer.level..].iter().sum::<usize>() - layer.rank) * step;
            let selector = selector(nodes, layer);
            let stem = format!("hiera-{}", name_of(file.rsplit_once('.').map_or(file, |(stem, _)| stem)));
            let values = values.iter().map(|(key, value)| (key.clone(), escaped(value.clone()))).collect();
            for (at, values) in
                parts(values).into_iter().enumerate().filter(|(at, values)| *at == 0 || !values.is_empty())
            {
                let mut name = numbered(&stem, at);
                if import.check_name(Kind::Profile, &name).is_err() || !taken.insert(name.clone()) {
                    let start = stem[..stem.len().min(STEM_BYTES_MAX)].trim_end_matches('-');
                    name = numbered(
                        &format!("{start}-{}", &digest(&json!([file, layer.level, selector]))[..6]),
                        at,
                    );
                    import.note(format!(
                        "{file} becomes the profile {name}, because {stem} is taken or too long"
                    ));
                }
                let spec = encode(&HieraProfileSpec { priority, selector: &selector, values });
                import.emit(Kind::Profile, &name, Map::new(), vec![("spec", spec)]);
            }
        }
        Ok(())
    }
}

/// Returns the values of a layer that are the same for all its nodes, each with the depth to which its maps are merged.
fn shared_values<'l>(
    layers: &'l Layers,
    layer: &'l HieraLayer,
    withheld: &BTreeSet<&String>,
) -> BTreeMap<&'l String, (Option<Value>, usize)> {
    if layer.is_of_node {
        return BTreeMap::new();
    }
    let variable = |name: &str| layer.table_bindings.get(name).map(String::as_str);
    let read = layers.of(&variable);
    let names = read.iter().flat_map(|at| layers.all[*at].claims.keys());
    let claims: Claims<'_> =
        names.map(|name| (name.as_str(), layer.claims.get(name).map(String::as_str))).collect();
    let lookup = || Lookup::new(layers, &read, &variable, &claims);
    let entry = |(key, value): (&'l String, &Value)| {
        let value = interpolate_known(value, &lookup).filter(|_| !withheld.contains(key));
        let value = value.and_then(|value| storable(value, &mut BTreeSet::new()));
        let found = match lookup().strategy(key) {
            Ok(Strategy::Deep(_)) => (value, usize::MAX),
            Ok(Strategy::Hash) => (value, 1),
            Ok(unique @ Strategy::Unique) => (unique.of(Vec::from_iter(value), 2).ok().flatten(), 0),
            _ => (value, 0),
        };
        (key, found)
    };
    layers.files[layer.file].keys.iter().map(entry).collect()
}

/// Interpolates a value, omitting the entries that depend on unknown variables.
fn interpolate_known<'l: 'a, 'a>(value: &Value, new: &dyn Fn() -> Lookup<'l, 'a>) -> Option<Value> {
    let mut lookup = new();
    match (lookup.interpolate(value), value) {
        (Ok(value), _) if lookup.warnings.is_empty() => Some(value),
        (_, Value::Object(map)) => {
            let fixed =
                map.iter().filter(|(key, _)| !key.contains("%{") && !key.starts_with(UNREPRESENTABLE));
            Some(
                fixed
                    .filter_map(|(key, value)| Some((key.clone(), interpolate_known(value, new)?)))
                    .collect(),
            )
        }
        _ => None,
    }
}

/// A condition on a claim: it equals a value (`Ok`), or is none of the listed values (`Err`).
type ClaimCondition<'l> = (&'l str, Result<&'l str, Vec<&'l str>>);
/// The override value for a key under each of several mutually exclusive sets of claim conditions.
type Cases<'l> = Vec<(Vec<ClaimCondition<'l>>, Option<Value>)>;

/// Emits the Site and Overrides of each node, and accumulates state across nodes.
struct HieraSiteEmitter<'l> {
    profiles: &'l Profiles<'l>,
    nodes: &'l PuppetNodeTable,
    /// For each distinct set of claim-dependent overrides, keyed by hash, the first site that needed it.
    alike: BTreeMap<String, &'l str>,
    /// Keys that could not be imported exactly, by key and reason: the first affected site and the number affected.
    inexact: BTreeMap<(&'l str, String), (&'l str, usize)>,
}

impl<'l> HieraSiteEmitter<'l> {
    fn emit(&mut self, import: &mut ImportContext<'_>, node: &'l PuppetNode) {
        let (profiles, nodes) = (self.profiles, self.nodes);
        let read = profiles.layers.of(&|name| nodes.value(node, name));
        if read.iter().any(|at| profiles.layers.files[profiles.layers.all[*at].file].is_broken) {
            return;
        }
        let keys: BTreeSet<&'l str> = read.iter().flat_map(|at| &profiles.special[*at]).copied().collect();
        let mut own = Map::new();
        let mut by_claims: BTreeMap<Vec<ClaimCondition<'l>>, Map<String, Value>> = BTreeMap::new();
        for key in keys {
            let mut search = OverrideSearch {
                profiles,
                nodes,
                node,
                read: &read,
                key,
                reasons: BTreeSet::new(),
                cases: 0,
            };
            for (terms, value) in
                search.cases(&Claims::new()).into_iter().filter_map(|(terms, value)| Some((terms, value?)))
            {
                let tree = if terms.is_empty() { &mut own } else { by_claims.entry(terms).or_default() };
                tree.insert(key.to_owned(), value);
            }
            search
                .reasons
                .into_iter()
                .for_each(|why| self.inexact.entry((key, why)).or_insert((&node.site, 0)).1 += 1);
        }
        let mut labels = import.options.labels.clone();
        labels.extend(nodes.labels(node));
        if !by_claims.is_empty() {
            labels.insert(
                LIKE_LABEL.to_owned(),
                self.emit_claim_overrides(import, &node.site, by_claims).to_owned(),
            );
        }
        import.emit(
            Kind::Site,
            &node.site,
            Map::from_iter([("labels".to_owned(), json!(labels))]),
            vec![("spec", json!({}))],
        );
        let own_layers = read.iter().map(|at| &profiles.layers.all[*at]).filter(|layer| layer.is_of_node);
        let files = own_layers
            .map(|layer| &profiles.layers.files[layer.file])
            .map(|HieraDataFile { name, .. }| name.as_str());
        let reason = format!(
            "imported: {}",
            join_truncated(files.chain(["what Hiera merges and interpolates for this node"]), 4)
        );
        let spec = HieraOverrideSpec { reason: &reason, ..HieraOverrideSpec::default() };
        emit_override(import, &format!("{}.hiera", node.site), &spec, own);
    }

    /// Emits a site's claim-dependent Overrides, unless an earlier site has identical ones. Returns the first site with
    /// this set.
    fn emit_claim_overrides(
        &mut self,
        import: &mut ImportContext<'_>,
        site: &'l str,
        by_claims: BTreeMap<Vec<ClaimCondition<'l>>, Map<String, Value>>,
    ) -> &'l str {
        let first = *self.alike.entry(digest(&json!(Vec::from_iter(&by_claims)))).or_insert(site);
        for (terms, values) in by_claims.into_iter().filter(|_| first == site) {
            let claims = terms.into_iter().map(|(key, values)| match values {
                Ok(value) => HieraSelectorTerm::In { key, values: [value] },
                Err(values) => HieraSelectorTerm::NotIn { key, values },
            });
            let selector = HieraSelector {
                match_labels: [(LIKE_LABEL.to_owned(), site.to_owned())].into(),
                claims: Some(claims.collect()),
                ..HieraSelector::default()
            };
            let reason = format!("imported: what Hiera gives nodes like {site} with these facts");
            let name = format!("hiera-{}", &digest(&encode(&selector))[..12]);
            let spec = HieraOverrideSpec {
                priority: Some(1),
                selector: Some(&selector),
                reason: &reason,
                ..HieraOverrideSpec::default()
            };
            emit_override(import, &name, &spec, values);
        }
        first
    }
}

/// Search over claim values for the overrides that one key needs on one node.
struct OverrideSearch<'l, 'a> {
    profiles: &'l Profiles<'l>,
    nodes: &'l PuppetNodeTable,
    node: &'l PuppetNode,
    read: &'a [usize],
    key: &'l str,
    /// Reasons why the key cannot be imported exactly.
    reasons: BTreeSet<String>,
    cases: usize,
}

impl<'l> OverrideSearch<'l, '_> {
    /// Computes the override for each relevant combination of claims, branching on a claim only when the result depends
    /// on it.
    fn cases(&mut self, claims: &Claims<'l>) -> Cases<'l> {
        self.cases += 1;
        let claim = match self.correction(claims) {
            Ok(value) => return vec![(vec![], value)],
            Err(LookupInterrupt::Claim(claim)) if self.cases < CASES_MAX => claim,
            Err(_) => {
                self.reasons.insert(format!("it depends on more than {CASES_MAX} combinations of facts; give the table of nodes their columns"));
                return vec![(vec![], Some(json!({DELETE: true})))];
            }
        };
        let layers = self.read.iter().map(|at| &self.profiles.layers.all[*at]);
        let values: BTreeSet<&'l str> =
            layers.filter_map(|layer| layer.claims.get(claim)).map(String::as_str).collect();
        let mut with = |value| self.cases(&claims.clone().into_iter().chain([(claim, value)]).collect());
        let other = with(None);
        let different: Vec<(&str, Cases<'l>)> = values
            .into_iter()
            .map(|value| (value, with(Some(value))))
            .filter(|(_, cases)| *cases != other)
            .collect();
        if different.is_empty() {
            return other;
        }
        let rest = (Err(different.iter().map(|(value, _)| *value).collect()), other);
        let branches = different.into_iter().map(|(value, cases)| (Ok(value), cases)).chain([rest]);
        let under = |(values, cases): (Result<_, _>, Cases<'l>)| {
            cases
                .into_iter()
                .map(move |(terms, value)| ([vec![(claim, values.clone())], terms].concat(), value))
        };
        branches.flat_map(under).collect()
    }

    /// Returns the override value that turns the merged profiles' value into Puppet's, or `None` if none is needed.
    fn correction(&mut self, claims: &Claims<'l>) -> Result<Option<Value>, LookupInterrupt<'l>> {
        let (layers, key, nodes, node) = (self.profiles.layers, self.key, self.nodes, self.node);
        let variable = |name: &str| nodes.value(node, name);
        let mut lookup = Lookup::new(layers, self.read, &variable, claims);
        let (mut resolved, mut pinned) = (None, None);
        for (layer, values) in self.read.iter().rev().map(|at| (&layers.all[*at], &self.profiles.values[*at]))
        {
            let Some(written) = layers.files[layer.file].keys.get(key) else { continue };
            match values.get(key) {
                _ if !lookup.reads(layer)? => {}
                Some(encoded) => resolved = overlay(resolved, encoded),
                None => pinned = Some(written),
            }
        }
        let exact = match lookup.key(key) {
            Ok(value) => value.and_then(|value| storable(value, &mut self.reasons)),
            Err(LookupInterrupt::Refused(why)) => {
                self.reasons.insert(format!("it is left out: {why}"));
                None
            }
            Err(claim) => return Err(claim),
        };
        let is_whole = pinned.is_some() && matches!(lookup.strategy(key), Ok(Strategy::First));
        self.reasons.extend(lookup.warnings);
        Ok(match &exact {
            Some(map @ Value::Object(_)) if is_whole && !is_large(key, map) => {
                Some(json!({REPLACE: literal(map)}))
            }
            _ => difference(resolved.as_ref(), exact.as_ref(), pinned),
        })
    }
}

fn emit_override(
    import: &mut ImportContext<'_>,
    name: &str,
    spec: &HieraOverrideSpec<'_>,
    values: Map<String, Value>,
) {
    for (at, values) in parts(values).into_iter().enumerate().filter(|(_, values)| !values.is_empty()) {
        let spec = encode(&HieraOverrideSpec { values, permanent: true, ..spec.clone() });
        import.emit(Kind::Override, &numbered(name, at), Map::new(), vec![("spec", spec)]);
    }
}

fn selector<'a>(nodes: &PuppetNodeTable, layer: &'a HieraLayer) -> HieraSelector<'a> {
    let mut selector = HieraSelector::default();
    for (variable, value) in &layer.table_bindings {
        match nodes.source(variable) {
            VariableSource::Label(key) if value.is_empty() => {
                selector.match_expressions.push(HieraSelectorTerm::DoesNotExist { key: key.to_owned() });
            }
            VariableSource::Label(key) => {
                _ = selector.match_labels.insert(key.to_owned(), label_value(value))
            }
            VariableSource::Name | VariableSource::Claim => {
                unreachable!("a shared layer is selected by labels only")
            }
        }
    }
    let claims =
        layer.claims.iter().map(|(key, value)| HieraSelectorTerm::In { key, values: [value.as_str()] });
    selector.claims = (!layer.claims.is_empty()).then(|| claims.collect());
    selector.match_all = layer.table_bindings.is_empty() && layer.claims.is_empty();
    selector
}

fn numbered(name: &str, part: usize) -> String {
    if part == 0 { name.to_owned() } else { format!("{name}-{}", part + 1) }
}

fn digest(value: &Value) -> String {
    blake3::hash(value.to_string().as_bytes()).to_hex().to_string()
}

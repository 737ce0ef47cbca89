//! Tests of field ownership: examples from Kubernetes, and random writes checked against a reference model.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::{Map, Value, json};

use super::*;

const NOW: &str = "2026-11-22T14:00:00Z";

fn profile(values: Value) -> Value {
    json!({"apiVersion": GROUP_VERSION, "kind": "Profile", "metadata": {"name": "a"}, "spec": {"values": values}})
}

fn apply(
    owners: &mut Ownership,
    live: &Value,
    config: &Value,
    manager: &str,
    is_forced: bool,
) -> Result<Value, Vec<String>> {
    let applied = owners.apply(Some(live), ApplyParams { config, manager, is_forced, now: NOW });
    applied.map_err(|conflicts| {
        conflicts.into_iter().map(|conflict| format!("{} {}", conflict.manager, conflict.field)).collect()
    })
}

fn fields(owners: &Ownership, manager: &str) -> Value {
    let entries = owners.to_json();
    let entry = entries.as_array().unwrap().iter().find(|entry| entry["manager"] == manager);
    entry.map_or(Value::Null, |entry| entry["fieldsV1"].clone())
}

#[test]
fn managers_share_equal_values_and_conflict_on_different_ones() {
    let mut owners = Ownership::default();
    let one = profile(json!({"port": 1, "list": [1]}));
    let live =
        owners.apply(None, ApplyParams { config: &one, manager: "one", is_forced: false, now: NOW }).unwrap();
    assert_eq!(live, one);
    let of_one = json!({"f:spec": {"f:values": {"f:port": {}, "f:list": {}}}});
    assert_eq!(fields(&owners, "one"), of_one);

    let two = profile(json!({"port": 1, "host": "x"}));
    let live = apply(&mut owners, &live, &two, "two", false).unwrap();
    assert_eq!(live["spec"]["values"], json!({"port": 1, "list": [1], "host": "x"}));
    let before = owners.clone();
    let other = profile(json!({"port": 2, "host": "x"}));
    let refused = apply(&mut owners, &live, &other, "two", false).unwrap_err();
    assert_eq!(refused, ["\"one\" .spec.values.port"]);
    assert_eq!(owners, before, "a refused apply changes nothing");

    let live = apply(&mut owners, &live, &other, "two", true).unwrap();
    assert_eq!(live["spec"]["values"]["port"], 2);
    assert_eq!(fields(&owners, "one"), json!({"f:spec": {"f:values": {"f:list": {}}}}));
    // A field that its only manager stops applying is removed. The map itself is shared.
    let live = apply(&mut owners, &live, &profile(json!({"host": "x"})), "two", false).unwrap();
    assert_eq!(live["spec"]["values"], json!({"list": [1], "host": "x"}));
}

#[test]
fn update_takes_ownership_of_changed_fields() {
    let mut owners = Ownership::default();
    let live = profile(json!({"port": 1, "host": "x"}));
    owners.update(None, &live, "kubectl-create", NOW);
    let next = profile(json!({"port": 2, "host": "x"}));
    owners.update(Some(&live), &next, "kubectl-patch", NOW);
    assert_eq!(fields(&owners, "kubectl-patch"), json!({"f:spec": {"f:values": {"f:port": {}}}}));
    let left = json!({"f:spec": {".": {}, "f:values": {".": {}, "f:host": {}}}});
    assert_eq!(fields(&owners, "kubectl-create"), left);
    let refused = apply(&mut owners, &next, &profile(json!({"port": 3})), "gitops", false).unwrap_err();
    assert_eq!(refused, ["\"kubectl-patch\" using driftless.dev/v1 .spec.values.port"]);
}

#[test]
fn client_side_apply_migrates_to_server_side_without_conflicts() {
    let mut owners = Ownership::default();
    let mut live = profile(json!({"port": 1}));
    live["metadata"]["annotations"] = json!({LAST_APPLIED: profile(json!({"port": 1})).to_string()});
    owners.update(None, &live, "kubectl-client-side-apply", NOW);
    let next = profile(json!({"port": 2}));
    assert!(apply(&mut owners.clone(), &live, &next, "other", false).is_err());
    let live = apply(&mut owners, &live, &next, KUBECTL, false).unwrap();
    let remembered = live["metadata"]["annotations"][LAST_APPLIED].as_str().unwrap();
    assert_eq!(serde_json::from_str::<Value>(remembered).unwrap(), next);
}

#[test]
fn finalizers_merge_as_a_set_and_owners_by_uid() {
    let with = |metadata: Value| json!({"apiVersion": GROUP_VERSION, "kind": "App", "metadata": metadata});
    let mut owners = Ownership::default();
    let live = with(json!({"finalizers": ["a.com/x"], "ownerReferences": [{"uid": "1", "name": "n"}]}));
    owners.update(None, &live, "one", NOW);
    let more = with(json!({"finalizers": ["b.com/y"], "ownerReferences": [{"uid": "2", "name": "m"}]}));
    let both = apply(&mut owners, &live, &more, "two", false).unwrap();
    assert_eq!(both["metadata"]["finalizers"], json!(["a.com/x", "b.com/y"]));
    assert_eq!(both["metadata"]["ownerReferences"].as_array().unwrap().len(), 2);
    let less = apply(&mut owners, &both, &with(json!({"labels": {"a": "b"}})), "two", false).unwrap();
    assert_eq!(less["metadata"]["finalizers"], json!(["a.com/x"]));
}

#[test]
fn oldest_update_managers_are_merged() {
    let mut owners = Ownership::default();
    let mut live = profile(json!({}));
    owners.update(None, &live, "create", NOW);
    for number in 0..20 {
        let mut next = live.clone();
        next["spec"]["values"][format!("k{number:02}")] = json!(1);
        owners.update(
            Some(&live),
            &next,
            &format!("m{number:02}"),
            &format!("2026-11-22T14:00:{number:02}Z"),
        );
        live = next;
    }
    assert_eq!(owners.0.len(), UPDATERS_MAX);
    assert!(fields(&owners, ANCIENT)["f:spec"]["f:values"]["f:k05"].is_object());
}

/// Value that represents a map in the reference model.
const MAP: u8 = 9;

/// Reference model of ownership: the owners and the value of each path. A map is a path like any other, and removing it
/// removes its contents.
#[derive(Debug, Default, Clone)]
struct OwnershipModel {
    values: BTreeMap<String, u8>,
    owners: BTreeMap<String, BTreeSet<(bool, u8)>>,
}

impl OwnershipModel {
    fn set(&mut self, path: &str, value: u8, owner: (bool, u8)) {
        let owners = self.owners.entry(path.to_owned()).or_default();
        if self.values.insert(path.to_owned(), value) != Some(value) {
            owners.clear();
        }
        owners.insert(owner);
    }

    fn update(&mut self, wanted: &BTreeMap<String, u8>, manager: u8) {
        self.values.retain(|path, _| wanted.contains_key(path));
        self.owners.retain(|path, _| wanted.contains_key(path));
        for (path, value) in wanted {
            if self.values.get(path) != Some(value) {
                self.set(path, *value, (false, manager));
            }
        }
    }

    /// Applies values, or returns the conflicting paths and changes nothing.
    fn apply(&mut self, wanted: &BTreeMap<String, u8>, manager: u8, is_forced: bool) -> BTreeSet<String> {
        let own = (true, manager);
        let is_of_others = |path: &String| {
            self.owners.get(path).is_some_and(|owners| owners.iter().any(|owner| *owner != own))
        };
        let differs = |path: &String, value: &u8| self.values.get(path).is_some_and(|live| live != value);
        let conflicts: BTreeSet<String> = wanted
            .iter()
            .filter(|(path, value)| differs(path, value) && is_of_others(path))
            .map(|(path, _)| path.clone())
            .collect();
        if !conflicts.is_empty() && !is_forced {
            return conflicts;
        }
        let given_up: Vec<String> =
            self.owners.keys().filter(|path| !wanted.contains_key(*path)).cloned().collect();
        for path in given_up {
            let Some(owners) = self.owners.get_mut(&path) else { continue };
            if owners.remove(&own) && owners.is_empty() {
                let below = format!("{path}.");
                let is_left = |other: &String| *other != path && !other.starts_with(&below);
                self.owners.retain(|other, _| is_left(other));
                self.values.retain(|other, _| is_left(other));
            }
        }
        for (path, value) in wanted {
            self.set(path, *value, own);
        }
        BTreeSet::new()
    }
}

/// Nests values of paths such as `a.b`.
fn nested(values: &BTreeMap<String, u8>) -> Value {
    let mut nested = Map::new();
    for (path, value) in values {
        let Some((above, key)) = path.split_once('.') else { continue };
        nested.entry(above).or_insert_with(|| json!({}))[key] = json!(value);
    }
    nested.into()
}

/// Returns the values by path.
fn flat(resource: &Value) -> BTreeMap<String, u8> {
    let mut flat = BTreeMap::new();
    for (above, map) in resource["spec"]["values"].as_object().into_iter().flatten() {
        flat.insert(above.clone(), MAP);
        for (key, value) in map.as_object().unwrap() {
            flat.insert(format!("{above}.{key}"), u8::try_from(value.as_u64().unwrap()).unwrap());
        }
    }
    flat
}

/// Generates values in two maps, including the maps themselves.
fn some_values() -> impl Strategy<Value = BTreeMap<String, u8>> {
    proptest::collection::btree_map("[ab]\\.[xyz]", 0_u8..3, 0..5).prop_map(|mut values| {
        let maps: Vec<String> = values.keys().map(|path| path[..1].to_owned()).collect();
        values.extend(maps.into_iter().map(|map| (map, MAP)));
        values
    })
}

proptest! {
    #[test]
    fn random_writes_match_reference_model(
        steps in proptest::collection::vec((some_values(), 0_u8..3, 0_u8..3), 1..16),
    ) {
        let mut model = OwnershipModel::default();
        let mut owners = Ownership::default();
        let mut live = profile(json!({}));
        owners.update(None, &live, "create", NOW);
        for (wanted, manager, verb) in steps {
            let name = format!("m{manager}");
            let resource = profile(nested(&wanted));
            if verb == 0 {
                model.update(&wanted, manager);
                owners.update(Some(&live), &resource, &name, NOW);
                live = resource;
            } else {
                let expected = model.apply(&wanted, manager, verb == 1);
                match apply(&mut owners, &live, &resource, &name, verb == 1) {
                    Ok(next) => {
                        prop_assert!(expected.is_empty(), "no conflict over {expected:?}");
                        live = next;
                    }
                    Err(conflicts) => {
                        let found: BTreeSet<String> = conflicts
                            .iter()
                            .filter_map(|conflict| conflict.split_once(".spec.values."))
                            .map(|(_, path)| path.to_owned())
                            .collect();
                        prop_assert_eq!(&found, &expected);
                    }
                }
            }
            prop_assert_eq!(flat(&live), model.values.clone());
            // The stored and the served form encode the same ownership.
            let texts = owners.to_texts(&live);
            let stored = Ownership::from_texts(texts.iter().map(|(_, text)| text.as_str()), &live, &live["metadata"]);
            prop_assert_eq!(&stored, &owners);
            prop_assert_eq!(Ownership::from_json(&owners.to_json()), Some(owners.clone()));
        }
    }
}

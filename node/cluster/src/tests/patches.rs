//! Compares a resolved patch with a model that applies each layer to the manifest in turn.

use driftless_core::resolve::{Inputs, ObjectInput, SiteInput, resolve_with_cluster};
use driftless_core::testing::random::{Random, seeds};

use super::*;
use crate::fields::{self, AppliedHashes};

const KEY: &str = "apps/Deployment/pos/till";

#[test]
fn the_merged_patch_does_what_its_layers_do_in_turn() {
    for seed in seeds(2_000) {
        let mut random = Random::new(seed);
        let manifest = json!({"spec": pod(&mut random, false)});
        let layers: Vec<Value> =
            (0..random.within(1..4)).map(|_| json!({"spec": pod(&mut random, true)})).collect();
        let mut expected = manifest.clone();
        layers.iter().for_each(|layer| apply(&mut expected, layer));
        let spec = |(priority, layer)| json!({"priority": priority, "selector": {"matchAll": true}, "objects": {KEY: layer}});
        let specs: Vec<Value> = layers.iter().enumerate().map(spec).collect();
        let (resolution, cluster) = resolve_with_cluster(&Inputs {
            site: SiteInput {
                namespace: "acme",
                name: "store-17",
                labels: &BTreeMap::new(),
                spec: &Value::Null,
            },
            profiles: specs.iter().map(|spec| ObjectInput { name: "layer", spec }).collect(),
            overrides: vec![],
            apps: vec![],
            releases: vec![],
            claims: BTreeMap::new(),
        });
        assert_eq!(resolution.failed, None, "seed {seed}");
        let mut patched = manifest.clone();
        fields::patch(&mut patched, &cluster.objects[KEY]);
        assert_eq!(sorted(&patched), sorted(&expected), "seed {seed}: {manifest} {layers:?}");
        // The fields that the applied hashes report as new are exactly those that differ.
        let new = AppliedHashes::of(&manifest, "", "").new_fields(&patched, "");
        let differing = fields::differences(&patched, &manifest);
        assert!(
            new.iter().all(|field| differing.iter().any(|above| field.starts_with(above))),
            "seed {seed}"
        );
        assert!(new.is_empty() || !differing.is_empty(), "seed {seed}");
    }
}

/// Returns a part of a pod. With `has_markers` it is a patch.
fn pod(random: &mut Random, has_markers: bool) -> Value {
    let mut elements = |names: &[Value], body: &mut dyn FnMut(&mut Random) -> Value| {
        let mut list = vec![];
        for mut element in names.iter().cloned() {
            match random.below(4) {
                0 if has_markers => element["$delete"] = json!(true),
                0 | 1 => continue,
                _ => driftless_core::replica::merge_patch(&mut element, &body(random)),
            }
            list.push(element);
        }
        Value::Array(list)
    };
    let marked = |random: &mut Random, value: Value| match random.below(6) {
        0 if has_markers => json!({"$delete": true}),
        1 if has_markers => json!({"$replace": value}),
        _ => value,
    };
    let containers = elements(&[json!({"name": "a"}), json!({"name": "b.c"})], &mut |random| {
        let limits = json!({["cpu", "memory"][random.below(2) as usize]: random.below(3)});
        let args = json!([random.below(3)]);
        json!({"limits": marked(random, limits), "args": marked(random, args)})
    });
    let ports = [json!({"port": 53, "protocol": "UDP"}), json!({"port": 53}), json!({"port": 80})];
    let ports = elements(&ports, &mut |random| json!({"nodePort": random.below(3)}));
    json!({"containers": marked(random, containers), "ports": marked(random, ports)})
}

fn apply(base: &mut Value, layer: &Value) {
    let name = |element: &Value| json!([element["name"], element["port"], element["protocol"]]);
    if let Some(new) = layer.get("$replace") {
        *base = Value::Null;
        return apply(base, new);
    }
    match layer {
        Value::Object(map) if !map.contains_key("$delete") => {
            for (key, value) in map {
                apply(&mut base[key], value);
                base.as_object_mut().unwrap().retain(|_, value| value.get("$delete").is_none());
            }
        }
        Value::Array(elements) if elements.iter().all(Value::is_object) => {
            let mut list = base.as_array().cloned().unwrap_or_default();
            for element in elements {
                let at = list.iter().position(|known| name(known) == name(element));
                let mut merged = at.map(|at| list.remove(at)).unwrap_or_default();
                apply(&mut merged, element);
                list.extend(element.get("$delete").is_none().then_some(merged));
            }
            *base = Value::Array(list);
        }
        _ => *base = layer.clone(),
    }
}

/// Sorts all lists, because an element that one layer removes and another restores may change position.
fn sorted(value: &Value) -> Value {
    match value {
        Value::Object(map) => map.iter().map(|(key, value)| (key.clone(), sorted(value))).collect(),
        Value::Array(list) => {
            let mut list: Vec<Value> = list.iter().map(sorted).collect();
            list.sort_by_key(Value::to_string);
            Value::Array(list)
        }
        other => other.clone(),
    }
}

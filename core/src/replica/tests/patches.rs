//! Compares merge patches with a reference implementation of RFC 7396, on a profile that two hubs edit concurrently and
//! in sync.

use serde_json::Map;

use super::*;
use crate::document::view;
use crate::replica::PlannedResource;
use crate::testing::random::{Random, seeds};

const STEPS: u64 = 12;

#[test]
fn merge_patch_matches_rfc_7396_for_any_prior_state() {
    let (first, second, _) = fleet();
    for seed in seeds(250) {
        let mut random = Random::new(seed);
        let mut hubs =
            [(&first, HUB_A), (&second, HUB_B)].map(|(hub, key)| open(hub.store().fork(), key, 100 + seed));
        write(&mut hubs[0], ChangeRequest::Create(whole(value(&mut random, 2, false))));
        exchange(&mut hubs);
        for step in 0..STEPS {
            if random.chance(150) {
                exchange(&mut hubs);
            }
            let hub = &mut hubs[random.below(2) as usize];
            let before = shown(hub);
            let (change, expected) = if random.chance(150) {
                let values = map(&mut random, 2, false);
                (ChangeRequest::Replace(whole(values.clone())), values)
            } else {
                let patch = map(&mut random, 2, true);
                let expected = merged(Some(&before), &patch);
                (ChangeRequest::MergePatch(json!({"spec": {"values": patch}})), expected)
            };
            let change = if random.chance(500) { planned(hub, change) } else { change };
            write(hub, change.clone());
            assert_eq!(shown(hub), expected, "seed {seed}, step {step}: {before}, then {change:?}");
        }
    }
}

/// Returns the same change as a planned resource, which the replica reuses as the document's view.
fn planned(hub: &Replica<MemoryStore>, change: ChangeRequest) -> ChangeRequest {
    let before = hub.get(&document(Kind::Profile, "base")).unwrap().unwrap();
    let planned = match change {
        ChangeRequest::MergePatch(patch) => PlannedResource::merged(&before, patch),
        ChangeRequest::Replace(mut resource) => {
            resource["metadata"] =
                json!({"uid": "1", "resourceVersion": "2", "managedFields": [], "generation": 0});
            PlannedResource::new(&before.document, Some(&before), resource)
        }
        other => return other,
    };
    ChangeRequest::Planned(Box::new(planned.unwrap()))
}

/// RFC 7396, section 2.
fn merged(target: Option<&Value>, patch: &Value) -> Value {
    let Value::Object(patch) = patch else { return patch.clone() };
    let mut result = target.and_then(Value::as_object).cloned().unwrap_or_default();
    for (key, value) in patch {
        match value {
            Value::Null => drop(result.remove(key)),
            value => {
                drop(result.insert(key.clone(), merged(target.and_then(|target| target.get(key)), value)))
            }
        }
    }
    Value::Object(result)
}

fn map(random: &mut Random, depth: u64, is_patch: bool) -> Value {
    let keys = ["a", "a-b", "a/c"].into_iter().filter(|_| random.chance(500)).collect::<Vec<_>>();
    let entries = keys.into_iter().map(|key| (key.to_owned(), value(random, depth, is_patch)));
    Value::Object(entries.collect::<Map<_, _>>())
}

fn value(random: &mut Random, depth: u64, is_patch: bool) -> Value {
    match random.below(10) {
        0..5 if depth > 0 => map(random, depth - 1, is_patch),
        5 | 6 if is_patch => Value::Null,
        _ => random
            .pick(&[json!(1), json!("x"), json!(true), json!([]), json!([1, 2]), json!({})])
            .unwrap()
            .clone(),
    }
}

fn whole(values: Value) -> Value {
    let values = if values.is_object() { values } else { json!({"a": values}) };
    json!({"spec": {"priority": 1, "selector": {"matchAll": true}, "values": values}})
}

fn write(hub: &mut Replica<MemoryStore>, change: ChangeRequest) {
    hub.write(DocumentWrite::new(document(Kind::Profile, "base"), change, "mia", 1)).unwrap();
    hub.commit().unwrap();
}

fn exchange([a, b]: &mut [Replica<MemoryStore>; 2]) {
    carry(a, b);
    carry(b, a);
}

fn shown(hub: &Replica<MemoryStore>) -> Value {
    let view = hub.get(&document(Kind::Profile, "base")).unwrap().unwrap();
    let state = hub.state(&view.document).unwrap().unwrap();
    assert_eq!(*view.resource, view::resource(&view.document, &state));
    view.resource["spec"]["values"].clone()
}

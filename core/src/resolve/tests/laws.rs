//! Property tests of resolution.

use std::cell::Cell;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::agreement::{PATHS, fleet};
use super::*;

const CASES: u32 = 2_048;
/// Minimum number of cases in which an override meets an enforced path. Other cases prove nothing.
const MET_MIN: u32 = 50;

#[test]
fn overrides_never_change_what_profiles_enforce() {
    let met = Cell::new(0);
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(CASES) };
    let tried =
        TestRunner::new(config).run(&(fleet(), any::<prop::sample::Index>()), |(mut fleet, index)| {
            let enforced = fleet.profiles.iter().flat_map(|(_, spec)| spec["enforced"].as_array()).flatten();
            let enforced: Vec<String> = enforced.filter_map(|path| Some(path.as_str()?.to_owned())).collect();
            if !enforced.is_empty() {
                let path = index.get(&enforced);
                fleet.overrides.push(("w-meets".into(), override_of(path)));
                met.set(met.get() + u32::from(is_enforced_and_stays(&fleet, path)?));
            }
            Ok(())
        });
    tried.unwrap_or_else(|failed| panic!("{failed}"));
    assert!(met.get() >= MET_MIN, "{} of {CASES} cases", met.get());
}

/// Returns an override that sets a path at every site to a value that no profile uses.
fn override_of(path: &str) -> Value {
    let keys = path::ValuePath::parse(path).unwrap().keys().to_vec();
    let inner = match keys.last().unwrap().as_str() {
        "m" => json!({"a": "met"}),
        "list" => json!(["met"]),
        "users" => json!([{"name": "met"}]),
        "ops" => json!({"a": "met"}),
        _ => json!("met"),
    };
    let values = keys.iter().enumerate().rev().fold(inner, |inner, (depth, key)| {
        // The elements of this list are identified by their names.
        match depth.checked_sub(1).map(|above| keys[above].as_str()) {
            Some("users") => json!([with(inner, json!({"name": key}))]),
            _ => json!({key.as_str(): inner}),
        }
    });
    json!({"values": values, "selector": {"matchAll": true}, "reason": "r", "permanent": true})
}

/// Returns whether a profile enforces the path. Fails if overrides change the value of such a path.
fn is_enforced_and_stays(fleet: &ResolutionFixture, path: &str) -> Result<bool, TestCaseError> {
    let mut bare = fleet.clone();
    bare.overrides.clear();
    let (Ok(found), Ok(without)) = (explain(&fleet.inputs(), path), explain(&bare.inputs(), path)) else {
        return Ok(false);
    };
    let is_enforced = without.source.layer == Layer::Enforced && without.leaves.is_empty();
    if !is_enforced || is_filled_map(&without.value) || fleet.resolve().failed.is_some() {
        return Ok(false);
    }
    match elements_alone(&without.value) {
        Some(elements) => prop_assert!(are_in(elements, &found.value), "{:?}", found.value),
        None => {
            prop_assert_eq!(found.value, without.value);
            prop_assert_eq!(found.source, without.source);
        }
    }
    Ok(true)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(CASES)))]

    #[test]
    fn explanation_agrees_with_resolution(
        fleet in fleet(),
        path in prop::sample::select(PATHS.to_vec()),
    ) {
        let resolution = fleet.resolve();
        match explain(&fleet.inputs(), path) {
            Ok(why) => {
                if resolution.failed.is_none() {
                    prop_assert_eq!(why.value.as_ref(), look_up(&fleet, &resolution, path));
                }
                let mut all = fleet.profiles.iter().chain(&fleet.overrides);
                let spec = all.find(|(name, _)| *name == why.source.name).map(|(_, spec)| json!({"spec": spec}));
                let spec = spec.unwrap();
                prop_assert_eq!(spec.pointer(&why.source.pointer), Some(&why.source.value));
            }
            Err(ExplainError::Unset(_)) => prop_assert_eq!(look_up(&fleet, &resolution, path), None),
            Err(ExplainError::Failed(_)) => prop_assert!(resolution.failed.is_some()),
            Err(ExplainError::Path(error)) => prop_assert!(false, "{}", error),
        }
    }
}

/// Returns whether this is a non-empty map. An override may set other fields beside the enforced ones.
fn is_filled_map(enforced: &Option<Value>) -> bool {
    enforced.as_ref().and_then(Value::as_object).is_some_and(|fields| !fields.is_empty())
}

/// Returns the elements of an enforced list if each has only its key.
///
/// An override may set other fields of such an element, as beside any enforced leaf.
fn elements_alone(enforced: &Option<Value>) -> Option<&[Value]> {
    let elements = enforced.as_ref()?.as_array()?;
    let is_alone = |element: &Value| element.as_object().is_some_and(|fields| fields.len() == 1);
    (!elements.is_empty() && elements.iter().all(is_alone)).then_some(elements.as_slice())
}

fn are_in(elements: &[Value], found: &Option<Value>) -> bool {
    let found = found.as_ref().and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let has = |other: &Value, element: &Value| {
        element.as_object().into_iter().flatten().all(|(key, value)| other.get(key) == Some(value))
    };
    elements.iter().all(|element| found.iter().any(|other| has(other, element)))
}

/// Looks up a value. Elements of keyed lists are found by name, and no path leads into other lists.
fn look_up<'v>(fleet: &ResolutionFixture, resolution: &'v Resolution, path: &str) -> Option<&'v Value> {
    let spec = |name: &str| fleet.profiles.iter().find(|(other, _)| other == name).map(|(_, spec)| spec);
    let mut declared =
        resolution.profiles.iter().rev().filter_map(|profile| spec(&profile.name)?["listKeys"].get("users"));
    let field = declared.next().and_then(Value::as_str);
    let path = path::ValuePath::parse(path).unwrap();
    path.keys().iter().try_fold(&resolution.values, |value, key| match value {
        Value::Array(items) => items.iter().find(|item| field.is_some_and(|field| item[field] == **key)),
        value => value.get(key),
    })
}

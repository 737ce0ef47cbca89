//! Named pitfalls of resolution, each also checked against the naive reference.

use super::agreement::agree;
use super::*;

/// The expected result of a case: the values, or the reason of a failure.
type ExpectedValues = Result<Value, &'static str>;

#[track_caller]
fn check(cases: Vec<(&str, ResolutionFixture, ExpectedValues)>) {
    for (name, fleet, expected) in cases {
        let found = fleet.resolve();
        match expected {
            Ok(values) => {
                assert_eq!(found.failed, None, "{name}");
                assert_eq!(found.values, values, "{name}");
            }
            Err(reason) => assert_eq!(found.failed.as_ref().map(|f| f.reason), Some(reason), "{name}"),
        }
        agree(&fleet, &found).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}

fn base(values: Value) -> ResolutionFixture {
    ResolutionFixture::new().profile("base", 100, values, json!({}))
}

fn users(values: Value, more: Value) -> ResolutionFixture {
    ResolutionFixture::new().profile("base", 100, values, with(json!({"listKeys": {"users": "name"}}), more))
}

impl ResolutionFixture {
    fn over(self, values: Value) -> Self {
        self.with_override("store-17.a", values, json!({}))
    }
}

#[test]
fn types_nulls_and_emptiness() {
    check(vec![
        (
            "a site override below a scalar",
            base(json!({"a": 1})).over(json!({"a": {"b": 1}})),
            Err("TypeChange"),
        ),
        (
            "a removal below a scalar",
            base(json!({"a": 1})).over(json!({"a": {"b": {"$delete": true}}})),
            Err("TypeChange"),
        ),
        (
            "a removal below nothing leaves the map, as RFC 7396 does",
            base(json!({"a": {"b": {"$delete": true}}})),
            Ok(json!({"a": {}})),
        ),
        (
            "an empty map on a null",
            base(json!({"a": {"$null": true}})).over(json!({"a": {}})),
            Err("TypeChange"),
        ),
        (
            "a scalar on a null",
            base(json!({"a": {"$null": true}})).over(json!({"a": 1})),
            Ok(json!({"a": 1})),
        ),
        ("a null in an override", base(json!({"a": 1})).over(json!({"a": null})), Err("InvalidValues")),
        (
            "a null inside a replacement",
            base(json!({"a": 1})).over(json!({"a": {"$replace": {"b": null}}})),
            Err("InvalidValues"),
        ),
        ("an empty text is a value", base(json!({"a": "x"})).over(json!({"a": ""})), Ok(json!({"a": ""}))),
        ("false is a value", base(json!({"a": true})).over(json!({"a": false})), Ok(json!({"a": false}))),
        (
            "a replacement of what is not there",
            base(json!({})).over(json!({"a": {"b": {"$replace": [1]}}})),
            Ok(json!({"a": {"b": [1]}})),
        ),
        (
            "a removal inside a replacement",
            base(json!({"a": 1})).over(json!({"a": {"$replace": {"b": {"$delete": true}, "c": 1}}})),
            Ok(json!({"a": {"c": 1}})),
        ),
        ("nothing at all", ResolutionFixture::new(), Ok(json!({}))),
        (
            "an override without a profile",
            ResolutionFixture::new().over(json!({"a": 1})),
            Ok(json!({"a": 1})),
        ),
    ]);
}

#[test]
fn keys_and_numbers() {
    let big = 9_007_199_254_740_992_i64;
    check(vec![
        (
            "keys with dots and slashes are single keys",
            base(json!({"a.b/c": {"~": 1}})).over(json!({"a.b/c": {"~": 2}, "a": {"b/c": 3}})),
            Ok(json!({"a.b/c": {"~": 2}, "a": {"b/c": 3}})),
        ),
        ("an empty key", base(json!({"": {"": 1}})), Ok(json!({"": {"": 1}}))),
        (
            "an enforced key with a dot and a slash",
            ResolutionFixture::new()
                .profile("p", 1, json!({"a.b/c": 1, "a": {"b/c": 1}}), json!({"enforced": ["[\"a.b/c\"]"]}))
                .over(json!({"a.b/c": 2, "a": {"b/c": 2}})),
            Ok(json!({"a.b/c": 1, "a": {"b/c": 2}})),
        ),
        ("2^53 is a number", base(json!({"a": big, "b": -big})), Ok(json!({"a": big, "b": -big}))),
        ("2^53 + 1 in a profile", base(json!({"a": big + 1})), Err("InvalidProfile")),
        ("2^53 + 1 in an override", base(json!({"a": 1})).over(json!({"a": big + 1})), Err("InvalidValues")),
        (
            "2^53 + 1 in an override that does not stand",
            ResolutionFixture::new()
                .profile("p", 1, json!({"a": 1}), json!({"enforced": ["a"]}))
                .over(json!({"a": big + 1})),
            Ok(json!({"a": 1})),
        ),
        (
            "2^53 + 1 as a variable",
            ResolutionFixture::new().site(json!({"vars": {"n": big + 1}})).profile(
                "p",
                1,
                json!({"a": "${n}"}),
                json!({"variables": [{"name": "n", "type": "integer"}]}),
            ),
            Err("InvalidValues"),
        ),
    ]);
}

#[test]
fn enforced_leaves_and_what_is_above_them() {
    let enforced = |values: Value, paths: &[&str]| {
        ResolutionFixture::new().profile("p", 5, values, json!({"enforced": paths}))
    };
    check(vec![
        (
            "the highest profile that enforces a leaf decides",
            enforced(json!({"a": {"b": 1}}), &["a.b"])
                .profile("q", 9, json!({"a": {"b": 2}}), json!({"enforced": ["a"]}))
                .profile("r", 99, json!({"a": {"b": 3}}), json!({})),
            Ok(json!({"a": {"b": 2}})),
        ),
        (
            "the highest profile that enforces a path decides all below it",
            enforced(json!({"a": {"b": 1}}), &["a"]).profile(
                "q",
                9,
                json!({"a": {"$replace": 2}}),
                json!({"enforced": ["a"]}),
            ),
            Ok(json!({"a": 2})),
        ),
        (
            "a variable is free where a higher profile decides what mentions it",
            ResolutionFixture::new()
                .profile(
                    "p",
                    5,
                    json!({"a": "${x}", "b": "${x}"}),
                    json!({"enforced": ["a"], "variables": [{"name": "x", "type": "integer", "default": 1}]}),
                )
                .profile("q", 9, json!({"a": 7}), json!({"enforced": ["a"]}))
                .with_override("store-17.a", json!({}), json!({"vars": {"x": 5}})),
            Ok(json!({"a": 7, "b": 5})),
        ),
        (
            "a mistake in a denied write fails nothing",
            enforced(json!({"a": []}), &["a"]).over(json!({"a": [{"b": {"$delete": true}}]})),
            Ok(json!({"a": []})),
        ),
        (
            "a higher profile removes the map around an enforced leaf",
            enforced(json!({"a": {"b": 1, "c": 1}}), &["a.b"]).profile(
                "q",
                9,
                json!({"a": {"$delete": true}}),
                json!({}),
            ),
            Ok(json!({"a": {"b": 1}})),
        ),
        (
            "a selector override cannot remove the grandparent",
            enforced(json!({"a": {"b": {"c": 1}}}), &["a.b.c"]).with_override(
                "wide",
                json!({"a": {"$delete": true}}),
                json!({"selector": {"matchAll": true}}),
            ),
            Ok(json!({"a": {"b": {"c": 1}}})),
        ),
        (
            "an enforced path below a scalar enforces nothing",
            enforced(json!({"a": 1}), &["a.b"]).over(json!({"a": 2})),
            Ok(json!({"a": 2})),
        ),
        (
            "an enforced path that is not set enforces nothing",
            enforced(json!({}), &["a"]).over(json!({"a": 2})),
            Ok(json!({"a": 2})),
        ),
        (
            "a draft enforces nothing",
            enforced(json!({"a": 1}), &[])
                .profile("q", 9, json!({"a": 2}), json!({"enforced": ["a"], "lifecycle": "Draft"}))
                .over(json!({"a": 3})),
            Ok(json!({"a": 3})),
        ),
        (
            "an element of its key alone cannot be removed where the list is enforced",
            users(json!({"users": [{"name": "ops"}]}), json!({"enforced": ["users"]}))
                .over(json!({"users": [{"name": "ops", "$delete": true}, {"name": "me"}]})),
            Ok(json!({"users": [{"name": "ops"}, {"name": "me"}]})),
        ),
        (
            "an enforced list cannot be replaced around its elements",
            users(json!({"users": [{"name": "ops"}]}), json!({"enforced": ["users"]}))
                .over(json!({"users": {"$replace": []}})),
            Ok(json!({"users": [{"name": "ops"}]})),
        ),
        (
            "a profile of higher priority removes an enforced element in vain",
            users(json!({"users": [{"name": "ops"}]}), json!({"enforced": ["users"]})).profile(
                "q",
                200,
                json!({"users": [{"name": "ops", "$delete": true}]}),
                json!({}),
            ),
            Ok(json!({"users": [{"name": "ops"}]})),
        ),
    ]);
}

#[test]
fn keyed_lists() {
    let variable = json!({"variables": [{"name": "s", "type": "string", "from": "site.labels.country"}]});
    check(vec![
        (
            "a variable in the key of an element",
            users(json!({"users": [{"name": "${s}-ops", "x": 1}]}), variable.clone()),
            Ok(json!({"users": [{"name": "nl-ops", "x": 1}]})),
        ),
        (
            "a variable that makes two keys one",
            users(json!({"users": [{"name": "${s}"}, {"name": "nl"}]}), variable.clone()),
            Err("KeyedList"),
        ),
        (
            "a key of an override that looks like a variable",
            users(json!({}), variable).over(json!({"users": [{"name": "${s}"}]})),
            Ok(json!({"users": [{"name": "${s}"}]})),
        ),
        (
            "a removal of an element from no list leaves an empty one",
            users(json!({}), json!({})).over(json!({"users": [{"name": "ops", "$delete": true}]})),
            Ok(json!({"users": []})),
        ),
        (
            "a removal of an element from a map",
            users(json!({"users": {"a": 1}}), json!({}))
                .over(json!({"users": [{"name": "x", "$delete": true}]})),
            Err("TypeChange"),
        ),
        (
            "a removal of what is not there takes no place",
            users(json!({"users": [{"name": "b", "$delete": true}, {"name": "a"}]}), json!({}))
                .over(json!({"users": [{"name": "b"}]})),
            Ok(json!({"users": [{"name": "a"}, {"name": "b"}]})),
        ),
        (
            "a keyed list on a scalar replaces it, as lists do",
            users(json!({"users": 3}), json!({})).over(json!({"users": [{"name": "b"}]})),
            Ok(json!({"users": [{"name": "b"}]})),
        ),
    ]);
}

#[test]
fn variables_and_expiry() {
    let declare = |default: i64| json!({"variables": [{"name": "n", "type": "integer", "default": default}]});
    let t1 = "2026-01-01T00:00:00Z";
    let t2 = "2027-01-01T00:00:00Z";
    check(vec![
        (
            "one variable declared twice: the later profile's default",
            ResolutionFixture::new().profile("a", 1, json!({"x": "${n}"}), declare(1)).profile(
                "b",
                1,
                json!({}),
                declare(2),
            ),
            Ok(json!({"x": 2})),
        ),
        (
            "one variable declared twice with two types",
            ResolutionFixture::new().profile("a", 1, json!({}), declare(1)).profile(
                "b",
                2,
                json!({}),
                json!({"variables": [{"name": "n", "type": "string"}]}),
            ),
            Err("Variable"),
        ),
        (
            "an expiry at an offline site does not count before a node records it",
            base(json!({"a": 1})).with_override("store-17.a", json!({"a": 2}), json!({"expiresAt": t1})),
            Ok(json!({"a": 2})),
        ),
        (
            "an expiry that the dark site wrote down itself",
            base(json!({"a": 1})).with_override(
                "store-17.a",
                json!({"a": 2}),
                json!({"expiresAt": t1, "expired": t1}),
            ),
            Ok(json!({"a": 1})),
        ),
        (
            "an extension that the dark site had not heard of",
            base(json!({"a": 1})).with_override(
                "store-17.a",
                json!({"a": 2}),
                json!({"expiresAt": t2, "expired": t1}),
            ),
            Ok(json!({"a": 2})),
        ),
    ]);
}

#[test]
fn equal_ranks() {
    let pair = |a: Value, b: Value| {
        let found = ResolutionFixture::new().profile("a", 1, a, json!({})).profile("b", 1, b, json!({}));
        check(vec![("", found.clone(), Ok(found.values()))]);
        found.resolve().ambiguous.into_iter().map(|ambiguity| ambiguity.path).collect::<Vec<_>>()
    };
    assert_eq!(pair(json!({"m": {"$delete": true}}), json!({"m": {}})), ["m"]);
    assert_eq!(pair(json!({"m": {"x": {"$replace": 1}}}), json!({"m": {"$replace": 1}})), ["m.x"]);
    assert_eq!(pair(json!({"m": {"$delete": true}}), json!({"m": {"x": {"$delete": true}}})), ["m.x"]);
}

#[test]
fn a_path_that_is_ambiguous_in_two_layers_names_both() {
    let mut fleet = ResolutionFixture::new();
    for (name, priority, value) in [("a", 1, 1), ("b", 1, 2), ("c", 2, 3), ("d", 2, 4)] {
        fleet = fleet.profile(name, priority, json!({"x": value}), json!({}));
    }
    assert_eq!(
        fleet.resolve().ambiguous[0].objects,
        ["profile/a", "profile/b", "profile/c", "profile/d"],
        "the winner last"
    );
}

#[test]
fn defaults_and_values_of_variables_can_be_ambiguous() {
    let declare = |default: i64| json!({"variables": [{"name": "n", "type": "integer", "default": default}]});
    let fleet = ResolutionFixture::new().profile("a", 1, json!({}), declare(1)).profile(
        "b",
        1,
        json!({}),
        declare(2),
    );
    assert_eq!(fleet.resolve().ambiguous[0].path, "variable n");
    let fleet = fleet.with_override("store-17.a", json!({}), json!({"vars": {"n": 1}})).with_override(
        "store-17.b",
        json!({}),
        json!({"vars": {"n": 2}}),
    );
    let objects = ["profile/a", "profile/b", "override/store-17.a", "override/store-17.b"];
    assert_eq!(fleet.resolve().ambiguous[0].objects, objects);
}

#[test]
fn the_same_failure_is_reported_in_any_order() {
    let fleet =
        ResolutionFixture::new().profile("b", 1, json!(1), json!({})).profile("a", 1, json!(1), json!({}));
    let mut turned = fleet.clone();
    turned.profiles.reverse();
    assert_eq!(fleet.resolve(), turned.resolve());
}

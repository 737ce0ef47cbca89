//! Tests of the stored form of values.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::context::Location;
use super::decode::decode;
use super::encode::encode;
use super::*;
use crate::{Counter, List, Map, Set, Text};

fn read<T: serde::de::DeserializeOwned>(node: &ValueNode) -> Result<T, serde_json::Error> {
    decode(Some(node), Location::NOWHERE, [b'1'; _]).map(|decoded| decoded.value)
}

#[test]
fn a_register_has_the_form_that_release_0_2_reads() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Payment {
        Split { card: u32, notes: Vec<String>, tip: Option<Option<u32>> },
    }

    let payment = Payment::Split { card: 3, notes: vec!["$one".into(), "x".into()], tip: Some(None) };
    let register = encode(&payment).unwrap().to_node().to_register();
    assert_eq!(
        register,
        json!(["$one", {"Split": {"card": 3, "notes": ["$$one", "x"], "tip": ["$one", null]}}])
    );
    assert_eq!(read::<Payment>(&ValueNode::from_register(register)).unwrap(), payment);
}

#[test]
fn values_that_json_cannot_express_are_refused() {
    assert!(encode(&f64::NAN).unwrap_err().to_string().contains("NaN"));
    assert!(encode(&BTreeMap::from([((1, 2), 3)])).is_err());
    assert!(encode(&u128::MAX).is_err());
}

fn any_json(strings: impl Strategy<Value = String> + Clone + 'static) -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        prop_oneof![any::<i64>(), 0_i64..9].prop_map(Value::from),
        strings.clone().prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 32, 4, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::btree_map(strings.clone(), inner, 0..4).prop_map(Value::from_iter),
        ]
    })
}

/// Edits of a text with the base `abcdef`, of which most refer to nothing or overlap.
fn any_edits() -> impl Strategy<Value = Vec<(u64, String, Value)>> {
    let last = prop_oneof![(0_u64..9).prop_map(Value::from), "[xyz]{0,4}".prop_map(Value::from)];
    let edit = (0_u64..20, "[pq]?", last).prop_map(|(counter, writer, last)| json!([counter, writer, last]));
    prop::collection::vec((0_u64..24, "[pq]?", edit), 0..8)
}

proptest! {
    #[test]
    fn any_json_round_trips(json in any_json("[a-z$]{0,3}|\\${1,2}one")) {
        let register = encode(&json).unwrap().to_node().to_register();
        prop_assert_eq!(read::<Value>(&ValueNode::from_register(register)).unwrap(), json);
    }

    #[test]
    fn no_register_of_a_faulty_peer_causes_a_panic(json in any_json("\\$(one|text|=|\\+a|\\*)|set|list|[a.1]{0,5}")) {
        let node = ValueNode::from_register(json);
        prop_assert!(read::<Value>(&node).is_ok());
        drop((read::<Counter>(&node), read::<Text>(&node), read::<Set<u8>>(&node), read::<Map<u8, Value>>(&node)));
        if let Ok(mut list) = read::<List<Value>>(&node) {
            (0..3).for_each(|index| list.insert(index, Value::Null));
        }
    }

    #[test]
    fn faulty_edits_of_a_text_never_reorder_its_base(edits in any_edits()) {
        let mut keys = Children::from([(text::BASE.to_owned(), ValueNode::Scalar("abcdef".into()))]);
        let generation = text::generation(&keys);
        keys.extend(edits.into_iter().map(|(at, writer, edit)| (format!("{generation}.{at}.{writer}"), edit.into())));
        let rendered = text::render(&keys);
        prop_assert!(rendered.chars().filter(|it| *it < 'x').is_sorted_by(|a, b| a < b), "{}", rendered);
    }
}

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use automerge::{ObjId, ObjType, ReadDoc, ScalarValue};
use serde_json::json;

use super::states::replay_within;
use super::*;
use crate::document::checkpoint::Checkpoint;
use crate::document::tests::HistoryBuilder;
use crate::document::{DocumentState, Effect, view};
use crate::event::tests::{put, sample_header};
use crate::event::{EXTENSION_CHECKPOINT, EXTENSION_CONTINUATION};
use crate::replica::HistoryEntry;
use crate::testing::random::{Random, seeds};

#[test]
fn automerge_shows_every_exported_value_at_its_change() {
    for seed in seeds(200) {
        let mut random = Random::new(seed);
        let values: Vec<Option<Value>> =
            (0..30).map(|_| random.chance(900).then(|| json!({"a": random_value(&mut random, 2)}))).collect();
        let mut export = AutomergeExport::new();
        for value in &values {
            let mut header = sample_header();
            header.chain.author.0[0] = random.below(3) as u8;
            export.add(&header, value.as_ref()).unwrap();
        }
        let document = Automerge::load(&export.finish()).unwrap();
        let changes = document.get_changes(&[]);
        assert_eq!(changes.len(), values.len());
        for (change, value) in changes.iter().zip(values) {
            assert_eq!(
                (change.message().unwrap().to_string(), change.timestamp()),
                ("ann: INC-42".into(), 1_700_000_000)
            );
            let past = document.fork_at(&[change.hash()]).unwrap();
            assert_eq!(
                read(&past, (ObjType::Map.into(), automerge::ROOT)),
                value.unwrap_or(json!({})),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn non_object_value_is_rejected() {
    let refused = AutomergeExport::new().add(&sample_header(), Some(&json!(7)));
    assert!(matches!(refused, Err(ExportError::NotAnObject)));
}

#[test]
fn replay_visits_whole_effective_writes() {
    let mut story = HistoryBuilder::default();
    let base = story.write("eu", &[], vec![put("/spec/a", "1")]);
    let first = story.write("eu", &[base], vec![put("/spec/b", "2")]);
    let second = story.add("eu", &[first], vec![put("/spec/c", "3")], |header| {
        header.previous = Some(first);
        header.extensions.insert(EXTENSION_CONTINUATION, vec![]);
    });
    let void = story.write("eve", &[second], vec![put("/spec/a", "6")]);
    story.events.entry(void).and_modify(|(_, effect)| *effect = Effect::Void);
    story.add("us", &[base], vec![put("/spec/d", "4")], |header| header.lamport = 3);
    let states: Vec<Value> = visits(&story, 1_000).into_iter().map(|(_, spec)| spec).collect();
    assert_eq!(
        states,
        [json!({"a": 1}), json!({"a": 1, "b": 2, "c": 3}), json!({"a": 1, "b": 2, "c": 3, "d": 4})]
    );
}

#[test]
fn replay_starts_at_the_checkpoint_of_a_pruned_history() {
    let mut story = HistoryBuilder::default();
    let base = story.write("eu", &[], vec![put("/spec/a", "1")]);
    let covered = story.write("eu", &[base], vec![put("/spec/b", "2")]);
    let payload = Checkpoint::of(&story.rebuild()).unwrap().encode().unwrap();
    story.add("eu", &[covered], vec![], |header| {
        drop(header.extensions.insert(EXTENSION_CHECKPOINT, payload))
    });
    story.write("us", &[base], vec![put("/spec/c", "3")]);
    let last = json!({"a": 1, "b": 2, "c": 3});
    let whole = visits(&story, 1_000);
    assert_eq!((whole.len(), &whole[2].1), (3, &last));
    story.events.remove(&base);
    let states: Vec<Value> = visits(&story, 1_000).into_iter().map(|(_, spec)| spec).collect();
    assert_eq!(states, [json!({"a": 1, "b": 2}), last]);
}

#[test]
fn replay_joins_concurrent_writes_past_its_budget_and_ends_exactly() {
    let mut story = HistoryBuilder::default();
    for writer in ["eu", "us"] {
        (1..=50).fold(vec![], |heads, count| {
            vec![story.write(writer, &heads, vec![put(&format!("/spec/{writer}"), &count.to_string())])]
        });
    }
    assert_eq!(visits(&story, 10_000).len(), 100);
    let joined = visits(&story, 0);
    assert!(
        joined.len() < 90 && joined.iter().any(|(reason, _)| reason == "INC-42 (includes 1 earlier writes)")
    );
    assert_eq!(joined.last().unwrap().1, json!({"eu": 50, "us": 50}));
}

/// Returns the reason and the `spec` of each visit.
fn visits(story: &HistoryBuilder, budget_events: usize) -> Vec<(String, Value)> {
    let history: Vec<HistoryEntry> = story
        .members()
        .map(|(event, effect)| HistoryEntry { event: Arc::new(event.clone()), effect, position: 0 })
        .collect();
    let mut visits = vec![];
    let mut visit = |header: &Header, state: &DocumentState| {
        visits.push((header.reason.clone(), view::part(state, &["/spec"])["spec"].take()));
        Ok(())
    };
    replay_within(budget_events, &history, &mut visit).unwrap();
    visits
}

fn random_value(random: &mut Random, depth: u32) -> Value {
    let length = random.below(5);
    match random.below(if depth == 0 { 2 } else { 6 }) {
        0 => {
            random.pick(&[json!(null), json!(true), json!(-3), json!(0.5), json!(u64::MAX)]).unwrap().clone()
        }
        1 => (0..length).map(|_| *random.pick(&['a', 'ü', '🛒']).unwrap()).collect::<String>().into(),
        2 => (0..length).map(|_| (random.below(3).to_string(), random_value(random, depth - 1))).collect(),
        _ => (0..length).map(|_| random_value(random, depth - 1)).collect(),
    }
}

fn read(document: &Automerge, (value, id): (automerge::Value<'_>, ObjId)) -> Value {
    let child = |key: automerge::Prop| read(document, document.get(&id, key).unwrap().unwrap());
    match value {
        automerge::Value::Object(ObjType::Text) => document.text(&id).unwrap().into(),
        automerge::Value::Object(ObjType::List) => {
            (0..document.length(&id)).map(|at| child(at.into())).collect()
        }
        automerge::Value::Object(_) => {
            document.keys(&id).map(|key| (key.clone(), child(key.into()))).collect()
        }
        automerge::Value::Scalar(scalar) => {
            assert!(!matches!(*scalar, ScalarValue::Str(_)), "JavaScript shows only text objects as strings");
            serde_json::to_value(scalar).unwrap()
        }
    }
}

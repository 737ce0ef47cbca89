//! Merges the edits of a text with automerge's sequence CRDT.
//!
//! Each edit becomes automerge changes with the writer as actor and the characters' own ids, so every store builds the
//! same document. An element of that document is a *span*: a run of characters that no edit refers into. The cost thus
//! grows with the number of edits and not with the length of the text. Automerge's bytes never leave this module.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use automerge::legacy::{ElementId, Key, ObjectId, Op, OpId, OpType};
use automerge::{ActorId, Automerge, Change, ExpandedChange, ObjType, ReadDoc as _, ScalarValue};

use super::edit::{Character, CharacterId, TextEdit, edits};
use crate::value::Children;

thread_local! {
    /// Cache of the last merge, because one update of an entry renders the same text several times.
    static LAST: RefCell<Option<(Children, Vec<Character>)>> = const { RefCell::new(None) };
}

/// Returns the characters of the merged text. Edits that refer to unknown characters have no effect.
pub(super) fn characters(keys: &Children) -> Vec<Character> {
    let cached =
        LAST.with_borrow(|last| last.as_ref().filter(|(of, _)| of == keys).map(|(_, it)| it.clone()));
    cached.unwrap_or_else(|| {
        let edits = edits(keys);
        let characters =
            catch_unwind(AssertUnwindSafe(|| merge(&edits))).ok().flatten().unwrap_or_else(|| {
                tracing::error!("automerge refused the edits of a text, which is shown without them");
                merge(&edits[..1]).unwrap_or_default()
            });
        LAST.set(Some((keys.clone(), characters.clone())));
        characters
    })
}

fn merge(edits: &[TextEdit]) -> Option<Vec<Character>> {
    let mut cuts = BTreeSet::new();
    for edit in edits {
        let offsets = if edit.inserted.is_some() { [1, 1] } else { [0, edit.length] };
        cuts.extend(offsets.map(|offset| (edit.target.writer.clone(), edit.target.counter + offset)));
    }
    let mut builder = AutomergeTextBuilder::default();
    let root = Op {
        action: OpType::Make(ObjType::List),
        obj: ObjectId::Root,
        key: Key::Map("text".into()),
        pred: vec![].into(),
        insert: false,
    };
    builder.push(&CharacterId::start().plus(1), vec![root]);
    for edit in edits {
        // The counters of an honest writer's edits never overlap.
        if builder.actors.get(&edit.id.writer).is_some_and(|actor| edit.id.counter < actor.next_counter) {
            continue;
        }
        match &edit.inserted {
            Some(string) => builder.insert(edit, string, &cuts),
            None => builder.delete(edit),
        }
    }
    let mut document = Automerge::new();
    document.apply_changes(builder.changes).ok()?;
    let (_, list) = document.get(automerge::ROOT, "text").ok()??;
    let mut characters = vec![];
    for (value, _) in document.values(&list) {
        let (first, span) = builder.spans.get(usize::try_from(value.as_scalar()?.as_u64()?).ok()?)?;
        characters.extend(
            span.iter().zip(0..).map(|(value, index)| Character { id: first.plus(index), value: *value }),
        );
    }
    Some(characters)
}

#[derive(Default)]
struct AutomergeTextBuilder {
    changes: Vec<Change>,
    actors: BTreeMap<Arc<str>, Actor>,
    /// Each span with the id of its first character. An element's value is its index here.
    spans: Vec<(CharacterId, Vec<char>)>,
    /// The length of each span, by its writer and first counter.
    lengths: BTreeMap<(Arc<str>, u64), u64>,
}

#[derive(Default)]
struct Actor {
    changes: u64,
    next_counter: u64,
}

impl AutomergeTextBuilder {
    fn insert(&mut self, edit: &TextEdit, string: &str, cuts: &BTreeSet<(Arc<str>, u64)>) {
        let at = |id: &CharacterId| (id.writer.clone(), id.counter);
        let mut after = if edit.target == CharacterId::start() {
            ElementId::Head
        } else {
            let containing = self.lengths.range(..=at(&edit.target)).next_back();
            let is_its_end = |((writer, first), length): &(&(Arc<str>, u64), &u64)| {
                *writer == edit.target.writer && first + **length == edit.target.counter + 1
            };
            let Some(((writer, counter), _)) = containing.filter(is_its_end) else { return };
            ElementId::Id(OpId(*counter, actor(writer)))
        };
        let (mut first, end, mut rest) = (edit.id.clone(), edit.id.plus(edit.length), string.chars());
        while first < end {
            let cut =
                cuts.range(at(&first.plus(1))..at(&end)).next().map_or(end.counter, |(_, counter)| *counter);
            let length = cut - first.counter;
            let action = OpType::Put(ScalarValue::Uint(self.spans.len() as u64));
            self.push(
                &first,
                vec![Op { action, obj: list(), key: Key::Seq(after), pred: vec![].into(), insert: true }],
            );
            self.spans.push((first.clone(), rest.by_ref().take(length as usize).collect()));
            self.lengths.insert(at(&first), length);
            after = ElementId::Id(OpId(first.counter, actor(&first.writer)));
            first.counter = cut;
        }
        self.actors.entry(end.writer).or_default().next_counter = end.counter;
    }

    fn delete(&mut self, edit: &TextEdit) {
        let CharacterId { counter, writer } = &edit.target;
        let spans = self.lengths.range((writer.clone(), *counter)..(writer.clone(), counter + edit.length));
        let deletion = |((_, first), _): (&(Arc<str>, u64), &u64)| {
            let element = OpId(*first, actor(writer));
            let key = Key::Seq(ElementId::Id(element.clone()));
            Op { action: OpType::Delete, obj: list(), key, pred: vec![element].into(), insert: false }
        };
        let operations: Vec<Op> = spans.map(deletion).collect();
        if !operations.is_empty() {
            self.push(&edit.id, operations);
        }
    }

    /// Adds a change that depends on all earlier ones, which include everything that it refers to.
    fn push(&mut self, id: &CharacterId, operations: Vec<Op>) {
        let state = self.actors.entry(id.writer.clone()).or_default();
        state.changes += 1;
        state.next_counter = id.counter + operations.len() as u64;
        self.changes.push(Change::from(ExpandedChange {
            operations,
            actor_id: actor(&id.writer),
            hash: None,
            seq: state.changes,
            start_op: NonZeroU64::new(id.counter).unwrap_or(NonZeroU64::MIN),
            time: 0,
            message: None,
            deps: self.changes.last().map(Change::hash).into_iter().collect(),
            extra_bytes: vec![],
            author: None,
        }));
    }
}

fn actor(writer: &str) -> ActorId {
    ActorId::from([b"w", writer.as_bytes()].concat())
}

fn list() -> ObjectId {
    ObjectId::Id(OpId(1, actor("")))
}

//! The Automerge operations that turn one JSON value into the next.
//!
//! An Automerge transaction reads all earlier operations of a key for each write, which is quadratic for a value that
//! changes thousands of times. This module therefore keeps the operation ids of the visible values itself.

use std::collections::BTreeMap;

use automerge::legacy::{ElementId, Key, ObjectId, Op, OpId, OpType};
use automerge::{ActorId, ObjType, ScalarValue};
use serde_json::{Map, Value};

/// The visible entries of an Automerge map.
pub(super) type ExportedMap = BTreeMap<String, ExportedValue>;

/// A visible value, and the operation that wrote it.
#[derive(Debug)]
pub(super) struct ExportedValue {
    id: OpId,
    content: ExportedContent,
}

/// The content of a value. Each element of a sequence comes with the operation that inserted it.
#[derive(Debug)]
enum ExportedContent {
    Scalar(Value),
    Text(Vec<(OpId, char)>),
    List(Vec<(OpId, ExportedValue)>),
    Map(ExportedMap),
}

impl ExportedValue {
    fn equals(&self, value: &Value) -> bool {
        match (&self.content, value) {
            (ExportedContent::Scalar(old), new) => old == new,
            (ExportedContent::Text(old), Value::String(new)) => {
                old.iter().map(|(_, old)| *old).eq(new.chars())
            }
            (ExportedContent::List(old), Value::Array(new)) => {
                old.len() == new.len() && old.iter().zip(new).all(|((_, old), new)| old.equals(new))
            }
            (ExportedContent::Map(old), Value::Object(new)) => {
                old.len() == new.len()
                    && old.iter().all(|(key, old)| new.get(key).is_some_and(|new| old.equals(new)))
            }
            _ => false,
        }
    }
}

/// The operations of one change.
pub(super) struct ChangeOperations {
    actor: ActorId,
    /// The number of operations in earlier changes.
    earlier: u64,
    operations: Vec<Op>,
}

impl ChangeOperations {
    pub(super) fn after(earlier: u64, actor: ActorId) -> Self {
        Self { actor, earlier, operations: Vec::new() }
    }

    pub(super) fn finish(self) -> Vec<Op> {
        self.operations
    }

    pub(super) fn update_map(&mut self, map: &ObjectId, old: &mut ExportedMap, new: &Map<String, Value>) {
        old.retain(|key, old| {
            let stays = new.contains_key(key);
            if !stays {
                self.push(OpType::Delete, map, Key::Map(key.into()), Some(&old.id));
            }
            stays
        });
        for (key, new) in new {
            match old.get_mut(key) {
                Some(old) => self.update(map, Key::Map(key.into()), old, new),
                None => drop(old.insert(key.clone(), self.create(map, Key::Map(key.into()), None, new))),
            }
        }
    }

    /// Edits a value in place if its type stays, and replaces it otherwise.
    fn update(&mut self, parent: &ObjectId, key: Key, old: &mut ExportedValue, new: &Value) {
        let object = ObjectId::Id(old.id.clone());
        match (&mut old.content, new) {
            (ExportedContent::Scalar(old), new) if old == new => {}
            (ExportedContent::Text(old), Value::String(new)) => self.update_text(&object, old, new),
            (ExportedContent::List(old), Value::Array(new)) => self.update_list(&object, old, new),
            (ExportedContent::Map(old), Value::Object(new)) => self.update_map(&object, old, new),
            _ => *old = self.create(parent, key, Some(&old.id), new),
        }
    }

    fn create(&mut self, parent: &ObjectId, key: Key, replaced: Option<&OpId>, new: &Value) -> ExportedValue {
        let scalar = |scalar| (OpType::Put(scalar), ExportedContent::Scalar(new.clone()));
        let (action, content) = match new {
            Value::Null => scalar(ScalarValue::Null),
            Value::Bool(boolean) => scalar(ScalarValue::Boolean(*boolean)),
            Value::Number(number) => scalar(match (number.as_i64(), number.as_u64()) {
                (Some(signed), _) => ScalarValue::Int(signed),
                (None, Some(unsigned)) => ScalarValue::Uint(unsigned),
                (None, None) => number.as_f64().map_or(ScalarValue::Null, ScalarValue::F64),
            }),
            Value::String(_) => (OpType::Make(ObjType::Text), ExportedContent::Text(Vec::new())),
            Value::Array(_) => (OpType::Make(ObjType::List), ExportedContent::List(Vec::new())),
            Value::Object(_) => (OpType::Make(ObjType::Map), ExportedContent::Map(ExportedMap::new())),
        };
        let mut created = ExportedValue { id: self.push(action, parent, key.clone(), replaced), content };
        self.update(parent, key, &mut created, new);
        created
    }

    /// Replaces the characters between the common prefix and the common suffix.
    fn update_text(&mut self, text: &ObjectId, old: &mut Vec<(OpId, char)>, new: &str) {
        let new: Vec<char> = new.chars().collect();
        let (prefix, suffix) = common_ends(old, &new, |(_, old), new| old == new);
        let mut tail = old.split_off(old.len() - suffix);
        for (id, _) in old.split_off(prefix) {
            self.push(OpType::Delete, text, element(&id), Some(&id));
        }
        for character in &new[prefix..new.len() - suffix] {
            let action = OpType::Put(ScalarValue::from(*character));
            old.push((self.push(action, text, after_last(old), None), *character));
        }
        old.append(&mut tail);
    }

    /// Updates the elements between the common prefix and the common suffix pairwise, and deletes or inserts the rest.
    fn update_list(&mut self, list: &ObjectId, old: &mut Vec<(OpId, ExportedValue)>, new: &[Value]) {
        let (prefix, suffix) = common_ends(old, new, |(_, old), new| old.equals(new));
        let mut tail = old.split_off(old.len() - suffix);
        let new = &new[..new.len() - suffix];
        for (id, removed) in old.split_off(new.len().min(old.len())) {
            self.push(OpType::Delete, list, element(&id), Some(&removed.id));
        }
        for (index, new) in new.iter().enumerate().skip(prefix) {
            if let Some((id, old)) = old.get_mut(index) {
                self.update(list, element(id), old, new);
            } else {
                let inserted = self.create(list, after_last(old), None, new);
                old.push((inserted.id.clone(), inserted));
            }
        }
        old.append(&mut tail);
    }

    /// Appends an operation and returns its id. In a sequence, one that replaces nothing inserts after `key`.
    fn push(&mut self, action: OpType, object: &ObjectId, key: Key, replaced: Option<&OpId>) -> OpId {
        let insert = replaced.is_none() && matches!(key, Key::Seq(_));
        let pred = replaced.into_iter().cloned().collect::<Vec<_>>().into();
        self.operations.push(Op { action, obj: object.clone(), key, pred, insert });
        OpId(self.earlier + self.operations.len() as u64, self.actor.clone())
    }
}

/// Returns the lengths of the common prefix and of the common suffix, which do not overlap.
fn common_ends<A, B>(old: &[A], new: &[B], equal: impl Fn(&A, &B) -> bool) -> (usize, usize) {
    let prefix = old.iter().zip(new).take_while(|(old, new)| equal(old, new)).count();
    let rest = old[prefix..].iter().rev().zip(new[prefix..].iter().rev());
    (prefix, rest.take_while(|(old, new)| equal(old, new)).count())
}

fn element(id: &OpId) -> Key {
    Key::Seq(ElementId::Id(id.clone()))
}

fn after_last<T>(elements: &[(OpId, T)]) -> Key {
    elements.last().map_or(Key::Seq(ElementId::Head), |(id, _)| element(id))
}

//! What a store must read, from the set of edits that it has received. The model knows nothing of registers.
//!
//! A generated type is a skeleton of structs whose leaves are *units*, each with one merge rule.

use std::collections::BTreeSet;

use driftless_core::testing::random::Random;

use crate::dynamic::{Child, Kind, Type, Value};

const ENUMS: [Kind; 4] = [Kind::External, Kind::Internal, Kind::Adjacent, Kind::Untagged];
const PLAIN: [Kind; 6] = [Kind::Number, Kind::Duration, Kind::Struct, Kind::Flatten, Kind::Option, Kind::Vec];
const OTHERS: [Kind; 7] =
    [Kind::Counter, Kind::Set, Kind::Text, Kind::Whole, Kind::PlainMap, Kind::Map, Kind::List];

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum MergeRule {
    /// The value is one that was assigned and not overwritten.
    Register,
    /// A latest value that was set, plus all additions that the setter had not seen.
    Counter,
    /// A counter within a register, which is never set: the sum of all additions.
    Sum,
    /// The elements that were added and not removed afterwards.
    Set,
    /// For a list or text: the elements that were added and not removed, in an order consistent with what each writer
    /// saw.
    Sequence,
    /// Any type and any edit: the value is readable, and is the last one written if that write saw all others.
    Any,
}

#[derive(Debug)]
pub struct Unit {
    pub path: Vec<usize>,
    pub rule: MergeRule,
    pub of: Type,
}

#[derive(Debug)]
pub enum ModelChange {
    Assigned,
    Added(i64),
    Inserted(u64),
    Removed(u64),
}

#[derive(Debug)]
pub struct ModelEdit {
    pub unit: usize,
    pub change: ModelChange,
    /// The unit as the writer left it.
    pub result: Value,
    /// The edits that the writer had received.
    pub past: BTreeSet<usize>,
}

/// Generates a type, and lists its units.
pub fn generate(random: &mut Random, path: &[usize], units: &mut Vec<Unit>) -> Type {
    if path.len() < 3 && (path.is_empty() || random.chance(750)) {
        let kind = if random.chance(750) { Kind::Struct } else { Kind::Flatten };
        return Type(kind, (0..2).map(|side| generate(random, &[path, &[side]].concat(), units)).collect());
    }
    let leaf = |kind| Type(kind, vec![]);
    // The containers around a unit keep their one element.
    let mut wrappers = vec![Kind::Option, Kind::PlainMap, Kind::Map, Kind::List];
    let (rule, of) = match random.below(9) {
        0 | 1 => {
            let kind = *random
                .pick(&[&ENUMS[..], &[Kind::Option, Kind::Vec, Kind::Whole, Kind::Duration]].concat())
                .unwrap();
            wrappers.clear();
            (
                MergeRule::Register,
                Type::of(
                    kind,
                    &Type::random(random, u32::from(kind != Kind::Untagged), &[&PLAIN[..4], &ENUMS].concat()),
                ),
            )
        }
        2 => (MergeRule::Counter, leaf(Kind::Counter)),
        3 => {
            wrappers.extend(ENUMS.into_iter().chain([Kind::Vec]));
            (MergeRule::Sum, leaf(Kind::Counter))
        }
        4 => (MergeRule::Set, leaf(Kind::Set)),
        5 => (
            MergeRule::Sequence,
            if random.chance(500) { leaf(Kind::Text) } else { Type::of(Kind::List, &leaf(Kind::Number)) },
        ),
        _ => {
            wrappers.clear();
            (MergeRule::Any, Type::random(random, 3, &[&PLAIN[..], &ENUMS, &OTHERS].concat()))
        }
    };
    let (mut whole, mut path) = (of.clone(), path.to_vec());
    for _ in 0..random.below(3) {
        let Some(wrapper) = random.pick(&wrappers) else { break };
        whole = Type::of(*wrapper, &Type(Kind::Struct, vec![whole, leaf(Kind::Number)]));
        path.extend([0, 0]);
    }
    units.push(Unit { path, rule, of });
    whole
}

fn elements(value: &Value) -> Vec<u64> {
    match value {
        Value::Set(set) => set.iter().copied().collect(),
        Value::Text(text) => text.chars().map(u64::from).collect(),
        Value::List(list) => {
            list.iter().map(|item| if let Value::Number(it) = *item.0 { it } else { 0 }).collect()
        }
        other => panic!("{other:?} has no elements"),
    }
}

impl Unit {
    /// Makes a random change. `unique` is a number that no other edit has.
    pub fn edit(&self, value: &mut Value, unique: u64, random: &mut Random) -> ModelChange {
        let (removes, element) = (random.chance(400), 0x4e00 + unique);
        match (self.rule, &mut *value) {
            (MergeRule::Register, _) => *value = self.of.value(random, false),
            (MergeRule::Any, _) => self.of.mutate(value, random),
            (MergeRule::Counter, Value::Counter(counter)) if random.chance(200) => {
                counter.set(1_000 * element as i64)
            }
            (_, Value::Counter(counter)) => {
                let number = random.below(9) as i64 - 6;
                counter.add(number);
                return ModelChange::Added(number);
            }
            (_, Value::Set(set)) => {
                let element = random.below(3);
                return if set.remove(&element) {
                    ModelChange::Removed(element)
                } else {
                    (set.insert(element), ModelChange::Inserted(element)).1
                };
            }
            _ => {
                let present = elements(value);
                let index = random.below(present.len() as u64 + 1) as usize;
                let removed = present.get(index).filter(|_| removes);
                match (value, removed) {
                    (Value::List(list), Some(_)) => drop(list.remove(index)),
                    (Value::List(list), None) => list.insert(index, Child(Box::new(Value::Number(element)))),
                    (Value::Text(text), Some(_)) => text.replace_range(index * 3..index * 3 + 3, ""),
                    (Value::Text(text), None) => {
                        text.insert_str(index * 3, &char::from_u32(element as u32).unwrap().to_string())
                    }
                    _ => unreachable!(),
                }
                return removed
                    .map_or(ModelChange::Inserted(element), |removed| ModelChange::Removed(*removed));
            }
        }
        ModelChange::Assigned
    }

    /// Checks what a store reads. Returns whether it has to list a conflict.
    pub fn check(
        &self,
        initial: &Value,
        edits: &[(usize, &ModelEdit)],
        read: &Value,
    ) -> Result<bool, String> {
        let is_latest = |id: usize, of: &dyn Fn(&ModelChange) -> bool| {
            !edits.iter().any(|(_, later)| of(&later.change) && later.past.contains(&id))
        };
        let is_assignment = |change: &ModelChange| matches!(change, ModelChange::Assigned);
        let assigned =
            edits.iter().filter(|(id, edit)| is_assignment(&edit.change) && is_latest(*id, &is_assignment));
        let none = BTreeSet::new();
        let mut latest: Vec<(&Value, &BTreeSet<usize>)> =
            assigned.map(|(_, edit)| (&edit.result, &edit.past)).collect();
        if latest.is_empty() {
            latest.push((initial, &none));
        }
        let allowed: Vec<Value> = match self.rule {
            // A write stores only its own change, so it repeats earlier conflicts.
            MergeRule::Any if !edits.windows(2).all(|pair| pair[1].1.past.contains(&pair[0].0)) => {
                let is_settled = latest.len() == 1;
                return if !is_settled || latest[0].0 == read {
                    Ok(false)
                } else {
                    Err(format!("{:?}", latest[0].0))
                };
            }
            MergeRule::Register | MergeRule::Any => {
                latest.iter().map(|(value, _)| (*value).clone()).collect()
            }
            MergeRule::Counter | MergeRule::Sum => {
                let with_additions = |(value, past): &(&Value, &BTreeSet<usize>)| {
                    let Value::Counter(mut counter) = (*value).clone() else { unreachable!() };
                    for (_, edit) in edits.iter().filter(|(id, _)| !past.contains(id)) {
                        counter.add(if let ModelChange::Added(number) = edit.change { number } else { 0 });
                    }
                    Value::Counter(counter)
                };
                latest.iter().map(with_additions).collect()
            }
            MergeRule::Set | MergeRule::Sequence => {
                let removes = |element: u64| move |change: &ModelChange| matches!(change, ModelChange::Removed(it) if *it == element);
                let mut expected = BTreeSet::from_iter(elements(initial));
                expected.retain(|element| !edits.iter().any(|(_, edit)| removes(*element)(&edit.change)));
                expected.extend(edits.iter().filter_map(|(id, edit)| match edit.change {
                    ModelChange::Inserted(element) if is_latest(*id, &removes(element)) => Some(element),
                    _ => None,
                }));
                let order = elements(read);
                let agrees = |(_, edit): &(usize, &ModelEdit)| {
                    elements(&edit.result)
                        .iter()
                        .filter_map(|it| order.iter().position(|other| other == it))
                        .is_sorted()
                };
                let is_right = order.len() == expected.len() && order.iter().all(|it| expected.contains(it));
                return if is_right && edits.iter().all(agrees) {
                    Ok(false)
                } else {
                    Err(format!("{expected:?}"))
                };
            }
        };
        if allowed.contains(read) {
            Ok(allowed.iter().any(|other| other != read))
        } else {
            Err(format!("one of {allowed:?}"))
        }
    }
}

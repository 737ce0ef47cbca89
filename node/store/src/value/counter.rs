//! The stored form of a PN-counter that can also be set. Its value is the sum of its keys. A *writer* is one store,
//! from opening to closing.
//!
//! | key | value | written by |
//! | --- | --- | --- |
//! | `$=` | the offset that makes the sum equal to a value that was set | any store; the later write wins |
//! | `$+WRITER`, `$-WRITER` | all additions or all subtractions of one writer | that writer only |
//! | `$*STORE` | the folded totals of a store's earliest writers | that store only |
//! | 16 hex digits | the total of a writer of release 0.2.0 | that writer only |

use super::{Children, ObjectKind, ValueNode};

const OFFSET: &str = "$=";
const FOLDED: &str = "$*";
/// Characters at the start of a writer's name that identify its store. The time of its start follows.
pub(crate) const STORE_CHARS: usize = 8;
/// Number of one store's totals above which it folds the older half.
///
/// The newer half stays, because a copy of the store's directory may still be running under one of them.
const TOTALS_MAX: usize = 64;

/// Adds a number to a stored counter or integer. Returns `None` if the node is neither.
pub(crate) fn add(
    node: Option<&ValueNode>,
    number: i64,
    writer: &str,
    is_in_register: bool,
) -> Option<ValueNode> {
    Some(changed(node.map_or(Some(Children::new()), keys)?, 0, number, writer, is_in_register))
}

/// Returns the counter with `offset` added to its offset, and `added` to the total of `writer`.
pub(crate) fn changed(
    mut keys: Children,
    offset: i64,
    added: i64,
    writer: &str,
    is_in_register: bool,
) -> ValueNode {
    let total = format!("${}{writer}", if added < 0 { '-' } else { '+' });
    // Totals within a register are joined by key, which would bring folded ones back.
    if added != 0 && !keys.contains_key(&total) && !is_in_register {
        fold(&mut keys, &writer[..STORE_CHARS]);
    }
    raise(&mut keys, OFFSET, offset);
    raise(&mut keys, &total, added);
    if !is_counter(&keys) {
        // This key makes the object recognisable as a counter.
        keys.insert("$+".to_owned(), ValueNode::Scalar(0.into()));
    }
    ValueNode::object(ObjectKind::Counter, keys)
}

fn fold(keys: &mut Children, store: &str) {
    let is_own = |key: &&String| is_total(key) && key[2..].starts_with(store);
    let mut own: Vec<String> = keys.keys().filter(is_own).cloned().collect();
    if own.len() >= TOTALS_MAX {
        own.sort_by(|a, b| a[2..].cmp(&b[2..]));
        let folded: Children =
            own[..TOTALS_MAX / 2].iter().filter_map(|key| keys.remove_entry(key)).collect();
        raise(keys, &format!("{FOLDED}{store}"), sum(&folded));
    }
}

fn raise(keys: &mut Children, key: &str, by: i64) {
    if by != 0 {
        let number = keys.get(key).and_then(number).unwrap_or(0).saturating_add(by);
        keys.insert(key.to_owned(), ValueNode::Scalar(number.into()));
    }
}

/// Returns the keys of a counter in any stored form, including a plain integer.
pub(crate) fn keys(node: &ValueNode) -> Option<Children> {
    match node {
        ValueNode::Object(ObjectKind::Counter, keys) => Some(Children::clone(keys)),
        ValueNode::Object(ObjectKind::Whole | ObjectKind::Split, keys) => {
            let is_run = |key: &str| key.len() == 16 && key.bytes().all(|byte| byte.is_ascii_hexdigit());
            keys.iter()
                .all(|(key, node)| is_run(key) && number(node).is_some())
                .then(|| Children::clone(keys))
        }
        _ => number(node).map(|_| Children::from([(OFFSET.to_owned(), node.clone())])),
    }
}

fn number(node: &ValueNode) -> Option<i64> {
    node.scalar()?.as_i64()
}

pub(crate) fn sum(keys: &Children) -> i64 {
    let sum: i128 = keys.values().filter_map(number).map(i128::from).sum();
    i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX })
}

/// Returns whether a key holds a total that only moves away from zero.
pub(crate) fn is_total(key: &str) -> bool {
    let writer = key.strip_prefix("$+").or_else(|| key.strip_prefix("$-"));
    writer.is_some_and(|writer| writer.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Returns whether a key is one that only counters have.
pub(crate) fn is_key(key: &str) -> bool {
    key == OFFSET || is_total(key) || key.starts_with(FOLDED)
}

pub(crate) fn is_counter(keys: &Children) -> bool {
    keys.keys().take_while(|key| key.starts_with('$')).any(|key| is_key(key))
        && keys.values().all(|node| number(node).is_some())
}

/// Returns the later of two values of one total.
pub(crate) fn join_totals(a: &ValueNode, b: &ValueNode) -> Option<ValueNode> {
    Some(if number(a)?.unsigned_abs() >= number(b)?.unsigned_abs() { a } else { b }.clone())
}

/// Joins two concurrent values of a register, or returns `None` if they differ in more than their counters' totals.
pub(crate) fn join(a: &ValueNode, b: &ValueNode) -> Option<ValueNode> {
    match (a, b) {
        _ if a == b => Some(a.clone()),
        (ValueNode::Sequence(a), ValueNode::Sequence(b)) if a.len() == b.len() => {
            a.iter().zip(b.iter()).map(|(a, b)| join(a, b)).collect::<Option<_>>().map(ValueNode::Sequence)
        }
        (ValueNode::Object(ObjectKind::Counter, _), _) | (_, ValueNode::Object(ObjectKind::Counter, _)) => {
            let (mut a, b) = (keys(a)?, keys(b)?);
            let shared = |keys: &Children| keys.clone().into_iter().filter(|(key, _)| !is_total(key));
            if !shared(&a).eq(shared(&b)) {
                return None;
            }
            for (key, total) in b {
                let total = a.get(&key).and_then(|own| join_totals(own, &total)).unwrap_or(total);
                a.insert(key, total);
            }
            Some(ValueNode::object(ObjectKind::Counter, a))
        }
        (ValueNode::Object(kind, a), ValueNode::Object(other, b))
            if kind == other && a.keys().eq(b.keys()) =>
        {
            let joined = a.iter().zip(b.values()).map(|((key, a), b)| Some((key.clone(), join(a, b)?)));
            Some(ValueNode::object(*kind, joined.collect::<Option<_>>()?))
        }
        _ => None,
    }
}
